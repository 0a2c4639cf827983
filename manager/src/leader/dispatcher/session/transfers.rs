//! Sends a worker the orders of its transfers, and proposes what follows from its reports. `goat_core::volumes::transfers` decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::backup::{BackupSettings, BackupStore, VolumeBackups};
use goat_core::model::transfer::{BackupReference, Transfer, TransferPhase, TransferWork};
use goat_core::model::volume::may_be_named;
use goat_core::model::{LifeId, Mode, Mount, NodeId, PullPolicy, ServiceSpec, TaskState, Volume, postgres};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_core::volumes::groups::slots_moving;
use goat_core::volumes::targets::spared_volumes;
use goat_core::volumes::transfers::{
    TransferReport, command_task, endangered_image_volumes, is_being_read, may_create, plan_report_at,
    tasks_of_unlisted_images, transfers_of,
};
use goat_proto::convert::{UNREADABLE_BACKUP, WireEnum};
use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{self, manager_message};
use parking_lot::Mutex;
use tonic::Status;

use super::Session;
use crate::leader::dispatcher::left_copies::node_to_ask;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};
use crate::raft::Group;
use crate::security::credentials::{login_for, store_environment};

/// Interval at which a transfer is examined although it has not changed: it may wait for a job, or for a task.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The worker's newest reports.
pub(super) type Reports = Mutex<Vec<TransferReport>>;

pub(super) fn receive(session: &Session<'_>, wire: v1::TransferReports) -> Result<(), Status> {
    *session.transfers.lock() = wire.reports.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
    session.entry.transfers_changed.notify_one();
    Ok(())
}

/// `has_orders`: the worker may have orders of an earlier session.
pub(super) async fn exchange_transfers(session: &Session<'_>, has_orders: bool) -> UntilEnd {
    let mut sent = (!has_orders).then(Vec::new);
    loop {
        Box::pin(compare(session, &mut sent)).await?;
        tokio::select! {
            () = session.entry.transfers_changed.notified() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if sent.as_ref().is_some_and(|sent| !sent.is_empty()) => {}
        }
    }
}

async fn compare(session: &Session<'_>, sent: &mut Option<Vec<v1::TransferOrder>>) -> Result<(), SessionEnd> {
    let group = &session.active.group;
    let node = session.entry.node;
    let reports = session.transfers.lock().clone();
    for report in &reports {
        let now_ms = group.view().now_ms();
        let change = plan_report_at(&group.view().read(), node, report, now_ms);
        if let Some(change) = change {
            session.active.propose_until_decided(node, Action::ChangeTransfers(change)).await?;
        }
    }
    let rows = ordered_transfers(&group.view().read(), node);
    let orders: Vec<_> = rows.iter().map(|row| order(group, node, row)).collect();
    if sent.as_ref() != Some(&orders) {
        *sent = Some(orders.clone());
        // A new version alone is no reason to send the orders again.
        let version = group.view().read().newest_version().0;
        let orders = orders.into_iter().map(|order| v1::TransferOrder { version, ..order }).collect();
        session.send(manager_message::Message::Transfers(v1::TransferOrders { orders })).await?;
    }
    Ok(())
}

fn ordered_transfers(state: &State, node: NodeId) -> Vec<Transfer> {
    let asking = state.active_transfers().filter(|row| node_to_ask(state, row).is_some_and(|asked| asked.id == node));
    transfers_of(state, node).chain(asking).cloned().collect()
}

/// Returns the images of the tasks that follow a transfer's volumes, by their references on nodes, with their names in registries.
fn images(state: &State, row: &Transfer) -> BTreeMap<String, (String, PullPolicy)> {
    let is_followed = row.work.kind().properties().places_volumes;
    let slots = if is_followed && row.phase == TransferPhase::Preparing {
        slots_moving(state, &row.volumes)
    } else {
        Vec::new()
    };
    // A task that does not run has nothing to lose, so an image that is gone with its node must not keep the data away for ever.
    let specs = slots.into_iter().filter_map(|(task, spec)| match task.state {
        TaskState::Running => Some(spec),
        _ => state.service(task.service).map(|it| &*it.spec).filter(|it| it.mode != Mode::Replicated { replicas: 0 }),
    });
    specs.map(|spec| (spec.image_reference().into_owned(), (spec.image.clone(), spec.pull))).collect()
}

