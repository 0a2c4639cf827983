//! Queries that combine rows or derive a value from them. Lookups of single tables are in the parent module.
//!
//! The slots in which a service should have a task.
//!
//! | mode | slots |
//! | --- | --- |
//! | replicated | 1 to the replica count, and before format 13 further ones while an update starts new tasks first |
//! | replicated job | those of each run in progress |
//! | global | the number of each node that the placement allows, unless the node is down or draining |

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::revisions::can_keep_tasks;
use super::{Service, State};
use crate::lease::scale::LeaseScale;
use crate::model::manager::SKIPPED_MANAGER_IDS;
use crate::model::{
    Availability, Mode, Node, NodeId, NodeState, Protocol, Revision, Run, RunState, ServiceId, ServiceSpec, StoredFile,
    Task, TaskId, UpdateOrder, UpdateState, Version,
};

impl State {
    /// Returns the secrets, configs and logins.
    pub fn all_files(&self) -> impl Iterator<Item = &Arc<StoredFile>> {
        self.files.by_name.values()
    }

    /// Returns the task that holds a host port of a node.
    pub fn port_holder(&self, node: NodeId, port: u16, protocol: Protocol) -> Option<TaskId> {
        self.node_use(node).ports.get(&(port, protocol)).copied()
    }

    /// Returns the networks with their slices and virtual IPs.
    pub const fn address_plan(&self) -> &super::AddressPlan {
        &self.address_plan
    }

    /// Returns the addresses in a range that tasks hold.
    pub fn address_holders(&self, addresses: RangeInclusive<Ipv4Addr>) -> impl Iterator<Item = (Ipv4Addr, TaskId)> {
        self.index.addresses.range(addresses).map(|(address, task)| (*address, *task))
    }

    /// Whether `id` belongs to a removed manager or may have been assigned by a lost one.
    pub fn is_removed_manager(&self, id: u64) -> bool {
        // A missing id below the bound was assigned by a lost manager, if at all.
        let is_unknown = || id < self.meta.next_manager_id;
        self.managers.get(&id).map_or_else(is_unknown, |manager| !manager.is_member())
    }

    /// Returns the lowest id that the first manager of a cluster restored from this state may have.
    pub fn next_free_manager_id(&self) -> u64 {
        let highest = self.managers.last_key_value().map_or(0, |(id, _)| *id);
        self.meta.next_manager_id.max(highest.saturating_add(SKIPPED_MANAGER_IDS))
    }

    pub const fn lease_scale(&self) -> LeaseScale {
        self.meta.lease_scale
    }

    /// Returns the nodes that are ready and active, from the least to the most loaded.
    pub fn nodes_by_load(&self) -> impl DoubleEndedIterator<Item = NodeId> {
        self.index.nodes.by_load()
    }

    /// Returns the size of an image as one of the nodes that have it reports it.
    pub fn image_bytes(&self, reference: &str) -> Option<u64> {
        self.index.nodes.image_bytes(reference)
    }

    /// Returns the estimated memory of all tasks that have ended.
    pub const fn history_bytes(&self) -> usize {
        self.index.history_bytes
    }

    /// Returns the spec that a task runs.
    pub fn spec_of(&self, task: &Task) -> Option<&Arc<ServiceSpec>> {
        self.spec(task.service, task.spec_version)
    }

    /// Returns the current or an earlier spec of a service; `None` if it is no longer stored.
    pub fn spec(&self, service: ServiceId, spec_version: Version) -> Option<&Arc<ServiceSpec>> {
        let current = self.services.get(&service)?;
        if current.spec_version == spec_version {
            return Some(&current.spec);
        }
        self.old_specs.get(&(service, spec_version))
    }

    /// Returns the service and version of each stored earlier spec.
    pub fn old_specs(&self) -> impl Iterator<Item = (ServiceId, Version)> {
        self.old_specs.keys().copied()
    }

    /// Whether any task of the service that has not ended runs an older spec than the service's.
    pub fn is_updating(&self, service: ServiceId) -> bool {
        self.outdated_tasks(service) > 0
    }

    /// Returns the revisions of a service, oldest first. Empty if it has not been changed since revisions are recorded.
    pub fn revisions(&self, service: ServiceId) -> &[Revision] {
        self.revisions.get(&service).map_or(&[], |revisions| &revisions.list)
    }

