//! The parts that all kinds of transfers share: the machine, errors, and the report of a phase.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use goat_core::model::text::truncated;
use goat_core::model::transfer::{MAX_TRANSFER_TEXT_BYTES, TransferPhase};
use goat_core::model::{PullPolicy, ServiceSpec, TransferId};
use goat_proto::convert::WireEnum;
use goat_proto::v1::{TransferOrder, TransferProgress, TransferReport};
use goat_tls::Connector;
use tokio::sync::watch;
use tracing::debug;

use crate::persistence::identity::Identity;
use crate::runtime::{self, AttachedCommand, LocalVolume, Runtime, UserCommand, VolumeData};

pub(super) type Orders = BTreeMap<TransferId, TransferOrder>;
pub type Reports = BTreeMap<TransferId, TransferReport>;

/// Why an attempt has failed.
#[derive(Debug)]
pub(super) struct Error {
    pub text: String,
    /// Whether another attempt would fail as well.
    pub is_permanent: bool,
}

impl Error {
    pub fn permanent(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_permanent: true }
    }

    pub fn passing(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_permanent: false }
    }
}

impl From<runtime::Error> for Error {
    fn from(error: runtime::Error) -> Self {
        Self { is_permanent: !matches!(error, runtime::Error::Unreachable { .. }), text: error.to_string() }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::Other | ErrorKind::UnexpectedEof => Self::passing(error.to_string()),
            ErrorKind::PermissionDenied => {
                Self::permanent(format!("{error}; the agent must be root, on the machine of Docker"))
            }
            _ => Self::permanent(error.to_string()),
        }
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| Err(Error::permanent(panic.to_string())))
}

/// Formats a size for messages.
pub(super) fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// The parts of the agent that transfers use.
#[derive(Debug)]
pub(super) struct Machine {
    pub runtime: Arc<dyn Runtime>,
    pub identity: Arc<Identity>,
    pub peers: Connector,
}

impl Machine {
    /// `None` if the runtime has no volumes.
    pub fn new(runtime: Arc<dyn Runtime>, identity: Arc<Identity>, peers: Connector) -> Option<Self> {
        runtime.volume_data().is_some().then_some(Self { runtime, identity, peers })
    }

    pub fn volumes(&self) -> &dyn VolumeData {
        self.runtime.volume_data().expect("`new` has checked it")
    }

    /// Returns a volume that must exist, with the directory of its files.
    pub async fn volume(&self, name: &str) -> Result<(LocalVolume, PathBuf), Error> {
        let found = self.volumes().find_volume(name).await?;
        let found = found.ok_or_else(|| Error::permanent(format!("the volume {name} does not exist on its node")))?;
        Ok((found.clone(), dir_of(name, found)?))
    }

    /// Fails while a container that is not paused can write a volume.
    pub async fn check_unwritten(&self, name: &str) -> Result<(), Error> {
        match self.volumes().users_of(name).await?.iter().find(|user| user.can_write && !user.is_paused) {
            Some(user) => Err(Error::passing(format!("the container {} still writes the volume {name}", user.name))),
            None => Ok(()),
        }
    }

    /// Refuses a volume that a container writes which GOAT would not stop.
    pub async fn check_no_foreign_writer(&self, name: &str) -> Result<(), Error> {
        match self.volumes().users_of(name).await?.iter().find(|user| user.can_write && user.task.is_none()) {
            Some(user) => Err(Error::permanent(format!(
                "the volume {name} is in use by the container {}, which is not a task; stop it first",
                user.name
            ))),
            None => Ok(()),
        }
    }

    /// Gets the images of the tasks that will follow the volumes, so that none is stopped for one that cannot start.
    pub async fn fetch_images(&self, order: &TransferOrder) -> Result<(), Error> {
        for image in &order.images {
            let pull = if image.may_pull { PullPolicy::Missing } else { PullPolicy::Never };
            let listed = goat_core::model::image::listed_reference(&image.reference);
            if !self.runtime.images().await?.iter().any(|present| present.reference == listed) {
                let spec = ServiceSpec { image: image.reference.clone(), pull, ..ServiceSpec::default() };
                self.runtime.pull_image(&spec, image.login.clone()).await?;
            }
        }
        Ok(())
    }

