//! Typical manual use of goatctl on a real cluster: abbreviated ids, concurrent updates, scaling down, changed
//! constraints, tasks that fail repeatedly.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use goat_tests::cluster::{Background, Cluster, Output, text, until, wait_for};

/// Creates a service whose tasks only sleep.
fn run_sleeper(cluster: &Cluster, name: &str, more: &str) {
    cluster.ok(&format!("run --name {name} --driver process --stop-grace 1s {more} /bin/sleep 100000"));
}

/// Returns one field of each current task of a service.
fn of_current_tasks(cluster: &Cluster, service: &str, field: &str) -> Vec<String> {
    cluster.list(&format!("service ps {service} --current")).iter().map(|task| text(&task[field])).collect()
}

/// Requires the exit code, a text in standard error, and nothing in standard output.
#[track_caller]
fn fails_without_output(output: Output, code: i32, text: &str) {
    assert_eq!(output.out, "", "{output:#?}");
    output.exits(code, text);
}

#[test]
fn an_abbreviated_id_is_accepted_for_reading_but_not_for_changes() {
    let cluster = Cluster::up(1, 1);
    // Ids contain no dash, so no abbreviated id equals one of these names.
    let create = |number| cluster.ok(&format!("run -d -q --replicas 0 --driver process --name s-{number} /bin/true"));
    let ids: Vec<String> = (0..30).map(|number| create(number).trim().to_owned()).collect();
    let node = text(&cluster.json("node ls")[0]["id"]);
    for (id, length) in ids.iter().flat_map(|id| [2, 5, 6, 11].map(|length| (id, length))).take(40) {
        let short = &id[..length];
        for change in [format!("rm {short}"), format!("scale {short} 0"), format!("update {short} -e A=1")] {
            fails_without_output(cluster.run(&format!("service {change}")), 1, &format!("no service {short:?}"));
        }
        cluster.run(&format!("service inspect {short}")).exits(i32::from(length < 6), "");
    }
    for change in ["drain", "rm", "activate"] {
        fails_without_output(cluster.run(&format!("node {change} {}", &node[..8])), 1, "");
    }
    assert_eq!(cluster.list("service ls").len(), 30, "nothing was removed");
    assert_eq!(cluster.json("service inspect s-7")["spec"]["env"], serde_json::json!({}), "nothing was changed");
    let removed = cluster.ok(&format!("service rm {}", ids[7]));
    assert_eq!(removed, format!("{}  s-7  removed\n", ids[7]), "the full id and the name are printed");
}

#[test]
fn twenty_concurrent_updates_all_take_effect() {
    let cluster = Cluster::shared();
    cluster.ok("run --name web --driver process --replicas 0 /bin/true");
    let update = |number: usize| cluster.run(&format!("service update web -d --env K{number}={number}")).ok();
    std::thread::scope(|scope| {
        for number in 0..20 {
            scope.spawn(move || update(number));
        }
    });
    let inspected = cluster.json("service inspect web");
    assert_eq!(inspected["spec"]["env"].as_object().map(serde_json::Map::len), Some(20), "{inspected}");
}

#[test]
fn scaling_down_first_removes_tasks_that_do_not_run() {
    let cluster = Cluster::up(3, 3);
    run_sleeper(&cluster, "v", "--replicas 3 --max-per-node 1");
    let before = cluster.list("service ps v --current");
    let running: Vec<String> = before[1..].iter().map(|task| text(&task["id"])).collect();
    cluster.ok(&format!("node drain {}", text(&before[0]["node"])));
    let out = cluster.ok("service scale v 2");
    assert!(out.contains("v  converged  2/2 running"), "{out}");
    assert_eq!(of_current_tasks(&cluster, "v", "id"), running, "a running task was stopped");
}

#[test]
fn a_changed_constraint_moves_running_tasks_or_reports_that_they_cannot_move() {
    let cluster = Cluster::shared();
    run_sleeper(&cluster, "z", "--replicas 3");
    let out = cluster.ok("service update z --constraint node.name==w2");
    assert!(out.contains("3/3 running"), "{out}");
    let nodes = || BTreeSet::from_iter(of_current_tasks(&cluster, "z", "node"));
    assert_eq!(nodes(), BTreeSet::from(["w2".to_owned()]));
    let update = cluster.run("service update z --max-per-node 1");
    fails_without_output(update, 3, "3 of 3 tasks of z run on nodes that its placement excludes");
    cluster.ok("service update z --constraint node.name!=w9");
    assert_eq!(nodes().len(), 3, "there must be one task on each node");
}

