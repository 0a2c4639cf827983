//! Moves, backups and restores of this node's volumes. The leader orders each phase, and this module reports its result.
//!
//! ```text
//! orders ─► run ─► one job for each transfer ─► receive | backup | restore | import ─► reports
//!    └────► source: serves the volumes of a move to its receiver
//! ```
//! Every phase can be repeated: after an error, and by the next agent. A transfer without an order is abandoned, and its staging
//! volume is deleted. Nothing is deleted without a leader's word.

mod backup;
mod children;
mod commands;
mod dump;
mod entrypoint;
mod error;
mod file_leases;
mod file_search;
mod first_fill;
mod host_names;
mod image_volumes;
mod import;
mod inner_mounts;
mod job;
mod known_backups;
mod left_copy;
mod load;
mod mapped_files;
mod mapped_owners;
mod next_servers;
mod omissions;
mod output;
mod pauses;
mod postgres_files;
mod read_back;
mod receive;
mod redis_dumps;
mod redis_files;
mod redis_server;
mod restic;
mod restore;
mod retention;
mod sizes;
mod source;
mod source_client;
mod space;
mod spool;
mod staging;
mod stopped_tasks;
mod subpaths;
mod substitutes;
mod tar;
mod task_processes;
mod unsaved_keys;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use goat_core::model::transfer::TransferPhase;
use goat_core::model::validate::transfers::validate_volume_name;
use goat_core::model::volume::is_volume_name;
use goat_core::model::{Driver, TransferId};
use goat_proto::convert;
use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{BackupList, TransferOrder, TransferOrders};
use goat_system::backoff::Backoff;
use goat_tls::Connector;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tonic::service::Routes;
use tracing::{info, warn};

use crate::persistence::identity::Identity;
use crate::runtime::{LogStream, Runtimes};
use import::{Upload, Uploads};
use job::{Error, Job, Machine, Orders, Reports};

pub(crate) use restic::check_version as check_restic_version;

const RETRY: Backoff = Backoff::new(20, 2_000);
/// Time without progress after which a phase is given up while tasks wait for it. Other phases wait as long as the leader does.
const HOLD_PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_millis(goat_core::volumes::transfers::NODE_WAIT_MS);
const CLEAN_UP_RETRY: Duration = Duration::from_secs(5);
/// Time for which a stopping agent waits for the end of its pauses, and for that of its commands.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which an upload waits for the order of its import.
const ORDER_WAIT: Duration = Duration::from_secs(30);
/// Interrupted processes of restic that may wait for their end.
const MAX_ABANDONED: usize = 64;

/// The transfers of this node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Transfers {
    /// `None` until a leader has sent them.
    orders: watch::Sender<Option<Orders>>,
    reports: watch::Sender<Reports>,
    /// Set once the runtimes exist, if one of them has volumes.
    machine: Arc<OnceLock<Machine>>,
    /// The queues of the imports that have an order.
    uploads: Arc<Mutex<BTreeMap<TransferId, Arc<Uploads>>>>,
}

/// A series of failed attempts without progress.
#[derive(Debug, Clone, Copy)]
struct Stall {
    since: Instant,
    /// The progress of the first of them.
    done_bytes: u64,
}

impl Transfers {
    /// Adds the service from which other agents copy.
    pub fn add_route(&self, routes: Routes) -> Routes {
        routes.add_service(source::service(self.orders.subscribe(), self.machine.clone()))
    }

    /// Whether the leader has to send the orders even if there are none.
    pub fn may_have_work(&self) -> bool {
        self.orders.borrow().as_ref().is_none_or(|orders| !orders.is_empty())
    }

    pub fn set_orders(&self, TransferOrders { orders }: TransferOrders) {
        let by_id = orders.into_iter().filter_map(|order| Some((order.id.parse().ok()?, order)));
        let by_id: Orders = by_id.collect();
        self.uploads.lock().retain(|id, _| by_id.contains_key(id));
        self.orders.send_replace(Some(by_id));
    }

    pub fn reports(&self) -> watch::Receiver<Reports> {
        self.reports.subscribe()
    }

    /// Returns the backups of a volume in the store that these variables name, as an encoded `BackupList`.
    pub async fn list_backups(&self, environment: Vec<String>, volume: &str) -> Result<Vec<u8>, String> {
        let restic = restic::Restic::new(self.machine()?, &environment).without_cache();
        let restic::Listing { mut snapshots, unreadable } = restic.open(volume).await.map_err(|error| error.text)?;
        restic.measure_for_list(&mut snapshots).await;
        let backups = restic::snapshot::describe(&snapshots);
        Ok(prost::Message::encode_to_vec(&BackupList { backups, unreadable_backup: unreadable.unwrap_or_default() }))
    }

    /// Returns the sizes of some volumes, as an encoded `VolumeSizes`.
    pub async fn measure_volumes(&self, mut names: Vec<String>) -> Result<Vec<u8>, String> {
        names.retain(|name| is_volume_name(name));
        let sizes = sizes::measure(self.machine()?, &names).await.map_err(|error| error.text)?;
        Ok(prost::Message::encode_to_vec(&sizes))
    }

