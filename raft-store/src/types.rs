//! The types of replicated data, declared for openraft. They carry bytes that only the state machine interprets; this
//! crate must not look into them.

use std::fmt;

use bytes::Bytes;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// One leader per term, as in the Raft paper. Workers and fencing tokens compare terms only, so they could not
    /// distinguish two leaders of the same term, which openraft allows by default.
    pub TypeConfig:
        D = Payload,
        R = Reply,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type Vote = VoteOf<TypeConfig>;
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;

/// A replicated command, opaque to Raft and to this store. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Payload(pub Bytes);

/// The state machine's reply to one command; empty for entries without a command (blank, membership). Cheap to clone.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Reply(pub Bytes);

// openraft logs entries. Neither their content nor a list of their bytes belongs in its log messages.
impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reply({} bytes)", self.0.len())
    }
}

/// A member of the Raft group, as stored in the membership entries of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The name that operators use.
    pub name: String,
    /// The address at which other members reach this one, as `host:port`.
    pub address: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name, self.address)
    }
}

/// The position of an entry in the log. Each term has one leader, so term and index identify an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index of the entry, starting at 0.
    pub index: u64,
}

impl EntryId {
    pub(crate) fn of(id: &LogId) -> Self {
        Self { term: id.committed_leader_id().term, index: id.index() }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}.{}", self.term, self.index)
    }
}

/// The reason why the state could not be restored from its rows.
pub type RestoreError = Box<dyn std::error::Error + Send + Sync>;

/// Result of [`StateMachine::restore`]: the index of the last command in the rows, or `None` if the rows do not record
/// it.
pub type RestoreResult = Result<Option<u64>, RestoreError>;

/// The replicated state. Only its rows are persistent: after a restart the state is restored from them, not from the
/// log.
///
/// Calls are made one at a time, from blocking threads, never from threads of the async runtime.
pub trait StateMachine: Send + Sync + 'static {
    /// Replaces the state with the state of `rows`, which are in key order. Called when the store is opened and after a
    /// snapshot is installed. If the returned index is older than the last applied command, rows are missing and the
    /// store refuses to open.
    ///
    /// # Errors
    /// If the rows are not a valid state. The store then refuses to open, or Raft stops; nothing more is applied.
    fn restore(&mut self, rows: &mut dyn Iterator<Item = (Box<[u8]>, Box<[u8]>)>) -> RestoreResult;

    /// Applies one committed command and adds the changed rows to `rows`. It never fails: a command that cannot be
    /// applied gets a reply that says why.
    fn apply(&mut self, at: EntryId, command: &[u8], rows: &mut RowChanges) -> Reply;

    /// Publishes the changes up to `at`, whose rows are now written. Called after each batch, even if the batch had no
    /// command, and after `restore` if anything was applied before.
    fn publish(&mut self, at: EntryId);
}

/// Changes to rows, in the order in which they were made. Keys and values may be any bytes.
#[derive(Debug, Default)]
pub struct RowChanges {
    changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl RowChanges {
    /// Writes a row and replaces an existing row with the same key.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.changes.push((key.into(), Some(value.into())));
    }

    /// Deletes a row. It is not an error if the row does not exist.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.changes.push((key.into(), None));
    }

    /// Returns only the last change of each row, in the order of the keys, in which the database inserts them fastest.
    pub(crate) fn into_final(mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        self.changes.reverse();
        self.changes.sort_by(|a, b| a.0.cmp(&b.0));
        self.changes.dedup_by(|earlier, later| earlier.0 == later.0);
        self.changes
    }
}
