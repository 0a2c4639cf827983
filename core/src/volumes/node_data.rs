//! Names the data that a transfer, or the drain or the removal of a node, puts at stake.

use std::collections::BTreeSet;

use crate::model::text::truncated;
use crate::model::volume::{self, may_be_named, split_path_record};
use crate::model::{Desired, FailureReason, Mount, Node, NodeState, ServiceFile, ServiceSpec, Task, Volume};
use crate::state::{Service, State};

/// Maximum number of items in one message, and of messages.
const MAX_ITEMS: usize = 10;
/// Maximum length of one item. Refusals travel in a header.
const MAX_ITEM_BYTES: usize = 200;
/// Maximum number of a node's volumes that are compared with all services. Further ones count as data.
const MAX_COMPARED_VOLUMES: usize = 100;
/// Maximum number of a service's tasks, ended ones included, among which a running one is searched.
const MAX_EXAMINED_TASKS: usize = 32;

/// The effect of a command on the data of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DataAtStake {
    /// The data that is lost or cut off from the cluster. The command needs the user's consent.
    pub loss: Option<String>,
    /// Effects that the user must know of.
    pub warnings: Vec<String>,
}

impl DataAtStake {
    /// Adds the effect of a second command.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let losses: Vec<String> = self.loss.into_iter().chain(other.loss).collect();
        Self {
            loss: (!losses.is_empty()).then(|| losses.join("; ")),
            warnings: [self.warnings, other.warnings].concat(),
        }
    }
}

/// Returns the effect of a drain: the services that cannot move, and those that move without their data.
pub fn of_drain(state: &State, node: &Node) -> DataAtStake {
    let mut lost = BTreeSet::new();
    let mut warnings = BTreeSet::new();
    let on = &node.name;
    for task in state.tasks_of_node(node.id).filter(|task| task.holds_resources() && task.desired == Desired::Running) {
        let (Some(spec), Some(service)) = (state.spec_of(task), state.service(task.service)) else { continue };
        let name = &spec.name;
        let is_guarded = state.guards_data_of(service);
        let source = |mount| volume::name_of(mount, spec, task, Some(node));
        if let Some(mount) = volume::binding_mounts(spec).next() {
            warnings.insert(format!(
                "{name} cannot move: its volume {} is on {on}, so it waits for this node; --move-volumes takes it along",
                source(mount)
            ));
        } else if let Some(mount) = volume::path_mounts(spec).next() {
            let effect = if is_guarded { "starts only where that path has data" } else { "moves without it" };
            warnings.insert(format!("{name} may have data in the path {:?} of {on}, and {effect}", source(mount)));
        }
        if let Some(path) = unmounted_image_volume(state, task) {
            warnings.insert(format!("{name} loses the data in {path:?}, where only its image declares a volume"));
        }
        for mount in volume::anonymous_data(spec) {
            let text = format!("{name} loses its anonymous volume at {:?}", mount.target);
            if is_guarded {
                lost.insert(text)
            } else {
                warnings.insert(text)
            };
        }
    }
    DataAtStake { loss: join(lost), warnings: limited(warnings) }
}

/// Returns the effect of a removal: the volumes and paths that leave the cluster with the machine.
pub fn of_removal(state: &State, node: &Node) -> DataAtStake {
    let mut volumes = Vec::new();
    let mut warnings: BTreeSet<String> = unfenced_tasks(state, node).collect();
    for row in state.volumes().of_node(node.id) {
        if is_superseded(state, node, row) {
            continue;
        }
        match split_path_record(&row.name) {
            None => volumes.push(row),
            // A path needs no consent, and is named only while its service exists.
            Some((path, service)) if state.service_by_name(service).is_some() => {
                warnings.insert(format!("node {} has data of {service} in the path {path:?}", node.name));
            }
            Some(_) => {}
        }
    }
    let (compared, further) = volumes.split_at(volumes.len().min(MAX_COMPARED_VOLUMES));
    let mut lost: BTreeSet<String> = compared.iter().filter_map(|row| describe(state, row)).collect();
    lost.extend(further.iter().map(|row| row.name.clone()));
    let loss = join(lost).map(|list| format!("node {} has the data of the volume {list}", node.name));
    DataAtStake { loss, warnings: limited(warnings) }
}

