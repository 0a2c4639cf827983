//! The leader's decisions about [transfers](crate::model::transfer): what a move includes, what a worker has to
//! do, and what follows from its report.

use std::collections::BTreeSet;
use std::path::Path;

use super::commands::{candidates, check_load, check_subpaths, command_service, is_step, overlaps, writes};
use super::groups::{
    StoppedSlot, companion, companion_on, companion_slots, slots_mounting, slots_moving, slots_stopped_by,
    untied_service,
};
use super::node_data::{check_idle_paths, left_path_text, unmounted_image_volumes};
use super::{schedules, stops, turns};
use crate::codec::LIVES_FORMAT;
use crate::model::backup::{BackupStore, place_of};
use crate::model::transfer::{
    MAX_ACTIVE_TRANSFERS, Transfer, TransferChange, TransferKind, TransferPhase, TransferProgress, TransferWork,
    with_warning,
};
use crate::model::validate::transfers::validate_volume_name;
use crate::model::volume::{self, may_be_named};
use crate::model::{
    Availability, Cause, Mount, Node, NodeId, NodeState, ServiceSpec, Task, TaskState, TransferId, Volume, text,
};
use crate::scheduler::{RecentFailures, Scheduler};
use crate::state::{State, allows_node};

/// Time for which a transfer that stops nothing yet waits for a lost node.
pub const NODE_WAIT_MS: u64 = 600_000;
/// Time for which a transfer waits for a service that runs once, and after which such a task counts as a server.
pub const ONE_OFF_WAIT_MS: u64 = 3_600_000;

/// A user's request to move volumes.
#[derive(Debug, Clone, Default)]
pub struct MoveRequest {
    pub volumes: BTreeSet<String>,
    /// `None` lets the leader choose.
    pub to: Option<NodeId>,
    pub overwrites: bool,
    /// Whether several services may be stopped, and their other volumes move as well.
    pub takes_all: bool,
}

/// A worker's statement about a phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferReport {
    pub id: TransferId,
    pub phase: TransferPhase,
    pub progress: TransferProgress,
    /// `None` while the work continues.
    pub result: Option<Result<(), String>>,
}

/// Checks that the tasks of the volumes could start on a node, with all of their data.
pub fn check_target(state: &State, volumes: &[String], node: &Node) -> Result<(), String> {
    if let Some((service, other)) = companion(state, volumes, Some(node.id)) {
        return Err(format!("{service} also mounts {other}, which is not on {}", node.name));
    }
    volumes.iter().try_for_each(|name| check_idle_paths(state, name, node))?;
    let mut slots = slots_moving(state, volumes);
    slots.retain(|(task, _)| {
        !(task.holds_resources() && task.node == Some(node.id)) && task.state != TaskState::Complete
    });
    slots.sort_by_key(|(_, spec)| spec.container.joined_services().count());
    let mut scheduler = Scheduler::new(state, 0).with_volumes_on(volumes, node);
    for (task, spec) in slots {
        let name = &spec.name;
        let has_path_on = |mount: &Mount, node| {
            state.volumes().get(&volume::path_record(&volume::name_of(mount, spec, task, None), name), node).is_some()
        };
        let is_left =
            |mount: &&Mount| task.node.is_some_and(|own| has_path_on(mount, own)) && !has_path_on(mount, node.id);
        if let Some(mount) = volume::path_mounts(spec).filter(|mount| !mount.is_shared).find(is_left) {
            return Err(left_path_text(name, &mount.source, node));
        }
        if let Some(mount) = volume::anonymous_data(spec).next().filter(|_| task.holds_resources()) {
            return Err(format!(
                "{name} would lose its anonymous volume at {:?}; give that volume a name",
                mount.target
            ));
        }
        // A task that waits for its volume keeps its spec until the update can start a successor.
        let is_outdated = task.state == TaskState::Pending && state.current_update(task.service).is_some();
        let next_spec = state.service(task.service).filter(|_| is_outdated).map(|service| &*service.spec);
        let mut place = |task, spec| scheduler.place(task, spec, &RecentFailures::default());
        let placed = match (place(task, spec), next_spec) {
            (Err(_), Some(next_spec)) => place(state.successor_of(task).unwrap_or(task), next_spec),
            (placed, _) => placed,
        };
        if let Err(counts) = placed {
            // All other nodes lack the volumes, so that filter is the reason only if there is no other.
            let own = counts.iter().find(|count| count.filter != "volume").or(counts.first());
            let reason = own.map_or("", |count| &count.text);
            return Err(format!(
                "{name} cannot run on {}, which is among the nodes that are rejected: {reason}{}",
                node.name,
                remedy_for_waiting_update(state, task, node).or_else(|| remedy_for_pause(node)).unwrap_or_default()
            ));
        }
    }
    Ok(())
}

