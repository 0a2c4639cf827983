//! Tests on a simulated disk that loses unsynced writes: nothing is acknowledged before it is durable.

use std::sync::Arc;
use std::time::Duration;

use crate::common::disk::{MemoryDisk, Tables};
use crate::common::{KeyValueMachine, Vote, log_id, put};
use futures::FutureExt;
use goat_raft_store::{LogStore, TypeConfig};
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

fn open(disk: &Arc<MemoryDisk>) -> (LogStore, TempDir) {
    let (dir, log, _) = disk.open(KeyValueMachine::default()).unwrap();
    (log, dir)
}

/// Opens the log in the state after a power loss.
fn after_power_loss(disk: &MemoryDisk) -> (LogStore, TempDir) {
    let tables = disk.synced.lock().clone();
    open(&MemoryDisk::new(tables))
}

/// An empty disk on which each write of the log waits for a permit.
fn waiting_disk() -> Arc<MemoryDisk> {
    let disk = MemoryDisk::new(Tables::default());
    disk.commit_permits.forget_permits(usize::MAX);
    disk
}

#[tokio::test]
async fn acknowledged_data_survives_a_power_loss() {
    let disk = MemoryDisk::new(Tables::default());
    let (mut log, _dir) = open(&disk);
    for term in 1..20 {
        let vote = Vote::new(term, 1);
        log.save_vote(&vote).await.unwrap();
        let (mut found, _dir) = after_power_loss(&disk);
        assert_eq!(found.read_vote().await.unwrap(), Some(vote), "an acknowledged vote");

        let entry = put(term, term - 1, "key=value");
        log.blocking_append(vec![entry.clone()]).await.unwrap();
        let (mut found, _dir) = after_power_loss(&disk);
        let last = found.try_get_log_entries(term - 1..).await.unwrap();
        assert_eq!(last, [entry], "an acknowledged entry");
    }
}

#[tokio::test]
async fn nothing_is_acknowledged_before_it_is_synced() {
    let disk = waiting_disk();
    let (mut log, _dir) = open(&disk);
    let (done, mut flushed) = TypeConfig::oneshot();
    log.append(vec![put(1, 0, "key=value")], IOFlushed::signal(done)).await.unwrap();
    disk.commits_started.acquire().await.unwrap().forget();
    assert!(flushed.try_recv().is_err(), "the entry is acknowledged before its write ends");
    disk.commit_permits.add_permits(1);
    flushed.await.unwrap().unwrap();

    let vote = Vote::new(1, 1);
    let mut saving = std::pin::pin!(log.save_vote(&vote));
    assert!(saving.as_mut().now_or_never().is_none());
    disk.commits_started.acquire().await.unwrap().forget();
    assert!(saving.as_mut().now_or_never().is_none(), "the vote is acknowledged before its write ends");
    disk.commit_permits.add_permits(1);
    saving.await.unwrap();
}

#[tokio::test]
async fn a_purge_waits_for_no_sync_and_is_durable_with_the_next_one() {
    let disk = waiting_disk();
    let (mut log, _dir) = open(&disk);
    let entries = vec![put(1, 0, "key=first"), put(1, 1, "key=second")];
    log.append(entries.clone(), IOFlushed::noop()).await.unwrap();
    disk.commits_started.acquire().await.unwrap().forget();
    let purged = log.purge(log_id(1, 0)).now_or_never();
    disk.commit_permits.add_permits(3);
    purged.expect("Raft answers no heartbeat while it waits").unwrap();

    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    let (mut found, _dir) = after_power_loss(&disk);
    assert_eq!(found.try_get_log_entries(0..).await.unwrap(), entries[1..]);
}

#[tokio::test]
async fn a_write_that_hangs_is_visible_until_it_ends() {
    let disk = waiting_disk();
    let (mut log, _dir) = open(&disk);
    assert_eq!(log.running_write_time(), Duration::ZERO);
    let (done, flushed) = TypeConfig::oneshot();
    log.append(vec![put(1, 0, "key=value")], IOFlushed::signal(done)).await.unwrap();
    disk.commits_started.acquire().await.unwrap().forget();
    assert!(log.running_write_time() > Duration::ZERO);
    disk.commit_permits.add_permits(1);
    flushed.await.unwrap().unwrap();
    assert_eq!(log.running_write_time(), Duration::ZERO);
}