/// Returns the directories of a volume that services mount, whether or not they have tasks.
fn subpaths(state: &State, name: &str) -> Vec<String> {
    let mut paths = BTreeSet::new();
    for service in state.services_mounting(name).filter(|service| !service.removed) {
        let mounts = service.spec.mounts.iter().filter(|mount| may_be_named(mount, &service.spec, name));
        paths.extend(mounts.map(|mount| mount.subpath.clone()).filter(|path| !path.is_empty()));
    }
    paths.into_iter().collect()
}

fn backups_in_store<'a>(state: &'a State, backup: &BackupReference) -> Option<&'a VolumeBackups> {
    state.backups_in(&backup.volume, &backup.store)
}

/// Returns the life that each volume of a transfer has, will have after an import, or should get back by a restore.
fn lives<'a>(state: &'a State, row: &'a Transfer) -> impl Iterator<Item = (&'a String, LifeId)> {
    let present = |name: &str| state.only_copy(name).ok().map(Volume::life);
    let life = move |name: &str| match &row.work {
        TransferWork::Move { .. } | TransferWork::Backup(_) => present(name),
        TransferWork::Import { .. } => Some(row.new_life()),
        // After an empty start, the backups know better than the volume.
        TransferWork::Restore { backup, .. } | TransferWork::Load { backup, .. } => {
            backups_in_store(state, backup).and_then(|known| known.saved_life()).or_else(|| present(&backup.volume))
        }
    };
    row.volumes.iter().filter(|_| state.format() >= LIVES_FORMAT).filter_map(move |name| Some((name, life(name)?)))
}

/// Whether a backup or a restore has recorded the life that [`lives`] returns.
fn is_life_recorded(state: &State, row: &Transfer) -> bool {
    let known = match &row.work {
        TransferWork::Backup(settings) => state.backups_in(&row.volumes[0], &settings.store),
        TransferWork::Restore { backup, .. } | TransferWork::Load { backup, .. } => backups_in_store(state, backup),
        TransferWork::Move { .. } | TransferWork::Import { .. } => None,
    };
    known.and_then(|known| known.life).is_some_and(|recorded| lives(state, row).any(|(_, life)| life == recorded))
}

/// Returns the lives that the node of a backup may have recorded for its volume; none if that is not known.
fn expected_lives(state: &State, row: &Transfer) -> Vec<String> {
    let Some(copy) = state.volumes().get(&row.volumes[0], row.node) else { return Vec::new() };
    if state.format() < LIVES_FORMAT {
        return Vec::new();
    }
    std::iter::once(copy.life()).chain(copy.former_life).map(|life| life.to_string()).collect()
}

fn directory_backup(state: &State, volume: &str) -> Option<v1::DirectoryBackup> {
    let known = state.backups_of(volume).filter(|known| known.settings.store.is_directory())?;
    let snapshot = known.last.as_ref()?.snapshot.clone();
    Some(v1::DirectoryBackup { volume: volume.into(), directory: known.settings.store.place(), snapshot })
}

fn failed_transfers(known: Option<&VolumeBackups>) -> Vec<String> {
    known.iter().flat_map(|known| &known.incomplete).map(ToString::to_string).collect()
}

/// Whether a restore has failed to read a store since this time. A new backup would refer to the same damaged data.
fn has_failed_to_read(state: &State, store: &BackupStore, since_ms: u64) -> bool {
    state.transfers().any(|row| {
        row.phase_since_ms >= since_ms
            && row.work.store().is_some_and(|other| other.place() == store.place())
            && row.error.as_ref().is_some_and(|error| error.contains(UNREADABLE_BACKUP))
    })
}

