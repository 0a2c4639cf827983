//! The parts that all kinds of transfers share: the machine, and the report of a phase.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use goat_core::model::text::truncated;
use goat_core::model::transfer::{MAX_TRANSFER_TEXT_BYTES, TransferPhase, with_warning};
use goat_core::model::{LifeId, PullPolicy, ServiceSpec, TransferId};
use goat_proto::convert::WireEnum;
use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{TransferOrder, TransferProgress, TransferReport};
use goat_tls::Connector;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tracing::{debug, warn};

use super::commands::{KillQueue, MarkedCommand, TransferCommand, mark_prefix};
pub(super) use super::error::Error;
use super::output::KILLED;
use super::redis_dumps::DumpsBeforeStop;
use super::restic::process::Abandoned;
use crate::persistence::identity::Identity;
use crate::runtime::{LocalVolume, Runtime, UserCommand, VolumeData, VolumeUser};
use crate::task::TaskMeta;

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// Fails in a shell that has dropped a variable with a name such as `app.db`, as dash does. Succeeds without these programs.
const KEEPS_VARIABLES: &str = r#"odd() { grep -c '^[^=]*[^A-Za-z0-9_=][^=]*='; } && ! [ "$(tr '\0' '\n' </proc/$$/environ | odd)" -gt "$(env | odd)" ]"#;

pub(super) type Orders = BTreeMap<TransferId, TransferOrder>;
pub type Reports = BTreeMap<TransferId, TransferReport>;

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
    /// Takes the processes of restic that are interrupted.
    pub abandoned: mpsc::Sender<Abandoned>,
    pub abandoned_commands: KillQueue,
    /// The output of `restic version` when a store was last opened.
    pub restic_version: Mutex<Option<String>>,
    pub redis_dumps: DumpsBeforeStop,
}

