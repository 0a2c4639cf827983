//! The table of [transfers](crate::model::transfer) as others read it: which transfers may start, and which tasks they affect.

use std::collections::BTreeSet;

use crate::codec::LIVES_FORMAT;
use crate::model::backup::{empty_start_text, shrunk_text};
use crate::model::transfer::{BackupReference, MAX_ACTIVE_TRANSFERS, Transfer, TransferKind, TransferWork};
use crate::model::{
    Driver, LifeId, Mount, NodeId, NodeState, ServiceId, Task, TaskState, TransferId, Volume, text, volume,
};
use crate::state::command::Refusal;
use crate::state::volumes::{is_bound_to, writes};
use crate::state::{State, volumes_of};

fn refuse<T>(what: String) -> Result<T, Refusal> {
    Err(Refusal::Impossible { what })
}

impl State {
    /// Returns the transfers in progress and the last ended ones, ordered by id.
    pub fn transfers(&self) -> impl Iterator<Item = &Transfer> {
        self.transfers.active.values().chain(self.transfers.ended.values())
    }

    pub fn active_transfers(&self) -> impl ExactSizeIterator<Item = &Transfer> {
        self.transfers.active.values()
    }

    pub fn transfer(&self, id: TransferId) -> Option<&Transfer> {
        self.transfers.active.get(&id).or_else(|| self.transfers.ended.get(&id))
    }

    /// Refuses a volume that a transfer in progress has.
    pub fn check_no_transfer(&self, volume: &str) -> Result<(), Refusal> {
        let Some(other) = self.transfer_of(volume) else { return Ok(()) };
        let risk =
            if matches!(other.work, TransferWork::Backup(_)) { "; it may delete old backups when it ends" } else { "" };
        refuse(format!("{} is in progress; wait for it, or run `goatctl volume cancel {volume}`{risk}", other.title()))
    }

    /// Returns the transfer in progress that has a volume.
    pub fn transfer_of(&self, volume: &str) -> Option<&Transfer> {
        self.active_transfers().find(|transfer| transfer.volumes.iter().any(|name| name == volume))
    }

    /// Returns the transfer that keeps a task from starting on any node.
    pub fn transfer_holding(&self, task: &Task) -> Option<&Transfer> {
        let loads = self.active_transfers().filter(|transfer| self.waits_for_load(task, transfer));
        let mut holding = self.active_transfers().filter(|transfer| transfer.holds_tasks()).chain(loads).peekable();
        holding.peek()?;
        let spec = self.spec_of(task)?;
        let is_named = |mount: &Mount, name: &String| match volume::is_of_one_node(mount) {
            true => volume::may_be_named(mount, spec, name),
            false => volume::name_of(mount, spec, task, None) == *name,
        };
        holding.find(|transfer| {
            volume::local_mounts(spec).any(|mount| transfer.volumes.iter().any(|name| is_named(mount, name)))
                || self.companions_of(transfer).contains(&task.service)
                || self.waits_for_home(task, transfer)
        })
    }

    /// Returns the number of a service's slots whose running task a backup has paused.
    pub(crate) fn paused_slots(&self, service: ServiceId) -> u32 {
        let pauses = self.active_transfers().filter(|row| row.pauses_tasks());
        let tasks = pauses.flat_map(|row| self.tasks_mounting(&row.volumes).filter(|task| task.node == Some(row.node)));
        let paused = tasks.filter(|task| task.service == service && task.is_ready());
        paused.map(|task| task.slot).collect::<BTreeSet<_>>().len() as u32
    }

    /// Whether a task may get new connections. One that a backup has paused gets them only if no other can answer: they then wait.
    pub fn takes_connections(&self, task: &Task) -> bool {
        let can_answer = |other: &Task| {
            let is_connected = other.node.and_then(|id| self.node(id)).is_some_and(|it| it.state == NodeState::Ready);
            other.is_ready() && is_connected && !self.is_paused(other)
        };
        task.is_ready() && !(self.is_paused(task) && self.tasks_of_service(task.service).any(can_answer))
    }

    fn is_paused(&self, task: &Task) -> bool {
        self.active_transfers()
            .any(|row| row.pauses_tasks() && task.node == Some(row.node) && writes(self, task, &row.volumes[0]))
    }

