//! A database with missing data does not open, even if the rest can be read.

use crate::common::disk::{MemoryDisk, Tables};
use crate::common::{KeyValueMachine, put};
use goat_raft_store::engine::Family;
use goat_raft_store::{EntryId, Reply, RestoreResult, RowChanges, StateMachine};
use openraft::storage::{RaftLogStorageExt, RaftStateMachine};

const LAST: &[u8] = b"last";

/// A state machine whose rows record the last command, as a manager's do.
#[derive(Default, Clone)]
struct TrackingMachine(KeyValueMachine);

impl StateMachine for TrackingMachine {
    fn restore(&mut self, rows: &mut dyn Iterator<Item = (Box<[u8]>, Box<[u8]>)>) -> RestoreResult {
        self.0.restore(rows)?;
        let last = self.0.rows().get(LAST).map(|index| String::from_utf8_lossy(index).parse());
        Ok(Some(last.transpose()?.unwrap_or(0)))
    }

    fn apply(&mut self, at: EntryId, command: &[u8], rows: &mut RowChanges) -> Reply {
        rows.put(LAST, at.index.to_string());
        self.0.apply(at, command, rows)
    }

    fn publish(&mut self, at: EntryId) {
        self.0.publish(at);
    }
}

/// The tables of a store that has applied entries 0 to 19.
async fn used() -> Tables {
    let disk = MemoryDisk::new(Tables::default());
    let (_dir, mut log, mut machine) = disk.open(TrackingMachine::default()).unwrap();
    let entries: Vec<_> = (0..20).map(|index| put(1, index, format!("key-{index}=value"))).collect();
    log.blocking_append(entries.clone()).await.unwrap();
    machine.apply(futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
    disk.current.lock().clone()
}

/// The error when a store is opened on `tables`, or `None` if it opens.
fn refusal(tables: Tables) -> Option<String> {
    MemoryDisk::new(tables).open(TrackingMachine::default()).err().map(|error| error.to_string())
}

#[tokio::test]
async fn a_log_with_a_gap_does_not_open() {
    let whole = used().await;
    assert_eq!(refusal(whole.clone()), None);
    for index in 0..19_u64 {
        let mut tables = whole.clone();
        tables.0.remove(&(Family::Log, index.to_be_bytes().to_vec()));
        let message = refusal(tables).expect("the log has a gap");
        assert!(message.contains(&format!("the log has no entries from {index} to T1.{}", index + 1)), "{message}");
    }
}

#[tokio::test]
async fn rows_without_the_last_applied_command_do_not_open() {
    let whole = used().await;
    for (index, is_refused) in [("19", false), ("18", true), ("3", true)] {
        let mut tables = whole.clone();
        tables.0.insert((Family::Rows, LAST.to_vec()), index.into());
        let message = refusal(tables);
        assert_eq!(message.is_some(), is_refused, "{index}: {message:?}");
        assert!(message.is_none_or(|message| message.contains(&format!("its rows end with entry {index}"))));
    }
    let mut tables = whole;
    tables.0.retain(|(family, _), _| *family != Family::Rows);
    assert!(refusal(tables).is_some(), "the family with all rows is missing");
}
