//! Volumes, secrets, health checks of images, copying, statistics and logs on a real cluster, through goatctl.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use goat_tests::cluster::{Cluster, docker, has_docker};

const CANARY: &str = "canary-7c1e94b2";

/// The name of an image with a shell, and of a volume. Both are removed with this value.
struct Scratch(String);

impl Scratch {
    fn build() -> Self {
        let (dir, name) = (tempfile::tempdir().expect("a directory"), format!("goat-test-{}", std::process::id()));
        std::fs::copy("/bin/busybox", dir.path().join("busybox")).expect("tests/deps has installed it");
        let file = "FROM scratch\nCOPY busybox /bin/\nRUN [\"/bin/busybox\", \"--install\", \"/bin\"]\n\
                    HEALTHCHECK --interval=200ms --retries=1 CMD test ! -e /sick\n";
        std::fs::write(dir.path().join("Dockerfile"), file).expect("written");
        docker(&["build", "-q", "-t", &name, &dir.path().display().to_string()]);
        Self(name)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for kind in ["image", "volume"] {
            let _ = Command::new("docker").args([kind, "rm", "-f", &self.0]).output();
        }
    }
}

fn ok(cluster: &Cluster, line: &str) -> String {
    let (code, out, err) = cluster.run(&line.split_whitespace().collect::<Vec<_>>());
    assert_eq!(code, 0, "{line}: {out}{err}");
    out
}

fn refused(cluster: &Cluster, line: &str, why: &str) {
    let (code, _, err) = cluster.run(&line.split_whitespace().collect::<Vec<_>>());
    assert!(code != 0 && err.contains(why), "{line}: {code} {err}");
}

#[test]
fn a_container_gets_its_volume_its_secrets_and_the_health_check_of_its_image() {
    if !has_docker() {
        return eprintln!("not run: no Docker daemon answers");
    }
    let (scratch, local) = (Scratch::build(), tempfile::tempdir().expect("a directory"));
    let (cluster, name, dir) = (&Cluster::up("docker", &["--workers", "2"]), &scratch.0, local.path().display());
    for (kind, file, content) in [("secret", "key", CANARY), ("config", "site", "{{.Task.Name}}={{secret \"key\"}}")] {
        std::fs::write(local.path().join(file), content).expect("written");
        ok(cluster, &format!("{kind} create {file} {dir}/{file}"));
    }
    refused(cluster, &format!("run --privileged {name}"), "--allow-privileged");
    let options = "--name db --monitor 0 --stop-grace 0s --env-secret KEY=key --config src=site,template -p :80";
    ok(cluster, &format!("run {options} --mount {name}:/data {name} sleep 600"));
    assert_eq!(ok(cluster, "exec db cat /site"), format!("db.1={CANARY}"));
    assert!(ok(cluster, "exec db env").contains(&format!("KEY={CANARY}\n")));
    assert_eq!(cluster.json(&["service", "inspect", "db"])["spec"]["ports"][0]["host_port"], 30_000);
    assert!(cluster.json(&["stats"])[0]["memory_bytes"].as_u64() > Some(0));
    let found =
        Command::new("grep").args(["-rlD", "skip", CANARY]).arg(cluster.path("")).output().expect("grep is installed");
    assert_eq!(String::from_utf8_lossy(&found.stdout), "", "files of the cluster with the secret");

    ok(cluster, &format!("cp {dir}/site db:/data"));
    ok(cluster, &format!("cp {dir}/site db:/sick"));
    cluster.until("the check of the image fails", || ok(cluster, "service ps db").contains("unhealthy").then_some(()));
    the_task_waits_for_its_volume(cluster, name);
    ok(cluster, &format!("cp db:/data {dir}/back"));
    assert!(local.path().join("back/site").is_file());

    refused(cluster, &format!("volume rm {name}"), "service db mounts");
    ok(cluster, "service rm db");
    ok(cluster, "volume prune");
    docker(&["volume", "inspect", name]);
    cluster.until("the containers are removed", || {
        docker(&["ps", "-aq", "-f", &format!("volume={name}")]).is_empty().then_some(())
    });
    ok(cluster, "volume prune --force");
    assert!(!docker(&["volume", "ls", "-q"]).contains(name));
}

fn the_task_waits_for_its_volume(cluster: &Cluster, name: &str) {
    let node = cluster.json(&["volume", "ls"])[0]["node"].as_str().expect("a node").to_owned();
    ok(cluster, &format!("node drain {node}"));
    let reason = format!("without the volume {name} (on {node})");
    cluster.until("the task waits", || ok(cluster, "task inspect db.1").contains(&reason).then_some(()));
    ok(cluster, &format!("node update {node} --availability active"));
    ok(cluster, "service restart db 1 --monitor 0");
}

#[test]
fn followed_logs_lose_and_repeat_nothing_across_restarts_and_leader_changes() {
    let cluster = Cluster::up("process", &["--workers", "2"]);
    let script = "for i in $(seq 0 19); do seq ${i}00 ${i}99; sleep 0.1; done; exit 1";
    cluster.ok(&[
        "run",
        "--name",
        "talk",
        "--driver",
        "process",
        "--restart",
        "on-failure:2",
        "--on-disconnect",
        "keep",
        "sh",
        "-c",
        script,
    ]);
    let mut follower = cluster
        .goatctl(cluster.addresses())
        .args(["service", "logs", "-f", "talk"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let (output, (sender, lines)) =
        (BufReader::new(follower.stdout.take().expect("piped")), std::sync::mpsc::channel());
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let wrong = (0..3 * 2_000).find_map(|nth| {
        if nth % 2_000 == 300 {
            let leader = cluster.json(&["status"])["leader"].as_str().expect("a leader").to_owned();
            cluster.testcluster(&["kill", &leader]);
            cluster.testcluster(&["start", &leader]);
        }
        let line = lines.recv_timeout(std::time::Duration::from_secs(60)).unwrap_or_default();
        (!line.ends_with(&format!("| {}", nth % 2_000))).then_some((nth, line))
    });
    follower.kill().and_then(|()| follower.wait()).expect("it is a child");
    assert_eq!(wrong, None);
}

#[test]
fn a_stack_gets_its_files_and_its_services_are_monitored_together() {
    let cluster = &Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    let service = |nth| format!("  s{nth}: {{entrypoint: [/bin/sleep, '600'], x-goat: {{driver: process}}}}\n");
    let services: String = (0..12).map(service).collect();
    let text = format!(
        "name: shop\nsecrets: {{key: {{content: a}}}}\nconfigs: {{site: {{file: site}}}}\nservices:\n{services}"
    );
    std::fs::write(cluster.path("compose.yaml"), text).expect("written");
    std::fs::write(cluster.path("site"), "first").expect("written");
    let file = cluster.path("compose.yaml").display().to_string();
    assert!(ok(cluster, &format!("apply --dry-run -f {file}")).contains("+ secret shop-key"));
    assert_eq!(ok(cluster, "secret ls -q"), "");

    let (code, _, err) = cluster.run(&["apply", "-f", &file]);
    assert!(code == 0 && err.matches("monitoring new tasks").count() < 12, "{err}");
    assert_eq!(ok(cluster, "secret ls -q"), "shop-key\n");
    assert_eq!(cluster.json(&["config", "inspect", "shop-site"])["content"], "first");
    assert!(ok(cluster, &format!("apply -f {file}")).contains("nothing to do"));
    std::fs::write(cluster.path("site"), "other").expect("written");
    refused(cluster, &format!("apply -f {file}"), "the config shop-site exists with other content");
}