fn backup_order(state: &State, row: &Transfer, settings: &BackupSettings, environment: Vec<String>) -> v1::BackupOrder {
    let known = state.backups_in(&row.volumes[0], &settings.store);
    let has_other_command = known.is_some_and(|known| known.settings.keeps_other_dump(&settings.method));
    // In its last phase, the row of the volume's backups has this one already.
    let earlier = row.earlier_backups.as_deref().or(known);
    let last_backup_at_ms = earlier.and_then(|it| it.last.as_ref()).map_or(0, |last| last.at_ms);
    v1::BackupOrder {
        environment,
        settings: Some(settings.clone().into()),
        may_create: may_create(state, row, &settings.store),
        has_known_backup: known.is_some_and(|known| known.last.is_some()),
        is_confirmed: row.is_confirmed,
        is_store_read: is_being_read(state, &settings.store.repository),
        started_at_ms: row.started_at_ms,
        is_extra: row.is_extra || has_other_command,
        has_other_command,
        failed_transfers: failed_transfers(known),
        expected_lives: expected_lives(state, row),
        known_until_ms: earlier.and_then(|it| it.saved_copy).map_or(0, |saved| saved.at_ms),
        last_backup_at_ms,
        is_store_suspect: has_failed_to_read(state, &settings.store, last_backup_at_ms),
    }
}

/// See `RestoreOrder.last_store`.
fn other_store_of_last(known: &VolumeBackups, read: &BackupStore) -> Option<String> {
    let former = known.former_store.as_ref().filter(|_| known.last.is_none());
    let place = former.map_or_else(|| known.settings.store.place(), |former| former.place.clone());
    (read.place() != place && read.place() != known.settings.store.place()).then_some(place)
}

fn restore_order(state: &State, backup: &BackupReference, environment: Vec<String>) -> v1::RestoreOrder {
    let known = state.backups_of(&backup.volume);
    let last_store = known.and_then(|known| other_store_of_last(known, &backup.store));
    // A restore has replaced the data of a backup of another life, so no further store needs to have that one.
    let last = known
        .and_then(VolumeBackups::last_in_any_store)
        .filter(|last| last_store.is_none() || last.other_life.is_none());
    let last_transfer = last.and_then(|last| {
        state
            .transfers()
            .find(|row| matches!(row.work, TransferWork::Backup(_)) && row.progress.snapshot == last.snapshot)
    });
    v1::RestoreOrder {
        environment,
        volume: backup.volume.clone(),
        snapshot: backup.snapshot.clone(),
        last_snapshot: last.map(|last| last.snapshot.clone()).unwrap_or_default(),
        last_at_ms: last.map_or(0, |last| last.at_ms),
        last_size_bytes: last.map_or(0, |last| last.size_bytes),
        last_transfer: last_transfer.map(|row| row.id.to_string()).unwrap_or_default(),
        last_store: last_store.unwrap_or_default(),
        present_life: state
            .only_copy(&backup.volume)
            .ok()
            .and_then(|copy| copy.life)
            .map(|life| life.to_string())
            .unwrap_or_default(),
        failed_transfers: failed_transfers(known),
    }
}

/// Describes the services that will open the new files of a volume. See `TransferOrder.servers`.
fn servers(state: &State, name: &str) -> Vec<v1::ServiceSpec> {
    let describe = |spec: &ServiceSpec| {
        let resolve = |mount: &Mount| {
            let is_written = !mount.read_only && may_be_named(mount, spec, name);
            Mount { source: if is_written { name.into() } else { String::new() }, volume: None, ..mount.clone() }
        };
        let directory = spec.env.get_key_value(postgres::DIRECTORY_VARIABLE);
        let mut server = ServiceSpec {
            name: spec.name.clone(),
            image: spec.image_reference().into_owned(),
            mode: spec.mode,
            command: spec.command.clone(),
            args: spec.args.clone(),
            env: directory.into_iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            mounts: spec.mounts.iter().map(resolve).collect(),
            ..ServiceSpec::default()
        };
        server.container.workdir.clone_from(&spec.container.workdir);
        server
    };
    let services = state.services_mounting(name).filter(|it| !it.removed && !it.spec.runs_once());
    let described = services.map(|it| describe(&it.spec));
    described.filter(|spec| spec.mounts.iter().any(|mount| mount.source == name)).map(Into::into).collect()
}