    /// Whether a task would create a volume next to one that is on its way to another node.
    fn waits_for_home(&self, task: &Task, row: &Transfer) -> bool {
        let Some(spec) = self.spec_of(task) else { return false };
        self.format() >= LIVES_FORMAT
            && task.node.is_none()
            && spec.placement.near_volumes.iter().any(|name| row.volumes.contains(name))
            && !self.is_in_place(row)
            && volume::binding_mounts(spec).next().is_some()
            && self.volumes.homes(self, task, spec).is_empty()
    }

    /// Whether a task runs only once, and a load runs in another service. A step would migrate a part of the dump.
    fn waits_for_load(&self, task: &Task, row: &Transfer) -> bool {
        row.is_loading()
            && self.format() >= LIVES_FORMAT
            && self.spec_of(task).is_some_and(|spec| spec.may_run_once())
            && self.tasks_loading(row).any(|other| other.service != task.service)
    }

    /// Returns the tasks in which the command of a load may be running.
    pub(crate) fn tasks_loading<'a>(&'a self, row: &'a Transfer) -> impl Iterator<Item = &'a Task> {
        self.tasks_mounting(&row.volumes).filter(move |task| {
            let TransferWork::Load { service: name, .. } = &row.work else { return false };
            task.state == TaskState::Running
                && (name.is_empty() || self.service(task.service).is_some_and(|it| it.spec.name == *name))
        })
    }

    /// Returns a service and those whose namespaces it joins, also through others. Its tasks end with theirs.
    pub(crate) fn with_namespace_owners(&self, id: ServiceId) -> BTreeSet<ServiceId> {
        let mut found = BTreeSet::from([id]);
        let mut unvisited = Vec::from_iter(self.service(id));
        while let Some(member) = unvisited.pop() {
            let owners = member.spec.container.joined_services().filter_map(|(_, name)| self.service_by_name(name));
            unvisited.extend(owners.filter(|owner| found.insert(owner.id)));
        }
        found
    }

    /// Returns the services whose updates may wait for a load.
    pub(crate) fn services_delayed_by(&self, load: &Transfer) -> BTreeSet<ServiceId> {
        let mounting = self.services_mounting(&load.volumes[0]);
        let mut delayed: BTreeSet<ServiceId> = mounting.flat_map(|it| self.with_namespace_owners(it.id)).collect();
        // A step that waits holds up the services that come after it.
        loop {
            let is_delayed = |name: &String| self.service_by_name(name).is_some_and(|step| delayed.contains(&step.id));
            let next =
                self.services().find(|it| !delayed.contains(&it.id) && it.spec.placement.after.iter().any(is_delayed));
            let Some(next) = next else { return delayed };
            delayed.insert(next.id);
        }
    }

    /// Returns the services that a transfer stops although they mount none of its volumes.
    pub(crate) fn companions_of(&self, row: &Transfer) -> BTreeSet<ServiceId> {
        if !row.work.stops_tasks() {
            return BTreeSet::new();
        }
        self.namespace_companions(&row.volumes, !self.is_in_place(row))
    }

    /// Returns the live tasks that must end before a transfer reads or replaces the files. Its own successors are not among them.
    pub fn tasks_stopped_by<'a>(&'a self, row: &'a Transfer) -> Vec<&'a Task> {
        let mut tasks: Vec<&Task> = self.tasks_mounting(&row.volumes).collect();
        // Tasks may read the spare copy that the transfer replaces.
        if self.format() >= LIVES_FORMAT && tasks.iter().all(|task| task.node != Some(row.node)) {
            let is_replaced = |name: &String| row.volumes.contains(name) && self.volumes.get(name, row.node).is_some();
            let live = self.tasks_of_node(row.node).filter(|task| task.holds_resources());
            tasks.extend(live.filter(|task| {
                volumes_of(self, task).iter().any(|name| is_replaced(name) && !is_bound_to(self, task, name))
            }));
        }
        tasks.extend(self.tasks_next_to(&row.volumes, &self.companions_of(row)));
        tasks.retain(|task| !row.successors.contains(&task.id));
        // The readers on other nodes have copies that the transfer does not touch.
        if let [name] = &row.volumes[..]
            && self.is_in_place(row)
        {
            let only_reads = |task: &&Task| !writes(self, task, name) && !is_bound_to(self, task, name);
            if let Some(home) = self.copy_of_writers(name) {
                tasks.retain(|task| task.node == Some(row.node) || task.node == Some(home.node));
            } else if self.format() >= LIVES_FORMAT && tasks.iter().all(only_reads) {
                tasks.retain(|task| task.node == Some(row.node));
            }
        }
        tasks
    }

