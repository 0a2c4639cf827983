//! openraft's log store: the log, the vote, and the committed position. Reads are served from memory if possible.
//! Writes go through one queue to one thread ([`writer`]), in the order of the calls.

pub(crate) mod disk;
pub(crate) mod size;
mod stats;
mod tail;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures::stream::{self, Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use size::{ReadLimit, size_bytes};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::Options;
use crate::db::Db;
use crate::error::Error;
use crate::identity::IdentityFile;
use crate::offline::RowsView;
use crate::snapshot::{IncomingSnapshot, SnapshotDir};
use crate::types::{Entry, LogId, TypeConfig, Vote};
use stats::SyncTime;
use tail::{CacheLimit, TailCache, next_index};
use writer::WriteRequest;

pub use stats::{FamilyStats, LogEnds, StoreStats};

/// Maximum number of requests in the writer's queue.
const MAX_QUEUED_REQUESTS: usize = 1_024;
/// Maximum size of all entries in the writer's queue, in KiB.
const MAX_QUEUED_KIB: usize = 64 << 10;
/// The size of one chunk of a long read.
const READ_CHUNK: ReadLimit = ReadLimit { entries: 1_024, bytes: 1 << 20 };
/// A truncation during a read is very rare; repeated ones indicate a bug.
const READ_ATTEMPTS: usize = 8;

/// The Raft log of one manager. Cheap to clone; all clones share the same log. Dropping the last clone blocks until all
/// queued requests are written.
#[derive(Clone)]
pub struct LogStore {
    inner: Arc<Inner>,
}

struct Inner {
    db: Arc<Db>,
    identity: Arc<IdentityFile>,
    snapshots: Arc<SnapshotDir>,
    tail: Arc<Mutex<TailCache>>,
    budget: Arc<Semaphore>,
    sync_time: Arc<SyncTime>,
    requests: Option<mpsc::Sender<WriteRequest>>,
    writer: Option<JoinHandle<()>>,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore").field("db", &self.inner.db).field("ends", &self.ends()).finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let committed = self.tail.lock().committed;
        if let (Some(requests), Some(committed)) = (&self.requests, committed) {
            // With a full queue, the last append has recorded nearly as much.
            let _ = requests.try_send(WriteRequest::Committed(committed));
        }
        self.requests = None;
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the raft log writer panicked");
        }
    }
}

impl LogStore {
    pub(crate) fn open(
        options: &Options,
        db: Arc<Db>,
        identity: Arc<IdentityFile>,
        snapshots: Arc<SnapshotDir>,
    ) -> Result<Self, Error> {
        let limit = CacheLimit { entries: options.cached_entries, bytes: options.cached_bytes };
        let tail = Arc::new(Mutex::new(TailCache::load(&db, limit)?));
        let (requests, queue) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let sync_time = Arc::new(SyncTime::default());
        let writer = writer::run(Arc::clone(&db), Arc::clone(&tail), queue, Arc::clone(&sync_time));
        let writer = db.executor().run_writer(Box::pin(writer)).map_err(Error::io("start a thread for", db.path()))?;
        let budget = Arc::new(Semaphore::new(MAX_QUEUED_KIB));
        let inner = Inner { db, identity, snapshots, tail, budget, sync_time, requests: Some(requests), writer };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        self.inner.db.path().parent().expect("the database is a directory in the data directory")
    }

    /// The cluster that this directory belongs to, once known.
    pub fn cluster_id(&self) -> Option<String> {
        self.inner.identity.get().cluster_id
    }

    /// Binds the directory to a cluster permanently. Blocks until the id is on disk.
    ///
    /// # Errors
    /// [`Error::WrongCluster`] if the directory is bound to another cluster.
    pub fn set_cluster_id(&self, id: &str) -> Result<(), Error> {
        self.inner.identity.set_cluster_id(id)
    }

    /// Starts to receive a snapshot from another manager.
    pub async fn receive_snapshot(&self) -> Result<IncomingSnapshot, Error> {
        let (snapshots, identity) = (Arc::clone(&self.inner.snapshots), Arc::clone(&self.inner.identity));
        self.inner.db.offload(move || IncomingSnapshot::create(&snapshots, identity)).await
    }

    /// Calls `show` with a point-in-time view of the applied rows. Blocks.
    pub fn with_rows<T>(&self, show: impl FnOnce(&RowsView<'_>) -> T) -> T {
        let (mut show, mut shown) = (Some(show), None);
        self.inner.db.engine().view(&mut |view| {
            shown = show.take().map(|show| show(&RowsView::new(&self.inner.db, view)));
        });
        shown.expect("the engine calls the closure once")
    }

    /// Checks that entries to apply start at `expected`. openraft applies what it gets, so a gap would be permanent.
    fn check_starts_at(&self, expected: u64, read: &[Entry]) -> Result<(), Error> {
        let found = read.first().map(|entry| entry.log_id.index());
        let is_purged = next_index(self.inner.tail.lock().purged) > expected;
        if found == Some(expected) || is_purged {
            return Ok(());
        }
        Err(Error::corrupt(self.inner.db.path(), format!("the log has no entry {expected} (next is {found:?})")))
    }

    async fn reserve_request(&self) -> Result<mpsc::Permit<'_, WriteRequest>, Error> {
        let requests = self.inner.requests.as_ref().expect("the sender exists until the store is dropped");
        requests.reserve().await.map_err(|_| Error::WriterEnded)
    }

