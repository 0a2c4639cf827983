//! A key-value state machine and helpers to create entries. Shared by the tests; contains no tests.
#![allow(dead_code, reason = "the example uses only some of it")]

pub mod cluster;
pub mod disk;
pub mod scripted;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use goat_raft_store::{
    EntryId, Error, Identity, LogStore, Member, Options, Payload, Reply, RestoreResult, RowChanges, StateMachine,
    StateMachineStore, TypeConfig,
};
use openraft::EntryPayload;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorageExt, RaftStateMachine};
use parking_lot::Mutex;
use tempfile::TempDir;

pub type Entry = EntryOf<TypeConfig>;
pub type LogId = LogIdOf<TypeConfig>;
pub type Vote = VoteOf<TypeConfig>;
pub type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The calls that a [`KeyValueMachine`] received, and its rows.
#[derive(Debug, Default)]
pub struct MachineLog {
    pub rows: Rows,
    /// Entries applied since the state machine was created.
    pub applied: Vec<EntryId>,
    pub published: Option<EntryId>,
    pub restored: usize,
}

/// Stores `key=value` pairs; its reply is the number of pairs.
#[derive(Debug, Default, Clone)]
pub struct KeyValueMachine(pub Arc<Mutex<MachineLog>>);

impl StateMachine for KeyValueMachine {
    fn restore(&mut self, rows: &mut dyn Iterator<Item = (Box<[u8]>, Box<[u8]>)>) -> RestoreResult {
        let rows: Rows = rows.map(|(key, value)| (key.into_vec(), value.into_vec())).collect();
        if rows.contains_key(b"poison".as_slice()) {
            return Err("poisoned".into());
        }
        let mut seen = self.0.lock();
        seen.rows = rows;
        seen.restored += 1;
        Ok(None)
    }

    fn apply(&mut self, at: EntryId, command: &[u8], rows: &mut RowChanges) -> Reply {
        let mut seen = self.0.lock();
        let split = command.iter().position(|byte| *byte == b'=');
        let (key, value) = split.map_or((command, &[][..]), |split| (&command[..split], &command[split + 1..]));
        if value.is_empty() {
            seen.rows.remove(key);
            rows.delete(key);
        } else {
            seen.rows.insert(key.to_vec(), value.to_vec());
            rows.put(key, value);
        }
        seen.applied.push(at);
        Reply(seen.rows.len().to_string().into())
    }

    fn publish(&mut self, at: EntryId) {
        self.0.lock().published = Some(at);
    }
}

impl KeyValueMachine {
    pub fn rows(&self) -> Rows {
        self.0.lock().rows.clone()
    }
}

pub fn log_id(term: u64, index: u64) -> LogId {
    openraft::testing::log_id::<TypeConfig>(term, 1, index)
}

pub fn put(term: u64, index: u64, command: impl Into<Vec<u8>>) -> Entry {
    Entry::new(log_id(term, index), EntryPayload::Normal(Payload(command.into().into())))
}

pub fn members(ids: std::ops::RangeInclusive<u64>) -> BTreeMap<u64, Member> {
    ids.map(|id| (id, Member { name: format!("m{id}"), address: format!("127.0.0.1:{id}") })).collect()
}

pub fn membership(term: u64, index: u64) -> Entry {
    let members = members(1..=3);
    let voters: std::collections::BTreeSet<u64> = members.keys().copied().collect();
    let membership = openraft::Membership::new(vec![voters], members).expect("every voter is a member");
    Entry::new(log_id(term, index), EntryPayload::Membership(membership))
}

pub fn options(dir: &Path) -> Options {
    Options {
        dir: dir.to_path_buf(),
        identity: Identity { cluster_id: None, node_id: 1 },
        cached_entries: 16,
        ..Options::default()
    }
}

/// An open store and its state machine.
pub struct Store {
    pub log: LogStore,
    pub machine: StateMachineStore<KeyValueMachine>,
    pub state_machine: KeyValueMachine,
}

pub fn try_open(dir: &Path) -> Result<Store, Error> {
    let state_machine = KeyValueMachine::default();
    let (log, machine) = goat_raft_store::open(options(dir), state_machine.clone())?;
    Ok(Store { log, machine, state_machine })
}

/// Returns a new directory, and an empty store in it.
pub fn new_store() -> (TempDir, Store) {
    let dir = TempDir::new().expect("a temporary directory");
    let store = try_open(dir.path()).expect("a new store");
    (dir, store)
}

/// Returns the error of a directory that must not open.
pub fn refusal(dir: &Path) -> Error {
    try_open(dir).err().expect("the store does not open")
}

/// Opens a directory that this process has just closed, and retries while background work still holds the lock.
pub fn reopen(dir: &Path) -> Store {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match try_open(dir) {
            Err(Error::Locked { .. }) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(2)),
            opened => return opened.expect("a closed directory can be opened"),
        }
    }
}

impl Store {
    pub async fn append(&mut self, entries: Vec<Entry>) {
        self.log.blocking_append(entries).await.expect("an append to a healthy disk");
    }

    pub async fn apply(&mut self, entries: Vec<Entry>) {
        let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
        self.machine.apply(entries).await.expect("an apply on a healthy disk");
    }

    pub async fn append_and_apply(&mut self, entries: Vec<Entry>) {
        self.append(entries.clone()).await;
        self.apply(entries).await;
    }

    /// Appends and applies `put`s of `key-I=value-I` for a range of indexes.
    pub async fn fill(&mut self, range: std::ops::Range<u64>) {
        let entries = range.map(|index| put(1, index, format!("key-{:03}=value-{index}", index % 100)));
        self.append_and_apply(entries.collect()).await;
    }

    pub async fn snapshot(&mut self) -> openraft::alias::SnapshotOf<TypeConfig, goat_raft_store::SnapshotFile> {
        use openraft::storage::RaftSnapshotBuilder;
        let mut builder =
            self.machine.try_create_snapshot_builder(true).await.expect("a forced snapshot always returns a builder");
        builder.build_snapshot().await.expect("a snapshot on a healthy disk")
    }
}
