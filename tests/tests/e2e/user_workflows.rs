//! Typical manual use of goatctl on a real cluster: abbreviated ids, concurrent updates, scaling down, changed
//! constraints, tasks that fail repeatedly.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use goat_tests::cluster::Cluster;
use serde_json::Value;

fn rows(value: &Value) -> &Vec<Value> {
    value.as_array().expect("a list")
}

fn text<'a>(row: &'a Value, field: &str) -> &'a str {
    row[field].as_str().expect("it is text")
}

/// Creates a service whose tasks only sleep.
fn run_sleeper(cluster: &Cluster, name: &str, more: &[&str]) {
    let run = ["run", "--name", name, "--driver", "process", "--stop-grace", "1s"];
    cluster.ok(&[&run[..], more, &["/bin/sleep", "100000"]].concat());
}

#[test]
fn an_abbreviated_id_is_accepted_for_reading_but_not_for_changes() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    // Ids contain no dash, so no abbreviated id equals one of these names.
    let create = ["run", "-d", "-q", "--replicas", "0", "--driver", "process"];
    let ids: Vec<String> = (0..30)
        .map(|number| {
            cluster.ok(&[&create[..], &["--name", &format!("s-{number}"), "/bin/true"]].concat()).trim().to_owned()
        })
        .collect();
    let node = text(&rows(&cluster.json(&["node", "ls"]))[0], "id").to_owned();
    for (id, length) in ids.iter().flat_map(|id| [2, 5, 6, 11].map(|length| (id, length))).take(40) {
        let short = &id[..length];
        for change in [
            &["service", "rm", short][..],
            &["service", "scale", short, "0"],
            &["service", "update", short, "-e", "A=1"],
        ] {
            let (code, out, err) = cluster.run(change);
            assert_eq!((code, out.as_str()), (1, ""), "{change:?}: {err}");
            assert!(err.contains(&format!("no service {short:?}")), "{change:?}: {err}");
        }
        let (code, out, err) = cluster.run(&["service", "inspect", short]);
        assert_eq!(code, i32::from(length < 6), "{short}: {out}{err}");
    }
    for change in [&["node", "drain", &node[..8]][..], &["node", "rm", &node[..8]], &["node", "activate", &node[..8]]] {
        let (code, out, err) = cluster.run(change);
        assert_eq!((code, out.as_str()), (1, ""), "{change:?}: {err}");
    }
    assert_eq!(rows(&cluster.json(&["service", "ls"])).len(), 30, "nothing was removed");
    assert_eq!(
        cluster.json(&["service", "inspect", "s-7"])["spec"]["env"],
        serde_json::json!({}),
        "nothing was changed"
    );
    assert_eq!(
        cluster.ok(&["service", "rm", &ids[7]]),
        format!("{}  s-7  removed\n", ids[7]),
        "the full id and the name are printed"
    );
}

#[test]
fn twenty_concurrent_updates_all_take_effect() {
    let cluster = Cluster::up("process", &[]);
    cluster.ok(&["run", "--name", "web", "--driver", "process", "--replicas", "0", "/bin/true"]);
    let outcomes: Vec<(i32, String)> = std::thread::scope(|scope| {
        let update = |number: usize| {
            let variable = format!("K{number}={number}");
            let cluster = &cluster;
            scope.spawn(move || {
                let (code, _, err) = cluster.run(&["service", "update", "web", "-d", "--env", &variable]);
                (code, err)
            })
        };
        let running: Vec<_> = (0..20).map(update).collect();
        running.into_iter().map(|thread| thread.join().expect("no test thread panics")).collect()
    });
    let failed: Vec<_> = outcomes.iter().filter(|(code, _)| *code != 0).collect();
    assert!(failed.is_empty(), "{} of 20: {failed:?}", failed.len());
    let inspected = cluster.json(&["service", "inspect", "web"]);
    assert_eq!(inspected["spec"]["env"].as_object().map(serde_json::Map::len), Some(20), "{inspected}");
}

#[test]
fn scaling_down_first_removes_tasks_that_do_not_run() {
    let cluster = Cluster::up("process", &[]);
    run_sleeper(&cluster, "v", &["--replicas", "3", "--max-per-node", "1"]);
    let before = cluster.json(&["service", "ps", "v", "--current"]);
    let running: Vec<&str> = rows(&before)[1..].iter().map(|row| text(row, "id")).collect();
    cluster.ok(&["node", "drain", text(&before[0], "node")]);
    let out = cluster.ok(&["service", "scale", "v", "2"]);
    assert!(out.contains("v  converged  2/2 running"), "{out}");
    let after = cluster.json(&["service", "ps", "v", "--current"]);
    let left: Vec<&str> = rows(&after).iter().map(|row| text(row, "id")).collect();
    assert_eq!(left, running, "a running task was stopped: {after}");
}

