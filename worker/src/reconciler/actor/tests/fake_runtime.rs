//! A fake runtime for tests of actors.

use std::collections::VecDeque;
use std::time::Duration;

use goat_core::model::{Driver, TaskId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::runtime::relay::TaskAddress;
use crate::runtime::{
    Access, CreateOutcome, Error, Event, ExecOutput, LogOptions, LogStream, ObservedState, ObservedTask, Runtime,
    Started,
};
use crate::task::{Exit, StartRequest, TaskMeta};

pub const STARTED_MS: u64 = 7;

/// A runtime on which every start succeeds, unless a test wants otherwise; the results of the probes are scripted.
#[derive(Debug, Default)]
pub struct FakeRuntime {
    /// `+` passes, `-` fails, `?` is unknown; after the last one, probes hang.
    pub probes: Mutex<VecDeque<char>>,
    /// Whether a probe or a creation is hanging.
    pub hangs: watch::Sender<bool>,
    pub hangs_in_create: Mutex<bool>,
    /// The grace periods of the requested stops (ms).
    pub stops: watch::Sender<Vec<u64>>,
    /// A stop with a longer grace period never completes.
    pub stops_within_ms: u64,
    /// The number of containers that somebody removes between their creation and their start.
    pub removed_before_start: Mutex<u32>,
    /// The created containers' ids.
    pub created: Mutex<Vec<String>>,
    /// The task that `inspect` returns as running.
    pub running: Mutex<Option<TaskMeta>>,
    /// Tasks that an earlier agent has sent the stop signal.
    pub assumed_signalled: Mutex<Vec<(TaskId, String)>>,
}

#[async_trait::async_trait]
impl Access for FakeRuntime {
    async fn address_of(&self, _: &TaskMeta) -> Result<TaskAddress, Error> {
        unreachable!("only commands are probed")
    }

    async fn exec(&self, _: &TaskMeta, _: &[String], _: Duration) -> Result<ExecOutput, Error> {
        let ran = |code| Ok(ExecOutput { code: Some(code), output: "output".into() });
        let next = self.probes.lock().pop_front();
        match next {
            Some('+') => ran(0),
            Some('-') => ran(1),
            Some(_) => Err(Error::Unreachable { problem: "does not answer".into() }),
            None => {
                self.hangs.send_replace(true);
                std::future::pending().await
            }
        }
    }
}

#[async_trait::async_trait]
impl Runtime for FakeRuntime {
    fn driver(&self) -> Driver {
        Driver::Process
    }

    async fn create(&self, _: &StartRequest) -> Result<CreateOutcome, Error> {
        if *self.hangs_in_create.lock() {
            self.hangs.send_replace(true);
            std::future::pending::<()>().await;
        }
        let mut created = self.created.lock();
        let handle = if created.is_empty() { "c".to_owned() } else { format!("c{}", created.len() + 1) };
        created.push(handle.clone());
        Ok(CreateOutcome::Created { handle })
    }

    async fn start(&self, _: &StartRequest, handle: &str) -> Result<Started, Error> {
        let mut removed = self.removed_before_start.lock();
        if *removed > 0 {
            *removed -= 1;
            return Err(Error::ContainerMissing);
        }
        Ok(Started { container_id: handle.into(), started_at_ms: STARTED_MS })
    }

    async fn stop(&self, _: &TaskMeta, grace: Duration) -> Result<Option<Exit>, Error> {
        let grace_ms = grace.as_millis() as u64;
        self.stops.send_modify(|stops| stops.push(grace_ms));
        if grace_ms > self.stops_within_ms {
            std::future::pending::<()>().await;
        }
        Ok(Some(Exit { code: Some(143), ..Exit::default() }))
    }

    fn assume_stop_signalled(&self, task: TaskId, container_id: &str) {
        self.assumed_signalled.lock().push((task, container_id.to_owned()));
    }

    async fn remove(&self, _: &TaskMeta) -> Result<(), Error> {
        Ok(())
    }

    async fn inspect(&self, _: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
        let state = ObservedState::Running { started_at_ms: STARTED_MS, is_paused: false };
        let running = self.running.lock().clone();
        Ok(running.map(|meta| ObservedTask { meta, container_id: "c".into(), state }))
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, Error> {
        Ok(Vec::new())
    }

    async fn logs(&self, _: &TaskMeta, _: LogOptions) -> Result<LogStream, Error> {
        Ok(Box::pin(futures::stream::empty()))
    }

    async fn watch(&self, _: mpsc::Sender<(Driver, Event)>) {}
}