    /// Returns the current revision while its update is in progress and not paused.
    pub fn current_update(&self, service: ServiceId) -> Option<&Revision> {
        self.revisions(service).last().filter(|current| current.state == UpdateState::Updating)
    }

    /// Returns the service's newest revision if it is being rolled out, or is paused.
    pub(crate) fn open_revision(&self, service: ServiceId) -> Option<&Revision> {
        self.revisions(service).last().filter(|current| current.finished_at_ms.is_none())
    }

    /// Whether tasks of the service are being replaced or judged.
    pub fn is_update_active(&self, service: ServiceId) -> bool {
        if self.service(service).is_some_and(|service| service.spec.job.is_some()) {
            return false;
        }
        match self.revisions(service).last().map(|current| current.state) {
            Some(UpdateState::Updating) => true,
            Some(UpdateState::Paused) => false,
            _ => self.is_updating(service),
        }
    }

    /// Returns the newest earlier revision that has worked: the one that an automatic rollback restores.
    pub(crate) fn previous_revision(&self, service: ServiceId) -> Option<&Revision> {
        self.revisions(service).iter().rev().skip(1).find(|revision| revision.has_worked(self.format()))
    }

    /// Whether the tasks of a revision would run the same as those of the current one.
    pub(super) fn is_same_as_current(&self, service: &Service, revision: &Revision) -> bool {
        let spec = self.spec(service.id, revision.spec_version);
        spec.is_none_or(|spec| can_keep_tasks(spec, &service.spec))
    }

    /// Returns the runs of a job, oldest first.
    pub fn runs(&self, service: ServiceId) -> &[Run] {
        self.runs.get(&service).map_or(&[], |runs| &runs.list)
    }

    /// Returns the runs of a job that are in progress, oldest first.
    pub fn active_runs(&self, service: ServiceId) -> impl Iterator<Item = &Run> {
        self.runs(service).iter().filter(|run| run.state == RunState::Running)
    }

    /// Returns the run in progress that a slot belongs to.
    pub fn run_of_slot(&self, service: ServiceId, slot: u32) -> Option<&Run> {
        self.active_runs(service).find(|run| run.has_slot(slot))
    }

    /// Returns the highest slot of runs that overlap or have overlapped; `None` if there are no such runs in progress.
    fn last_slot_of_runs(&self, service: &Service) -> Option<u32> {
        self.active_runs(service.id).filter_map(|run| Some(run.slots.as_ref()?.end.saturating_sub(1))).max()
    }

    /// Returns the newest run of a job that is in progress.
    pub fn active_run(&self, service: ServiceId) -> Option<&Run> {
        self.runs.get(&service)?.active()
    }

    /// Returns the time up to which a job's schedule has been followed (Unix ms).
    pub fn scheduled_until_ms(&self, service: ServiceId) -> u64 {
        self.runs.get(&service).map_or(0, |runs| runs.scheduled_until_ms)
    }

    /// Whether a service may get `count` further tasks. A job only gets tasks during a run, and may have a limit.
    pub(crate) fn may_create_tasks(&self, service: &Service, count: u32) -> bool {
        service.spec.job.is_none()
            || self.active_run(service.id).is_some()
                && self.live_tasks(service).saturating_add(count) <= service.spec.max_concurrent()
    }

    /// Whether the service should have a task in the slot. New tasks are only created in such slots.
    pub fn requires_slot(&self, service: &Service, slot: u32) -> bool {
        match service.spec.mode {
            Mode::Replicated { .. } if self.last_slot_of_runs(service).is_some() => {
                self.run_of_slot(service.id, slot).is_some()
            }
            Mode::Replicated { .. } => (1..=self.replicas_during_update(service)).contains(&slot),
            Mode::Global if self.active_run(service.id).is_some_and(|run| !run.has_slot(slot)) => false,
            Mode::Global => self.node_by_number(slot).is_some_and(|node| is_required_on(&service.spec, node)),
        }
    }

    /// Returns the slots in which the service should have a task, in order, from the slot `from` on.
    pub fn required_slots(&self, service: &Service, from: u32) -> impl Iterator<Item = u32> {
        let numbers = match service.spec.mode {
            Mode::Replicated { .. } => None,
            Mode::Global => Some(self.index.node_numbers.range(from..)),
        };
        let spec = service.spec.clone();
        let on_nodes = numbers.into_iter().flatten();
        let on_nodes = on_nodes.filter(move |(_, id)| self.node(**id).is_some_and(|node| is_required_on(&spec, node)));
        let (id, of_runs) = (service.id, self.last_slot_of_runs(service));
        let numbered = from..=of_runs.unwrap_or_else(|| self.replicas_during_update(service));
        numbered
            .filter(move |slot| of_runs.is_none() || self.run_of_slot(id, *slot).is_some())
            .chain(on_nodes.map(|(number, _)| *number))
    }