/// Whether a move or a restore has left this copy, and the cluster loses nothing with it.
fn is_superseded(state: &State, node: &Node, copy: &Volume) -> bool {
    // Nothing can be saved from a dead machine, whose removal follows the restore of its volumes.
    let has_data_to_save = copy.is_diverged && node.state == NodeState::Ready;
    if copy.left_at_ms == 0 || has_data_to_save {
        return false;
    }
    let is_ready = |id| state.node(id).is_some_and(|home| home.state == NodeState::Ready);
    match state.copy_of_writers(&copy.name) {
        Some(home) => is_ready(home.node),
        None => state.volumes().nodes_with(&copy.name).any(is_ready),
    }
}

/// Returns a warning for each task that a silent node may still run, and that gets a rival after the node's removal.
fn unfenced_tasks(state: &State, node: &Node) -> impl Iterator<Item = String> {
    let will_be_awaited = |task: &Task| {
        node.state != NodeState::Ready
            && task.holds_resources()
            && state.promised_policy(task).is_stricter_than(task.lease.confirmed)
    };
    let tasks = state.tasks_of_node(node.id).filter(move |task| state.is_awaited(task) || will_be_awaited(task));
    tasks.filter_map(|task| {
        let name = format!("{}.{}", state.spec_of(task)?.name, task.slot);
        Some(format!("no lease stops {name} on {}: unless that machine is off, it may run twice", node.name))
    })
}

/// Returns the name of a volume with that of a service; `None` if only services that accept its loss mount it.
fn describe(state: &State, row: &Volume) -> Option<String> {
    if row.left_at_ms > 0 && state.volumes().nodes_with(&row.name).next().is_some() {
        return Some(format!("{} (an earlier copy, which may have data that no other ready node has)", row.name));
    }
    let specs = || state.services().map(|service| &*service.spec);
    let needs_it = |spec: &&ServiceSpec| volume::lasting_mounts(spec).any(|mount| may_be_named(mount, spec, &row.name));
    let mounts_it =
        |service: &Service| volume::local_mounts(&service.spec).any(|it| stands_for(state, service, it, &row.name));
    if let Some(spec) = specs().find(needs_it) {
        return Some(format!("{} (service {})", row.name, spec.name));
    }
    // The services that mount the volume accept its loss. A name that only looks like one of theirs is not theirs to give up.
    if state.services().any(mounts_it) {
        return None;
    }
    // No service says what the volume is worth, so it counts as data.
    Some(row.name.clone())
}

fn join(items: BTreeSet<String>) -> Option<String> {
    (!items.is_empty()).then(|| limited(items).join(", "))
}

fn limited(items: BTreeSet<String>) -> Vec<String> {
    let more = (items.len() > MAX_ITEMS).then(|| format!("and {} more", items.len() - MAX_ITEMS));
    items.into_iter().take(MAX_ITEMS).map(|item| truncated(item, MAX_ITEM_BYTES)).chain(more).collect()
}

/// Returns a path at which the image of a task declares a volume, and the service mounts nothing. Docker gives each task a new volume
/// there, whereas Compose passes the old one on.
pub fn unmounted_image_volume<'a>(state: &'a State, task: &Task) -> Option<&'a str> {
    unmounted_image_volumes(state, task).next()
}

pub(super) fn unmounted_image_volumes<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a str> + use<'a> {
    let spec = state.spec_of(task);
    let node = task.node.and_then(|id| state.node(id));
    spec.zip(node).into_iter().flat_map(|(spec, node)| volume::lost_image_volumes(spec, &node.inventory.images))
}

/// Returns the targets of the archives that a task replaces in its slot, unless it does so in a rollback.
pub fn updated_archives(state: &State, task: &Task) -> Vec<String> {
    let Some(spec) = state.spec_of(task).filter(|spec| spec.files.iter().any(|file| file.is_archive)) else {
        return Vec::new();
    };
    let is_current = state.service(task.service).is_some_and(|service| service.spec_version == task.spec_version);
    let is_rollback = state.revisions(task.service).last().is_some_and(|revision| revision.restores.is_some());
    let last_started = state.tasks_of_slot(task.service, task.slot).rev().find(|it| it.started_at_ms.is_some());
    let Some(earlier) = last_started.and_then(|it| state.spec_of(it)).filter(|_| is_current && !is_rollback) else {
        return Vec::new();
    };
    let is_replaced =
        |file: &&ServiceFile| earlier.files.iter().any(|it| it.target == file.target && it.name != file.name);
    spec.files.iter().filter(|file| file.is_archive).filter(is_replaced).map(|file| file.target.clone()).collect()
}