fn remedy_for_pause(node: &Node) -> Option<String> {
    (node.availability == Availability::Pause).then(|| format!("; run `goatctl node activate {}` first", node.name))
}

/// Returns the way out if only the constraints of an update allow a node. A transfer starts the spec that it has stopped, since a
/// rollback could not follow the volume back.
fn remedy_for_waiting_update(state: &State, task: &Task, node: &Node) -> Option<String> {
    let (running, next) = (state.spec_of(task)?, &state.service(task.service)?.spec);
    (!allows_node(running, node) && allows_node(next, node)).then(|| {
        format!(
            "; its task has the constraints from before the update, so run `goatctl service rollback {}`, change only the \
             constraints, and make the other changes afterwards",
            next.name
        )
    })
}

/// Returns the volumes of a move, which may be more than those of the request.
pub(super) fn volumes_to_move(state: &State, request: &MoveRequest) -> Result<Vec<String>, String> {
    let mut volumes = Vec::from_iter(request.volumes.iter().cloned());
    volumes.iter().try_for_each(|name| validate_volume_name(name)).map_err(|invalid| invalid.problem)?;
    while let Some((service, other)) = companion(state, &volumes, request.to) {
        if !request.takes_all || volumes.len() >= volume::MAX_PER_SERVICE {
            return Err(format!(
                "{service} also mounts {other}, and a task has its volumes on one node; name them all, or add --all"
            ));
        }
        volumes.push(other);
    }
    volumes.sort();
    for name in &volumes {
        if let Some(service) = untied_service(state, name) {
            return Err(format!(
                "{} does not follow the volume {name}: it is global, allows empty volumes, or has the node in the name",
                service.spec.name
            ));
        }
        let services: BTreeSet<_> = state.services_mounting(name).map(|service| &service.spec.name).collect();
        if services.len() > 1 && !request.takes_all {
            return Err(format!(
                "{name} is in use by {}, which would all stop and move; to allow that, add --all",
                text::list(services)
            ));
        }
    }
    let companions: BTreeSet<_> = companion_slots(state, &volumes).into_iter().map(|(_, spec)| &spec.name).collect();
    if !companions.is_empty() && !request.takes_all {
        return Err(format!(
            "the tasks of {} share a namespace with {}, which would also stop and move; to allow that, add --all",
            text::list(&volumes),
            text::list(companions)
        ));
    }
    Ok(volumes)
}

/// Checks that a restore leaves tasks that can run now with a node. Those that wait for their volumes lose nothing, and the
/// volumes of a lost node are restored one after the other.
pub fn check_restore(state: &State, volumes: &[String], node: &Node) -> Result<(), String> {
    volumes.iter().try_for_each(|name| check_reaches_writers(state, name, node))?;
    volumes.iter().try_for_each(|name| check_ties_no_second_copy(state, name, node))?;
    let is_moved = state.tasks_mounting(volumes).any(|task| task.node != Some(node.id));
    let is_placeable = companion(state, volumes, Some(node.id)).is_none();
    let is_other_home =
        |copy: &Volume| copy.node != node.id && !copy.is_untied && state.node(copy.node).is_some_and(is_usable);
    let is_in_place = volumes.iter().all(|name| state.volumes().nodes_with(name).any(|home| home == node.id));
    let is_split = !is_in_place && companion_on(state, volumes, is_other_home).is_some();
    if is_moved || is_placeable || is_split { check_target(state, volumes, node) } else { Ok(()) }
}

/// Returns the [copy of the writers](State::copy_of_writers) if its node is ready.
pub(super) fn ready_copy_of_writers<'a>(state: &'a State, name: &str) -> Option<&'a Volume> {
    state.copy_of_writers(name).filter(|copy| state.node(copy.node).is_some_and(|node| node.state == NodeState::Ready))
}