    /// Returns the slots that have or had a task and should have none, from the slot `up_to` downwards.
    pub fn surplus_slots(&self, service: &Service, up_to: u32) -> impl Iterator<Item = u32> {
        let has_gaps = service.spec.mode == Mode::Global || self.last_slot_of_runs(service).is_some();
        let above = if has_gaps { 1 } else { self.replicas_during_update(service).saturating_add(1) };
        let slots = self.slots_in(service.id, above..=up_to).rev().map(|(slot, _)| slot);
        slots.filter(move |slot| !has_gaps || !self.requires_slot(service, *slot))
    }

    /// Returns the number of tasks that a service with this spec should have. Additional tasks of an update do not count.
    pub fn desired_tasks(&self, spec: &ServiceSpec) -> u32 {
        let tasks = match spec.mode {
            Mode::Replicated { replicas } => replicas,
            Mode::Global => self.nodes().filter(|node| is_required_on(spec, node)).count() as u32,
        };
        tasks.min(spec.max_concurrent())
    }

    /// Returns the number of tasks that a service should have now. A job only has tasks during a run.
    pub fn wanted_tasks(&self, service: &Service) -> u32 {
        let desired = self.desired_tasks(&service.spec);
        if service.spec.job.is_none() {
            return desired;
        }
        let of_runs =
            self.active_runs(service.id).map(|run| run.fixed_slots().map_or(desired, |slots| slots.count() as u32));
        of_runs.fold(0, u32::saturating_add).min(service.spec.max_concurrent())
    }

    /// Returns the number of tasks that an update may run in addition to the replicas, because it starts new tasks first in
    /// further slots. 0 in a cluster with handovers.
    pub fn additional_tasks(&self, service: &Service) -> u32 {
        let Some(revision) = self.current_update(service.id).filter(|_| !self.has_handovers()) else { return 0 };
        let policy = revision.policy(&service.spec);
        match (service.spec.mode, policy.order) {
            (Mode::Replicated { .. }, UpdateOrder::StartFirst) => {
                self.outdated_tasks(service.id).min(policy.max_parallel())
            }
            _ => 0,
        }
    }

    fn replicas_during_update(&self, service: &Service) -> u32 {
        service.spec.replicas().saturating_add(self.additional_tasks(service))
    }

    /// Returns the number of a service's tasks that have not ended.
    pub(crate) fn live_tasks(&self, service: &Service) -> u32 {
        self.index.live_tasks((service.id, service.spec_version)) + self.outdated_tasks(service.id)
    }

    /// Returns the number of tasks that run an earlier spec and have not ended.
    pub(super) fn outdated_tasks(&self, service: ServiceId) -> u32 {
        let specs = self.old_specs.range((service, Version(0))..=(service, Version(u64::MAX)));
        specs.map(|(key, _)| self.index.live_tasks(*key)).sum()
    }

    /// Returns the services that run on all nodes, ordered by id. Includes removed ones that still have tasks.
    pub fn global_services(&self) -> impl Iterator<Item = ServiceId> {
        self.index.global_services.iter().copied()
    }

    pub fn node_by_number(&self, number: u32) -> Option<&Node> {
        self.index.node_numbers.get(&number).and_then(|id| self.nodes.get(id))
    }

    /// Whether a task with this spec may run in the slot on the node: each slot of a global service belongs to one node.
    pub fn is_slot_of_node(&self, spec: &ServiceSpec, slot: u32, node: NodeId) -> bool {
        spec.mode != Mode::Global || self.index.node_numbers.get(&slot) == Some(&node)
    }
}

/// Whether the driver and the constraints of a spec allow the node, whatever state the node is in.
pub(crate) fn allows_node(spec: &ServiceSpec, node: &Node) -> bool {
    node.inventory.drivers.contains(&spec.driver)
        && spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node))
}

/// Whether a global service should have a task on the node.
pub(super) fn is_required_on(spec: &ServiceSpec, node: &Node) -> bool {
    node.state != NodeState::Down && node.availability == Availability::Active && allows_node(spec, node)
}
