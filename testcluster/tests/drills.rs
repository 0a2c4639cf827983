//! Runs drills once, each in its own cluster with the process runtime, and tests the checks of the drills.

mod common;

use std::process::Stdio;

use goat_proto::v1::ServiceSpec;
use goat_testcluster::cli::supervisor::SupervisedCluster;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::cluster::{Options, echo};
use goat_testcluster::drill::Checks;
use goat_testcluster::{ControlClient, Recorder};
use goat_tests::cluster::{Cluster, command, program};
use goat_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;
use tokio::time::Instant;

use common::{status, up};

/// `drill` is a name, which options may follow. The report may contain further measurements.
fn passes(drill: &str, measures: &[&str]) {
    let _turn = Cluster::stopped();
    let mut command = command(program("testcluster"), &format!("drill {drill} --runtime process -o json"));
    let child = command.stdout(Stdio::piped()).spawn().expect("testcluster can be started");
    let directory = format!("goat-drill-{}-", child.id());
    let output = child.wait_with_output().expect("it ends");
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stdout)));
    assert!(output.status.success(), "{report:#}");
    let names = std::fs::read_dir("/tmp").expect("it is readable").flatten().map(|entry| entry.file_name());
    let left: Vec<_> = names.filter(|name| name.to_string_lossy().starts_with(&directory)).collect();
    assert!(left.is_empty(), "the drill has left {left:?} in /tmp");
    assert_eq!(report["passed"], true, "{report:#}");
    for role in ["keep", "stop", "stop-if-isolated"] {
        assert!(report["doubled"][role].is_number(), "{report:#}");
    }
    assert!(report["acknowledged"].as_u64() > Some(0));
    let names: Vec<_> = report["measures"].as_array().expect("a list").iter().map(|measure| &measure["name"]).collect();
    assert!(measures.iter().all(|wanted| names.iter().any(|name| name == wanted)), "{measures:?} in {names:?}");
}

#[test]
fn a_killed_leader_is_replaced_and_no_write_is_lost() {
    passes("leader-kill", &["SIGKILL to next accepted write", "SIGKILL to new leader seen"]);
}

#[test]
fn managers_with_slow_links_keep_their_leader_and_leases_and_can_replace_it() {
    passes(
        "slow-links --seconds 5",
        &[
            "write gap of a leadership transfer at a round trip of 300 ms",
            "write gap after SIGKILL of the leader at a round trip of 300 ms",
        ],
    );
}

#[test]
fn managers_with_slow_disks_accept_all_writes() {
    passes("slow-disks --seconds 5", &["write gap at an fsync of 200 ms"]);
}

#[test]
fn unauthenticated_clients_block_neither_members_nor_writes() {
    passes("stranger --seconds 3", &["members connected, requests held", "members connected, connections held"]);
}

#[test]
fn tasks_of_a_killed_worker_are_replaced_on_other_nodes() {
    passes("worker-kill", &["replaced (keep)", "replaced (stop)", "replaced (stop-if-isolated)"]);
}

#[test]
fn a_restarted_agent_adopts_its_tasks() {
    passes("agent-restart", &["SIGKILL to adopted"]);
}

#[test]
fn an_upgraded_agent_adopts_its_tasks() {
    passes("agent-upgrade", &["SIGTERM to adopted"]);
}

#[test]
fn leased_tasks_of_a_dead_agent_stop_before_they_are_replaced() {
    passes("agent-kill", &["old instances stopped (stop)", "replaced (stop)", "replaced (stop-if-isolated)"]);
}

#[test]
fn tasks_of_an_isolated_worker_never_run_twice() {
    passes("worker-cut --seconds 6", &["fault removed to healthy"]);
}

#[test]
fn a_worker_that_cannot_reach_the_leader_finds_another_relay() {
    passes("relay-kill", &["fault removed to healthy"]);
}

#[test]
fn a_crash_loop_keeps_its_delays_across_a_leader_change() {
    passes("crash-loop", &["attempt after its scheduled time, maximum"]);
}

#[test]
fn an_update_to_a_program_that_crashes_is_rolled_back_across_a_leader_change() {
    passes("bad-update", &["update to previous revision restored"]);
}

#[test]
fn a_drain_and_an_update_share_one_budget() {
    passes("update-drain", &["update and drain finished"]);
}

#[test]
fn no_request_fails_during_updates_that_start_first() {
    passes("update-load", &["one update"]);
}

#[test]
fn a_rolling_restart_of_all_managers_causes_no_failed_request_or_restarted_task() {
    passes(
        "managers-rolling-restart",
        &["write gap, follower restarted", "write gap, leader restarted", "all restarted, cluster healthy"],
    );
}

