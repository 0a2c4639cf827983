//! The table of local volumes. A row is written when a task that mounts the volume is assigned to a node, or when a
//! worker [reports](reports) the volume. The table also has the paths in which workers have seen data.

mod backups;
mod failed_loads;
mod failed_restores;
mod former_rows;
mod interruptions;
pub(super) mod last_use;
pub(super) mod reports;
mod successors;
mod transfer_rules;
pub(super) mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::change::RowChange;
use super::keys::Key;
use super::{Service, State};
use crate::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use crate::model::backup::VolumeBackups;
use crate::model::id::mix;
use crate::model::volume::RequiredData;
use crate::model::{
    Availability, LifeId, Mount, Node, NodeId, NodeState, ServiceId, ServiceSpec, Task, TaskId, TaskState, Version,
    Volume, volume,
};

/// Maximum number of nodes that are examined for the data of one path.
const MAX_PATH_COPIES: usize = 100;

/// All local volumes, by name and node.
#[derive(Debug, Clone, Default)]
pub struct Volumes(pub(super) BTreeMap<(String, NodeId), Volume>);

/// The nodes on which a task finds the data of one of its volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeHome {
    pub volume: String,
    pub nodes: BTreeSet<NodeId>,
    /// The name of one of the nodes, for messages, with the remedy if that node cannot return.
    pub node_name: String,
}

impl Volumes {
    /// Returns the volumes after a key, in order; all for `None`.
    pub fn after(&self, key: Option<(String, NodeId)>) -> impl Iterator<Item = &Volume> {
        self.with_paths_after(key).filter(|row| volume::split_path_record(&row.name).is_none())
    }

    /// Like [`Self::after`], with the records of paths.
    pub fn with_paths_after(&self, key: Option<(String, NodeId)>) -> impl Iterator<Item = &Volume> {
        self.0.range((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|(_, row)| row)
    }

    /// Returns the rows of a volume or a path on all nodes.
    pub fn copies(&self, name: String) -> impl Iterator<Item = &Volume> {
        self.0.range((name.clone(), NodeId::from_bits(0))..).map(|(_, row)| row).take_while(move |row| row.name == name)
    }

    /// Returns the nodes that have a volume.
    pub fn nodes_with(&self, name: &str) -> impl Iterator<Item = NodeId> {
        self.copies(name.to_owned()).filter(|row| !row.is_spare).map(|row| row.node)
    }

    /// Returns the volumes and the paths of a node. Examines all rows.
    pub fn of_node(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        self.0.values().filter(move |row| row.node == node)
    }

    /// Returns the nodes that have reported data in the paths of a task, the best first.
    pub fn nodes_with_paths(&self, state: &State, task: &Task, spec: &ServiceSpec) -> Vec<NodeId> {
        let left = volume::path_mounts(spec).flat_map(|mount| self.unused_paths(state, task, spec, mount));
        let left: Vec<NodeId> = left.map(|row| row.node).collect();
        let newest_copy = earlier_nodes(state, task).find(|node| left.contains(node));
        if left.is_empty() {
            return volume::path_mounts(spec)
                .flat_map(|mount| self.inherited_paths(state, task, spec, mount))
                .map(|(_, row)| row.node)
                .collect();
        }
        newest_copy.into_iter().chain(left).collect()
    }

    /// Returns the copies of a path with data of a removed service, as before a rename, or of the owner of this step, with its name.
    fn inherited_paths(&self, state: &State, task: &Task, spec: &ServiceSpec, mount: &Mount) -> Vec<(&str, &Volume)> {
        let records = self.records_of_path(&volume::name_of(mount, spec, task, None));
        let is_passed_on = |service: &Service| service.removed || service.spec.placement.after.contains(&spec.name);
        records.filter(|(name, _)| state.service_by_name(name).is_none_or(is_passed_on)).collect()
    }

    /// Returns the copies of a path, each with the name of the service that has data in it.
    fn records_of_path(&self, path: &str) -> impl Iterator<Item = (&str, &Volume)> + use<'_> {
        let prefix = volume::path_record(path, "");
        let rows = self.0.range((prefix.clone(), NodeId::from_bits(0))..).map(|(_, row)| row);
        rows.map_while(move |row| Some((row.name.strip_prefix(&prefix)?, row))).take(MAX_PATH_COPIES)
    }

