//! Conditions under which a leader grants leases.

use std::path::Path;
use std::time::Duration;

use goat_proto::v1::{Hello, SessionPing, manager_message, worker_message};

use crate::cluster::Cluster;
use crate::sessions::{A, B, session};
use crate::worker::{hello, open};

/// Otherwise a leader that is cut off together with a worker would renew its lease forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_reaches_no_other_manager_grants_nothing() {
    /// Long enough for the leader to notice the loss of the quorum.
    const LONG: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::start(30).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    worker.send_heartbeat(1).await;
    worker.next_grant().await;
    for (_, other) in cluster.managers.iter_mut().enumerate().filter(|(at, _)| *at != leader) {
        other.kill();
    }
    worker.send_heartbeats_from(2);
    let deadline = tokio::time::Instant::now() + LONG;
    // The leader ends the session when it steps down, or sends nothing.
    while let Ok(Ok(message)) = tokio::time::timeout_at(deadline, worker.next()).await {
        assert!(!matches!(message, manager_message::Message::Lease(_)), "granted without a quorum: {message:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_looks_for_a_newer_leader_keeps_its_session() {
    let cluster = Cluster::start(174).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    let searching = Hello { session_term: worker.term, ..hello(A, "w1") };
    let refused = open(&cluster.managers[leader], searching).await.err().expect("this leader is not newer");
    assert_eq!(refused.code(), tonic::Code::Unavailable);
    worker.send(worker_message::Message::Ping(SessionPing {})).await;
    while !matches!(worker.next().await.expect("the session is open"), manager_message::Message::Pong(_)) {}
}

/// A single manager that runs with this fault.
fn cluster_with_fault(subnet: u8, fault: &str) -> Cluster {
    let mut cluster = Cluster::of(1, subnet, &[]);
    cluster.managers[0].restart_with_fault(fault);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_renewed_while_the_state_of_a_silent_worker_cannot_be_committed() {
    /// The default lease.
    const LEASE_TTL: Duration = Duration::from_millis(2_500);
    let cluster = cluster_with_fault(89, "uncommitted:node-states");
    let (mut responding, _) = session(&cluster, A, "w1").await;
    let (_silent, _) = session(&cluster, B, "w2").await;
    responding.send_heartbeats();
    // The manager proposes `disconnected` for the silent worker well within this time.
    let end = tokio::time::Instant::now() + 2 * LEASE_TTL;
    while tokio::time::Instant::now() < end {
        tokio::time::timeout(LEASE_TTL, responding.next_grant()).await.expect("the lease is renewed before it expires");
    }
}

/// The `down` of the silent worker is proposed, and may still be committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_may_still_be_declared_down_gets_no_lease() {
    /// The leader proposes `down` earlier.
    const GRANTS_DURING_SILENCE: usize = 60;
    let cluster = cluster_with_fault(98, "uncommitted:down-and-ready");
    let (mut worker, _) = session(&cluster, A, "w1").await;
    let (mut responding, _) = session(&cluster, B, "w2").await;
    worker.send_heartbeat(1).await;
    worker.next_grant().await;
    responding.send_heartbeats();
    for _ in 0..GRANTS_DURING_SILENCE {
        responding.next_grant().await;
    }
    worker.send_heartbeats_from(2);
    let end = tokio::time::Instant::now() + Duration::from_secs(3);
    // The leader may also end the session.
    while let Ok(Ok(message)) = tokio::time::timeout_at(end, worker.next()).await {
        assert!(!matches!(message, manager_message::Message::Lease(_)), "{message:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_whose_lease_loop_was_stalled_declares_no_worker_silent() {
    /// Longer than a worker may be silent.
    const STALL: Duration = Duration::from_secs(4);
    let dir = tempfile::tempdir().expect("the directory is writable");
    let file = dir.path().join("stall");
    let cluster = cluster_with_fault(90, &format!("stall-leases:{}", file.display()));
    let (mut worker, _) = session(&cluster, A, "w1").await;
    worker.send_heartbeats();
    worker.next_grant().await;
    stall(&file, STALL).await;
    for _ in 0..10 {
        worker.next_grant().await;
    }
    let log = cluster.managers[0].log();
    assert!(log.contains("this manager was stalled"), "{log}");
    assert!(!log.contains("a worker is silent"), "{log}");
}

/// Keeps the lease loop stalled for this time.
async fn stall(file: &Path, duration: Duration) {
    std::fs::write(file, "").expect("the directory is writable");
    tokio::time::sleep(duration).await;
    std::fs::remove_file(file).expect("the file exists");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_renews_the_lease_of_a_known_worker_without_a_commit() {
    let mut cluster = cluster_with_fault(111, "uncommitted:node-states");
    session(&cluster, A, "w1").await;
    cluster.managers[0].restart_with_fault("uncommitted:nodes");
    let (mut worker, _) = session(&cluster, A, "w1").await;
    worker.send_heartbeats();
    worker.next_grant().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_registers_a_known_worker_that_has_changed() {
    let mut cluster = cluster_with_fault(112, "uncommitted:node-states");
    session(&cluster, A, "w1").await;
    cluster.managers[0].restart_with_fault("uncommitted:node-states");
    session(&cluster, A, "renamed").await;
    // Refused if the first worker still had this name.
    session(&cluster, B, "w1").await;
}
