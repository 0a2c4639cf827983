//! A simulated disk in memory. It loses unsynced writes on power loss, and commits writes of the log only when the test
//! permits it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures::future::BoxFuture;
use goat_raft_store::engine::{
    Batch, BlockingExecutor, BlockingTask, Change, Engine, Family, KeyValue, KeyValues, Read,
};
use goat_raft_store::{Error, LogStore, StateMachine, StateMachineStore, Storage};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::Semaphore;

use super::options;

#[derive(Debug, Default, Clone)]
pub struct Tables(pub BTreeMap<(Family, Vec<u8>), Vec<u8>>);

impl Tables {
    fn apply(&mut self, batch: &Batch) {
        for change in batch.changes() {
            match change.clone() {
                Change::Put(family, key, value) => drop(self.0.insert((family, key), value)),
                Change::Delete(family, key) => drop(self.0.remove(&(family, key))),
                Change::DeleteRange(of, from, until) => {
                    self.0.retain(|(family, key), _| *family != of || *key < from || *key >= until);
                }
            }
        }
    }
}

impl Read for Tables {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.0.get(&(family, key.to_vec())).cloned())
    }

    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a> {
        let (from, until) = (from.to_vec(), until.map(<[u8]>::to_vec));
        let of_family = self.0.iter().filter(move |((of, _), _)| *of == family);
        let in_range =
            of_family.filter(move |((_, key), _)| *key >= from && until.as_ref().is_none_or(|until| key < until));
        Box::new(in_range.map(|((_, key), value)| Ok((key.clone().into(), value.clone().into()))))
    }

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error> {
        self.scan(family, &[], None).last().transpose()
    }
}

#[derive(Debug)]
pub struct MemoryDisk {
    pub current: Mutex<Tables>,
    /// The state after a power loss.
    pub synced: Mutex<Tables>,
    /// One permit per requested write of the log.
    pub commits_started: Semaphore,
    /// One permit per write of the log that may proceed.
    pub commit_permits: Semaphore,
}

impl MemoryDisk {
    /// A disk with these contents, on which all writes proceed.
    pub fn new(tables: Tables) -> Arc<Self> {
        Arc::new(Self {
            current: Mutex::new(tables.clone()),
            synced: Mutex::new(tables),
            commits_started: Semaphore::new(0),
            commit_permits: Semaphore::new(Semaphore::MAX_PERMITS),
        })
    }

    /// Opens a store on this disk. The directory holds its other files.
    pub fn open<S: StateMachine>(
        self: &Arc<Self>,
        state: S,
    ) -> Result<(TempDir, LogStore, StateMachineStore<S>), Error> {
        let dir = TempDir::new().expect("a temporary directory");
        let storage = Storage { engine: self.clone(), executor: Arc::new(InlineExecutor) };
        let (log, machine) = goat_raft_store::open_with_storage(options(dir.path()), state, storage)?;
        Ok((dir, log, machine))
    }
}

impl Read for MemoryDisk {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.current.lock().get(family, key)
    }

    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a> {
        let found: Vec<_> = self.current.lock().scan(family, from, until).collect();
        Box::new(found.into_iter())
    }

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error> {
        self.current.lock().last(family)
    }
}

impl Engine for MemoryDisk {
    fn write(&self, batch: Batch, needs_sync: bool) -> Result<(), Error> {
        let mut now = self.current.lock();
        now.apply(&batch);
        if needs_sync {
            *self.synced.lock() = now.clone();
        }
        Ok(())
    }

    fn view(&self, show: &mut dyn FnMut(&dyn Read)) {
        show(&self.current.lock().clone());
    }

    fn commit(&self, batch: Batch, needs_sync: bool) -> BoxFuture<'_, Result<(), Error>> {
        self.commits_started.add_permits(1);
        Box::pin(async move {
            self.commit_permits.acquire().await.expect("the semaphore is never closed").forget();
            self.write(batch, needs_sync)
        })
    }
}

#[derive(Debug)]
pub struct InlineExecutor;

impl BlockingExecutor for InlineExecutor {
    fn offload(&self, work: BlockingTask) -> BoxFuture<'static, Result<(), Error>> {
        work();
        Box::pin(std::future::ready(Ok(())))
    }

    fn run_writer(&self, writer: BoxFuture<'static, ()>) -> io::Result<Option<JoinHandle<()>>> {
        drop(tokio::spawn(writer));
        Ok(None)
    }
}