    /// Returns another service's copy of a path that a job or a step works on, if the task's node has none. Its files in an empty
    /// directory would let that service start there.
    fn path_of_peer(&self, state: &State, task: &Task, spec: &ServiceSpec, mount: &Mount) -> Option<&Volume> {
        let is_peer = |other: &Service| {
            let works_for_it = spec.job.is_some() || other.spec.placement.after.contains(&spec.name);
            works_for_it && !other.removed && volume::common_path(spec, &other.spec).is_some()
        };
        let records = self.records_of_path(&volume::name_of(mount, spec, task, None));
        let copies = Vec::from_iter(records.filter(|(name, _)| state.service_by_name(name).is_some_and(is_peer)));
        // Parallel tasks may be meant to have a directory each.
        if mount.is_shared
            || !volume::has_one_writer(mount, spec)
            || copies.iter().any(|(_, row)| Some(row.node) == task.node)
        {
            return None;
        }
        let is_allowed = |node: &Node| spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node));
        copies.into_iter().map(|(_, row)| row).find(|row| state.node(row.node).is_none_or(is_allowed))
    }

    /// Returns the copy of a path that a task would inherit within its stack, if its node were not away or drained.
    fn absent_inherited_path(&self, state: &State, task: &Task, spec: &ServiceSpec, mount: &Mount) -> Option<&Volume> {
        let prefix = format!("{}-", spec.stack()?);
        let inherited = self.inherited_paths(state, task, spec, mount);
        if !volume::has_one_writer(mount, spec) || inherited.iter().any(|(_, row)| Some(row.node) == task.node) {
            return None;
        }
        let is_absent = |node: &Node| {
            (node.state != NodeState::Ready || node.availability != Availability::Active)
                && spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node))
        };
        let is_predecessor =
            |name: &str| name.starts_with(&prefix) && state.service_by_name(name).is_none_or(|it| it.removed);
        let mut of_stack = inherited.into_iter().filter(|(name, _)| is_predecessor(name)).map(|(_, row)| row);
        of_stack.find(|row| state.node(row.node).is_some_and(is_absent))
    }

    /// Returns the nodes' copies of a path that no other replica is using.
    fn unused_paths(&self, state: &State, task: &Task, spec: &ServiceSpec, mount: &Mount) -> Vec<&Volume> {
        let is_served = |node: NodeId| {
            state.node(node).is_some_and(|node| node.availability != Availability::Drain)
                && state.node_use(node).by_service.get(&task.service).is_some_and(|tasks| *tasks > 0)
        };
        let record = volume::path_record(&volume::name_of(mount, spec, task, None), &spec.name);
        let copies = self.copies(record).take(MAX_PATH_COPIES);
        copies.filter(|row| volume::has_one_writer(mount, spec) || !is_served(row.node)).collect()
    }

    pub fn get(&self, name: &str, node: NodeId) -> Option<&Volume> {
        self.0.get(&(name.to_owned(), node))
    }

    /// Returns the homes of those volumes of a task that exist. If several nodes have a volume, the slot keeps the one that it had.
    pub fn homes(&self, state: &State, task: &Task, spec: &ServiceSpec) -> Vec<VolumeHome> {
        let home = |name: String| {
            let mut all: Vec<&Volume> = self.copies(name.clone()).collect();
            if all.iter().any(|row| !row.is_spare) {
                all.retain(|row| !row.is_spare);
            } else if state.format() >= LIVES_FORMAT {
                // The slot's history may be too short to tell which copy was left last.
                all = self.latest_spares(&name);
            }
            let mut own = earlier_nodes(state, task).find_map(|node| all.iter().copied().find(|row| row.node == node));
            // A global service that reads the volume has created an empty one on every other node.
            if all.iter().any(|row| !row.is_untied) {
                all.retain(|row| !row.is_untied);
                own = own.filter(|row| !is_left_to_readers(state, task, row));
            }
            let rows = own.map_or(all, |own| vec![own]);
            Some(VolumeHome {
                node_name: location(state, rows.first()?),
                nodes: rows.iter().map(|row| row.node).collect(),
                volume: name,
            })
        };
        volume::binding_mounts(spec).filter_map(|mount| home(volume::name_of(mount, spec, task, None))).collect()
    }
}

