//! A fake runtime for tests: its tasks end when the test allows it, and it reports the foreign containers that the test
//! has set.

use std::sync::Mutex;
use std::time::Duration;

use goat_core::model::{ClusterId, Driver, TaskId};
use goat_worker::runtime::relay::TaskAddress;
use goat_worker::runtime::{
    Access, CreateOutcome, Error, Event, ExecOutput, ForeignContainer, LogOptions, LogStream, ObservedTask, Runtime,
    Started,
};
use goat_worker::task::{Exit, StartRequest, TaskMeta};
use tokio::sync::{Notify, mpsc};

#[derive(Debug, Default)]
pub struct FakeRuntime {
    /// Notified when a task is asked to stop.
    pub stop_requested: Notify,
    /// Allows a task that was asked to stop to end.
    pub may_end: Notify,
    pub foreign: Mutex<Vec<ForeignContainer>>,
    /// The tasks that it finds running, although it cannot list them all.
    pub running: Mutex<Vec<TaskId>>,
    /// The stopped containers' ids and grace periods.
    pub stopped: Mutex<Vec<(String, Duration)>>,
}

fn unavailable<T>() -> Result<T, Error> {
    Err(Error::Unreachable { problem: "the fake runtime cannot do this".into() })
}

#[async_trait::async_trait]
impl Access for FakeRuntime {
    async fn address_of(&self, _: &TaskMeta) -> Result<TaskAddress, Error> {
        unavailable()
    }

    async fn exec(&self, _: &TaskMeta, _: &[String], _: Duration) -> Result<ExecOutput, Error> {
        unavailable()
    }
}

#[async_trait::async_trait]
impl Runtime for FakeRuntime {
    fn driver(&self) -> Driver {
        Driver::Docker
    }

    async fn create(&self, _: &StartRequest) -> Result<CreateOutcome, Error> {
        Err(Error::Unsupported { problem: "the fake runtime creates nothing".into() })
    }

    async fn start(&self, _: &StartRequest, _: &str) -> Result<Started, Error> {
        unavailable()
    }

    async fn stop(&self, _: &TaskMeta, _: Duration) -> Result<Option<Exit>, Error> {
        self.stop_requested.notify_one();
        self.may_end.notified().await;
        Ok(None)
    }

    async fn remove(&self, _: &TaskMeta) -> Result<(), Error> {
        Ok(())
    }

    async fn inspect(&self, _: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
        Ok(None)
    }

    async fn stop_container(&self, container_id: &str, grace: Duration) -> Result<bool, Error> {
        let mut foreign = self.foreign.lock().expect("not poisoned");
        foreign.retain(|container| container.container_id != container_id);
        self.stopped.lock().expect("not poisoned").push((container_id.to_owned(), grace));
        Ok(true)
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, Error> {
        unavailable()
    }

    async fn certainly_running(&self) -> Result<Vec<TaskId>, Error> {
        Ok(self.running.lock().expect("not poisoned").clone())
    }

    async fn logs(&self, _: &TaskMeta, _: LogOptions) -> Result<LogStream, Error> {
        unavailable()
    }

    async fn watch(&self, _: mpsc::Sender<(Driver, Event)>) {}

    async fn foreign_containers(&self, _: ClusterId) -> Result<Vec<ForeignContainer>, Error> {
        Ok(self.foreign.lock().expect("not poisoned").clone())
    }
}