    /// Returns the live tasks of some services on the nodes that have the volumes.
    pub(crate) fn tasks_next_to(&self, volumes: &[String], services: &BTreeSet<ServiceId>) -> Vec<&Task> {
        let nodes: BTreeSet<NodeId> = volumes.iter().flat_map(|name| self.volumes.nodes_with(name)).collect();
        let tasks = services.iter().flat_map(|id| self.tasks_of_service(*id)).filter(|task| task.holds_resources());
        tasks.filter(|task| task.node.is_some_and(|node| nodes.contains(&node))).collect()
    }

    /// Whether a lost task must not return, since a transfer has its data, or tasks use that on another node.
    pub(in crate::state) fn has_lost_its_data(&self, task: &Task) -> bool {
        // A transfer that stops tasks relies on none of them writing.
        if self.transfer_holding(task).is_some_and(|transfer| transfer.work.stops_tasks()) {
            return true;
        }
        // After a switch, the task would write a copy that no later task reads.
        let Some(node) = task.node else { return false };
        let was_left = |name: &String| self.volumes.get(name, node).is_some_and(|copy| copy.left_at_ms > 0);
        let was_given_up = |name: &String| {
            let mut used = self.volumes.copies(name.clone()).filter(|copy| !copy.is_spare && !copy.is_untied);
            let is_elsewhere = self.volumes.nodes_with(name).all(|home| home != node) && used.next().is_some();
            self.format() >= LIVES_FORMAT && is_elsewhere && is_bound_to(self, task, name)
        };
        volumes_of(self, task).iter().any(|name| was_left(name) || was_given_up(name))
    }