/// Returns the warning about the [`unmounted_image_volume`] of a service's first running task.
pub fn image_volume_warning(state: &State, service: &Service) -> Option<String> {
    let mut tasks = state.tasks_of_service(service.id).take(MAX_EXAMINED_TASKS);
    let path = unmounted_image_volume(
        state,
        tasks.find(|task| task.is_ready() && task.spec_version == service.spec_version)?,
    )?;
    Some(format!(
        "the image of {} keeps data in {path:?}, where each new task starts empty, also after an update or a reboot; mount a named volume \
         there, after the server has saved its memory and `goatctl cp` and `goatctl volume import` have filled it, or {}",
        service.spec.name,
        volume::way_to_start_empty(&service.spec)
    ))
}

/// Returns the slots whose data a service may have, also while it has no tasks.
fn possible_slots(state: &State, service: &Service) -> BTreeSet<u32> {
    (1..=volume::MAX_PER_SERVICE as u32).chain(state.slots(service.id).map(|(slot, _)| slot)).collect()
}

/// Whether a mount of a service stands for this name in some slot, or on some node. `data-{{.Task.Slot}}` does not stand for `data-old`.
pub(super) fn stands_for(state: &State, service: &Service, mount: &Mount, name: &str) -> bool {
    let spec = &*service.spec;
    if volume::is_of_one_node(mount) {
        return state.nodes().any(|node| volume::may_be_named_on(mount, spec, name, Some((node.id, &node.name))));
    }
    possible_slots(state, service).into_iter().any(|slot| volume::name_in_slot(mount, spec, service.id, slot) == name)
}

/// Refuses to take a volume away from the paths of slots that have no task on a node now. The paths of a lost node do not
/// count, since they must not prevent a restore.
pub(super) fn check_idle_paths(state: &State, name: &str, to: &Node) -> Result<(), String> {
    let mut homes: Vec<_> = state.volumes().nodes_with(name).collect();
    if homes.contains(&to.id) {
        return Ok(());
    }
    homes.retain(|id| state.node(*id).is_some_and(|home| home.state == NodeState::Ready));
    let companions = state.namespace_companions(&[name.to_owned()], true);
    let services = state.services_mounting(name).chain(companions.iter().filter_map(|id| state.service(*id)));
    for service in services.filter(|service| !service.removed) {
        let spec = &*service.spec;
        for slot in possible_slots(state, service) {
            let source = |mount| volume::name_in_slot(mount, spec, service.id, slot);
            let follows = companions.contains(&service.id) || volume::binding_mounts(spec).any(|it| source(it) == name);
            let is_placed = state.incumbent(service.id, slot).is_some_and(Task::holds_resources);
            if !follows || is_placed {
                continue;
            }
            for mount in volume::path_mounts(spec).filter(|mount| !mount.is_shared) {
                let record = volume::path_record(&source(mount), &spec.name);
                let has_data = |node| state.volumes().get(&record, node).is_some();
                if !has_data(to.id) && homes.iter().copied().any(has_data) {
                    return Err(left_path_text(&spec.name, &mount.source, to));
                }
            }
        }
    }
    Ok(())
}

pub(super) fn left_path_text(service: &str, path: &str, to: &Node) -> String {
    format!(
        "{service} has data in the path {path:?}, which does not move; if {} has it too, mount it with consistency=shared",
        to.name
    )
}

/// Whether the task before this one may have been stopped while it still loaded its data.
pub fn may_load_long(state: &State, task: &Task, spec: &ServiceSpec) -> bool {
    let previous = task.previous.and_then(|id| state.task(id));
    let was_never_ready = previous.and_then(Task::failure_reason) == Some(FailureReason::NeverReady);
    was_never_ready && volume::has_exclusive_data(spec)
}