impl State {
    /// Returns the pending tasks that are not the first of their slots, by service.
    pub(crate) fn pending_retries(&self) -> impl Iterator<Item = (ServiceId, &BTreeSet<TaskId>)> {
        self.index.pending_retries.iter().map(|(service, tasks)| (*service, tasks))
    }

    pub(crate) fn has_pending_retries(&self, service: ServiceId) -> bool {
        self.index.pending_retries.contains_key(&service)
    }

    /// Whether a node was removed, or has lost its name to a worker with a new identity.
    pub(crate) fn is_node_gone(&self, id: NodeId) -> bool {
        self.node(id).is_none_or(|node| node.state == NodeState::Down && node.has_lost_its_name())
    }

    /// Returns the services that mount a volume, would with more replicas, or will if their update fails.
    pub fn services_mounting(&self, name: &str) -> impl Iterator<Item = &Service> {
        let mounts_it =
            move |spec: &ServiceSpec| spec.mounts.iter().any(|mount| volume::may_be_named(mount, spec, name));
        self.services().filter(move |service| {
            let is_unfinished = self.open_revision(service.id).is_some();
            let mut earlier = self.old_specs.range((service.id, Version(0))..=(service.id, Version(u64::MAX)));
            mounts_it(&service.spec) || (is_unfinished && earlier.any(|(_, spec)| mounts_it(spec)))
        })
    }

    /// Returns the copy to which all writers of a volume are tied, if other nodes have copies that tasks only read.
    pub(crate) fn copy_of_writers(&self, name: &str) -> Option<&Volume> {
        let mounts_it = |task: &Task| task.holds_resources() && volumes_of(self, task).iter().any(|own| own == name);
        let is_read = |row: &Volume| {
            self.format() >= LIVES_FORMAT
                && self.tasks_of_node(row.node).any(|task| mounts_it(task) && !is_bound_to(self, task, name))
        };
        let used = self.volumes.copies(name.to_owned()).filter(|row| !row.is_spare || is_read(row));
        let (untied, tied): (Vec<&Volume>, Vec<&Volume>) = used.partition(|row| row.is_untied || row.is_spare);
        if untied.is_empty() || tied.len() != 1 {
            return None;
        }
        let writers: Vec<&Service> = self.services_mounting(name).filter(|it| may_write(&it.spec, name)).collect();
        if writers.is_empty() || writers.iter().any(|it| volume::binding_mounts(&it.spec).next().is_none()) {
            return None;
        }
        // A task may have started with another copy while its service allowed empty volumes.
        let mut others = untied.iter().flat_map(|row| self.tasks_of_node(row.node));
        let has_other_writer = others.any(|task| task.holds_resources() && writes(self, task, name));
        if has_other_writer { None } else { Some(tied[0]) }
    }

    /// Whether the paths and anonymous volumes of a service can hold up its tasks and a drain. Services from before
    /// [`SAFETY_FORMAT`] move as they always did.
    pub(crate) fn guards_data_of(&self, service: &Service) -> bool {
        self.format() >= SAFETY_FORMAT && service.created_at_ms >= self.meta.data_guarded_since_ms
    }
}

fn may_write(spec: &ServiceSpec, name: &str) -> bool {
    volume::local_mounts(spec).any(|mount| !mount.read_only && volume::may_be_named(mount, spec, name))
}