/// Refuses to fill the copy of a reader while the writers would stay with their own.
fn check_reaches_writers(state: &State, name: &str, node: &Node) -> Result<(), String> {
    let Some(home) = ready_copy_of_writers(state, name) else { return Ok(()) };
    if home.node == node.id || state.volumes().get(name, node.id).is_none() {
        return Ok(());
    }
    Err(format!(
        "the tasks that write {name} would stay with its copy on {0}, and {1} has only that of a reader; use `--to {0}`",
        home.node_name, node.name
    ))
}

/// Returns the name of a service whose tasks are tied to a copy, and that copy, unless its node is down.
pub(super) fn tied_use<'a>(state: &'a State, name: &str) -> Option<(&'a str, &'a Volume)> {
    let is_up = |copy: &Volume| state.node(copy.node).is_some_and(|node| node.state != NodeState::Down);
    let home = state.volumes().copies(name.to_owned()).find(|copy| !copy.is_spare && !copy.is_untied && is_up(copy))?;
    let (_, spec) = slots_mounting(state, &[name.to_owned()]).into_iter().find(|(task, _)| task.is_wanted())?;
    Some((&spec.name, home))
}

/// Refuses to fill the copy of an untied writer while tasks are tied to another one. Their successors would tie both, even if the
/// transfer failed, and later tasks could start with either.
fn check_ties_no_second_copy(state: &State, name: &str, node: &Node) -> Result<(), String> {
    let is_untied = state.volumes().get(name, node.id).is_some_and(|copy| copy.is_untied && !copy.is_spare);
    let Some((service, home)) = tied_use(state, name).filter(|_| is_untied) else { return Ok(()) };
    Err(format!(
        "{service} uses the copy of {name} on {0}, and {1} has one that another service has created; use `--to {0}`, or scale \
         {service} to 0 first",
        home.node_name, node.name
    ))
}

/// Returns the transfer or the task that a transfer waits for, as text.
pub fn blocker(state: &State, row: &Transfer) -> Option<String> {
    if row.phase != TransferPhase::Preparing {
        return None;
    }
    absent_node(state, row)
        .map(|node| format!("node {}", node.name))
        .or_else(|| earlier_backup(state, row).map(Transfer::title))
        .or_else(|| turns::blocker(state, row))
        .or_else(|| unfinished_work(state, row))
}

fn absent_node<'a>(state: &'a State, row: &Transfer) -> Option<&'a Node> {
    row.nodes().filter_map(|id| state.node(id)).find(|node| node.state != NodeState::Ready)
}

/// Returns the job, the update, or the service that runs once, that a transfer waits for, as text.
fn unfinished_work(state: &State, row: &Transfer) -> Option<String> {
    if let Some((_, job)) = disturbed_specs(state, row).find(|(_, spec)| spec.job.is_some()) {
        return Some(format!("the job {}, which must not be interrupted", job.name));
    }
    let Some(spec) = one_off_service(state, row) else { return turns::monitored_change(state, row) };
    let reason = if spec.is_marked_as_awaited() { "another service awaits that" } else { "its restart policy is `no`" };
    Some(format!("{} to complete, since {reason}", spec.name))
}

/// Like [`blocker`], but also names the task that is being started, prepared or stopped.
pub fn awaited(state: &State, row: &Transfer, now_ms: u64) -> Option<String> {
    let name = |task: &Task| Some(format!("{}.{}", state.spec_of(task)?.name, task.slot));
    if row.phase != TransferPhase::Stopping {
        let start = || Some(format!("{} to finish its start", name(turns::starting_task(state, row, now_ms)?)?));
        return blocker(state, row).or_else(start);
    }
    let mut successors = row.successors.iter().filter_map(|id| state.task(*id));
    match successors.find(|task| task.state < TaskState::Starting) {
        Some(unprepared) => Some(format!("the next task of {} to be prepared", name(unprepared)?)),
        None => Some(format!("{} to stop", name(state.tasks_stopped_by(row).first()?)?)),
    }
}

