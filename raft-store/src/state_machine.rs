//! The interface to the owner of the replicated state: the calls that it receives and the rows that it may write.

use crate::types::{EntryId, Reply};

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

    /// The changes so far: key and new value, or `None` if the row is deleted.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.changes.iter().map(|(key, value)| (key.as_slice(), value.as_deref()))
    }
}