fn writes(state: &State, task: &Task, name: &str) -> bool {
    state.spec_of(task).is_some_and(|spec| may_write(spec, name))
        && volumes_of(state, task).iter().any(|own| own == name)
}

/// Whether the slot or its data has left an untied copy. The data may now be on a node that the slot has never had.
fn is_left_to_readers(state: &State, task: &Task, copy: &Volume) -> bool {
    let is_later = |row: &Volume| !row.is_spare && !row.is_untied && row.last_use > copy.last_use;
    let was_replaced = copy.last_use.0 > 0 && state.volumes.copies(copy.name.clone()).any(is_later);
    copy.is_untied && (was_replaced || earlier_nodes(state, task).next() != Some(copy.node))
}

fn location(state: &State, row: &Volume) -> String {
    if state.format() >= SAFETY_FORMAT && state.is_node_gone(row.node) {
        let has_other_copy = state.volumes.copies(row.name.clone()).any(|other| other.node != row.node);
        let way_on =
            if has_other_copy { "fall back to another copy, which may be older or empty," } else { "start empty" };
        format!(
            "the former node {}; join a worker that has its data, or {way_on} with `goatctl volume rm --forget`",
            row.node_name
        )
    } else {
        row.node_name.clone()
    }
}

/// Returns the data that must be on the node of a task before the task starts there.
pub fn required_data(state: &State, task: &Task) -> Vec<RequiredData> {
    let (Some(spec), Some(service)) = (state.spec_of(task), state.service(task.service)) else { return Vec::new() };
    let is_checked = state.format() >= SAFETY_FORMAT && task.state < TaskState::Running;
    let Some(node) = task.node.and_then(|id| state.node(id)).filter(|_| is_checked) else { return Vec::new() };
    // The placement can change without a new task.
    let needs_data = !service.spec.placement.allow_empty_volumes;
    let volumes = volume::local_mounts(spec).filter_map(|mount| {
        let row = state.volumes.get(&volume::name_of(mount, spec, task, Some(node)), node.id)?;
        let has_existed = !row.is_unconfirmed && row.claimed_by != Some(task.id);
        let is_lasting = needs_data && volume::lasting_mounts(spec).any(|lasting| lasting == mount);
        // A task that may start empty would create the volume, and the service that needs its data would then accept it.
        let is_required = has_existed && (is_lasting || ties_other_service(state, row, service));
        is_required.then(|| RequiredData {
            source: row.name.clone(),
            node_name: node.name.clone(),
            is_marked: row.is_marked,
        })
    });
    let paths = volume::path_mounts(spec).filter(|_| needs_data && state.guards_data_of(service)).filter_map(|mount| {
        let source = volume::name_of(mount, spec, task, None);
        // A program may empty its own directory.
        if state.volumes.get(&volume::path_record(&source, &spec.name), node.id).is_some() {
            return None;
        }
        let own = state.volumes.unused_paths(state, task, spec, mount).first().copied();
        let inherited = || state.volumes.absent_inherited_path(state, task, spec, mount);
        let of_peer = || state.volumes.path_of_peer(state, task, spec, mount);
        let node_name = own.or_else(inherited).or_else(of_peer)?.node_name.clone();
        Some(RequiredData { source, node_name, is_marked: false })
    });
    volumes.chain(paths).collect()
}

/// Whether the tasks of another service run only with this copy.
fn ties_other_service(state: &State, copy: &Volume, own: &Service) -> bool {
    let is_tied =
        |spec: &ServiceSpec| volume::binding_mounts(spec).any(|it| volume::may_be_named(it, spec, &copy.name));
    state.format() >= LIVES_FORMAT
        && !copy.is_untied
        && !copy.is_spare
        && state.services().any(|other| other.id != own.id && !other.removed && is_tied(&other.spec))
}