fn order(group: &Group, node: NodeId, row: &Transfer) -> v1::TransferOrder {
    let mut order = v1::TransferOrder {
        id: row.id.to_string(),
        phase: row.phase.wire_name().into(),
        volumes: row.volumes.clone(),
        image_volumes: endangered_image_volumes(&group.view().read(), row).into_iter().collect(),
        ..v1::TransferOrder::default()
    };
    order.lives = lives(&group.view().read(), row).map(|(name, life)| (name.clone(), life.to_string())).collect();
    let is_marked = |name: &&String| group.view().read().volumes().get(name, node).is_some_and(|copy| copy.is_marked);
    order.marked_volumes = row.volumes.iter().filter(is_marked).cloned().collect();
    if row.work.stops_tasks() {
        let state = group.view().read();
        let here = state.tasks_stopped_by(row).into_iter().filter(|task| task.node == Some(node));
        order.stopped_tasks = here.map(|task| task.id.to_string()).collect();
        order.tasks_of_unlisted_images =
            tasks_of_unlisted_images(&state, row).map(|task| task.id.to_string()).collect();
    }
    if row.source() == Some(node) {
        order.work = Some(Work::Send(v1::SendOrder { receiver_id: row.node.to_string(), ..v1::SendOrder::default() }));
    } else if row.node != node {
        order.work = Some(Work::Send(v1::SendOrder { asker_id: row.node.to_string(), ..v1::SendOrder::default() }));
    } else if let Err(status) = add_work(group, row, &mut order) {
        order.problem = status.message().to_owned();
    }
    order
}

fn add_work(group: &Group, row: &Transfer, order: &mut v1::TransferOrder) -> Result<(), Status> {
    // The last step of a restore must not fail because a new leader is locked; it needs no store.
    let environment = match row.work.store().map(|store| store_environment(group, store)).transpose() {
        Err(status) if row.phase == TransferPhase::Preparing || matches!(row.work, TransferWork::Backup(_)) => {
            return Err(status);
        }
        environment => environment.ok().flatten().unwrap_or_default(),
    };
    let wanted = images(&group.view().read(), row);
    for (reference, (image, pull)) in wanted {
        order.images.push(v1::WantedImage {
            reference,
            may_pull: pull != PullPolicy::Never,
            login: login_for(group, &image)?,
        });
    }
    let state = group.view().read();
    order.task_id = command_task(&state, row).and_then(Result::ok).map(|task| task.id.to_string()).unwrap_or_default();
    order.is_life_recorded = is_life_recorded(&state, row);
    if row.work.kind().properties().places_volumes {
        order.spared_volumes = spared_volumes(&state, row);
        order.store_paths = state.store_paths();
    }
    if matches!(row.work, TransferWork::Restore { .. } | TransferWork::Import { .. }) {
        order.subpaths = subpaths(&state, &row.volumes[0]);
        order.servers = servers(&state, &row.volumes[0]);
        order.left_address =
            node_to_ask(&state, row).map(|node| node.inventory.agent_address.clone()).unwrap_or_default();
    }
    order.work = Some(match &row.work {
        TransferWork::Import { overwrites } => {
            order.overwrites = *overwrites;
            Work::Import(v1::ImportOrder {})
        }
        TransferWork::Move { from, overwrites } => {
            order.overwrites = *overwrites;
            let sender_address = state.node(*from).map(|node| node.inventory.agent_address.clone()).unwrap_or_default();
            let last_backups = row.volumes.iter().filter_map(|name| directory_backup(&state, name)).collect();
            Work::Receive(v1::ReceiveOrder { sender_address, last_backups })
        }
        TransferWork::Backup(settings) => {
            let backup = backup_order(&state, row, settings, environment);
            order.command = backup.settings.iter().flat_map(|it| it.dump_command.clone()).collect();
            Work::Backup(backup)
        }
        TransferWork::Restore { backup, .. } | TransferWork::Load { backup, .. } => {
            order.overwrites = matches!(row.work, TransferWork::Restore { overwrites: true, .. });
            if let TransferWork::Load { command, .. } = &row.work {
                order.command.clone_from(command);
            }
            Work::Restore(restore_order(&state, backup, environment))
        }
    });
    Ok(())
}
