//! A manager exits if one of its duties fails or hangs, so that another manager can lead.

use std::os::unix::net::UnixDatagram;

use goat_manager::duty::Duty;
use goat_proto::v1::RemoveServiceRequest;

use crate::cluster::{Cluster, request_id, wait_for};

const FAULT: &str = "GOAT_MANAGER_INJECT";

/// Starts a single manager with all duties, once per duty, with that fault. Returns the exit codes and logs.
fn exits_with_fault(kind: &str, subnet: u8) -> Vec<(Duty, Option<i32>, String)> {
    let dir = tempfile::tempdir().expect("the directory is writable");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (backups, socket) = (path("backups"), path("notify"));
    std::fs::create_dir(&backups).expect("the directory is writable");
    let systemd = UnixDatagram::bind(&socket).expect("the directory is writable");
    // The socket must be read, or its writer would block.
    std::thread::spawn(move || while systemd.recv(&mut [0; 4_096]).is_ok() {});
    let http = format!("127.84.{subnet}.1:0");
    let docker = path("docker.sock");
    let more = ["--backup-dir", &backups, "--backup-every", "1h", "--http-listen", &http, "--docker-socket", &docker];
    let mut cluster = Cluster::of(1, subnet, &more);
    let manager = &mut cluster.managers[0];
    let mut ends = Vec::new();
    for duty in Duty::ALL {
        manager.kill();
        let before = manager.log().len();
        manager.start_with(&[(FAULT, &format!("{kind}:{}", duty.as_str())), ("NOTIFY_SOCKET", &socket)]);
        let (code, log) = manager.wait_for_exit();
        ends.push((duty, code, log[before..].to_owned()));
    }
    ends
}

#[test]
fn a_panic_in_any_duty_aborts_the_process_and_names_the_duty() {
    for (duty, code, log) in exits_with_fault("panic", 33) {
        let name = duty.as_str();
        assert_eq!(code, None, "the process did not abort: {log}");
        assert!(log.contains(&format!("the task {name:?} of this manager panicked")), "{name}: {log}");
    }
}

#[test]
fn a_duty_that_ends_early_ends_the_process_and_is_named_in_the_error() {
    for (duty, code, log) in exits_with_fault("end", 34) {
        let name = duty.as_str();
        assert_eq!(code, Some(1), "{name}: {log}");
        assert!(log.contains(&format!("the duty {name:?} has ended: this manager exits")), "{name}: {log}");
    }
}

/// Checks that a manager aborts when a part of it is blocked forever. If that is its runtime, SIGTERM is not handled
/// either.
fn assert_aborts_when_stalled(what: &str, subnet: u8) {
    let mut cluster = Cluster::of(1, subnet, &[]);
    let manager = &mut cluster.managers[0];
    manager.restart_with_fault(&format!("stall:{what}"));
    let (code, log) = manager.wait_for_exit();
    assert_eq!(code, None, "the process did not abort: {log}");
    assert!(log.contains("has made no progress for 10 s; aborting this process"), "{log}");
}

#[test]
fn a_manager_with_a_blocked_runtime_aborts() {
    assert_aborts_when_stalled("runtime", 35);
}

#[test]
fn a_manager_whose_state_stays_locked_aborts() {
    assert_aborts_when_stalled("locks", 36);
}

/// Its heartbeats continue, so no other manager would take over.
#[test]
fn a_leader_whose_state_machine_hangs_aborts() {
    assert_aborts_when_stalled("state-machine", 93);
}

/// If the state makes each planner panic, leaders still grant leases and accept changes, such as the removal of the
/// service that causes the panics.
#[tokio::test(flavor = "multi_thread")]
async fn a_manager_whose_planner_panics_again_leads_for_longer_before_it_plans() {
    let mut cluster = Cluster::of(1, 97, &[]);
    cluster.managers[0].kill();
    for delay in ["", "delay_s=1", "delay_s=2"] {
        let before = cluster.managers[0].log().len();
        cluster.managers[0].restart_with_fault("panic:plan");
        let (code, log) = cluster.managers[0].wait_for_exit();
        assert_eq!(code, None, "the process did not abort: {log}");
        assert!(log[before..].contains(delay), "no {delay}: {log}");
    }
    cluster.managers[0].restart_with_fault("panic:plan");
    cluster.create_anywhere("web", &request_id(1)).await;
    wait_for("the planner waits for 4 s", async || cluster.managers[0].log().contains("delay_s=4").then_some(())).await;
    cluster.managers[0].kill();

    // The removal needs a plan.
    cluster.managers[0].start();
    wait_for("the manager leads", async || cluster.names(0).await.ok()).await;
    let mut client = cluster.client(0).await;
    let request = RemoveServiceRequest { request_id: request_id(2), reference: "web".into() };
    client.remove_service(request).await.expect("the manager leads");
    wait_for("the manager plans again", async || cluster.names(0).await.ok().filter(Vec::is_empty)).await;
}