    /// Returns a tar archive of a volume.
    pub async fn export_volume(&self, name: &str) -> Result<LogStream, String> {
        validate_volume_name(name).map_err(|invalid| invalid.problem)?;
        let (_, dir) = self.machine()?.volume(name).await.map_err(|error| error.text)?;
        Ok(tar::pack(dir))
    }

    /// Passes a client's archive to its import, and waits until that has unpacked it.
    pub async fn upload_volume(&self, transfer: &str, archive: DuplexStream) -> Result<(), String> {
        let has_ended = || "the import has ended; see `goatctl volume transfers`".to_owned();
        let id: TransferId = transfer.parse().map_err(|_| has_ended())?;
        let is_import = |order: &TransferOrder| matches!(order.work, Some(Work::Import(_)));
        let is_ordered = |orders: &Option<Orders>| orders.as_ref().and_then(|it| it.get(&id)).is_some_and(is_import);
        let mut orders = self.orders.subscribe();
        let _ = tokio::time::timeout(ORDER_WAIT, orders.wait_for(is_ordered)).await.map_err(|_| has_ended())?;
        let (result, received) = oneshot::channel();
        let queued = self.uploads_of(id).sender.try_send(Upload { archive, result });
        queued.map_err(|_| "another client is sending the files of this import")?;
        received.await.unwrap_or_else(|_| Err(has_ended()))
    }

    fn uploads_of(&self, id: TransferId) -> Arc<Uploads> {
        self.uploads.lock().entry(id).or_default().clone()
    }

    fn machine(&self) -> Result<&Machine, String> {
        self.machine.get().ok_or_else(|| "the worker has no Docker runtime".into())
    }

    /// Carries out orders. Never returns.
    pub async fn run(self, runtimes: Runtimes, identity: Arc<Identity>, peers: Connector) {
        let (abandoned, to_end) = mpsc::channel(MAX_ABANDONED);
        let abandoned_commands = commands::KillQueue::new(MAX_ABANDONED);
        let Some(machine) = runtimes
            .get(Driver::Docker)
            .and_then(|runtime| Machine::new(runtime.clone(), identity, peers, abandoned, abandoned_commands))
        else {
            return std::future::pending().await;
        };
        let machine = self.machine.get_or_init(|| machine);
        let has_ended_job = Notify::new();
        tokio::join!(
            self.run_jobs(machine, &has_ended_job),
            self.clean_up(machine, &has_ended_job),
            restic::end_abandoned(machine, to_end),
            machine.abandoned_commands.run(&*machine.runtime)
        );
    }

