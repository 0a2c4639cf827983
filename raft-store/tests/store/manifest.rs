//! RocksDB treats a `MANIFEST` without its end as one truncated by a crash, and opens without the files listed there:
//! with a gap in the data or without a whole column family. The store must refuse such a database.

use std::fs;
use std::path::{Path, PathBuf};

use crate::common::{Vote, reopen, try_open};
use goat_raft_store::{Error, OfflineStore};
use openraft::storage::RaftLogStorage;
use tempfile::TempDir;

/// Distance between two lengths to which the file is truncated, in bytes.
const STEP: usize = 17;

/// Opens the store and writes to it. Opening moves the write-ahead log of the previous run into tables.
async fn run_once(dir: &Path, run: u64) {
    let mut store = reopen(dir);
    store.log.save_vote(&Vote::new(1, 1)).await.unwrap();
    store.fill(run * 10..run * 10 + 10).await;
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}

fn manifest(dir: &Path) -> PathBuf {
    let name = fs::read_to_string(dir.join("db/CURRENT")).unwrap();
    dir.join("db").join(name.trim())
}

#[tokio::test]
async fn a_database_with_a_truncated_manifest_is_refused() {
    let dir = TempDir::new().unwrap();
    for run in 0..3 {
        run_once(dir.path(), run).await;
        drop(reopen(dir.path()));
        let whole = fs::read(manifest(dir.path())).unwrap();
        for length in (1..whole.len()).step_by(STEP) {
            let damaged = TempDir::new().unwrap();
            copy(dir.path(), damaged.path());
            fs::write(manifest(damaged.path()), &whole[..length]).unwrap();
            let offline = OfflineStore::open(damaged.path()).err();
            let opened = try_open(damaged.path()).err();
            for error in [offline, opened] {
                let error =
                    error.unwrap_or_else(|| panic!("opened with {length} of {} bytes of the manifest", whole.len()));
                assert!(matches!(error, Error::Corrupt { .. }), "{error}");
                assert!(error.to_string().contains(&damaged.path().display().to_string()), "{error}");
            }
        }
    }
}