#[test]
fn the_output_of_a_crash_loop_is_shown_while_the_next_attempt_waits() {
    let cluster = Cluster::shared();
    let script = "echo attempt of $GOAT_SERVICE; exit 1";
    let run = cluster.run(&format!("run --name k --driver process --restart-delay 1m /bin/sh -c '{script}'"));
    run.exits(6, "k.1 failed 2 times").exits(6, "| attempt of k");
    assert_eq!(of_current_tasks(&cluster, "k", "state")[0], "pending");
    for reference in ["k.1", "k"] {
        assert_eq!(cluster.ok(&format!("task logs {reference}")), "attempt of k\n", "{reference}");
    }
    run_sleeper(&cluster, "two", "--replicas 2");
    cluster.run("task logs two").exits(1, "as two.1");
}

#[test]
fn errors_name_the_option_and_the_value_that_the_user_entered() {
    let cluster = Cluster::up(1, 1);
    let refused = |more: &str, part: &str| fails_without_output(cluster.run(&format!("run -d {more} bb:1")), 2, part);
    refused("--limit-memory 1MiB", "error: --limit-memory: 1048576 is below");
    let too_long = "error: --health-timeout: 90000000 ms is over the limit of one day";
    refused("--health-tcp 80 --health-timeout 25h", too_long);
    refused("--name X", "error: --name: \"X\" is not a valid name");
    for source in ["./data", "data/sub", "~/x"] {
        let problem = format!("error: --mount: the source {source:?} is neither an absolute path");
        refused(&format!("--mount {source}:/d"), &problem);
    }
    refused("--replica 3", "unexpected argument '--replica'");
    assert_eq!(cluster.list("service ls").len(), 0);

    // The name of a service that is being removed.
    let stubborn = r#"trap "" TERM; while :; do sleep 1; done"#;
    cluster.ok(&format!("run --name w37 --driver process --stop-grace 20s /bin/sh -c '{stubborn}'"));
    cluster.ok("service rm -d w37");
    cluster.run("run -d --name w37 --driver process /bin/true").exits(1, "is being removed: wait until");
}

/// A service that must complete before the other one starts.
const COMPOSE_FILE: &str = "
services:
  migrate:
    entrypoint: [/bin/sleep, '1']
    restart: on-failure
    x-goat: &process {driver: process}
  web:
    entrypoint: /bin/sleep
    command: 100000
    stop_grace_period: 1s
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-goat: *process
";

fn apply(cluster: &Cluster, text: &str, more: &str) -> Output {
    cluster.run(&format!("apply --stack shop --file {} {more}", cluster.write("shop.yaml", text)))
}

#[test]
fn a_compose_file_is_deployed_in_order_changed_and_left_alone() {
    let cluster = Cluster::shared();
    let refused = apply(&cluster, &COMPOSE_FILE.replace("on-failure", "on-failure\n    isolation: hyperv"), "");
    fails_without_output(refused, 2, "shop.yaml:6:5: services.migrate.isolation: is unknown, or not supported;");
    assert_eq!(cluster.list("service ls").len(), 0, "nothing was deployed");

    let out = apply(&cluster, COMPOSE_FILE, "--message first").ok();
    assert!(out.contains("shop-web  converged  1/1 running"), "{out}");
    let events = cluster.ok("events");
    let at = |text: &str| events.find(text).unwrap_or_else(|| panic!("{text} in {events}"));
    assert!(at("shop-migrate.1  running -> complete") < at("service  shop-web  created"), "{events}");
    assert!(cluster.ok("service history shop-web").contains("first"));

    let version = || cluster.json("service inspect shop-web")["version"].clone();
    let before = version();
    let out = apply(&cluster, COMPOSE_FILE, "").ok();
    assert!(out.contains("nothing to do") && version() == before, "{out}");
    let renamed = COMPOSE_FILE.replace("  migrate:", "  x:").replace("{migrate:", "{x:");
    let out = apply(&cluster, &renamed, "--prune --dry-run").ok();
    assert!(out.contains("+ shop-x") && out.contains("- shop-migrate"), "{out}");
    assert!(cluster.ok("stack ls").contains("shop   2"), "the dry run changed nothing");
    assert!(cluster.ok("stack rm shop").contains("shop-web  removed"));
}