#[test]
fn a_changed_constraint_moves_running_tasks_or_reports_that_they_cannot_move() {
    let cluster = Cluster::up("process", &[]);
    run_sleeper(&cluster, "z", &["--replicas", "3"]);
    let out = cluster.ok(&["service", "update", "z", "--constraint", "node.name==w2"]);
    assert!(out.contains("3/3 running"), "{out}");
    let nodes = |cluster: &Cluster| -> BTreeSet<String> {
        rows(&cluster.json(&["service", "ps", "z", "--current"]))
            .iter()
            .map(|row| text(row, "node").to_owned())
            .collect()
    };
    assert_eq!(nodes(&cluster), BTreeSet::from(["w2".to_owned()]));
    let (code, out, err) = cluster.run(&["service", "update", "z", "--max-per-node", "1"]);
    assert_eq!((code, out.as_str()), (3, ""), "{err}");
    assert!(err.contains("3 of 3 tasks of z run on nodes that its placement excludes"), "{err}");
    cluster.ok(&["service", "update", "z", "--constraint", "node.name!=w9"]);
    assert_eq!(nodes(&cluster).len(), 3, "there must be one task on each node");
}

#[test]
fn the_output_of_a_crash_loop_is_shown_while_the_next_attempt_waits() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    let script = "echo attempt of $GOAT_SERVICE; exit 1";
    let (code, _, err) =
        cluster.run(&["run", "--name", "k", "--driver", "process", "--restart-delay", "1m", "/bin/sh", "-c", script]);
    assert_eq!(code, 6, "{err}");
    assert!(err.contains("k.1 failed 2 times") && err.contains("| attempt of k"), "{err}");
    let waiting = cluster.json(&["service", "ps", "k", "--current"]);
    assert_eq!(text(&waiting[0], "state"), "pending", "{waiting}");
    for reference in ["k.1", "k"] {
        assert_eq!(cluster.ok(&["task", "logs", reference]), "attempt of k\n", "{reference}");
    }
    run_sleeper(&cluster, "two", &["--replicas", "2"]);
    let (code, _, err) = cluster.run(&["task", "logs", "two"]);
    assert!(code == 1 && err.contains("as two.1"), "{code}: {err}");
}

#[test]
fn errors_name_the_option_and_the_value_that_the_user_entered() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    let refused = |more: &[&str], part: &str| {
        let (code, out, err) = cluster.run(&[&["run", "-d"][..], more, &["bb:1"]].concat());
        assert_eq!((code, out.as_str()), (2, ""), "{more:?}: {err}");
        assert!(err.contains(part), "{more:?}: {err}");
    };
    refused(&["--limit-memory", "1MiB"], "error: --limit-memory: 1048576 is below");
    refused(
        &["--health-tcp", "80", "--health-timeout", "25h"],
        "error: --health-timeout: 90000000 ms is over the limit of one day",
    );
    refused(&["--name", "X"], "error: --name: \"X\" is not a valid name");
    for source in ["./data", "data/sub", "~/x"] {
        refused(
            &["--mount", &format!("{source}:/d")],
            &format!("error: --mount: the source {source:?} is neither an absolute path"),
        );
    }
    refused(&["--replica", "3"], "unexpected argument '--replica'");
    assert_eq!(rows(&cluster.json(&["service", "ls"])).len(), 0);

    // The name of a service that is being removed.
    let stubborn = "trap '' TERM; while :; do sleep 1; done";
    cluster.ok(&["run", "--name", "w37", "--driver", "process", "--stop-grace", "20s", "/bin/sh", "-c", stubborn]);
    cluster.ok(&["service", "rm", "-d", "w37"]);
    let (code, _, err) = cluster.run(&["run", "-d", "--name", "w37", "--driver", "process", "/bin/true"]);
    assert!(code == 1 && err.contains("is being removed: wait until"), "{err}");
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

fn apply(cluster: &Cluster, text: &str, more: &[&str]) -> (i32, String, String) {
    let file = cluster.path("shop.yaml");
    std::fs::write(&file, text).expect("the directory is writable");
    let command = ["apply", "--stack", "shop", "--file", file.to_str().expect("it is text")];
    cluster.run(&[&command[..], more].concat())
}

#[test]
fn a_compose_file_is_deployed_in_order_changed_and_left_alone() {
    let cluster = Cluster::up("process", &[]);
    let (code, out, err) =
        apply(&cluster, &COMPOSE_FILE.replace("on-failure", "on-failure\n    isolation: hyperv"), &[]);
    assert_eq!((code, out.as_str()), (2, ""), "{err}");
    assert!(err.contains("shop.yaml:6:5: services.migrate.isolation: is unknown, or not supported;"), "{err}");
    assert_eq!(rows(&cluster.json(&["service", "ls"])).len(), 0, "nothing was deployed");

    let (code, out, err) = apply(&cluster, COMPOSE_FILE, &["--message", "first"]);
    assert!(code == 0 && out.contains("shop-web  converged  1/1 running"), "{out}{err}");
    let events = cluster.ok(&["events"]);
    let at = |text: &str| events.find(text).unwrap_or_else(|| panic!("{text} in {events}"));
    assert!(at("shop-migrate.1  running -> complete") < at("service  shop-web  created"), "{events}");
    assert!(cluster.ok(&["service", "history", "shop-web"]).contains("first"));

    let version = || cluster.json(&["service", "inspect", "shop-web"])["version"].clone();
    let before = version();
    let (code, out, err) = apply(&cluster, COMPOSE_FILE, &[]);
    assert!(code == 0 && out.contains("nothing to do") && version() == before, "{out}{err}");
    let renamed = COMPOSE_FILE.replace("  migrate:", "  x:").replace("{migrate:", "{x:");
    let (code, out, err) = apply(&cluster, &renamed, &["--prune", "--dry-run"]);
    assert!(code == 0 && out.contains("+ shop-x") && out.contains("- shop-migrate"), "{out}{err}");
    assert!(cluster.ok(&["stack", "ls"]).contains("shop   2"), "the dry run changed nothing");
    assert!(cluster.ok(&["stack", "rm", "shop"]).contains("shop-web  removed"));
}