/// Returns the tasks that a transfer would stop, with their specs.
fn affected_specs<'a>(state: &'a State, row: &'a Transfer) -> impl Iterator<Item = (&'a Task, &'a ServiceSpec)> {
    let tasks = if row.work.stops_tasks() { state.tasks_stopped_by(row) } else { Vec::new() };
    tasks.into_iter().filter_map(|task| Some((task, &**state.spec_of(task)?)))
}

/// Like [`affected_specs`], with the tasks whose data a load would replace, unless its command is meant for them.
fn disturbed_specs<'a>(state: &'a State, row: &'a Transfer) -> impl Iterator<Item = (&'a Task, &'a ServiceSpec)> {
    let mut found: Vec<_> = affected_specs(state, row).collect();
    if row.work.kind() == TransferKind::Load {
        let loading = candidates(state, row);
        let tasks = state.tasks_mounting(&row.volumes).filter(|task| task.node == Some(row.node));
        let specs = tasks.filter_map(|task| Some((task, &**state.spec_of(task)?)));
        found.extend(specs.filter(|(_, spec)| !loading.contains(spec.name.as_str())));
    }
    found.into_iter()
}

/// Returns a service that runs once and has not completed, such as a migration. A stop would repeat it from its beginning.
fn one_off_service<'a>(state: &'a State, row: &'a Transfer) -> Option<&'a ServiceSpec> {
    let is_one_off = |(task, spec): &(&Task, &ServiceSpec)| {
        let is_awaited = spec.is_marked_as_awaited();
        if !spec.may_run_once() || spec.job.is_some() || !task.is_wanted() {
            return false;
        }
        // A server may have this policy, too. It is checked, has a port, or has run for long.
        let is_young = task.created_at_ms.saturating_add(ONE_OFF_WAIT_MS) > row.started_at_ms;
        // A load stops no task, so only a writer is in its way.
        let is_affected = row.work.kind() != TransferKind::Load || writes(spec, &row.volumes[0]);
        is_step(state, spec) || (spec.stack().is_some() && spec.runs_once() && (is_young || is_awaited) && is_affected)
    };
    disturbed_specs(state, row).find(is_one_off).map(|(_, spec)| spec)
}

/// Refuses to stop a task whose data would not survive that.
fn check_anonymous_volumes(state: &State, row: &Transfer) -> Result<(), String> {
    let lost = affected_specs(state, row).find_map(|(_, spec)| Some((spec, volume::anonymous_data(spec).next()?)));
    let Some((spec, mount)) = lost else { return Ok(()) };
    let other_method = if row.work.kind() == TransferKind::Backup { ", or use --pause or --dump" } else { "" };
    Err(format!(
        "{} would lose its anonymous volume at {:?}; give that volume a name{other_method}",
        spec.name, mount.target
    ))
}

/// Returns the tasks that a transfer would stop, and of whose images [`endangered_image_volumes`] knows nothing yet.
pub fn tasks_of_unlisted_images<'a>(state: &'a State, row: &'a Transfer) -> impl Iterator<Item = &'a Task> {
    let is_unlisted = |(task, spec): &(&Task, &ServiceSpec)| {
        let node = task.node.and_then(|id| state.node(id));
        volume::keeps_data(spec)
            && node.is_some_and(|node| volume::images_of(spec, &node.inventory.images).next().is_none())
    };
    affected_specs(state, row)
        .filter(|_| row.phase == TransferPhase::Preparing)
        .filter(is_unlisted)
        .map(|(task, _)| task)
}

/// Returns the paths of volumes that only images declare, if a transfer would lose files in them, or seem to copy those.
pub fn endangered_image_volumes(state: &State, row: &Transfer) -> BTreeSet<String> {
    if row.phase != TransferPhase::Preparing || command_task(state, row).is_some() {
        return BTreeSet::new();
    }
    let mut paths = BTreeSet::new();
    for task in state.tasks_stopped_by(row) {
        let mounts = state.spec_of(task).into_iter().flat_map(|spec| &spec.mounts);
        let targets: Vec<&str> = mounts.map(|mount| mount.target.as_str()).collect();
        let is_below_mount = |path: &str| targets.iter().any(|target| Path::new(path).starts_with(target));
        let endangered =
            unmounted_image_volumes(state, task).filter(|path| row.work.stops_tasks() || is_below_mount(path));
        paths.extend(endangered.map(str::to_owned));
    }
    paths
}

