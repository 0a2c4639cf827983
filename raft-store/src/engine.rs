//! The interfaces to the database and to the executor of blocking work. Managers use RocksDB ([`crate::rocks`]) and
//! threads; a simulation provides its own, with a disk that can lose data.
//!
//! Writes to all families have one common order. After a crash, the database holds a prefix of the writes, which
//! includes everything up to the last synced write.

use std::ffi::CStr;
use std::fmt::Debug;
use std::thread::JoinHandle;

use futures::future::{self, BoxFuture};
use tokio::sync::oneshot;

use crate::error::Error;

/// A column family: a separate, ordered key space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Log entries by index.
    Log,
    /// The metadata records listed in [`crate::db`].
    Meta,
    /// The rows of the state machine.
    Rows,
}

impl Family {
    pub(crate) const ALL: [Self; 3] = [Self::Log, Self::Meta, Self::Rows];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Meta => "meta",
            Self::Rows => "rows",
        }
    }
}

/// A key and its value.
pub type KeyValue = (Box<[u8]>, Box<[u8]>);
/// Part of a family, in key order.
pub type KeyValues<'a> = Box<dyn Iterator<Item = Result<KeyValue, Error>> + 'a>;

/// One change of a [`Batch`].
#[derive(Debug, Clone)]
pub enum Change {
    Put(Family, Vec<u8>, Vec<u8>),
    Delete(Family, Vec<u8>),
    /// Deletes the keys from the first (inclusive) to the second (exclusive).
    DeleteRange(Family, Vec<u8>, Vec<u8>),
}

/// Changes that are applied atomically, in this order.
#[derive(Debug, Clone, Default)]
pub struct Batch {
    changes: Vec<Change>,
    size_bytes: usize,
}

impl Batch {
    pub(crate) fn put(&mut self, family: Family, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        let (key, value) = (key.into(), value.into());
        self.size_bytes += key.len() + value.len();
        self.changes.push(Change::Put(family, key, value));
    }

    pub(crate) fn delete(&mut self, family: Family, key: impl Into<Vec<u8>>) {
        let key = key.into();
        self.size_bytes += key.len();
        self.changes.push(Change::Delete(family, key));
    }

    pub(crate) fn delete_range(&mut self, family: Family, from: impl Into<Vec<u8>>, until: impl Into<Vec<u8>>) {
        let (from, until) = (from.into(), until.into());
        self.size_bytes += from.len() + until.len();
        self.changes.push(Change::DeleteRange(family, from, until));
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The changes in the order in which they were added.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }
}

/// Read access to the current state of a database or to a point-in-time view of it.
pub trait Read {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;

    /// Returns the pairs from `from` (inclusive) to `until` (exclusive), or to the end of the family if `until` is
    /// `None`.
    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a>;

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error>;
}

/// The file in which the database lists its files: its number and length. A higher number or a greater length is newer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Manifest {
    pub number: u64,
    pub bytes: u64,
}

/// A blocking task.
pub type BlockingTask = Box<dyn FnOnce() + Send>;
/// A blocking task that reads from a point-in-time view.
pub type ViewTask = Box<dyn FnOnce(&dyn Read) + Send>;

/// A database. Every method that does not return a future blocks.
pub trait Engine: Read + Debug + Send + Sync + 'static {
    /// Applies the changes. If `needs_sync`, they and all earlier writes are durable when this method returns.
    fn write(&self, batch: Batch, needs_sync: bool) -> Result<(), Error>;

    /// Calls `show` with a view of the current state. Later writes do not change the view.
    fn view(&self, show: &mut dyn FnMut(&dyn Read));

    /// Returns the RocksDB property `name`, or `None` if the database does not know it.
    fn property(&self, _family: Family, _name: &CStr) -> Option<u64> {
        None
    }

    /// Returns the current manifest, or `None` if there is none.
    fn manifest(&self) -> Option<Manifest> {
        None
    }

    /// Like [`Self::write`], but called only by the log writer.
    fn commit(&self, batch: Batch, needs_sync: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(future::ready(self.write(batch, needs_sync)))
    }

    /// Takes a view, signals `taken`, and runs `work` on the view when `go` is signalled. If `go` is dropped, `work`
    /// does not run.
    fn offload_view(self: std::sync::Arc<Self>, taken: oneshot::Sender<()>, go: oneshot::Receiver<()>, work: ViewTask) {
        // The task ends when `work` ends. A caller that waits for the result has its own channel.
        drop(tokio::task::spawn_blocking(move || {
            let mut job = Some((taken, go, work));
            self.view(&mut |view| {
                let Some((taken, go, work)) = job.take() else { return };
                let _ = taken.send(());
                if go.blocking_recv().is_ok() {
                    work(view);
                }
            });
        }));
    }
}

/// Runs blocking work, so that it does not block the threads of the async runtime.
pub trait BlockingExecutor: Debug + Send + Sync + 'static {
    /// Runs a blocking task to its end.
    fn offload(&self, work: BlockingTask) -> BoxFuture<'static, Result<(), Error>>;

    /// Starts the log writer and returns immediately. If the writer has a thread of its own, the store joins that
    /// thread when it closes.
    fn run_writer(&self, writer: BoxFuture<'static, ()>) -> std::io::Result<Option<JoinHandle<()>>>;
}

/// Runs blocking tasks on tokio's blocking threads and the log writer on its own thread. Managers use this one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokioBlocking;

impl BlockingExecutor for TokioBlocking {
    fn offload(&self, work: BlockingTask) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            tokio::task::spawn_blocking(work).await.map_err(|error| Error::Background(error.to_string()))
        })
    }

    fn run_writer(&self, writer: BoxFuture<'static, ()>) -> std::io::Result<Option<JoinHandle<()>>> {
        let thread = std::thread::Builder::new().name("raft-log-writer".into());
        thread.spawn(move || futures::executor::block_on(writer)).map(Some)
    }
}

/// Runs blocking work on `executor` and returns its result. A panic in `work` becomes an error.
pub(crate) async fn offload<T, F>(executor: &dyn BlockingExecutor, work: F) -> Result<T, Error>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, Error> + Send + 'static,
{
    let (answer, answered) = oneshot::channel();
    executor.offload(Box::new(move || drop(answer.send(work())))).await?;
    answered.await.map_err(|_| Error::Background("it returned no result".into()))?
}