impl Machine {
    /// `None` if the runtime has no volumes.
    pub fn new(
        runtime: Arc<dyn Runtime>,
        identity: Arc<Identity>,
        peers: Connector,
        abandoned: mpsc::Sender<Abandoned>,
        abandoned_commands: KillQueue,
    ) -> Option<Self> {
        runtime.volume_data().is_some().then_some(Self {
            runtime,
            identity,
            peers,
            abandoned,
            abandoned_commands,
            restic_version: Mutex::default(),
            redis_dumps: DumpsBeforeStop::default(),
        })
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

    /// Returns the directory in which the checks of a dump or a load see the files of a volume, also of one that GOAT does not copy.
    pub async fn files_of(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        Ok(self.volumes().find_volume(name).await?.and_then(|volume| volume.dir.or(volume.bound_dir)))
    }

    /// Returns the containers of the tasks that have the volume, or stop with it.
    pub async fn stopped_containers(&self, order: &TransferOrder, name: &str) -> Result<Vec<VolumeUser>, Error> {
        let mut containers = self.volumes().task_containers().await?;
        containers.retain(|user| {
            user.volumes.values().any(|volume| volume.name == name)
                || user.task.is_some_and(|id| order.stopped_tasks.contains(&id.to_string()))
        });
        Ok(containers)
    }

    /// Keeps `docker system prune` from deleting a volume while a transfer has stopped its tasks. Returns whether it does.
    /// The transfer goes on without that.
    pub async fn pin(&self, name: &str, transfer: TransferId) -> bool {
        let pinned = self.volumes().pin(name, transfer).await;
        if let Err(error) = &pinned {
            warn!(transfer_id = %transfer, volume = name, %error, "a volume is not protected from a prune during its transfer");
        }
        pinned.is_ok()
    }

    /// Lets the node report the life of the data that a volume has got, in case its row is given up, and gives the copy a new id.
    /// The transfer goes on without either.
    pub async fn record_new_data(&self, order: &TransferOrder, name: &str, life: Option<LifeId>) {
        if let Some(life) = life
            && let Err(error) = self.volumes().set_life(name, life, restore_of(order, name, life)).await
        {
            warn!(volume = name, %error, "the life of a volume could not be recorded on its node");
        }
        if let Err(error) = self.renew_copy(name, order.version).await {
            warn!(volume = name, error = error.text, "the id of a copy could not be recorded on its node");
        }
    }

    /// Records whether a load may have left only a part of a volume's data. The transfer goes on without that.
    pub async fn set_incomplete(&self, name: &str, is_incomplete: bool) {
        let recorded = match self.volumes().find_volume(name).await {
            Ok(Some(volume)) => blocking(move || Ok(volume.set_incomplete(is_incomplete)?)).await,
            Ok(None) => Ok(()),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = recorded {
            warn!(volume = name, error = error.text, "the state of a load could not be recorded on its node");
        }
    }

    /// Records that a move takes a volume to another node. The move goes on without that.
    pub async fn set_sent(&self, name: &str) {
        let record = async {
            let (volume, _) = self.volume(name).await?;
            blocking(move || Ok(volume.set_sent()?)).await
        };
        if let Err(error) = record.await {
            warn!(volume = name, error = error.text, "the move of a volume could not be recorded on its node");
        }
    }

    async fn renew_copy(&self, name: &str, version: u64) -> Result<(), Error> {
        let Some(volume) = self.volumes().find_volume(name).await? else { return Ok(()) };
        let cluster = self.identity.cluster_id();
        let node = self.identity.node_id();
        blocking(move || {
            volume.renew_copy()?;
            if let Some(cluster) = cluster.filter(|_| version > 0) {
                volume.set_first_use(cluster, node, version)?;
            }
            Ok(())
        })
        .await
    }

    /// Returns the id of this node's cluster.
    pub fn cluster(&self) -> String {
        self.identity.cluster_id().map(|id| id.to_string()).unwrap_or_default()
    }

    /// Fails while a container that is not paused can write a volume.
    pub async fn check_unwritten(&self, name: &str) -> Result<(), Error> {
        match self.volumes().users_of(name).await?.iter().find(|user| user.can_write && !user.is_paused) {
            Some(user) => Err(Error::passing(format!("the container {} still writes the volume {name}", user.name))),
            None => Ok(()),
        }
    }

    /// Refuses a volume with a user that conflicts with the transfer, and that GOAT would not stop.
    pub async fn check_users(&self, name: &str, conflicts: impl Fn(&VolumeUser) -> bool) -> Result<(), Error> {
        let users = self.volumes().users_of(name).await?;
        match users.into_iter().filter(conflicts).find_map(|user| user.refusal(name)) {
            Some(refusal) => Err(Error::permanent(refusal)),
            None => Ok(()),
        }
    }

    /// Returns the task in which the order's command runs.
    pub async fn command_task(&self, order: &TransferOrder) -> Result<TaskMeta, Error> {
        let mut tasks = self.runtime.list().await?.into_iter();
        let task = tasks.find(|task| task.is_running() && task.meta.task.to_string() == order.task_id);
        Ok(task.ok_or_else(|| Error::passing("no running task mounts the volume, so the command cannot run"))?.meta)
    }

    /// Whether the image of a task has `sh`, and a script succeeds in it.
    /// Also `false` if the shell would keep variables from the `command` that it is to run.
    pub async fn can_run_script(&self, task: &TaskMeta, script: &str, command: &[String]) -> Result<bool, Error> {
        let is_shell = command.first().is_some_and(|program| program == "sh" || program == "/bin/sh");
        let script = if is_shell { script.to_owned() } else { format!("{script} && {KEEPS_VARIABLES}") };
        let probe = ["sh", "-c", &script].map(String::from);
        match self.runtime.exec(task, &probe, PROBE_TIMEOUT).await.map_err(Error::from) {
            Ok(ended) => has_probe_succeeded(ended.code),
            // Some versions of Docker refuse a program that the image lacks.
            Err(error) if error.is_permanent => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub async fn start_command(&self, task: &TaskMeta, argv: Vec<String>) -> Result<TransferCommand, Error> {
        let mark = format!("{}{:016x}", mark_prefix(self.identity.node_id()), rand::random::<u64>());
        let command = UserCommand { argv, env: vec![mark.clone()], ..UserCommand::default() };
        let attached = self.runtime.attach(task, &command).await?;
        Ok(TransferCommand::new(MarkedCommand { attached, mark }, self.abandoned_commands.sender.clone()))
    }
}

/// A probe that was killed says nothing about the image. A busy node is also where Docker drops output, which only a script notices.
fn has_probe_succeeded(code: Option<i32>) -> Result<bool, Error> {
    match code {
        None | Some(KILLED) => Err(Error::passing("the task is too busy, or has too little memory, to run a command")),
        Some(code) => Ok(code == 0),
    }
}

/// Logs a step that has changed the disk. The agent may die after each one; `tests/transfers` makes it die there.
pub(super) fn log_step(transfer: TransferId, step: &'static str) {
    debug!(transfer_id = %transfer, step, "a step of a transfer is complete");
}

/// Returns the id of a restore or a load, unless `life` is the one that it begins for incomplete data.
fn restore_of(order: &TransferOrder, name: &str, life: LifeId) -> Option<TransferId> {
    let id: TransferId = order.id.parse().ok()?;
    let reads_backup = matches!(order.work, Some(Work::Restore(_)));
    (reads_backup && life != LifeId::beginning_with(id.bits(), name)).then_some(id)
}

/// Returns the life that an order names for a volume. Managers before format 14 name none.
pub(super) fn life_of(order: &TransferOrder, name: &str) -> Option<LifeId> {
    order.lives.get(name)?.parse().ok()
}

pub(super) fn dir_of(name: &str, volume: LocalVolume) -> Result<PathBuf, Error> {
    volume.dir.ok_or_else(|| {
        Error::permanent(format!(
            "the volume {name} is mounted from a device or a path, which GOAT does not copy; only a dump (`--dump`, `--load`) \
             or a task that mounts it reaches its data"
        ))
    })
}

/// The work on one transfer.
#[derive(Debug)]
pub(super) struct Job<'a> {
    pub id: TransferId,
    pub machine: &'a Machine,
    orders: watch::Receiver<Option<Orders>>,
    reports: watch::Sender<Reports>,
    doubtful_dumps: AtomicU32,
}

impl<'a> Job<'a> {
    pub const fn new(
        id: TransferId,
        machine: &'a Machine,
        orders: watch::Receiver<Option<Orders>>,
        reports: watch::Sender<Reports>,
    ) -> Self {
        Self { id, machine, orders, reports, doubtful_dumps: AtomicU32::new(0) }
    }

    /// Returns the leader's newest order, which is empty once the transfer has ended.
    pub fn order(&self) -> TransferOrder {
        self.orders.borrow().as_ref().and_then(|orders| orders.get(&self.id)).cloned().unwrap_or_default()
    }

    /// Counts an attempt whose dump may lack rows, and returns the number of those.
    pub fn count_doubtful_dump(&self) -> u32 {
        self.doubtful_dumps.fetch_add(1, Ordering::Relaxed) + 1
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

    /// Reports that the store lacks data of the new backup, and returns the error.
    pub fn report_loss(&self, text: impl Into<String>) -> Error {
        self.set_progress(|progress| progress.is_lost = true);
        Error::permanent(text)
    }

    /// Adds a warning, unless an earlier attempt has added it.
    pub fn warn(&self, text: &str) {
        self.set_progress(|progress| progress.warning = with_warning(&progress.warning, text));
    }

    /// Like [`Machine::pin`], and tells the user of a failure.
    pub async fn pin(&self, name: &str) {
        if !self.machine.pin(name, self.id).await {
            self.warn_of_prunes();
        }
    }

    /// Gets and pins the images of the tasks that will follow the volumes, so that none is stopped for one that cannot start.
    pub async fn fetch_images(&self, order: &TransferOrder) -> Result<(), Error> {
        for image in &order.images {
            let pull = if image.may_pull { PullPolicy::Missing } else { PullPolicy::Never };
            if !self.machine.runtime.has_image(&image.reference).await? {
                let spec = ServiceSpec { image: image.reference.clone(), pull, ..ServiceSpec::default() };
                self.machine.runtime.pull_image(&spec, image.login.clone()).await.map_err(Error::from).map_err(
                    |error| {
                        let remedy = "give its service an image that the node can get, or scale it to 0";
                        Error {
                            text: format!("the node lacks the image {}; {remedy}; {}", spec.image, error.text),
                            ..error
                        }
                    },
                )?;
            }
        }
        let references: Vec<&str> = order.images.iter().map(|image| image.reference.as_str()).collect();
        if !references.is_empty()
            && let Err(error) = self.machine.volumes().pin_images(&references, self.id).await
        {
            warn!(transfer_id = %self.id, %error, "an image is not protected from a prune during a transfer");
            self.warn_of_prunes();
        }
        Ok(())
    }

    pub fn warn_of_prunes(&self) {
        self.warn("a prune of Docker on the node could harm this transfer, since a pin has not started; the agent's log says why");
    }

    pub fn note(&self, text: impl Into<String>) {
        self.set_progress(|progress| progress.note = truncated(text.into(), MAX_TRANSFER_TEXT_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_killed_probe_is_repeated_and_not_taken_for_an_image_without_a_shell() {
        for code in [None, Some(KILLED)] {
            assert!(has_probe_succeeded(code).is_err_and(|error| !error.is_permanent), "{code:?}");
        }
        assert_eq!(has_probe_succeeded(Some(0)).ok(), Some(true));
        assert_eq!(has_probe_succeeded(Some(127)).ok(), Some(false));
    }
}
