//! A database that lost acknowledged data is detected, and truncated entries do not count as lost.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::common::{Store, Vote, log_id, new_store, put, refusal, reopen};
use goat_raft_store::{AckedPosition, EntryId, Error, OfflineStore};
use openraft::storage::RaftLogStorage;
use tempfile::TempDir;

/// A closed store in which entries 0 to 19 were acknowledged.
async fn used() -> TempDir {
    let (dir, mut store) = new_store();
    store.fill(0..10).await;
    store.fill(10..20).await;
    close(store, dir.path());
    dir
}

/// Drops the store and waits until its background work has released the lock.
fn close(store: Store, dir: &Path) {
    drop(store);
    let deadline = Instant::now() + Duration::from_secs(10);
    while matches!(OfflineStore::open(dir), Err(Error::Locked { .. })) {
        assert!(Instant::now() < deadline, "the store does not close");
        std::thread::yield_now();
    }
}

fn write_ahead_log(dir: &Path) -> PathBuf {
    let files = fs::read_dir(dir.join("db")).unwrap().map(|entry| entry.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|end| end == "log"));
    logs.max_by_key(|path| path.metadata().unwrap().len()).expect("there is a write-ahead log")
}

fn loss_message(dir: &Path) -> String {
    let error = refusal(dir);
    assert!(matches!(error, Error::LostAcknowledged { .. }), "{error}");
    error.to_string()
}

#[tokio::test]
async fn a_write_ahead_log_without_its_middle_or_end_is_refused() {
    let dir = used().await;
    let path = write_ahead_log(dir.path());
    let whole = fs::read(&path).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 0x10;
    for damaged in [&flipped[..], &whole[..whole.len() / 2], &[]] {
        let dir = used().await;
        let path = write_ahead_log(dir.path());
        fs::write(&path, damaged).unwrap();
        let message = loss_message(dir.path());
        assert!(message.contains("had acknowledged everything up to T1.19"), "{message}");
        assert!(message.contains("db is damaged: it has") && message.contains("join the cluster again"), "{message}");
        let (promised, held) = OfflineStore::open(dir.path()).unwrap().acked_positions().unwrap();
        assert!(held.is_behind(&promised.expect("the mark is valid")));
    }
}

#[tokio::test]
async fn an_older_database_is_refused() {
    let dir = used().await;
    let (other, mut store) = new_store();
    store.fill(0..10).await;
    close(store, other.path());
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    fs::rename(other.path().join("db"), dir.path().join("db")).unwrap();
    assert!(loss_message(dir.path()).contains("it has everything up to T1.9"));
}

#[tokio::test]
async fn truncated_entries_do_not_count_as_lost() {
    let dir = used().await;
    let mut store = reopen(dir.path());
    store.log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    close(store, dir.path());
    let last = |index, term| Some(EntryId { term, index });
    let promised = || OfflineStore::open(dir.path()).unwrap().acked_positions().unwrap().0;
    assert_eq!(promised(), Some(AckedPosition { term: 0, last: last(4, 1) }));
    let mut store = reopen(dir.path());
    store.append(vec![put(2, 5, "a=b")]).await;
    store.log.save_vote(&Vote::new(3, 1)).await.unwrap();
    close(store, dir.path());
    assert_eq!(promised(), Some(AckedPosition { term: 3, last: last(5, 2) }));
    drop(reopen(dir.path()));
}

#[tokio::test]
async fn a_missing_or_damaged_mark_is_written_again() {
    let dir = used().await;
    for damaged in [None, Some("GOATPROM")] {
        match damaged {
            None => fs::remove_file(dir.path().join("PROMISED")).unwrap(),
            Some(text) => fs::write(dir.path().join("PROMISED"), text).unwrap(),
        }
        close(reopen(dir.path()), dir.path());
        let (promised, held) = OfflineStore::open(dir.path()).unwrap().acked_positions().unwrap();
        assert_eq!(promised, Some(held));
    }
}
