//! The stages of a task's life around its container. A feature that must act before a task starts or after it has ended
//! implements [`Stage`] and gets a place in [`Stages::new`]. The actor handles retries and requests to stop for all of them.
//!
//! ```text
//! prepare ─► create ─► prestart ─► start ─► poststart ─► run, check health ─► prestop ─► exited (in reverse order)
//! ```
//! Each call may be repeated. A task that a new agent adopts begins at `poststart`. `exited` is also called for a task that
//! never started.

use std::sync::Arc;

use async_trait::async_trait;
use goat_core::model::PullPolicy;
use goat_observe::child_span;
use tokio::time::Instant;
use tracing::{Instrument, warn};

use super::Fencing;
use crate::meters::Meters;
use crate::network::Networks;
use crate::runtime::{Error, Runtime};
use crate::task::{StartRequest, TaskMeta};
use crate::task_files::TaskFiles;

/// One concern of a task's life. After [`Error::Unreachable`] the start is retried; most other errors fail the task.
#[async_trait]
pub(super) trait Stage: Send + Sync {
    /// Whether [`Self::prepare`] takes so long that the task is reported as `preparing`.
    fn is_slow(&self, _request: &StartRequest) -> bool {
        false
    }

    /// Runs before the container is created, and may complete the request. Is dropped if the task must stop.
    async fn prepare(&self, _request: &mut StartRequest) -> Result<(), Error> {
        Ok(())
    }

    /// Runs immediately before the start. `handle` is the container's id, and empty for a process.
    fn prestart(&self, _meta: &TaskMeta, _handle: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Runs once the task is known to run.
    fn poststart(&self, _meta: &TaskMeta, _handle: &str) {}

    /// Runs when the agent begins to stop a running task, before any delay.
    fn prestop(&self, _meta: &TaskMeta) {}

    /// Runs after the task's final state was journaled.
    fn exited(&self, _meta: &TaskMeta) {}
}

/// The stages of a task.
pub(super) struct Stages {
    pub in_order: Vec<Box<dyn Stage>>,
    /// Is prepared only if the runtime reports that the image is missing, which saves a request for each other start.
    pub missing_image: ImagePull,
}

impl Stages {
    pub(super) fn new(
        runtime: Arc<dyn Runtime>,
        files: TaskFiles,
        networks: Networks,
        fencing: Fencing,
        meters: Arc<Meters>,
    ) -> Arc<Self> {
        let missing_image = ImagePull { runtime, meters, files: files.clone(), is_missing: true };
        let image = ImagePull { is_missing: false, ..missing_image.clone() };
        // Fencing is last: nothing may delay the start after the lease was checked.
        Arc::new(Self {
            in_order: vec![Box::new(files), Box::new(image), Box::new(networks), Box::new(fencing)],
            missing_image,
        })
    }
}

#[async_trait]
impl Stage for TaskFiles {
    async fn prepare(&self, request: &mut StartRequest) -> Result<(), Error> {
        if let Some(socket) = request.cluster_api {
            self.wait_for_docker_api(socket).await?;
        }
        if request.spec.files.is_empty() {
            return Ok(());
        }
        self.write(request).await
    }

    fn exited(&self, meta: &TaskMeta) {
        self.remove(meta.task);
    }
}

#[async_trait]
impl Stage for Networks {
    async fn prepare(&self, request: &mut StartRequest) -> Result<(), Error> {
        if request.addresses.is_empty() {
            return Ok(());
        }
        request.outgoing_address = self.wait_until_ready(request.meta.task, &request.addresses).await?;
        Ok(())
    }

    fn poststart(&self, meta: &TaskMeta, _handle: &str) {
        self.add_task(meta);
    }

    fn prestop(&self, meta: &TaskMeta) {
        self.withdraw_task(meta.task);
    }

    fn exited(&self, meta: &TaskMeta) {
        self.remove_task(meta.task);
    }
}

/// Pulls the image if it is missing, or if the spec asks for a pull at each start.
#[derive(Clone)]
pub(super) struct ImagePull {
    runtime: Arc<dyn Runtime>,
    meters: Arc<Meters>,
    files: TaskFiles,
    is_missing: bool,
}

#[async_trait]
impl Stage for ImagePull {
    fn is_slow(&self, request: &StartRequest) -> bool {
        self.is_missing || request.spec.pull == PullPolicy::Always
    }

    async fn prepare(&self, request: &mut StartRequest) -> Result<(), Error> {
        if !self.is_slow(request) {
            return Ok(());
        }
        let login = self.files.registry_login(request.meta.task).await?;
        let (since, span) = (Instant::now(), child_span!("pull", image = request.spec.image));
        let pulled = self.runtime.pull_image(&request.spec, login).instrument(span).await;
        self.meters.pull_finished(pulled.is_ok(), since.elapsed());
        pulled
    }
}

/// Keeps a task on the watchdog's list for as long as it may run.
impl Stage for Fencing {
    fn prestart(&self, meta: &TaskMeta, handle: &str) -> Result<(), Error> {
        self.fence.add(meta, handle)?;
        // Check the lease once more: an agent that was frozen after the decision to start must not execute it now.
        if !self.allows(meta) {
            return Err(Error::Unreachable { problem: "the lease has expired".into() });
        }
        Ok(())
    }

    /// A task that was already running may not be on the list yet.
    fn poststart(&self, meta: &TaskMeta, handle: &str) {
        if let Err(error) = self.fence.add(meta, handle) {
            warn!(task_id = %meta.task, %error, "a running task could not be added to the watchdog's fence list");
        }
    }

    fn exited(&self, meta: &TaskMeta) {
        self.fence.remove(meta.task);
    }
}
