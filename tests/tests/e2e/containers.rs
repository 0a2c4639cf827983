//! Volumes, secrets, health checks of images, copying, statistics and logs on a real cluster, through goatctl.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use goat_tests::cluster::{Background, Cluster, WAIT_TIMEOUT, command, has_docker, run, text, until};

const CANARY: &str = "canary-7c1e94b2";

/// The name of an image with a shell, and of a volume. Both are removed with this value.
pub struct Scratch(pub String);

impl Scratch {
    /// Builds the image, with further instructions for its Dockerfile.
    pub fn build(name: String, instructions: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::copy("/bin/busybox", dir.path().join("busybox")).expect("tests/tools/deps has installed it");
        let file = "FROM scratch\nCOPY busybox /bin/\nRUN [\"/bin/busybox\", \"--install\", \"/bin\"]\n";
        std::fs::write(dir.path().join("Dockerfile"), format!("{file}{instructions}")).expect("written");
        run("docker", &format!("build -q -t {name} '{}'", dir.path().display())).ok();
        Self(name)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for kind in ["image", "volume"] {
            let _ = command("docker", &format!("{kind} rm -f {}", self.0)).output();
        }
    }
}

#[test]
fn a_container_gets_its_volume_its_secrets_and_the_health_check_of_its_image() {
    if !has_docker() {
        return;
    }
    let check = "HEALTHCHECK --interval=200ms --retries=1 CMD test ! -e /sick\n";
    let scratch = Scratch::build(format!("goat-test-{}", std::process::id()), check);
    let local = tempfile::tempdir().expect("a directory");
    let cluster = &Cluster::up_with(3, 2, "--runtime docker");
    let name = &scratch.0;
    let dir = local.path().display();
    for (kind, file, content) in [("secret", "key", CANARY), ("config", "site", "{{.Task.Name}}={{secret \"key\"}}")] {
        std::fs::write(local.path().join(file), content).expect("written");
        cluster.ok(&format!("{kind} create {file} {dir}/{file}"));
    }
    cluster.run(&format!("run --privileged {name}")).refused("--allow-privileged");
    let options = "--name db --monitor 0 --stop-grace 0s --env-secret KEY=key --config src=site,template -p :80";
    cluster.ok(&format!("run {options} --mount {name}:/data {name} sleep 600"));
    assert_eq!(cluster.ok("exec db cat /site"), format!("db.1={CANARY}"));
    assert!(cluster.ok("exec db env").contains(&format!("KEY={CANARY}\n")));
    assert_eq!(cluster.json("service inspect db")["spec"]["ports"][0]["host_port"], 30_000);
    assert!(cluster.json("stats")[0]["memory_bytes"].as_u64() > Some(0));
    let found = run("grep", &format!("-rlD skip {CANARY} '{}'", cluster.path("")));
    assert_eq!(found.out, "", "files of the cluster with the secret");

    cluster.ok(&format!("cp {dir}/site db:/data"));
    cluster.ok(&format!("cp {dir}/site db:/sick"));
    until("the check of the image fails", || cluster.ok("service ps db").contains("unhealthy"));
    the_task_waits_for_its_volume(cluster, name);
    cluster.ok(&format!("cp db:/data {dir}/back"));
    assert!(local.path().join("back/site").is_file());

    cluster.run(&format!("volume rm {name}")).refused("service db mounts");
    cluster.ok("service rm db");
    cluster.ok("volume prune");
    run("docker", &format!("volume inspect {name}")).ok();
    until("the containers are removed", || run("docker", &format!("ps -aq -f volume={name}")).ok().is_empty());
    cluster.ok("volume prune --force");
    assert!(!run("docker", "volume ls -q").ok().contains(name));
}

fn the_task_waits_for_its_volume(cluster: &Cluster, name: &str) {
    let node = text(&cluster.json("volume ls")[0]["node"]);
    cluster.ok(&format!("node drain {node}"));
    let reason = format!("without the volume {name} (on {node})");
    until("the task waits", || cluster.ok("task inspect db.1").contains(&reason));
    cluster.ok(&format!("node update {node} --availability active"));
    cluster.ok("service restart db 1 --monitor 0");
}

#[test]
fn followed_logs_lose_and_repeat_nothing_across_restarts_and_leader_changes() {
    let cluster = Cluster::up(3, 2);
    let script = "for i in $(seq 0 19); do seq ${i}00 ${i}99; sleep 0.1; done; exit 1";
    cluster
        .ok(&format!("run --name talk --driver process --restart on-failure:2 --on-disconnect keep sh -c '{script}'"));
    let mut follower = Background::start(cluster.goatctl("service logs -f talk").stdout(Stdio::piped()));
    let output = BufReader::new(follower.0.stdout.take().expect("piped"));
    let (sender, lines) = std::sync::mpsc::channel();
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    for nth in 0..3 * 2_000 {
        if nth % 2_000 == 300 {
            let leader = cluster.leader();
            cluster.testcluster(&format!("kill {leader}"));
            cluster.testcluster(&format!("start {leader}"));
        }
        let line = lines.recv_timeout(WAIT_TIMEOUT).unwrap_or_default();
        assert!(line.ends_with(&format!("| {}", nth % 2_000)), "line {nth}: {line}");
    }
}

#[test]
fn a_stack_gets_its_files_and_its_services_are_monitored_together() {
    let cluster = &Cluster::up(1, 1);
    let service = |nth| format!("  s{nth}: {{entrypoint: [/bin/sleep, '600'], x-goat: {{driver: process}}}}\n");
    let services: String = (0..12).map(service).collect();
    let head = "name: shop\nsecrets: {key: {content: a}}\nconfigs: {site: {file: site}}\nservices:\n";
    let file = cluster.write("compose.yaml", &format!("{head}{services}"));
    cluster.write("site", "first");
    assert!(cluster.ok(&format!("apply --dry-run -f {file}")).contains("+ secret shop-key"));
    assert_eq!(cluster.ok("secret ls -q"), "");

    let apply = || cluster.run(&format!("apply -f {file}"));
    let err = apply().exits(0, "").err;
    assert!(err.matches("monitoring new tasks").count() < 12, "{err}");
    assert_eq!(cluster.ok("secret ls -q"), "shop-key\n");
    assert_eq!(cluster.json("config inspect shop-site")["content"], "first");
    assert!(apply().ok().contains("nothing to do"));
    cluster.write("site", "other");
    apply().refused("the config shop-site exists with other content");
}