#[test]
fn apply_fails_if_an_unchanged_service_is_rolled_back_while_it_waits() {
    let cluster = Cluster::up("process", &[]);
    let (code, out, err) = apply(&cluster, &COMPOSE_FILE.replace("100000", "200000"), &["--monitor", "0"]);
    assert_eq!(code, 0, "{out}{err}");
    let (code, out, err) = apply(&cluster, COMPOSE_FILE, &["--monitor", "0"]);
    assert_eq!(code, 0, "{out}{err}");
    let gate = cluster.path("gate");
    let job = format!("[/bin/sh, -c, 'until [ -e {} ]; do /bin/sleep 0.1; done']", gate.display());
    let file = format!("{COMPOSE_FILE}  gate: {{entrypoint: {job}, restart: on-failure, x-goat: *process}}\n");
    let (code, out, err) = std::thread::scope(|scope| {
        let applying = scope.spawn(|| apply(&cluster, &file, &["--monitor", "0"]));
        cluster.until("the job exists", || (cluster.run(&["service", "inspect", "shop-gate"]).0 == 0).then_some(()));
        cluster.ok(&["service", "rollback", "shop-web", "--monitor", "0"]);
        std::fs::write(&gate, "").expect("the directory is writable");
        applying.join().expect("goatctl ends")
    });
    assert!(code == 6 && err.contains("shop-web was rolled back to revision 1"), "{code}: {out}{err}");
}

/// Runs `goatctl exec` with this standard input, and returns the exit code, standard output and standard error.
fn exec(cluster: &Cluster, address: &str, script: &str, input: &str) -> (Option<i32>, String, String) {
    let mut command = cluster.goatctl(address);
    command.args(["exec", "-i", "--env", "B=2", "web", "/bin/sh", "-c", script]);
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
    let cluster = Cluster::up("process", &[]);
    run_sleeper(&cluster, "web", &["--env", "A=1"]);
    for address in cluster.addresses().split(',') {
        let ran = exec(&cluster, address, "cat; echo $A$B >&2; exit 3", "one\ntwo\n");
        assert_eq!(ran, (Some(3), "one\ntwo\n".into(), "12\n".into()), "through {address}");
    }
    // More than all buffers hold, in both directions at the same time.
    let large = "0123456789abcde\n".repeat(1 << 20);
    let (code, out, err) = exec(&cluster, cluster.addresses(), "cat", &large);
    assert!(code == Some(0) && out == large, "{code:?} {} bytes {err}", out.len());
    assert_eq!(exec(&cluster, cluster.addresses(), "exit 0", &large).0, Some(0), "the input is not read");

    let (code, _, err) = cluster.run(&["exec", "web", "/no/such/program"]);
    assert!(code == 1 && err.contains("/no/such/program"), "{err}");
    let (code, _, err) = cluster.run(&["exec", "nothing", "/bin/true"]);
    assert!(code == 1 && err.contains("no task \"nothing\""), "{err}");

    // The command is killed with its client, also if it does not read its input.
    let file = cluster.path("pid");
    let script = format!("echo $$ > {}; exec sleep 1000", file.display());
    let mut command = cluster.goatctl(cluster.addresses());
    command.args(["exec", "-i", "web", "/bin/sh", "-c", &script]).stdin(Stdio::piped());
    let mut running = command.spawn().expect("the program starts");
    // More than the command's pipe holds.
    running.stdin.as_ref().expect("it is piped").write_all(&large.as_bytes()[..768 << 10]).expect("it is sent");
    let written = || std::fs::read_to_string(&file).ok()?.trim().parse::<u32>().ok();
    let pid = cluster.until("the command runs", written);
    running.kill().expect("it runs");
    running.wait().expect("it was killed");
    let is_gone = || (!Path::new(&format!("/proc/{pid}")).exists()).then_some(());
    cluster.until("the command is killed", is_gone);
}

#[test]
fn scaling_does_not_change_what_tasks_do_without_managers() {
    let cluster = Cluster::up("process", &[]);
    run_sleeper(&cluster, "db", &[]);
    cluster.ok(&["service", "scale", "--detach", "db", "2"]);
    let page = cluster.ok(&["service", "inspect", "db"]);
    assert!(page.contains("stop-if-isolated"), "{page}");
}