    /// Returns the live tasks that mount one of the volumes, on the nodes that have them.
    pub fn tasks_mounting<'a>(&'a self, volumes: &'a [String]) -> impl Iterator<Item = &'a Task> {
        let mut nodes: Vec<NodeId> = volumes.iter().flat_map(|name| self.volumes.nodes_with(name)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let live = nodes.into_iter().flat_map(|node| self.tasks_of_node(node)).filter(|task| task.holds_resources());
        live.filter(|task| volumes_of(self, task).iter().any(|name| volumes.contains(name)))
    }

    /// Returns the only copy of a volume that tasks use, apart from those that a global service only reads.
    pub fn only_copy(&self, name: &str) -> Result<&Volume, Refusal> {
        self.copy_of_writers(name).map_or_else(|| self.only_copy_with_readers(name), Ok)
    }

    fn only_copy_with_readers(&self, name: &str) -> Result<&Volume, Refusal> {
        match self.volumes.copies(name.to_owned()).filter(|row| !row.is_spare).collect::<Vec<_>>()[..] {
            [row] => Ok(row),
            [] => refuse(format!("there is no volume {name}; `goatctl volume ls` lists the volumes")),
            ref several => refuse(format!(
                "{} have a volume {name} each; use {{{{.Node.Hostname}}}} in its name, or remove the other copies",
                text::list(several.iter().map(|row| &row.node_name))
            )),
        }
    }

    /// Whether the last backup of a volume may lack the data of earlier copies: it is small, or a user has `wanted` another one.
    pub(super) fn doubts_last_backup(&self, name: &str, wanted: Option<&BackupReference>) -> bool {
        let is_last = |wanted: &BackupReference| {
            let Some(last) = self.backups_in(name, &wanted.store).and_then(|row| row.last.as_ref()) else {
                return false;
            };
            // Either id may be abbreviated.
            wanted.volume == name
                && (last.snapshot.starts_with(&wanted.snapshot) || wanted.snapshot.starts_with(&last.snapshot))
        };
        self.backups_of(name).is_some_and(|row| row.shrinkage().is_some()) || wanted.is_some_and(|it| !is_last(it))
    }

    /// Returns the copies that moves and restores have left, and that may have data which a backup lacks. `None` is the last one.
    pub fn copies_newer_than_backup(
        &self,
        name: &str,
        wanted: Option<&BackupReference>,
    ) -> impl Iterator<Item = &Volume> {
        let saved_at_ms = self.backups_of(name).and_then(|row| row.last.as_ref()).map_or(0, |last| last.at_ms);
        // The managers know the time of no other backup.
        let is_in_doubt = self.doubts_last_backup(name, wanted);
        let is_ready = |row: &Volume| self.node(row.node).is_some_and(|node| node.state == NodeState::Ready);
        self.volumes.copies(name.to_owned()).filter(move |row| {
            let is_later = row.left_at_ms > saved_at_ms && !self.is_older_than_backup(row);
            row.is_spare && row.left_at_ms > 0 && is_ready(row) && (is_in_doubt || is_later)
        })
    }

    fn check_node(&self, id: NodeId, name: &str) -> Result<(), Refusal> {
        let Some(node) = self.node(id) else { return refuse(format!("the node of the volume {name} was removed")) };
        let problem = match node.state {
            NodeState::Ready if !node.has_current_agent() => "has an agent that is too old; upgrade it",
            NodeState::Ready if !node.inventory.drivers.contains(&Driver::Docker) => "has no Docker",
            NodeState::Ready => return Ok(()),
            NodeState::Disconnected => "is disconnected",
            NodeState::Down => "is down",
        };
        refuse(format!("node {} {problem}", node.name))
    }

    /// Refuses a transfer that cannot work, or that would replace data without consent.
    pub fn check_transfer(&self, volumes: &[String], node: NodeId, work: &TransferWork) -> Result<(), Refusal> {
        if self.pending_restore().is_some() {
            return refuse(
                "the cluster is being restored from a snapshot; wait until its workers have reported".into(),
            );
        }
        if self.transfers.active.len() >= MAX_ACTIVE_TRANSFERS {
            return refuse(format!("{MAX_ACTIVE_TRANSFERS} transfers are in progress; see `goatctl volume transfers`"));
        }
        if let Some(store) = work.store() {
            self.check_secrets_of(store)?;
        }
        for name in volumes {
            self.check_no_transfer(name)?;
            self.check_node(node, name)?;
            match work {
                TransferWork::Restore { overwrites: true, .. } | TransferWork::Import { overwrites: true } => {}
                TransferWork::Restore { .. } | TransferWork::Import { .. } => {
                    self.check_nothing_is_replaced(name, node, work)?
                }
                TransferWork::Move { from, overwrites } => self.check_move(name, volumes, *from, node, *overwrites)?,
                TransferWork::Backup(_) | TransferWork::Load { .. } => self.check_is_on(name, node)?,
            }
        }
        Ok(())
    }

    /// Refuses a backup that would take the place of those of an earlier life, and work that the node's agent would do without lives.
    pub fn check_life(&self, name: &str, node: NodeId, work: &TransferWork, is_confirmed: bool) -> Result<(), Refusal> {
        let known = self.backups_of(name);
        let has_life = self.volumes.get(name, node).is_some_and(|copy| copy.life() != LifeId::ADOPTED);
        let needs_lives = match work {
            TransferWork::Backup(settings) => {
                // A backup to another store would become the one that a restore takes.
                if !is_confirmed && known.is_some_and(|row| self.awaits_restore(row)) {
                    return refuse(empty_start_text(name));
                }
                // Another store has nothing to compare it with.
                let is_compared = self.backups_in(name, &settings.store).is_some_and(|row| row.last.is_some());
                if let Some((size_bytes, earlier_bytes)) =
                    known.and_then(|row| row.shrinkage()).filter(|_| !is_compared && !is_confirmed)
                {
                    return refuse(shrunk_text(name, size_bytes, earlier_bytes));
                }
                has_life
            }
            TransferWork::Restore { .. } | TransferWork::Load { .. } => known.is_some_and(|row| row.life.is_some()),
            TransferWork::Import { .. } => true,
            TransferWork::Move { .. } => false,
        };
        match self.node(node) {
            Some(node) if needs_lives && !node.has_agent_of(LIVES_FORMAT) => {
                refuse(format!("node {} has an agent that is too old; upgrade it", node.name))
            }
            _ => Ok(()),
        }
    }

    fn check_is_on(&self, name: &str, node: NodeId) -> Result<(), Refusal> {
        let row = self.only_copy(name)?;
        if row.node == node {
            Ok(())
        } else {
            refuse(format!("the volume {name} is on another node, {}", row.node_name))
        }
    }

    fn check_move(
        &self,
        name: &str,
        all: &[String],
        from: NodeId,
        to: NodeId,
        overwrites: bool,
    ) -> Result<(), Refusal> {
        // The switch would take a move into a reader's copy for a restore in place, and leave the source in use.
        self.only_copy_with_readers(name)?;
        self.check_is_on(name, from)?;
        self.check_node(from, name)?;
        let is_shared = self.format() >= LIVES_FORMAT && self.services_mounting(name).count() > 1;
        let options = if is_shared { "--all --force" } else { "--force" };
        match self.volumes.get(name, to) {
            Some(row) if from == to => refuse(format!("the volume {name} is on {} already", row.node_name)),
            Some(row) if !overwrites && all.len() > 1 && self.format() >= LIVES_FORMAT => {
                refuse(self.earlier_copies_text(all, to, &row.node_name))
            }
            Some(row @ Volume { node_name, .. })
                if !overwrites && row.has_own_data() && self.format() >= LIVES_FORMAT =>
            {
                refuse(format!(
                    "{node_name} has an earlier copy of {name}, which may have data that the volume lacks; save it with `goatctl volume \
                 export {name} {name}-{node_name}.tar --node {node_name}`, then replace it with `goatctl volume move {name} --to {node_name} {options}`"
                ))
            }
            Some(Volume { node_name, .. }) if !overwrites => refuse(format!(
                "{node_name} has an earlier copy of {name}; delete it with `goatctl volume rm {name} --node {node_name}`, or \
                 replace it with `goatctl volume move {name} --to {node_name} {options}`"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the refusal of a move of several volumes to a node with earlier copies. One `--force` replaces them all.
    pub(crate) fn earlier_copies_text(&self, volumes: &[String], node: NodeId, on: &str) -> String {
        let copies = || volumes.iter().filter_map(|name| self.volumes.get(name, node));
        let all = text::list(copies().map(|copy| &copy.name));
        let unsaved = text::list(copies().filter(|copy| copy.has_own_data()).map(|copy| &copy.name));
        let advice = if unsaved.is_empty() {
            format!("delete each with `goatctl volume rm NAME --node {on}`, or")
        } else {
            format!(
                "its {unsaved} may have data that no other copy has; save each with \
                 `goatctl volume export NAME NAME.tar --node {on}`, then"
            )
        };
        format!(
            "{on} has an earlier copy of {all}; {advice} replace all by repeating the move with `--to {on} --force`"
        )
    }

    fn check_nothing_is_replaced(&self, name: &str, target: NodeId, work: &TransferWork) -> Result<(), Refusal> {
        // A restore replaces any copy on its target, and sets aside the copy that tasks use on a node of the cluster.
        let is_affected = |row: &&Volume| {
            let is_in_use = !row.is_spare && !self.is_node_gone(row.node);
            row.node == target || is_in_use
        };
        let Some(row) = self.volumes.copies(name.to_owned()).find(is_affected) else { return Ok(()) };
        let on = &row.node_name;
        refuse(match self.node(row.node).map(|node| node.state) {
            _ if work.kind() == TransferKind::Import => {
                format!("{on} has the volume {name}; --force replaces its data")
            }
            _ if row.node == target => {
                format!("{on} has the volume {name}; --force replaces its data, and --as NAME keeps both")
            }
            Some(NodeState::Ready) => format!(
                "the volume {name} is in use on {on}; with --force its tasks get the backup instead, and that copy is set aside"
            ),
            _ => format!(
                "the volume {name} is on {on}, which does not respond and may still write it; if that machine is off, add --force"
            ),
        })
    }
}