/// Returns the lives that a task's worker gives to the volumes with which the task starts empty.
pub fn lives_of(state: &State, task: &Task) -> Vec<(String, LifeId)> {
    let Some(node) = task.node.filter(|_| task.state < TaskState::Running) else { return Vec::new() };
    let life = |name: String| {
        let row = state.volumes.get(&name, node)?;
        // A volume that has existed and is created again has lost its data.
        let has_existed = !row.is_unconfirmed && state.format() >= LIVES_FORMAT;
        let life = if has_existed { LifeId::beginning_with(task.id.bits(), &name) } else { row.life? };
        Some((name, life))
    };
    volumes_of(state, task).into_iter().filter_map(life).collect()
}

/// Returns the nodes of the tasks of a task's slot, newest first. Successors do not count.
pub(crate) fn earlier_nodes(state: &State, task: &Task) -> impl Iterator<Item = NodeId> {
    state
        .tasks_of_slot(task.service, task.slot)
        .rev()
        .filter(|task| task.handover.is_none())
        .filter_map(|task| task.node)
}

/// Returns the names of the local volumes of a task that has a node.
pub fn volumes_of(state: &State, task: &Task) -> Vec<String> {
    let Some(spec) = state.spec_of(task) else { return Vec::new() };
    volume::local_mounts(spec)
        .map(|mount| volume::name_of(mount, spec, task, task.node.and_then(|id| state.node(id))))
        .collect()
}

/// Whether a task runs only on a node that has this volume.
fn is_bound_to(state: &State, task: &Task, name: &str) -> bool {
    let Some(spec) = state.spec_of(task) else { return false };
    volume::binding_mounts(spec).any(|mount| volume::name_of(mount, spec, task, None) == name)
}

/// Records the volumes of a task on its node. `is_new`: the node has not begun to start the task.
pub(super) fn record(state: &mut State, rows: &mut Vec<RowChange>, task: &Task, is_new: bool) {
    if state.has_first_format() {
        return;
    }
    // A lost task returns only so that its end is awaited. Its copies may have been set aside or given up since.
    if !task.is_wanted() && is_new && state.format() >= LIVES_FORMAT {
        return;
    }
    // The transfer records them once their files are complete.
    let arriving = state.arriving_volumes(task);
    for name in volumes_of(state, task).into_iter().filter(|name| !arriving.contains(name)) {
        let Some(node) = task.node.and_then(|id| state.node(id)) else { return };
        let is_untied = state.format() >= LIVES_FORMAT && !is_bound_to(state, task, &name);
        // A task that was found running may have another spec than its row says. Its node reports what it uses.
        let is_chosen = is_new && !is_untied && state.format() >= LIVES_FORMAT;
        let last_use = if is_chosen { task.fencing_token } else { Version(0) };
        // A task that reads the copy of any node has no say in which one is the volume.
        let is_reader = is_untied && !writes(state, task, &name);
        // The end of a restore switches to the copy of a task that was found running, and sets the one of the snapshot aside.
        let is_found = !is_new && !is_untied && state.format() >= LIVES_FORMAT && state.pending_restore().is_some();
        let row = match state.volumes.get(&name, node.id) {
            Some(row) if is_found && row.is_spare => continue,
            Some(row) if is_reader && row.claimed_by.is_none() => continue,
            Some(row) if is_reader => Volume { claimed_by: None, ..row.clone() },
            Some(row) => {
                let is_untied = is_untied && (row.is_untied || row.is_spare);
                let has_same_use = !row.is_spare && !row.is_only_read && row.is_untied == is_untied;
                if row.claimed_by.is_none() && has_same_use && last_use <= row.last_use {
                    continue;
                }
                Volume {
                    claimed_by: None,
                    is_spare: false,
                    left_at_ms: 0,
                    is_diverged: false,
                    is_untied,
                    is_only_read: false,
                    last_use: last_use.max(row.last_use),
                    ..row.clone()
                }
            }
            None => Volume {
                is_spare: is_reader && state.volumes.copies(name.clone()).any(|other| !other.is_untied),
                is_untied,
                is_only_read: is_reader && is_new,
                last_use,
                claimed_by: is_new.then_some(task.id),
                is_unconfirmed: is_new && state.format() >= SAFETY_FORMAT,
                // The task starts empty. Otherwise it was found running, and its node will report the life.
                life: (is_new && state.format() >= LIVES_FORMAT).then(|| LifeId::beginning_with(task.id.bits(), &name)),
                ..Volume::confirmed(name.clone(), node.id, node.name.clone(), state.clock_ms())
            },
        };
        let mut row = with_life_after_return(state, task, row);
        if row.stack.is_empty() && !is_reader && state.format() >= LIVES_FORMAT {
            row.stack = state.spec_of(task).and_then(|spec| spec.stack()).unwrap_or_default().to_owned();
        }
        put(state, rows, row);
        if is_chosen && writes(state, task, &name) {
            set_aside_copies_of_readers(state, rows, &name);
        }
    }
}