/// Returns a backup to the same store that comes first. restic needs a repository for itself while it deletes backups.
fn earlier_backup<'a>(state: &'a State, row: &Transfer) -> Option<&'a Transfer> {
    let repository = |transfer: &Transfer| match &transfer.work {
        TransferWork::Backup(settings) => Some(settings.store.place()),
        _ => None,
    };
    // A backup that is read loses its packs if they are rewritten. Those that finish later leave their old ones in place.
    if let TransferWork::Restore { backup, .. } | TransferWork::Load { backup, .. } = &row.work {
        let is_deleting =
            |other: &Transfer| other.phase == TransferPhase::Finishing && other.phase_since_ms <= row.started_at_ms;
        return state
            .active_transfers()
            .find(|other| is_deleting(other) && repository(other) == Some(backup.store.place()));
    }
    let own = repository(row)?;
    let place = |transfer: &Transfer| (transfer.phase == TransferPhase::Preparing, transfer.started_at_ms, transfer.id);
    // One that may wait for long lets later ones pass. Both then prepare at once, which would spoil a store that they create.
    let lets_pass = |other: &Transfer| {
        other.phase == TransferPhase::Preparing
            && (absent_node(state, other).is_some()
                || unfinished_work(state, other).is_some()
                || turns::awaited_replica(state, other, state.clock_ms()).is_some())
            && row.work.store().is_some_and(|store| !may_create(state, row, store))
    };
    state
        .active_transfers()
        .find(|other| place(other) < place(row) && repository(other).as_ref() == Some(&own) && !lets_pass(other))
}

/// Whether no backup is known in a store. One that has had backups and is empty now is on a server that is not mounted.
pub fn may_create(state: &State, row: &Transfer, store: &BackupStore) -> bool {
    // Each node may have a directory of its own with that path.
    let is_seen_here =
        |volume: &str| !store.is_directory() || state.volumes().nodes_with(volume).any(|node| node == row.node);
    !state.all_backups().any(|known| {
        known.last.is_some() && known.settings.store.place() == store.place() && is_seen_here(&known.volume)
    })
}

/// Whether a restore or a load reads a store, or waits to do that, so that no backup in it may be deleted.
pub fn is_being_read(state: &State, repository: &str) -> bool {
    let reads = |row: &Transfer| {
        row.work.kind() != TransferKind::Backup
            && row.work.store().is_some_and(|store| store.place() == place_of(repository))
    };
    state.active_transfers().any(|row| reads(row) && row.phase == TransferPhase::Preparing)
}

/// Returns the transfers in which a node takes part now.
pub fn transfers_of(state: &State, node: NodeId) -> impl Iterator<Item = &Transfer> {
    state.active_transfers().filter(move |row| {
        row.nodes().any(|id| id == node)
            && (row.phase != TransferPhase::Preparing || earlier_backup(state, row).is_none())
    })
}

/// Returns the task in which a dump is written or read. `None` if the transfer runs no command.
pub fn command_task<'a>(state: &'a State, row: &'a Transfer) -> Option<Result<&'a Task, String>> {
    let service = command_service(row)?;
    let name_of = |task: &Task| state.service(task.service).map_or("", |service| &service.spec.name);
    let ready = state.tasks_mounting(&row.volumes).filter(|task| task.is_ready() && task.node == Some(row.node));
    let tasks: Vec<&Task> = ready.collect();
    let names = candidates(state, row);
    let volume = &row.volumes[0];
    if names.is_empty() || (service.is_empty() && tasks.is_empty()) {
        return Some(Err(format!("no running task mounts {volume}, so the command cannot run")));
    }
    let task = tasks.into_iter().find(|task| names.contains(name_of(task)));
    Some(match task {
        Some(task) if names.len() == 1 => Ok(task),
        Some(_) => Err(format!("{} mount {volume}; choose one for the command with --service", text::list(names))),
        None => Err(format!("no running task of {} mounts {volume}, so the command cannot run", text::list(names))),
    })
}