#[test]
fn apply_fails_if_an_unchanged_service_is_rolled_back_while_it_waits() {
    let cluster = Cluster::up(3, 3);
    apply(&cluster, &COMPOSE_FILE.replace("100000", "200000"), "--monitor 0").ok();
    apply(&cluster, COMPOSE_FILE, "--monitor 0").ok();
    let job = format!("[/bin/sh, -c, 'until [ -e {} ]; do /bin/sleep 0.1; done']", cluster.path("gate"));
    // `apply` waits until a job has completed, but only until another service runs.
    let gate =
        format!("{{entrypoint: {job}, restart: on-failure, deploy: {{mode: replicated-job}}, x-goat: *process}}");
    let file = format!("{COMPOSE_FILE}  gate: {gate}\n");
    std::thread::scope(|scope| {
        scope.spawn(|| apply(&cluster, &file, "--monitor 0").exits(6, "shop-web was rolled back to revision 1"));
        until("the job exists", || cluster.run("service inspect shop-gate").code == 0);
        cluster.ok("service rollback shop-web --monitor 0");
        cluster.write("gate", "");
    });
}

/// Runs `goatctl exec` with this standard input, and returns the exit code, standard output and standard error.
fn exec(cluster: &Cluster, address: &str, script: &str, input: &str) -> (Option<i32>, String, String) {
    let mut command = cluster.goatctl(&format!("exec -i --env B=2 web /bin/sh -c '{script}'"));
    command.env("GOAT_ADDR", address);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut running = piped.expect("the program starts");
    let stdin = running.stdin.take().expect("it is piped");
    let ended = std::thread::scope(|scope| {
        // The command may end before it has read everything.
        scope.spawn(move || (&stdin).write_all(input.as_bytes()).ok());
        running.wait_with_output().expect("it ends")
    });
    let text = |bytes| String::from_utf8(bytes).expect("it is text");
    (ended.status.code(), text(ended.stdout), text(ended.stderr))
}

#[test]
fn a_command_runs_next_to_a_task_through_any_manager() {
    let cluster = Cluster::shared();
    run_sleeper(&cluster, "web", "--env A=1");
    for address in cluster.addresses.split(',') {
        let ran = exec(&cluster, address, "cat; echo $A$B >&2; exit 3", "one\ntwo\n");
        assert_eq!(ran, (Some(3), "one\ntwo\n".into(), "12\n".into()), "through {address}");
    }
    // More than all buffers hold, in both directions at the same time.
    let large = "0123456789abcde\n".repeat(1 << 20);
    let (code, out, err) = exec(&cluster, &cluster.addresses, "cat", &large);
    assert!(code == Some(0) && out == large, "{code:?} {} bytes {err}", out.len());
    assert_eq!(exec(&cluster, &cluster.addresses, "exit 0", &large).0, Some(0), "the input is not read");

    cluster.run("exec web /no/such/program").exits(1, "/no/such/program");
    cluster.run("exec nothing /bin/true").exits(1, "no task \"nothing\"");

    // The command is killed with its client, also if it does not read its input.
    let file = cluster.path("pid");
    let mut command = cluster.goatctl(&format!("exec -i web /bin/sh -c 'echo $$ > {file}; exec sleep 1000'"));
    let client = Background::start(command.stdin(Stdio::piped()));
    // More than the command's pipe holds.
    client.0.stdin.as_ref().expect("it is piped").write_all(&large.as_bytes()[..768 << 10]).expect("it is sent");
    let pid = wait_for("the command runs", || std::fs::read_to_string(&file).ok()?.trim().parse::<u32>().ok());
    drop(client);
    until("the command is killed", || !Path::new(&format!("/proc/{pid}")).exists());
}

#[test]
fn scaling_does_not_change_what_tasks_do_without_managers() {
    let cluster = Cluster::shared();
    run_sleeper(&cluster, "db", "");
    cluster.ok("service scale --detach db 2");
    let page = cluster.ok("service inspect db");
    assert!(page.contains("stop-if-isolated"), "{page}");
}
