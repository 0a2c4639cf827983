//! A simulated disk that contains the store's database. A host that loses power keeps all batches up to the last sync,
//! and a random number of the batches after it.

mod tables;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::{self, BoxFuture};
use goat_raft_store::engine::{
    Batch, BlockingExecutor, BlockingTask, Engine, Family, KeyValue, KeyValues, Read, ViewTask,
};
use goat_raft_store::{Error, Storage};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

use crate::invariants::InvariantChecker;
use crate::kernel::HostId;
use tables::Tables;

/// Behavior of a disk.
#[derive(Debug, Clone, Copy)]
pub struct DiskConditions {
    /// Longest duration of a sync (ms). Most syncs take no measurable time.
    pub sync_ms: u64,
    /// Every sync takes exactly `sync_ms`.
    pub is_steady: bool,
    /// Every sync fails.
    pub is_failing: bool,
    /// Syncs report success without making anything durable. Only for the control run, which must detect it.
    pub ignores_syncs: bool,
}

impl Default for DiskConditions {
    fn default() -> Self {
        Self { sync_ms: 2, is_steady: false, is_failing: false, ignores_syncs: false }
    }
}

#[derive(Debug)]
struct Inner {
    /// Tables that a loss of power leaves at least.
    durable: Tables,
    /// Tables with all batches.
    current: Tables,
    /// Batches that `current` contains and `durable` does not, in order.
    unsynced: Vec<Batch>,
    /// Number of batches in `durable`.
    synced: u64,
    conditions: DiskConditions,
    /// Incremented when a program starts or stops using the disk. Handles of earlier generations fail.
    generation: u64,
    random: StdRng,
}

impl Inner {
    /// Makes the oldest `count` unsynced batches durable.
    fn persist(&mut self, count: usize) {
        self.unsynced.drain(..count).for_each(|batch| self.durable.apply(&batch));
        self.synced += count as u64;
    }
}

/// A disk, which outlives its host's programs. Clones share it.
#[derive(Debug, Clone)]
pub struct Disk {
    host: HostId,
    inner: Arc<Mutex<Inner>>,
    invariants: InvariantChecker,
}

impl Disk {
    pub fn new(host: HostId, seed: u64, invariants: InvariantChecker) -> Self {
        let inner = Inner {
            durable: Tables::default(),
            current: Tables::default(),
            unsynced: Vec::new(),
            synced: 0,
            conditions: DiskConditions::default(),
            generation: 0,
            random: StdRng::seed_from_u64(seed),
        };
        Self { host, inner: Arc::new(Mutex::new(inner)), invariants }
    }

    pub fn set_conditions(&self, conditions: DiskConditions) {
        self.inner.lock().conditions = conditions;
    }

    /// Invalidates the handles of the program that used the disk. Its writes remain.
    pub fn release(&self) {
        self.inner.lock().generation += 1;
    }

    /// Loses the batches after a random one that was not synced.
    pub fn lose_power(&self) {
        let mut inner = self.inner.lock();
        inner.generation += 1;
        let unsynced = inner.unsynced.len();
        let surviving = inner.random.random_range(0..=unsynced);
        inner.persist(surviving);
        inner.unsynced.clear();
        inner.current = inner.durable.clone();
        self.invariants.power_lost(self.host, inner.current.meta.get(b"applied".as_slice()).map(Vec::as_slice));
    }

    /// Opens the disk for the store of a manager that has just started. First makes all written batches durable, as
    /// RocksDB does.
    pub fn storage(&self) -> Storage {
        let mut inner = self.inner.lock();
        inner.generation += 1;
        let unsynced = inner.unsynced.len();
        inner.persist(unsynced);
        let handle = Arc::new(Handle { disk: self.clone(), generation: inner.generation });
        Storage { engine: handle.clone(), executor: handle }
    }

    /// The applied rows.
    pub fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.inner.lock().current.rows.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

/// Access to the disk for one run of a program.
#[derive(Debug)]
struct Handle {
    disk: Disk,
    generation: u64,
}

impl Handle {
    fn failed(action: &'static str) -> Error {
        Error::Io { action, path: PathBuf::from("db"), source: io::Error::other("simulated disk failure") }
    }

    fn with<T>(&self, action: impl FnOnce(&mut Inner) -> T) -> Result<T, Error> {
        let mut inner = self.disk.inner.lock();
        if inner.generation == self.generation {
            Ok(action(&mut inner))
        } else {
            Err(Self::failed("use after the end of the program"))
        }
    }

    /// Writes a batch without a sync. Returns the number of batches so far.
    fn apply(&self, batch: Batch) -> Result<u64, Error> {
        self.with(|inner| {
            inner.current.apply(&batch);
            self.disk.invariants.check_write(self.disk.host, &batch, inner.current.digest, |key| {
                inner.current.log.get(key).map(Vec::as_slice)
            });
            inner.unsynced.push(batch);
            inner.synced + inner.unsynced.len() as u64
        })
    }

    /// Makes the first `upto` batches durable.
    fn sync(&self, upto: u64) -> Result<(), Error> {
        self.with(|inner| {
            if inner.conditions.is_failing {
                return Err(Self::failed("sync"));
            }
            if inner.conditions.ignores_syncs {
                return Ok(());
            }
            let count = usize::try_from(upto.saturating_sub(inner.synced)).unwrap_or(0).min(inner.unsynced.len());
            inner.persist(count);
            Ok(())
        })?
    }
}

impl Read for Handle {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.with(|inner| inner.current.get(family, key))?
    }

    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a> {
        let entries: Result<Vec<_>, Error> = self.with(|inner| inner.current.scan(family, from, until).collect());
        match entries {
            Ok(entries) => Box::new(entries.into_iter()),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error> {
        self.with(|inner| inner.current.last(family))?
    }
}

impl Engine for Handle {
    fn write(&self, batch: Batch, needs_sync: bool) -> Result<(), Error> {
        let upto = self.apply(batch)?;
        if needs_sync { self.sync(upto) } else { Ok(()) }
    }

    fn view(&self, show: &mut dyn FnMut(&dyn Read)) {
        let tables = self.disk.inner.lock().current.clone();
        show(&tables);
    }

    fn commit(&self, batch: Batch, needs_sync: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let upto = self.apply(batch)?;
            if !needs_sync {
                return Ok(());
            }
            let delay_ms = self.with(|inner| {
                let sync_ms = inner.conditions.sync_ms;
                if inner.conditions.is_steady {
                    return sync_ms;
                }
                if inner.random.random_bool(0.75) { 0 } else { inner.random.random_range(0..=sync_ms) }
            })?;
            if delay_ms > 0 {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            }
            self.sync(upto)
        })
    }

    fn offload_view(self: Arc<Self>, taken: oneshot::Sender<()>, go: oneshot::Receiver<()>, work: ViewTask) {
        let tables = self.disk.inner.lock().current.clone();
        let _ = taken.send(());
        tokio::spawn(async move {
            if go.await.is_ok() {
                work(&tables);
            }
        });
    }
}

/// Runs blocking work at once, since a simulation has one thread.
impl BlockingExecutor for Handle {
    fn offload(&self, work: BlockingTask) -> BoxFuture<'static, Result<(), Error>> {
        work();
        Box::pin(future::ready(Ok(())))
    }

    fn run_writer(&self, writer: BoxFuture<'static, ()>) -> io::Result<Option<JoinHandle<()>>> {
        tokio::spawn(writer);
        Ok(None)
    }
}