/// Like [`plan_report`], but first lets tasks finish their start. That needs the leader's time, since the replicated clock may stand still.
pub fn plan_report_at(state: &State, node: NodeId, report: &TransferReport, now_ms: u64) -> Option<TransferChange> {
    let change = plan_report(state, node, report)?;
    if matches!(change, TransferChange::Complete { .. })
        && turns::starting_task(state, state.transfer(report.id)?, now_ms).is_some()
    {
        return plan_report(state, node, &TransferReport { result: None, ..report.clone() });
    }
    Some(match change {
        TransferChange::Complete { id, phase: TransferPhase::Preparing, progress }
            if state.format() >= LIVES_FORMAT =>
        {
            TransferChange::Proceed { id, progress, checked_at: state.newest_version() }
        }
        other => other,
    })
}

/// Returns the change that follows from a node's report; `None` if it has no news, or must wait.
pub fn plan_report(state: &State, node: NodeId, report: &TransferReport) -> Option<TransferChange> {
    let TransferReport { id, phase, progress, result } = report.clone();
    let row = state.transfer(id)?;
    // Only the node that does the work knows its result, and a report of an earlier phase is late.
    if row.node != node || row.phase != phase || !row.is_active() {
        return None;
    }
    let mut progress = if state.format() >= LIVES_FORMAT { progress } else { progress.without_results() };
    // An agent that has restarted does not know the output or the warnings of an earlier phase.
    if progress.warning.is_empty() {
        progress.warning.clone_from(&row.progress.warning);
    }
    if progress.output.is_empty() {
        progress.output.clone_from(&row.progress.output);
    }
    let warnings = unclean_stop(state, row).into_iter().chain(stops::repeated_work(state, row, ONE_OFF_WAIT_MS));
    for warning in warnings.filter(|_| state.format() >= LIVES_FORMAT) {
        progress.warning = with_warning(&progress.warning, &warning);
    }
    // A failure has no progress, so the findings about a backup are recorded first.
    let has_findings =
        (progress.is_lost && !row.progress.is_lost) || progress.earlier_bytes > row.progress.earlier_bytes;
    match result {
        Some(Err(_)) if has_findings => Some(TransferChange::Report { id, phase, progress }),
        Some(Err(error)) => Some(TransferChange::Fail { id, phase, error }),
        Some(Ok(())) if blocker(state, row).is_none() => match check_next_phase(state, row) {
            Ok(()) => Some(TransferChange::Complete { id, phase, progress }),
            Err(error) => Some(TransferChange::Fail { id, phase, error }),
        },
        // The work continues, or the next phase must wait. Only the progress can be news.
        Some(Ok(())) | None if progress != row.progress => Some(TransferChange::Report { id, phase, progress }),
        Some(Ok(())) | None => None,
    }
}

/// The cluster may have changed during a long preparation, so nothing is stopped before another check.
fn check_next_phase(state: &State, row: &Transfer) -> Result<(), String> {
    let Some(node) = state.node(row.node) else { return Ok(()) };
    if row.phase != TransferPhase::Preparing {
        return check_switch(state, row, node);
    }
    check_anonymous_volumes(state, row)?;
    match row.work {
        TransferWork::Move { .. } => match turns::revocable_update(state, row) {
            Some(update) => Err(format!("{update} may still be rolled back; repeat the move when it has ended")),
            None => check_target(state, &row.volumes, node),
        },
        TransferWork::Restore { .. } | TransferWork::Import { .. } => check_restore(state, &row.volumes, node),
        TransferWork::Backup(_) | TransferWork::Load { .. } => match command_task(state, row) {
            Some(task) => check_dump_target(state, row, task?),
            None => Ok(()),
        },
    }
}

/// Refuses to take volumes from a node that can run their tasks to one that cannot, after a drain or an update during the copy.
fn check_switch(state: &State, row: &Transfer, target: &Node) -> Result<(), String> {
    let is_left = |copy: &Volume| Some(copy.node) == row.source() && !copy.is_untied;
    if let Some((service, other)) = companion_on(state, &row.volumes, is_left) {
        return Err(format!("{service} now also mounts {other}, so the data stays; repeat the move with --all"));
    }
    let mut homes =
        row.volumes.iter().flat_map(|name| state.volumes().nodes_with(name)).filter_map(|id| state.node(id));
    let strands_tasks = target.availability == Availability::Drain
        && !state.is_in_place(row)
        && !slots_moving(state, &row.volumes).is_empty();
    match homes.find(|home| strands_tasks && is_usable(home)) {
        Some(home) => Err(format!("node {} was drained meanwhile, so the data stays on {}", target.name, home.name)),
        None => Ok(()),
    }
}

