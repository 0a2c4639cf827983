//! The container runtime of one host, as its agent uses it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use goat_core::model::{Driver, FailureReason, ImageInfo, ServiceSpec, TaskId};
use goat_worker::runtime::relay::TaskAddress;
use goat_worker::runtime::{
    Access, CreateOutcome, Error, Event, ExecOutput, LogOptions, LogStream, ObservedTask, Runtime, Started,
};
use goat_worker::task::{Exit, StartRequest, TaskMeta};
use rand::RngExt;
use tokio::sync::mpsc;

use super::{Container, KILLED, MISSING_IMAGE, Machines, State, TERMINATED, UNREACHABLE_IMAGE, id_of};
use crate::kernel::HostId;

/// Longest time to create a container (ms).
const MAX_CREATE_MS: u64 = 40;
/// Longest time to pull an image (ms).
const MAX_PULL_MS: u64 = 2_000;

/// The runtime of one host.
#[derive(Debug)]
pub(super) struct SimulatedRuntime {
    pub(super) machines: Machines,
    pub(super) host: HostId,
}

impl SimulatedRuntime {
    /// Waits as long as an operation takes.
    async fn delay(&self, max_ms: u64) {
        let delay_ms = rand::rng().random_range(1..=max_ms);
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }

    fn has_image(&self, spec: &ServiceSpec) -> bool {
        self.machines.table.lock().images.contains(&(self.host, spec.image.clone()))
    }

    fn get(&self, task: TaskId) -> Option<Container> {
        self.machines.table.lock().containers.get(&(self.host, task)).cloned()
    }
}

#[async_trait::async_trait]
impl Access for SimulatedRuntime {
    async fn address_of(&self, _: &TaskMeta) -> Result<TaskAddress, Error> {
        Err(Error::Unsupported { problem: "simulated tasks have no ports".into() })
    }

    async fn exec(&self, _: &TaskMeta, _: &[String], _: Duration) -> Result<ExecOutput, Error> {
        Err(Error::Unsupported { problem: "simulated tasks run no commands".into() })
    }
}

#[async_trait::async_trait]
impl Runtime for SimulatedRuntime {
    fn driver(&self) -> Driver {
        Driver::Docker
    }

    async fn ping(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn pull_image(&self, spec: &ServiceSpec, _: Option<goat_proto::v1::RegistryLogin>) -> Result<(), Error> {
        if self.has_image(spec) {
            return Ok(());
        }
        self.delay(MAX_PULL_MS).await;
        match spec.image.as_str() {
            MISSING_IMAGE => Err(Error::failed(FailureReason::ImageNotFound, "the registry has no such image")),
            UNREACHABLE_IMAGE => Err(Error::failed(FailureReason::RegistryUnreachable, "the registry does not answer")),
            image => {
                self.machines.table.lock().images.insert((self.host, image.to_owned()));
                self.machines.invariants.promises().record_pull(image);
                Ok(())
            }
        }
    }

    async fn create(&self, request: &StartRequest) -> Result<CreateOutcome, Error> {
        self.delay(MAX_CREATE_MS).await;
        if !self.has_image(&request.spec) {
            return Err(Error::ImageMissing);
        }
        let mut table = self.machines.table.lock();
        let container = table
            .containers
            .entry((self.host, request.meta.task))
            .or_insert_with(|| Container::created(self.host, request));
        Ok(match &container.state {
            State::Created => CreateOutcome::Created { handle: id_of(&request.meta) },
            State::Running { started_at_ms } => {
                CreateOutcome::Running(Started { container_id: id_of(&request.meta), started_at_ms: *started_at_ms })
            }
            State::Ended(exit) => CreateOutcome::Ended { container_id: id_of(&request.meta), exit: exit.clone() },
        })
    }

    async fn start(&self, request: &StartRequest, _: &str) -> Result<Started, Error> {
        self.machines.start(self.host, request)
    }

    async fn stop(&self, meta: &TaskMeta, grace: Duration) -> Result<Option<Exit>, Error> {
        let Some(container) = self.get(meta.task) else { return Ok(None) };
        if container.is_running() {
            let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
            // Tasks take a random time to stop. Those that exceed their grace period are killed.
            let delay_ms = rand::rng().random_range(0..=grace_ms.min(2_000));
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            self.machines.end(self.host, meta.task, if delay_ms == grace_ms { KILLED } else { TERMINATED });
        }
        Ok(self.get(meta.task).map(|container| match container.state {
            State::Ended(exit) => exit,
            State::Created | State::Running { .. } => Exit::unknown(),
        }))
    }

    async fn remove(&self, meta: &TaskMeta) -> Result<(), Error> {
        self.machines.end(self.host, meta.task, KILLED);
        self.machines.table.lock().containers.remove(&(self.host, meta.task));
        Ok(())
    }

    async fn inspect(&self, meta: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
        Ok(self.get(meta.task).map(|container| container.observed()))
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, Error> {
        let table = self.machines.table.lock();
        let here = table.containers.iter().filter(|((at, _), _)| *at == self.host);
        Ok(here.map(|(_, container)| container.observed()).collect())
    }

    async fn logs(&self, _: &TaskMeta, _: LogOptions) -> Result<LogStream, Error> {
        Err(Error::Unsupported { problem: "simulated tasks have no logs".into() })
    }

    async fn watch(&self, events: mpsc::Sender<(Driver, Event)>) {
        self.machines.table.lock().subscribers.insert(self.host, events.clone());
        let requested_at = Instant::now();
        let observed = self.list().await.unwrap_or_default();
        for event in [Event::Up, Event::Resync { requested_at, observed }] {
            if events.send((Driver::Docker, event)).await.is_err() {
                return;
            }
        }
        events.closed().await;
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, Error> {
        Ok(Vec::new())
    }

    async fn data_directories(&self) -> Result<Vec<PathBuf>, Error> {
        Ok(vec![PathBuf::from("/")])
    }
}
