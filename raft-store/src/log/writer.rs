//! The log writer, which runs on a thread of its own. It takes all queued requests in order, writes them in one batch,
//! syncs once, and then completes each request in order (group commit).
//!
//! ```text
//!  append ─┐
//!  vote ───┤                ┌──────── one group commit ─────────┐
//!  truncate┼─► bounded queue ─► WriteBatch ─► write ─► fdatasync ─► completions
//!  purge ──┤                                      (votes, entries)
//!  commit ─┘
//! ```
//! While one group is being synced, the next one accumulates: the higher the load, the larger the groups.
//!
//! After a failed write, nothing more is written: the content of the disk is then unknown, so further writes must not
//! be acknowledged. Every later request gets the first error, and Raft stops.

use std::sync::Arc;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tracing::error;

use super::disk;
use super::stats::SyncTime;
use super::tail::TailCache;
use crate::db::{self, Db};
use crate::durability_mark::MarkFile;
use crate::engine::{Batch, Family};
use crate::error::Error;
use crate::types::{Entry, EntryId, LogId, TypeConfig, Vote};

/// A group commit that reaches this size is written before more requests are added, which limits the latency of the
/// first one.
const MAX_GROUP_COMMIT_BYTES: usize = 8 << 20;
/// Up to this number, entries are deleted individually, since a range tombstone slows down every later scan over it.
const MAX_POINT_DELETES: u64 = 1_024;

pub(super) type CompletionSender = oneshot::Sender<Result<(), Error>>;

/// A change of the log or its metadata.
pub(super) enum WriteRequest {
    Append {
        entries: Vec<Entry>,
        committed: Option<LogId>,
        flushed: IOFlushed<TypeConfig>,
        budget: OwnedSemaphorePermit,
    },
    Vote {
        vote: Vote,
        done: CompletionSender,
    },
    /// `last` is the last entry after the truncation.
    Truncate {
        from: u64,
        end: u64,
        last: Option<LogId>,
        done: CompletionSender,
    },
    Purge {
        from: u64,
        upto: LogId,
    },
    Committed(LogId),
}

/// How to complete a request after its group commit is written.
enum Completion {
    Flushed(
        IOFlushed<TypeConfig>,
        #[allow(dead_code, reason = "releases its share of the queue when dropped")] OwnedSemaphorePermit,
    ),
    Done(CompletionSender),
}

#[derive(Default)]
struct GroupCommit {
    batch: Batch,
    needs_sync: bool,
    committed: Option<LogId>,
    /// The end (exclusive) of the log on disk after this group commit, if it changes.
    written_end: Option<u64>,
    /// The acknowledged position after this group commit: the term of a vote, the last entry.
    term: Option<u64>,
    last: Option<EntryId>,
    /// The lowest last entry after a truncation in this group commit; `None` if there is no truncation.
    truncated_to: Option<Option<EntryId>>,
    completions: Vec<Completion>,
}

/// Runs until all senders are dropped. Requests queued by then are still written.
pub(super) async fn run(
    db: Arc<Db>,
    tail: Arc<Mutex<TailCache>>,
    mut requests: mpsc::Receiver<WriteRequest>,
    sync_time: Arc<SyncTime>,
) {
    let (mut mark, mut failed) = match MarkFile::open(&db) {
        Ok(mark) => (Some(mark), None),
        Err(error) => (None, Some(Arc::new(error))),
    };
    while let Some(request) = requests.recv().await {
        let mut group = GroupCommit::default();
        group.add(request);
        while group.batch.size_bytes() < MAX_GROUP_COMMIT_BYTES {
            let Ok(request) = requests.try_recv() else { break };
            group.add(request);
        }
        let needs_sync = group.needs_sync;
        sync_time.begin();
        if let Some(mark) = mark.as_mut().filter(|_| failed.is_none())
            && let Err(error) = group.write(&db, mark).await
        {
            error!(%error, "cannot write the Raft log");
            failed = Some(Arc::new(error));
        }
        sync_time.end(needs_sync && failed.is_none());
        if failed.is_none()
            && let Some(index) = group.written_end
        {
            tail.lock().mark_written(index);
        }
        for completion in group.completions {
            completion.send(failed.as_ref());
        }
    }
}

impl GroupCommit {
    fn add(&mut self, request: WriteRequest) {
        match request {
            WriteRequest::Append { entries, committed, flushed, budget } => {
                self.committed = self.committed.max(committed);
                for entry in &entries {
                    self.batch.put(Family::Log, disk::key(entry.log_id.index()), db::encode(entry));
                }
                if let Some(last) = entries.last() {
                    self.written_end = Some(last.log_id.index() + 1);
                    self.last = Some(EntryId::of(&last.log_id));
                }
                self.needs_sync = true;
                self.completions.push(Completion::Flushed(flushed, budget));
            }
            WriteRequest::Vote { vote, done } => {
                db::put_meta(&mut self.batch, db::VOTE, &vote);
                self.term = self.term.max(Some(vote.leader_id.term));
                self.needs_sync = true;
                self.completions.push(Completion::Done(done));
            }
            WriteRequest::Truncate { from, end, last, done } => {
                self.delete(from, end);
                self.last = last.as_ref().map(EntryId::of);
                self.truncated_to = Some(self.truncated_to.map_or(self.last, |lowest| lowest.min(self.last)));
                self.written_end = Some(from);
                self.completions.push(Completion::Done(done));
            }
            WriteRequest::Purge { from, upto } => {
                db::put_meta(&mut self.batch, db::PURGED, &upto);
                self.delete(from, upto.index().saturating_add(1));
            }
            WriteRequest::Committed(id) => self.committed = Some(id),
        }
    }

    fn delete(&mut self, from: u64, end: u64) {
        if end.saturating_sub(from) > MAX_POINT_DELETES {
            self.batch.delete_range(Family::Log, disk::key(from), disk::key(end));
        } else {
            (from..end).for_each(|index| self.batch.delete(Family::Log, disk::key(index)));
        }
    }

    async fn write(&mut self, db: &Db, mark: &mut MarkFile) -> Result<(), Error> {
        if let Some(lowest) = self.truncated_to {
            mark.lower(lowest)?;
        }
        if let Some(committed) = self.committed {
            db::put_meta(&mut self.batch, db::COMMITTED, &committed);
        }
        db.engine().commit(std::mem::take(&mut self.batch), self.needs_sync).await?;
        // The mark only records synced data. A truncation lowers the mark before the write, and must not raise it.
        if self.needs_sync { mark.raise(db, self.term, self.last) } else { Ok(()) }
    }
}

impl Completion {
    fn send(self, failed: Option<&Arc<Error>>) {
        let result = match failed {
            None => Ok(()),
            Some(error) => Err(Error::WriterFailed(Arc::clone(error))),
        };
        match self {
            Self::Flushed(flushed, _) => flushed.io_completed(result.map_err(Into::into)),
            // The caller may have been cancelled; the write remains valid.
            Self::Done(done) => drop(done.send(result)),
        }
    }
}