fn is_usable(node: &Node) -> bool {
    node.state == NodeState::Ready && node.availability != Availability::Drain
}

/// A command knows only its program. If that has got other data in place of the volume, as for a major upgrade, a dump would be filed
/// under the wrong volume, and a load would replace the wrong one.
fn check_dump_target(state: &State, row: &Transfer, task: &Task) -> Result<(), String> {
    let name = &row.volumes[0];
    let Some(spec) = state.spec_of(task) else { return Ok(()) };
    check_load(state, row, spec)?;
    check_subpaths(state, row, spec)?;
    let Some(known) = state.backups_of(name) else { return Ok(()) };
    let at_targets =
        || spec.mounts.iter().filter(|mount| known.dump_targets().any(|earlier| overlaps(&mount.target, earlier)));
    if row.is_confirmed || at_targets().any(|mount| may_be_named(mount, spec, name)) {
        return Ok(());
    }
    let Some(Mount { source, target, .. }) = at_targets().next() else { return Ok(()) };
    Err(format!(
        "{} has {source:?} at {target:?}, where {name} was at its last dump, so the command may reach other data; back up that \
         volume, or restore into it with --as; if the command does reach {name}, run `goatctl volume backup {name} --confirm`",
        spec.name
    ))
}

/// Returns the warning about a task that a backup or a move has stopped, and whose program did not end by itself.
fn unclean_stop(state: &State, row: &Transfer) -> Option<String> {
    let copy = match (&row.work, row.phase) {
        (TransferWork::Backup(_), TransferPhase::Finishing) if row.work.stops_tasks() => "backup",
        (TransferWork::Move { .. }, TransferPhase::Copying) => "volume",
        _ => return None,
    };
    slots_stopped_by(state, row).into_iter().find_map(|StoppedSlot { task, spec, ended }| {
        let exit_code = ended.filter(|it| it.stop_cause == Some(Cause::Transfer))?.exit_code?;
        Some(format!("{}.{} {}", spec.name, task.slot, stops::problem(spec, exit_code, copy)?))
    })
}

/// Returns the next change that time alone causes: a scheduled backup, or the end of a wait.
pub fn plan_timed(state: &State, now_ms: u64, new_id: TransferId) -> Option<TransferChange> {
    // Only a transfer that stops nothing yet waits for a lost node.
    let is_overdue = |node: &&Node| node.lost_since_ms().is_some_and(|since_ms| since_ms + NODE_WAIT_MS <= now_ms);
    for row in state.active_transfers().filter(|row| row.phase == TransferPhase::Preparing) {
        if let Some(node) = row.nodes().filter_map(|id| state.node(id)).find(is_overdue) {
            let error = format!("node {} has not returned within {}", node.name, text::rough_duration(NODE_WAIT_MS));
            return Some(TransferChange::Fail { id: row.id, phase: row.phase, error });
        }
        if row.started_at_ms + ONE_OFF_WAIT_MS <= now_ms
            && let Some(spec) = one_off_service(state, row)
        {
            let error = format!("{} has not completed within {}", spec.name, text::rough_duration(ONE_OFF_WAIT_MS));
            return Some(TransferChange::Fail { id: row.id, phase: row.phase, error });
        }
        // This wait ends by the replicated clock, which only a command advances.
        if row.started_at_ms + turns::UPDATE_WAIT_MS <= now_ms && turns::monitored_change(state, row).is_some() {
            return Some(TransferChange::Report { id: row.id, phase: row.phase, progress: row.progress.clone() });
        }
    }
    // Schedules leave room for the transfers of users, and wait until the workers have reported after a restore.
    if state.active_transfers().len() >= MAX_ACTIVE_TRANSFERS / 2 || state.pending_restore().is_some() {
        return None;
    }
    // The backup of a volume that is in a transfer stays due.
    for row in state.all_backups().filter(|row| state.transfer_of(&row.volume).is_none()) {
        if let Some(due_at_ms) = schedules::due_at_ms(state, row, now_ms) {
            return Some(TransferChange::StartScheduled { id: new_id, volume: row.volume.clone(), due_at_ms });
        }
    }
    None
}