    /// Reads the entries of `range` that exist, up to `limit`.
    async fn read(&self, range: Range<u64>, limit: ReadLimit) -> Result<Vec<Entry>, Error> {
        for _ in 0..READ_ATTEMPTS {
            let plan = self.inner.tail.lock().plan(range.clone(), limit);
            if plan.on_disk.is_empty() {
                return Ok(plan.cached);
            }
            let (db, on_disk) = (Arc::clone(&self.inner.db), plan.on_disk.clone());
            let read = self.inner.db.offload(move || disk::read(&db, on_disk, limit)).await;
            // If the log was truncated during the read, the entries from disk may be newer than those from memory.
            if self.inner.tail.lock().truncations != plan.truncations {
                continue;
            }
            return join_reads(read?, plan.on_disk, plan.cached, limit, self.inner.db.path());
        }
        Err(Error::Background(format!("the log was truncated {READ_ATTEMPTS} times during one read")))
    }
}

/// Joins the entries read from disk with those read from memory.
fn join_reads(
    mut read: Vec<Entry>,
    on_disk: Range<u64>,
    cached: Vec<Entry>,
    limit: ReadLimit,
    path: &Path,
) -> Result<Vec<Entry>, Error> {
    let bytes: usize = read.iter().map(size_bytes).sum();
    match read.last().map(|entry| entry.log_id.index() + 1) {
        Some(next) if next == on_disk.end => {
            if read.len().saturating_add(cached.len()) <= limit.entries && bytes < limit.bytes {
                read.extend(cached);
            }
            Ok(read)
        }
        // The limit was reached; the caller reads the rest next.
        Some(_) if read.len() >= limit.entries || limit.bytes != usize::MAX => Ok(read),
        Some(next) => Err(Error::corrupt(path, format!("the log has nothing from {next} to {}", on_disk.end))),
        None => Ok(cached),
    }
}

fn to_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.read(to_range(&range), ReadLimit::NONE).await?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(start..end, READ_CHUNK).await?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.inner.tail.lock().vote)
    }

    /// Reads the entries in chunks, so that a manager that is far behind does not load its whole log into memory.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let wanted = to_range(&range);
        let end = wanted.end.min(next_index(self.inner.tail.lock().last));
        let chunks = stream::try_unfold((self.clone(), wanted.start), move |(store, next)| async move {
            if next >= end {
                return Ok::<_, io::Error>(None);
            }
            let chunk = store.read(next..end, READ_CHUNK).await?;
            store.check_starts_at(next, &chunk)?;
            let Some(last) = chunk.last() else { return Ok(None) };
            let next = last.log_id.index() + 1;
            Ok(Some((stream::iter(chunk.into_iter().map(Ok)), (store, next))))
        });
        Box::pin(chunks.try_flatten())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.inner.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (done, written) = oneshot::channel();
        self.reserve_request().await?.send(WriteRequest::Vote { vote: *vote, done });
        written.await.map_err(|_| Error::WriterEnded)??;
        self.inner.tail.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else { return Ok(()) };
        // It only avoids waiting for a leader after a restart, so it is written with the next append, or at the end.
        self.inner.tail.lock().committed = Some(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.inner.tail.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let kib = (entries.iter().map(size_bytes).sum::<usize>() >> 10).clamp(1, MAX_QUEUED_KIB);
        let kib = u32::try_from(kib).expect("the clamp limits the value");
        let budget = Arc::clone(&self.inner.budget);
        let budget = budget.acquire_many_owned(kib).await.map_err(|_| Error::WriterEnded)?;
        let permit = self.reserve_request().await?;
        // Nothing is awaited from here on, so that entries are in memory if and only if they are queued.
        let committed = {
            let mut tail = self.inner.tail.lock();
            tail.append(&entries).map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))?;
            tail.committed
        };
        permit.send(WriteRequest::Append { entries, committed, flushed, budget });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = next_index(last);
        let permit = self.reserve_request().await?;
        let (done, written) = oneshot::channel();
        {
            let mut tail = self.inner.tail.lock();
            let end = next_index(tail.last);
            if from >= end {
                return Ok(());
            }
            tail.truncate(from, last);
            permit.send(WriteRequest::Truncate { from, end, last, done });
        }
        // The truncation is written but not synced; the next append syncs it. It must be in the write-ahead log before
        // the rows of entries that replace the truncated ones.
        Ok(written.await.map_err(|_| Error::WriterEnded)??)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let permit = self.reserve_request().await?;
        let mut tail = self.inner.tail.lock();
        let from = next_index(tail.purged);
        if from <= upto.index() {
            tail.purge(upto);
            // Not awaited: Raft would answer no heartbeat until earlier entries are synced. The next append reports a failure.
            permit.send(WriteRequest::Purge { from, upto });
        }
        Ok(())
    }
}
