//! Read commands: JSON for scripts, plain IDs, tables and streams.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Arc;

use goat_proto::v1::{Event, Peer};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tonic::Code;

use crate::cluster::{CREATED_MS, LongLog, TASKS_PER_PAGE, TaskBehavior, task};
use crate::control::Fault;
use crate::manager::{KEEPALIVE, Manager};
use crate::run::{command, start};

fn fields(value: &Value) -> BTreeSet<&str> {
    value.as_object().expect("it is an object").keys().map(String::as_str).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn json_lists_have_exactly_the_documented_fields() {
    let manager = Manager::start().with_service("web", 1);
    manager.state().peers.push(Peer { id: 1, name: "m1".into(), role: "leader".into(), ..Default::default() });
    let task = "id service slot node image state desired attempt exit_code error created_at started_at container_id \
                cause reason finished_at next_attempt_at waits_for misplaced";
    let expected = [
        ("node ls", "id name state availability drain_until address labels tasks max_tasks problems"),
        ("task ls", task),
        ("service ps web", task),
        ("service ls", "id name replicas_desired replicas_running image revision update_state update_error"),
        (
            "operator raft list-peers",
            "id name address role standing reachable term last_log_index applied_index version format round_trip_us fsync_us silence_limit_ms append_timeout_ms problem",
        ),
    ];
    for (line, names) in expected {
        let json = manager.goatctl(&format!("{line} -o json")).await.json();
        let rows = json.as_array().expect("it is a list");
        assert_eq!(rows.len(), 1, "{line}");
        assert_eq!(fields(&rows[0]), names.split_whitespace().collect(), "{line}");
    }
    let status = manager.goatctl("status -o json").await.json();
    let names = "cluster_id leader term managers nodes services tasks version format warnings what_if";
    assert_eq!(fields(&status), names.split(' ').collect());
}

#[tokio::test(flavor = "multi_thread")]
async fn in_json_missing_values_are_null_and_times_are_in_utc() {
    let manager = Manager::start().with_service("web", 1);
    let row = &manager.goatctl("task ls -o json").await.json()[0];
    assert_eq!(row["created_at"], "2023-11-14T22:13:20Z");
    assert_eq!(row["started_at"], "2023-11-14T22:13:21.5Z");
    assert_eq!((&row["exit_code"], &row["error"], &row["node"]), (&Value::Null, &Value::Null, &json!("w1")));
    manager.change(|state| {
        state.behavior = TaskBehavior::Stay("pending", "no node fits");
        state.update_tasks();
        state.tasks[0].node.clear();
        state.tasks[0].started_at_ms = None;
    });
    let row = &manager.goatctl("task ls -o json").await.json()[0];
    assert_eq!((&row["node"], &row["started_at"], &row["error"]), (&Value::Null, &Value::Null, &json!("no node fits")));
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_lists_print_one_id_or_name_per_line() {
    let manager = Manager::start().with_service("web", 2);
    manager.state().peers.push(Peer { id: 1, name: "m1".into(), ..Default::default() });
    assert_eq!(manager.goatctl("service ls -q").await.lines(), ["service00101"]);
    assert_eq!(manager.goatctl("task ls -q").await.lines(), ["task00000102", "task00000103"]);
    assert_eq!(manager.goatctl("service ps web --quiet").await.lines(), ["task00000102", "task00000103"]);
    assert_eq!(manager.goatctl("node ls -q").await.lines(), ["w1"]);
    assert_eq!(manager.goatctl("operator raft list-peers -q").await.lines(), ["m1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn service_ps_shows_earlier_attempts_and_the_time_of_the_next_one() {
    let manager = Manager::start().with_service("web", 1);
    let soon_ms = 1_000 * (jiff::Timestamp::now().as_second() as u64 + 3_600);
    manager.change(|state| {
        let mut earlier = state.tasks[0].clone();
        (earlier.id, earlier.state, earlier.exit_code) = ("earlier00000".into(), "failed".into(), Some(3));
        (earlier.reason, earlier.error) = ("unhealthy".into(), "status 503".into());
        earlier.finished_at_ms = Some(CREATED_MS + 2_000);
        let newest = &mut state.tasks[0];
        (newest.attempt, newest.cause) = (2, "health".into());
        newest.node.clear();
        newest.not_before_ms = soon_ms;
        state.tasks.insert(0, earlier);
        state.behavior = TaskBehavior::Stay("pending", "");
    });
    let ended = manager.goatctl("service ps web").await;
    let cells = cells(&ended);
    assert_eq!(cells[0], ["ID", "NAME", "ATTEMPT", "CAUSE", "NODE", "STATE", "SINCE", "EXIT CODE", "REASON", "DETAIL"]);
    assert_eq!(cells[1][..6], ["task00000102", "web.1", "2", "health", "-", "pending"]);
    assert!(cells[1][9].starts_with("next attempt in "), "{cells:?}");
    assert_eq!(cells[2][..6], ["earlier00000", "└ web.1", "1", "user", "w1", "failed"]);
    assert_eq!(cells[2][7..], ["3", "unhealthy", "status 503"]);
    assert_eq!(manager.goatctl("service ps web --current").await.lines().len(), 2);

    let rows = manager.goatctl("service ps web -o json").await.json();
    assert_eq!((&rows[0]["cause"], &rows[1]["reason"]), (&json!("health"), &json!("unhealthy")));
    assert_eq!(rows[1]["finished_at"], "2023-11-14T22:13:22Z");
    assert_eq!(
        rows[0]["next_attempt_at"],
        jiff::Timestamp::from_second(soon_ms as i64 / 1_000).expect("a time").to_string()
    );
    let page = manager.goatctl("task inspect task00000102").await;
    assert!(page.lines().iter().any(|line| line.starts_with("Next attempt:")), "{page:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn inspect_prints_a_page_or_complete_json() {
    let manager = Manager::start().with_service("web", 1);
    for line in ["service inspect web", "task inspect task00000102", "node inspect w1", "status"] {
        let page = manager.goatctl(line).await;
        let lines = page.lines();
        assert!(lines.len() > 5 && lines.iter().all(|line| line.contains(':')), "{line}: {lines:?}");
    }
    let service = manager.goatctl("service inspect web -o json").await.json();
    assert_eq!((&service["name"], &service["spec"]["image"]), (&json!("web"), &json!("echo:1")));
    let task = manager.goatctl("task inspect task00000102 -o json").await.json();
    assert_eq!((&task["filters"][0]["nodes"], &task["history"][0]["slot"]), (&json!(3), &json!(1)));
    let node = manager.goatctl("node inspect w1 -o json").await.json();
    assert_eq!((&node["labels"]["zone"], &node["inventory"]["drivers"][0]), (&json!("a"), &json!("docker")));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_status_prints_stale_data_and_fails() {
    let manager = Manager::start();
    manager.set_default_fault(Some(Fault::Refuse(Code::Unavailable, "no leader: m2 and m3 do not answer")));
    let ended = manager.goatctl("status --timeout 1s -o json").await;
    assert_eq!(ended.code, 5);
    let status: Value = serde_json::from_str(&ended.stdout).expect("it is JSON");
    assert_eq!((&status["leader"], &status["term"]), (&Value::Null, &json!(3)));
    ended.assert_stderr_has("stale: no leader; data from ");
    ended.assert_stderr_has("no leader: m2 and m3 do not answer");
}

fn event(index: u64, to: &str) -> Event {
    Event { index, kind: "task".into(), name: "web.1".into(), to: to.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn following_events_survives_a_lost_manager_without_gaps_or_repeats() {
    let first = Manager::start();
    let second = first.start_peer();
    first.emit([event(7, "assigned"), event(8, "running"), event(8, "other")]);
    let mut running = start(&format!("{},{}", first.address, second.address), "events -f --tail 2 -o json");
    let to = async |running: &mut crate::run::RunningCommand| {
        let line = running.next_line().await;
        let event: Value = serde_json::from_str(&line).expect("each line is an object");
        event["to"].as_str().expect("valid text").to_owned()
    };
    assert_eq!([to(&mut running).await, to(&mut running).await], ["running", "other"]);
    drop(first);
    second.emit([event(8, "third of 8"), event(9, "failed")]);
    assert_eq!([to(&mut running).await, to(&mut running).await], ["third of 8", "failed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_follow_events_end_after_the_past_ones() {
    let manager = Manager::start();
    manager.emit([event(7, "assigned"), event(8, "running")]);
    let ended = manager.goatctl("events --since-index 8").await;
    assert_eq!(ended.lines().len(), 1);
    ended.assert_stdout_has("web.1  running");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_ends_the_command_silently() {
    let manager = Manager::start().with_service("web", 1);
    let (reader, writer) = std::io::pipe().expect("there are pipes");
    drop(reader);
    let output =
        command(&manager.address, "service ls").stdout(Stdio::from(writer)).output().await.expect("the command starts");
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

/// Splits a table into its header and rows. Columns are separated by at least three spaces.
fn cells(ended: &crate::run::CommandResult) -> Vec<Vec<&str>> {
    let lines = ended.lines().into_iter();
    lines.map(|line| line.split("   ").map(str::trim).filter(|cell| !cell.is_empty()).collect()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_have_a_header_and_one_row_per_item() {
    let manager = Manager::start().with_service("web", 1);
    manager.change(|state| {
        let (name, address, role) = ("m1".into(), "127.0.0.1:1".into(), "leader".into());
        let progress = Peer { term: 3, last_log_index: 9, applied_index: 8, ..Peer::default() };
        let build = Peer { version: "0.1.0".into(), format: 1, ..progress };
        state.peers.push(Peer { id: 1, name, address, role, reachable: true, ..build });
        let (name, address, role) = ("m2".into(), "127.0.0.1:2".into(), "follower".into());
        state.peers.push(Peer { id: 2, name, address, role, ..Peer::default() });
    });
    for (line, header, row) in [
        ("service ls", "ID NAME RUNNING IMAGE PORTS CREATED", vec!["service00101", "web", "1/1", "echo:1"]),
        ("task ls", "ID NAME NODE STATE DESIRED SINCE ATTEMPT PROBLEM", vec!["task00000102", "web.1", "w1", "running"]),
        ("node ls", "ID NAME STATE AVAILABILITY ADDRESS TASKS CPU MEMORY SINCE PROBLEM", vec!["node0000000w1", "w1"]),
        (
            "operator raft list-peers",
            "ID|NAME|ADDRESS|ROLE|REACHABLE|TERM|LAST LOG INDEX|APPLIED INDEX|LEADER LOST AFTER|APPEND TIMEOUT|VERSION|FORMAT",
            vec!["1", "m1", "127.0.0.1:1", "leader", "yes", "3", "9", "8", "-", "-", "0.1.0", "1"],
        ),
    ] {
        let ended = manager.goatctl(line).await;
        let cells = cells(&ended);
        assert_eq!(cells[0], header.split(if header.contains('|') { '|' } else { ' ' }).collect::<Vec<_>>(), "{line}");
        assert_eq!(&cells[1][..row.len()], &row[..], "{line}");
    }
    let ended = manager.goatctl("operator raft list-peers").await;
    assert_eq!(
        cells(&ended)[2][4..],
        ["no", "-", "-", "-", "-", "-", "-", "-"],
        "nothing is known of a manager that is not reached"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_upgrade_names_the_format_that_is_no_longer_supported() {
    let manager = Manager::start();
    let upgraded = manager.goatctl("cluster upgrade").await.stdout;
    assert_eq!(upgraded, "format 2 is now in use; managers that only support format 1 are refused\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_list_is_a_header_or_an_empty_array_or_no_output() {
    let manager = Manager::start();
    assert_eq!(manager.goatctl("service ls").await.lines().len(), 1);
    assert_eq!(manager.goatctl("service ls -o json").await.json(), json!([]));
    assert_eq!(manager.goatctl("service ls -q").await.stdout, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_can_be_filtered_by_service_node_and_state() {
    let manager = Manager::start().with_service("web", 1).with_service("api", 1);
    manager.change(|state| {
        let mut ended = state.tasks[0].clone();
        (ended.id, ended.state, ended.node) = ("ended0000000".into(), "failed".into(), "w2".into());
        state.tasks.push(ended);
        state.nodes.push(crate::cluster::node("w2", 0));
        state.nodes[1].state = "down".into();
    });
    for (line, mut ids) in [
        ("task list -q", vec!["task00000104", "task00000102"]),
        ("task ls -q --all", vec!["task00000104", "ended0000000", "task00000102"]),
        ("task ls -q --service web", vec!["task00000102"]),
        ("task ls -q --node w2 -a", vec!["ended0000000"]),
        ("task ls -q --state failed", vec!["ended0000000"]),
        ("node ls -q", vec!["w1", "w2"]),
        ("node ls -q --state down", vec!["w2"]),
    ] {
        let ended = manager.goatctl(line).await;
        let mut found = ended.lines();
        found.sort_unstable();
        ids.sort_unstable();
        assert_eq!(found, ids, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_read_names_its_source_and_age() {
    let manager = Manager::start();
    manager.set_default_fault(Some(Fault::Refuse(Code::Unavailable, "no leader")));
    let ended = manager.goatctl("status --stale -o json").await;
    assert_eq!(ended.json()["term"], json!(3));
    let expected = format!("stale: data from {}, 4s old\n", manager.address);
    assert_eq!(ended.stderr, expected);
}

/// As in `goatctl task logs big.1 | less`.
#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_pauses_receives_the_complete_output() {
    let manager = Manager::start().with_service("web", 1);
    let is_stalled = Arc::new(Notify::new());
    // Pause for longer than the manager waits for a ping, with more output than the pipe and the flow-control window
    // can hold.
    let (line, lines_per_piece, pieces) = ("a line of output that is not very long\n", 1_000, 600);
    let stalled = 3 * KEEPALIVE;
    let long = LongLog { line, lines_per_piece, pieces, stalled, is_stalled: is_stalled.clone() };
    manager.state().long_log = Some(long);
    let running = start(&manager.address, "task logs web.1");
    is_stalled.notified().await;
    let ended = running.end().await;
    assert_eq!((ended.code, ended.stdout.lines().count()), (0, lines_per_piece * pieces), "{}", ended.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_contain_the_items_of_all_pages() {
    let manager = Manager::start();
    let wanted = 2 * TASKS_PER_PAGE + 1;
    manager.state().tasks = (1..=wanted as u32).map(|slot| task("web", "service00001", slot, slot.into())).collect();
    assert_eq!(manager.goatctl("task ls -q").await.lines().len(), wanted);
}
