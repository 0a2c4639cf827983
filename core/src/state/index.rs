//! Indexes over the tables. They are derived from the rows, never stored, and updated with every row change.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Service;
use super::node_index::NodeIndex;
use crate::model::{
    Desired, Mode, Node, NodeId, Protocol, ResourceUnit, Resources, ServiceId, ServiceSpec, Task, TaskId, TaskState,
    Version,
};

#[derive(Debug, Clone, Default)]
pub(super) struct Indexes {
    pub service_names: HashMap<String, ServiceId>,
    pub node_names: HashMap<String, NodeId>,
    pub global_services: BTreeSet<ServiceId>,
    /// The services that join a namespace of another one.
    pub followers: BTreeSet<ServiceId>,
    /// Nodes without a number are omitted.
    pub node_numbers: BTreeMap<u32, NodeId>,
    /// The tasks of each slot, from oldest to newest.
    pub slots: HashMap<ServiceId, BTreeMap<u32, Vec<TaskId>>>,
    /// The use of each spec, by service and version. Specs without a task are omitted.
    pub spec_use: HashMap<(ServiceId, Version), SpecUse>,
    pub by_node: HashMap<NodeId, BTreeSet<TaskId>>,
    pub pending: BTreeSet<TaskId>,
    /// The pending tasks that are not the first of their slots. Services without any are omitted.
    pub pending_retries: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    /// The successors that have not ended. Services without any are omitted.
    pub successors: HashMap<ServiceId, BTreeSet<TaskId>>,
    pub running: HashMap<ServiceId, u32>,
    pub node_use: HashMap<NodeId, NodeUse>,
    /// States without a task are omitted.
    pub by_state: BTreeMap<TaskState, usize>,
    pub nodes: NodeIndex,
    /// The addresses of the tasks that hold resources.
    pub addresses: BTreeMap<std::net::Ipv4Addr, TaskId>,
    /// The sum of [`history_bytes`].
    pub history_bytes: usize,
}

/// The number of tasks that run a spec.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SpecUse {
    /// Including ended tasks in the history.
    tasks: u32,
    live: u32,
}

/// The resources and ports of a node that are held by tasks: those that are assigned and have not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeUse {
    pub reserved: Resources,
    pub ports: BTreeMap<(u16, Protocol), TaskId>,
    pub units: BTreeSet<ResourceUnit>,
    pub tasks: u32,
    pub by_service: BTreeMap<ServiceId, u32>,
}

impl NodeUse {
    /// Returns free units of the node for a task with this spec; `None` if there are too few.
    pub fn free_units(&self, node: &Node, spec: &ServiceSpec) -> Option<Vec<ResourceUnit>> {
        let mut found = Vec::new();
        for (kind, count) in &spec.generic_resources {
            let free: Vec<_> = node.units(kind).difference(&self.units).cloned().collect();
            found.extend_from_slice(free.get(..*count as usize)?);
        }
        Some(found)
    }

    /// Adds a task's resources and ports.
    pub fn add(&mut self, task: &Task) {
        self.reserved = self.reserved.plus(task.reservations);
        for port in &task.ports {
            self.ports.insert((port.host_port, port.protocol), task.id);
        }
        self.units.extend(task.units.iter().cloned());
        self.tasks += 1;
        *self.by_service.entry(task.service).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, task: &Task) {
        self.reserved = self.reserved.minus(task.reservations);
        for port in &task.ports {
            self.ports.remove(&(port.host_port, port.protocol));
        }
        self.units.retain(|unit| !task.units.contains(unit));
        self.tasks -= 1;
        self.discount(task.service);
    }

    /// Counts one task less of a service, but keeps what the task holds.
    pub(crate) fn discount(&mut self, service: ServiceId) {
        if let Some(count) = self.by_service.get_mut(&service) {
            *count -= 1;
            if *count == 0 {
                self.by_service.remove(&service);
            }
        }
    }
}

/// Returns the estimated memory of a task that has ended, with its entries in indexes; 0 for other tasks.
fn history_bytes(task: &Task) -> usize {
    let texts = [task.reason.as_deref(), task.error.as_deref(), task.container_id.as_deref()];
    if task.state.is_terminal() { 512 + texts.into_iter().flatten().map(str::len).sum::<usize>() } else { 0 }
}

fn is_pending(task: &Task) -> bool {
    task.node.is_none() && task.state == TaskState::Pending && task.desired == Desired::Running
}

impl Indexes {
    /// Adds a service whose row was written. Its name and its mode never change.
    pub fn add_service(&mut self, service: &Service) {
        self.service_names.insert(service.spec.name.clone(), service.id);
        if service.spec.mode == Mode::Global {
            self.global_services.insert(service.id);
        }
        if service.spec.container.joined_services().next().is_some() {
            self.followers.insert(service.id);
        } else {
            self.followers.remove(&service.id);
        }
    }

    /// Removes a service whose row was deleted.
    pub fn remove_service(&mut self, service: &Service) {
        self.service_names.remove(&service.spec.name);
        self.global_services.remove(&service.id);
        self.followers.remove(&service.id);
    }

    /// Adds a node whose row was written.
    pub fn add_node(&mut self, node: &Node) {
        self.node_names.insert(node.name.clone(), node.id);
        self.nodes.add(node);
        if let Some(node_use) = self.node_use.get(&node.id) {
            self.nodes.set_load(node.id, node_use.reserved, node_use.tasks);
        }
        if node.number > 0 {
            self.node_numbers.insert(node.number, node.id);
        }
    }