    /// Thaws the tasks that backups have paused, and kills dumps and loads. [`Self::run`] must have been dropped: that ends restic,
    /// so that no backup of a thawed task is saved or reported.
    pub async fn shut_down(&self) {
        let Some(machine) = self.machine.get() else { return };
        if !matches!(tokio::time::timeout(SHUTDOWN_TIMEOUT, pauses::end(machine, |_| true)).await, Ok(Ok(()))) {
            warn!("a task may stay paused until the next agent starts");
        }
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, machine.abandoned_commands.finish(&*machine.runtime)).await.is_err() {
            warn!("the command of a dump or a load may go on");
        }
    }

    async fn run_jobs(&self, machine: &Machine, has_ended_job: &Notify) {
        let mut orders = self.orders.subscribe();
        let mut handles: BTreeMap<TransferId, AbortHandle> = BTreeMap::new();
        let mut jobs = FuturesUnordered::new();
        let mut ordered: Vec<TransferId> = Vec::new();
        // The pauses and the commands of an earlier agent.
        let _ = pauses::end(machine, |_| true).await;
        machine.runtime.kill_marked(commands::mark_prefix(machine.identity.node_id())).await;
        loop {
            let mut wanted = orders.borrow_and_update().clone().unwrap_or_default();
            // The source of a move has no job, but it has pins to remove.
            let ordered_before = std::mem::replace(&mut ordered, wanted.keys().copied().collect());
            if ordered_before.iter().any(|id| !wanted.contains_key(id) && !handles.contains_key(id)) {
                has_ended_job.notify_one();
            }
            wanted.retain(|_, order| !matches!(order.work, Some(Work::Send(_))));
            for (_, handle) in handles.iter().filter(|(id, _)| !wanted.contains_key(id)) {
                handle.abort();
            }
            for id in wanted.into_keys() {
                handles.entry(id).or_insert_with(|| {
                    let (job, handle) =
                        abortable(self.follow(Job::new(id, machine, self.orders.subscribe(), self.reports.clone())));
                    jobs.push(async move { (id, job.await) });
                    handle
                });
            }
            tokio::select! {
                _ = orders.changed() => {}
                Some((id, _)) = jobs.next() => {
                    handles.remove(&id);
                    self.reports.send_modify(|reports| drop(reports.remove(&id)));
                    has_ended_job.notify_one();
                }
            }
        }
    }

    /// Removes what abandoned transfers have left: pauses at once, and files once a leader has sent the orders.
    async fn clean_up(&self, machine: &Machine, has_ended_job: &Notify) {
        let _ = self.orders.subscribe().wait_for(Option::is_some).await;
        let is_abandoned =
            |id: TransferId| self.orders.borrow().as_ref().is_some_and(|orders| !orders.contains_key(&id));
        loop {
            let continued = pauses::end(machine, is_abandoned).await;
            let unpinned = unpin(machine, is_abandoned).await;
            match continued.and(unpinned).and(staging::remove(machine, is_abandoned).await) {
                Ok(()) => has_ended_job.notified().await,
                Err(error) => {
                    warn!(error = error.text, "what a transfer has left could not be removed yet");
                    tokio::time::sleep(CLEAN_UP_RETRY).await;
                }
            }
        }
    }

    /// Does each phase of a transfer when it is ordered. Ends only by being dropped.
    async fn follow(&self, job: Job<'_>) {
        let mut orders = self.orders.subscribe();
        let mut receiver = receive::VolumeReceiver::default();
        let mut last_phase = None;
        loop {
            let next_phase = |orders: &Option<Orders>| next_phase(orders.as_ref()?.get(&job.id)?, last_phase);
            let Ok(Some(phase)) =
                orders.wait_for(|orders| next_phase(orders).is_some()).await.map(|it| next_phase(&it))
            else {
                return;
            };
            job.begin(phase);
            let result = self.repeat(&job, phase, &mut receiver).await;
            match &result {
                Ok(()) => info!(transfer_id = %job.id, ?phase, "a phase of a transfer is complete"),
                Err(error) => warn!(transfer_id = %job.id, ?phase, error, "a transfer has failed"),
            }
            job.end(result);
            last_phase = Some(phase);
        }
    }

    /// Repeats a phase until it succeeds, fails permanently, or makes no progress for too long.
    async fn repeat(
        &self,
        job: &Job<'_>,
        phase: TransferPhase,
        receiver: &mut receive::VolumeReceiver,
    ) -> Result<(), String> {
        let patience = if phase == TransferPhase::Copying { HOLD_PATIENCE } else { PATIENCE };
        let mut backoff = RETRY;
        let mut stall: Option<Stall> = None;
        loop {
            let error = match self.attempt(job, &job.order(), phase, receiver).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            if error.is_permanent {
                return Err(error.text);
            }
            // The first failure starts the timer. An attempt that gets further than that one restarts it.
            let done_bytes = job.progress().done_bytes;
            let current = match stall {
                Some(earlier) if done_bytes <= earlier.done_bytes => earlier,
                _ => Stall { since: Instant::now(), done_bytes },
            };
            if current.since.elapsed() >= patience {
                return Err(error.text);
            }
            stall = Some(current);
            job.note(format!("retrying: {}", error.text));
            backoff.wait().await;
        }
    }

    async fn attempt(
        &self,
        job: &Job<'_>,
        order: &TransferOrder,
        phase: TransferPhase,
        receiver: &mut receive::VolumeReceiver,
    ) -> Result<(), Error> {
        if !order.problem.is_empty() {
            return Err(Error::permanent(&order.problem));
        }
        let unknown = || Error::permanent("the worker does not know this kind of transfer; upgrade it");
        // The names go into paths and into restic's arguments.
        if !order.volumes.iter().all(|name| is_volume_name(name)) {
            return Err(unknown());
        }
        // Only a move has several volumes.
        let name = order.volumes.first().ok_or_else(unknown)?;
        match &order.work {
            Some(Work::Receive(source)) => receiver.run(job, order, source, phase).await,
            Some(Work::Backup(backup)) => backup::run(job, order, backup, name, phase).await,
            Some(Work::Restore(restore)) => restore::run(job, order, restore, name, phase).await,
            Some(Work::Import(_)) => import::run(job, order, &self.uploads_of(job.id), name, phase).await,
            Some(Work::Send(_)) | None => Err(unknown()),
        }
    }
}

/// Returns the phase of an order if the worker has work in it, and has not done that work yet.
fn next_phase(order: &TransferOrder, last_phase: Option<TransferPhase>) -> Option<TransferPhase> {
    let phase = convert::parse_enum("phase", &order.phase).ok()?;
    let is_done = last_phase.is_some_and(|last| phase <= last);
    // The reconciler stops the tasks.
    if is_done || phase == TransferPhase::Stopping { None } else { Some(phase) }
}

async fn unpin(machine: &Machine, is_abandoned: impl Fn(TransferId) -> bool) -> Result<(), Error> {
    for transfer in machine.volumes().pinning_transfers().await?.into_iter().filter(|id| is_abandoned(*id)) {
        machine.volumes().unpin(transfer).await?;
    }
    Ok(())
}