#[test]
fn restarting_managers_causes_no_failed_request() {
    passes(
        "manager-restart",
        &["write gap, follower restarted", "write gap, leader restarted", "both restarted, cluster healthy"],
    );
}

#[test]
fn leadership_is_transferred_on_request() {
    passes("leader-transfer", &["write gap", "request to answer"]);
}

#[test]
fn a_cluster_is_recovered_from_its_last_manager() {
    passes("quorum-recover", &[]);
}

#[test]
fn a_cluster_is_restored_from_an_automatic_snapshot() {
    passes("snapshot-restore", &["restore command", "restore start to healthy, three managers"]);
}

#[test]
fn services_that_were_removed_or_changed_by_mistake_are_restored() {
    passes("snapshot-undo", &["restore to healthy, maximum"]);
}

#[test]
fn a_drill_can_use_a_running_cluster_without_changing_it() {
    let cluster = Cluster::stopped();
    up(&cluster, "--no-echo");
    let printed = cluster.testcluster("drill leader-transfer");
    assert!(printed.contains("PASS leader-transfer (1 of 1 repeats)"), "{printed}");
    assert_eq!(status(&cluster)["members"].as_array().map(Vec::len), Some(6));
    cluster.testcluster("down");
}

/// Runs a test while no other test cluster is running.
fn alone(test: impl Future<Output = ()>) {
    let _turn = Cluster::stopped();
    tokio::runtime::Runtime::new().expect("a runtime").block_on(test);
}

/// Starts a cluster in this process.
async fn supervised(dir: &std::path::Path, workers: u8) -> SupervisedCluster {
    let mut options = Options::new(dir.join("cluster"), RuntimeKind::Process).expect("this program has a place");
    (options.managers, options.workers) = (1, workers);
    SupervisedCluster::start(options).await.expect("it starts")
}

#[test]
fn a_recorder_detects_a_lost_acknowledged_write() {
    alone(async {
        let dir = tempfile::tempdir().expect("a directory");
        let supervised = supervised(dir.path(), 0).await;
        let client = supervised.wait_for_leader().await.expect("it forms");
        let recorder = Recorder::start(&client, 1, 100.0);
        recorder.first_write_after(Instant::now(), WAIT_TIMEOUT).await.expect("writes are accepted");
        let services = client.services().await.expect("listed");
        let stolen = services[0].spec.as_ref().expect("it has one").name.clone();
        client.remove_service(&stolen).await.expect("removed");
        let report = recorder.finish().await.expect("read back");
        assert!(report.violations.iter().any(|violation| violation.contains(&stolen)), "{report:?}");
        assert_eq!(report.failed, 0);
        supervised.end(false).await.expect("it ends");
    });
}

#[test]
fn the_checks_detect_an_empty_slot_and_a_dead_task_reported_as_running() {
    alone(async {
        let dir = tempfile::tempdir().expect("a directory");
        // With a single worker, its tasks would never be considered lost, since no worker would be responding.
        let supervised = supervised(dir.path(), 2).await;
        let client = supervised.wait_for_leader().await.expect("it forms");
        let control = ControlClient::open(&supervised.dir()).await.expect("it answers");
        let checks = Checks { control: control.clone(), client: client.clone() };
        let program = std::path::Path::new(env!("CARGO_BIN_EXE_echo"));
        let spec = echo::spec("one", RuntimeKind::Process, 2, program);
        client.create_service(ServiceSpec { max_per_node: 1, ..spec }).await.expect("created");
        let find_unfilled_slot = async |is_wanted: fn(Option<&str>) -> bool| {
            let check =
                async || is_wanted(checks.find_unfilled_slot().await.expect("answered").as_deref()).then_some(());
            eventually("the check has the expected result", check).await;
        };
        find_unfilled_slot(|found| found.is_none()).await;
        let tasks = client.tasks(false).await.expect("listed");
        let slot = tasks.iter().find(|task| task.node == "w1").expect("each has one").slot;
        // A dead agent cannot report the end of its task.
        control.kill("w1", true).await.expect("killed");
        let found = checks.find_unfilled_slot().await.expect("answered");
        let wanted = format!("the managers report one.{slot} on w1");
        assert!(found.as_ref().is_some_and(|why| why.contains(&wanted)), "{found:?}");
        // The lost task cannot be replaced, since only one task per node is allowed.
        find_unfilled_slot(|found| found.is_some_and(|why| why.contains("1 of 2 tasks running"))).await;
        supervised.end(false).await.expect("it ends");
    });
}