/// Records that the managers know who uses the volumes that a task writes. A reader, or a task that never starts, tells nothing of that.
pub(super) fn record_known_user(state: &mut State, rows: &mut Vec<RowChange>, task: &Task) {
    let Some(node) = task.node else { return };
    for name in volumes_of(state, task) {
        let row = state.volumes.get(&name, node).filter(|row| row.has_unknown_user && writes(state, task, &name));
        if let Some(row) = row.cloned() {
            put(state, rows, Volume { has_unknown_user: false, ..row });
        }
    }
}

/// Makes the copies of readers that have started before the writer spare ones, like those of later readers.
fn set_aside_copies_of_readers(state: &mut State, rows: &mut Vec<RowChange>, name: &str) {
    // A transfer has chosen its tasks by the copies in use, and restored managers may not know all writers yet.
    if state.transfer_of(name).is_some() || state.pending_restore().is_some() {
        return;
    }
    // A reported use is that of a task which lost managers have placed.
    let is_of_reader = |row: &&Volume| row.is_only_read && !row.is_spare && row.last_use.0 == 0;
    let copies: Vec<Volume> = state.volumes.copies(name.to_owned()).filter(is_of_reader).cloned().collect();
    for row in copies {
        put(state, rows, Volume { is_spare: true, ..row });
    }
}

/// Gives a new life to a spare copy that takes the place of the one in use, and lacks data of the last backup. Its own backups
/// then never displace that one.
fn with_life_after_return(state: &State, task: &Task, row: Volume) -> Volume {
    let is_stale = !row.is_spare
        && state.volumes.get(&row.name, row.node).is_some_and(|before| state.is_older_than_backup(before));
    if state.format() < LIVES_FORMAT || !is_stale || state.volumes.nodes_with(&row.name).next().is_some() {
        return row;
    }
    let life = Some(LifeId::beginning_with(mix(task.id.bits()), &row.name));
    Volume { life, former_life: Some(row.former_life.unwrap_or(row.life())), ..row }
}

/// Deletes the row of a copy for a user. If tasks have used it, the time tells later whether it is older than a backup.
pub(super) fn give_up(state: &mut State, rows: &mut Vec<RowChange>, name: &str, node: NodeId) {
    // Without a tied copy, the data is with a global writer, or with one that allows empty volumes.
    let has_tied_copy = state.volumes.copies(name.to_owned()).any(|copy| !copy.is_spare && !copy.is_untied);
    let has_data = |copy: &Volume| if has_tied_copy { !copy.is_untied } else { !copy.is_only_read };
    let is_in_use = state.volumes.get(name, node).is_some_and(|copy| !copy.is_spare && has_data(copy));
    if let Some(row) = state.backups_of(name).filter(|_| is_in_use && state.format() >= LIVES_FORMAT).cloned() {
        put_backups(state, rows, VolumeBackups { given_up_at_ms: state.clock_ms(), ..row });
    }
    delete(state, rows, name.to_owned(), node);
}