    /// Starts the order's command in its task.
    pub async fn start_command(&self, order: &TransferOrder) -> Result<AttachedCommand, Error> {
        let tasks = self.runtime.list().await?;
        let task = tasks.iter().find(|task| task.is_running() && task.meta.task.to_string() == order.task_id);
        let task =
            task.ok_or_else(|| Error::passing("no running task mounts the volume, so the command cannot run"))?;
        Ok(self
            .runtime
            .attach(&task.meta, &UserCommand { argv: order.command.clone(), ..UserCommand::default() })
            .await?)
    }
}

/// Logs a step that has changed the disk. The agent may die after each one; `tests/transfers` makes it die there.
pub(super) fn log_step(transfer: TransferId, step: &'static str) {
    debug!(transfer_id = %transfer, step, "a step of a transfer is complete");
}

pub(super) fn dir_of(name: &str, volume: LocalVolume) -> Result<PathBuf, Error> {
    volume.dir.ok_or_else(|| {
        Error::permanent(format!("the volume {name} is mounted from a device or a path, which GOAT does not copy"))
    })
}

/// The work on one transfer.
#[derive(Debug)]
pub(super) struct Job<'a> {
    pub id: TransferId,
    pub machine: &'a Machine,
    reports: watch::Sender<Reports>,
}

impl<'a> Job<'a> {
    pub const fn new(id: TransferId, machine: &'a Machine, reports: watch::Sender<Reports>) -> Self {
        Self { id, machine, reports }
    }

    fn change(&self, change: impl FnOnce(&mut TransferReport)) {
        self.reports.send_modify(|reports| change(reports.entry(self.id).or_default()));
    }

    /// Keeps the progress of the last phase.
    pub fn begin(&self, phase: TransferPhase) {
        let progress = Some(TransferProgress { note: String::new(), ..self.progress() });
        let id = self.id.to_string();
        self.change(|report| {
            *report = TransferReport { id, phase: phase.wire_name().into(), progress, ..TransferReport::default() }
        });
    }

    pub fn end(&self, result: Result<(), String>) {
        self.note("");
        self.change(|report| {
            report.is_complete = result.is_ok();
            report.error = truncated(result.err().unwrap_or_default(), MAX_TRANSFER_TEXT_BYTES);
        });
    }

    pub fn progress(&self) -> TransferProgress {
        self.reports.borrow().get(&self.id).and_then(|report| report.progress.clone()).unwrap_or_default()
    }

    pub fn set_progress(&self, change: impl FnOnce(&mut TransferProgress)) {
        self.change(|report| change(report.progress.get_or_insert_default()));
    }

    pub fn set_bytes(&self, done_bytes: u64, total_bytes: u64) {
        self.set_progress(|progress| {
            progress.done_bytes = done_bytes;
            progress.total_bytes = total_bytes.max(done_bytes);
        });
    }

    pub fn note(&self, text: impl Into<String>) {
        self.set_progress(|progress| progress.note = truncated(text.into(), MAX_TRANSFER_TEXT_BYTES));
    }
}

/// The last lines of a program's error output.
#[derive(Debug, Default)]
pub(super) struct ErrorOutput(Vec<u8>);

impl ErrorOutput {
    const MAX_BYTES: usize = 700;

    pub fn add(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        self.0.drain(..self.0.len().saturating_sub(Self::MAX_BYTES));
    }

    /// Returns them as one line.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.0).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Fails unless a command of a user has ended with 0.
    pub fn check_exit(&self, what: &str, code: i32) -> Result<(), Error> {
        if code == 0 {
            Ok(())
        } else {
            Err(Error::permanent(format!("the {what} command has ended with exit code {code}: {}", self.text())))
        }
    }
}
