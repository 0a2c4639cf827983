//! Tests of the store in a real Raft group: replication, a snapshot sent to a new member, and a restart of all
//! managers.

use std::time::Duration;

use crate::common::cluster::{TestNetwork, start, start_all, stop_all, wait_for_leader, write};
use crate::common::members;
use tempfile::TempDir;

const LONG: Option<Duration> = Some(Duration::from_secs(20));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_replicates_sends_a_snapshot_to_a_new_member_and_restarts_from_disk() {
    let dir = TempDir::new().unwrap();
    let net = TestNetwork::default();
    let mut managers = start_all(&net, dir.path(), 3).await;
    managers[0].raft.initialize(members(1..=3)).await.unwrap();
    let leading = wait_for_leader(&managers).await;
    let written = write(&leading, 16, 50, 200).await;

    // The leader has purged its log, so the new member needs the snapshot.
    leading.trigger().snapshot().await.unwrap();
    let snapshot_at =
        leading.wait(LONG).metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap().snapshot.unwrap();
    leading.trigger().purge_log(snapshot_at.index()).await.unwrap();
    leading.wait(LONG).metrics(|metrics| metrics.purged.is_some(), "a purge").await.unwrap();
    let new_member = start(&net, dir.path(), 4).await;
    leading.add_learner(4, members(4..=4).remove(&4).unwrap(), true).await.unwrap();
    let written = write(&leading, 16, 10, 200).await.max(written);
    managers.push(new_member);
    for manager in &managers {
        manager.raft.wait(LONG).applied_index_at_least(Some(written), "all of it").await.unwrap();
        assert_eq!(manager.state_machine.rows(), managers[0].state_machine.rows());
    }
    let new_member = managers[3].raft.wait(LONG).metrics(|metrics| metrics.snapshot.is_some(), "its snapshot").await;
    assert_eq!(new_member.unwrap().snapshot, Some(snapshot_at), "the new member received the snapshot");

    let rows = managers[0].state_machine.rows();
    stop_all(&net, managers).await;
    let managers = start_all(&net, dir.path(), 4).await;
    wait_for_leader(&managers).await;
    for manager in &managers {
        manager.raft.wait(LONG).applied_index_at_least(Some(written), "all of it").await.unwrap();
        assert_eq!(manager.state_machine.rows(), rows);
        assert_eq!(manager.state_machine.0.lock().restored, 1);
    }
    stop_all(&net, managers).await;
}