fn put_backups(state: &mut State, rows: &mut Vec<RowChange>, row: VolumeBackups) {
    rows.push(Key::Backups(&row.volume).write(&row));
    state.backups.insert(row.volume.clone(), row);
}

/// Records that the volumes of a task exist, once the task has a container.
pub(super) fn confirm(state: &mut State, rows: &mut Vec<RowChange>, task: &Task) {
    let has_container = task.container_id.is_some() || task.started_at_ms.is_some() || task.exit_code.is_some();
    let Some(node) = task.node.filter(|_| has_container) else { return };
    for name in volumes_of(state, task) {
        if let Some(row) = state.volumes.get(&name, node).filter(|row| row.is_unconfirmed).cloned() {
            put(state, rows, Volume { claimed_by: None, is_unconfirmed: false, ..row });
        }
    }
}

pub(super) fn put(state: &mut State, rows: &mut Vec<RowChange>, row: Volume) {
    rows.push(Key::Volume(&row.name, row.node).write(&row));
    state.volumes.0.insert(row.key(), row);
}

/// Deletes the rows of volumes that an ended task has certainly not created, so that its slot can try another node.
pub(super) fn release_unused(state: &mut State, rows: &mut Vec<RowChange>, task: &Task) {
    let may_have_run = task.state == TaskState::Lost
        || task.container_id.is_some()
        || task.started_at_ms.is_some()
        || task.exit_code.is_some();
    let Some(node) = task.node.filter(|_| !may_have_run) else { return };
    for name in volumes_of(state, task) {
        if state.volumes.get(&name, node).is_some_and(|row| row.claimed_by == Some(task.id)) {
            delete(state, rows, name, node);
        }
    }
}

pub(super) fn delete(state: &mut State, rows: &mut Vec<RowChange>, name: String, node: NodeId) {
    rows.push(Key::Volume(&name, node).delete());
    state.volumes.0.remove(&(name, node));
}

/// Records the volumes of the last placed task of each slot, when the cluster begins to use this table.
pub(super) fn record_existing(state: &mut State, rows: &mut Vec<RowChange>) {
    let services = state.services().filter(|service| volume::local_mounts(&service.spec).next().is_some());
    let slots = services.flat_map(|service| state.slots(service.id));
    let placed =
        slots.filter_map(|(_, ids)| ids.iter().rev().filter_map(|id| state.task(*id)).find(|task| task.node.is_some()));
    for task in placed.cloned().collect::<Vec<_>>() {
        record(state, rows, &task, false);
    }
}

/// Marks the copies that only untied readers have mounted next to that of a tied writer, when the cluster reaches [`LIVES_FORMAT`].
/// They do not become spare ones: a task that is no longer known may have written them.
pub(super) fn mark_copies_of_readers(state: &mut State, rows: &mut Vec<RowChange>) {
    let mut is_only_read: BTreeMap<(String, NodeId), bool> = BTreeMap::new();
    let mut with_tied_writer = BTreeSet::new();
    for task in state.tasks() {
        let Some(node) = task.node else { continue };
        for name in volumes_of(state, task) {
            if state.volumes.get(&name, node).is_none_or(|row| row.is_spare) {
                continue;
            }
            let is_tied = is_bound_to(state, task, &name);
            let is_writer = writes(state, task, &name);
            if is_tied && is_writer {
                with_tied_writer.insert(name.clone());
            }
            *is_only_read.entry((name, node)).or_insert(true) &= !is_tied && !is_writer;
        }
    }
    // A transfer has chosen its tasks by the copies in use.
    with_tied_writer.retain(|name| state.transfer_of(name).is_none());
    let is_of_reader =
        |row: &&Volume| with_tied_writer.contains(&row.name) && is_only_read.get(&row.key()) == Some(&true);
    let copies: Vec<Volume> = state.volumes.after(None).filter(is_of_reader).cloned().collect();
    for row in copies {
        put(state, rows, Volume { is_untied: true, ..row });
    }
}