    /// Removes a node whose row will be replaced or deleted.
    pub fn remove_node(&mut self, node: &Node) {
        self.node_names.remove(&node.name);
        self.nodes.remove(node);
        self.node_numbers.remove(&node.number);
    }

    /// Adds a task whose row was written.
    pub fn add_task(&mut self, task: &Task, attempt_of: impl Fn(TaskId) -> u32) {
        let slot = self.slots.entry(task.service).or_default().entry(task.slot).or_default();
        let at = slot.partition_point(|id| attempt_of(*id) < task.attempt);
        // Most slots have one task, and a `Vec` would reserve space for four.
        slot.reserve_exact(1);
        slot.insert(at, task.id);
        let spec_use = self.spec_use.entry((task.service, task.spec_version)).or_default();
        spec_use.tasks += 1;
        spec_use.live += u32::from(!task.state.is_terminal());
        if let Some(node) = task.node {
            self.by_node.entry(node).or_default().insert(task.id);
            if task.holds_resources() {
                self.addresses.extend(task.addresses.iter().map(|address| (*address, task.id)));
                let node_use = self.node_use.entry(node).or_default();
                node_use.add(task);
                self.nodes.set_load(node, node_use.reserved, node_use.tasks);
            }
        }
        if is_pending(task) {
            self.pending.insert(task.id);
            if task.attempt > 1 {
                self.pending_retries.entry(task.service).or_default().insert(task.id);
            }
        }
        if task.handover.is_some() && !task.state.is_terminal() {
            self.successors.entry(task.service).or_default().insert(task.id);
        }
        self.count_state(task);
    }

    fn count_state(&mut self, task: &Task) {
        self.history_bytes += history_bytes(task);
        if task.state == TaskState::Running {
            *self.running.entry(task.service).or_default() += 1;
        }
        *self.by_state.entry(task.state).or_default() += 1;
    }

    /// Records the change of a task that keeps its place in its slot and on its node, as with most reports. Returns `false`
    /// and does nothing for any other change.
    pub fn advance_task(&mut self, before: &Task, after: &Task) -> bool {
        let place =
            |task: &Task| (task.service, task.slot, task.attempt, task.spec_version, task.node, task.reservations);
        let keeps_place = before.holds_resources()
            && after.holds_resources()
            && place(before) == place(after)
            && before.handover == after.handover
            && (&before.ports, &before.units, &before.addresses) == (&after.ports, &after.units, &after.addresses);
        if keeps_place {
            self.count_state(after);
            self.uncount_state(before);
        }
        keeps_place
    }

    /// Removes a task whose row will be replaced or deleted.
    pub fn remove_task(&mut self, task: &Task) {
        if let Some(slots) = self.slots.get_mut(&task.service) {
            if let Some(slot) = slots.get_mut(&task.slot) {
                slot.retain(|id| *id != task.id);
                if slot.is_empty() {
                    slots.remove(&task.slot);
                }
            }
            if slots.is_empty() {
                self.slots.remove(&task.service);
            }
        }
        if let Some(node) = task.node {
            if let Some(tasks) = self.by_node.get_mut(&node) {
                tasks.remove(&task.id);
                if tasks.is_empty() {
                    self.by_node.remove(&node);
                }
            }
            if task.holds_resources()
                && let Some(node_use) = self.node_use.get_mut(&node)
            {
                task.addresses.iter().for_each(|address| _ = self.addresses.remove(address));
                node_use.remove(task);
                self.nodes.set_load(node, node_use.reserved, node_use.tasks);
                if node_use.tasks == 0 {
                    self.node_use.remove(&node);
                }
            }
        }
        if self.pending.remove(&task.id)
            && let Some(retries) = self.pending_retries.get_mut(&task.service)
        {
            retries.remove(&task.id);
            if retries.is_empty() {
                self.pending_retries.remove(&task.service);
            }
        }
        if let Some(successors) = task.handover.and_then(|_| self.successors.get_mut(&task.service)) {
            successors.remove(&task.id);
            if successors.is_empty() {
                self.successors.remove(&task.service);
            }
        }
        self.uncount_spec(task);
        self.uncount_state(task);
    }

    fn uncount_state(&mut self, task: &Task) {
        self.history_bytes -= history_bytes(task);
        if task.state == TaskState::Running
            && let Some(count) = self.running.get_mut(&task.service)
        {
            *count -= 1;
            if *count == 0 {
                self.running.remove(&task.service);
            }
        }
        self.uncount(task.state);
    }

    /// Returns the number of tasks with this spec that have not ended.
    pub fn live_tasks(&self, spec: (ServiceId, Version)) -> u32 {
        self.spec_use.get(&spec).map_or(0, |spec_use| spec_use.live)
    }

    fn uncount_spec(&mut self, task: &Task) {
        let spec = (task.service, task.spec_version);
        if let Some(spec_use) = self.spec_use.get_mut(&spec) {
            spec_use.tasks -= 1;
            spec_use.live -= u32::from(!task.state.is_terminal());
            if spec_use.tasks == 0 {
                self.spec_use.remove(&spec);
            }
        }
    }

    fn uncount(&mut self, state: TaskState) {
        if let Some(count) = self.by_state.get_mut(&state) {
            *count -= 1;
            if *count == 0 {
                self.by_state.remove(&state);
            }
        }
    }
}
