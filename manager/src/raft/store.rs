//! Opens the store, and gives other parts of the manager access to it.

use goat_raft_store::{Error, IncomingSnapshot, LogEnds, LogStore, Options, RowsView, StateMachineStore, Storage};
use tracing::info;

use super::Group;
use super::machine::{Machine, View};

type Store = (LogStore, StateMachineStore<Machine>);

/// Logs what was read at the start: the rows, and the part of the log that has yet to be applied.
pub(super) fn log_startup_read(took_ms: u64, ends: LogEnds, view: &View) {
    let state = view.read();
    info!(
        took_ms,
        tasks = state.tasks().len(),
        applied_index = state.applied_index(),
        first_log_index = ends.purged.map_or(0, |purged| purged.index + 1),
        last_log_index = ends.last.map_or(0, |last| last.index),
        "read the data directory"
    );
}

/// Opens the store, in RocksDB if no other storage is given.
pub(super) async fn open(options: Options, machine: Machine, storage: Option<Storage>) -> Result<Store, super::Error> {
    match storage {
        Some(storage) => Ok(goat_raft_store::open_with_storage(options, machine, storage)?),
        None => {
            let opened = tokio::task::spawn_blocking(move || goat_raft_store::open(options, machine)).await;
            Ok(opened.map_err(|error| super::Error::Raft(error.to_string()))??)
        }
    }
}

impl Group {
    pub(super) async fn receive_snapshot(&self) -> Result<IncomingSnapshot, Error> {
        self.inner.store.receive_snapshot().await
    }

    /// Passes a consistent view of the applied rows to `show`. Blocks.
    pub(crate) fn with_rows<T>(&self, show: impl FnOnce(&RowsView<'_>) -> T) -> T {
        self.inner.store.with_rows(show)
    }
}
