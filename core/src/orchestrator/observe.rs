//! Queueing what a change may affect.

use super::Planner;
use super::drain::is_misplaced;
use crate::model::{Availability, Desired, Mode, ServiceId, TaskState};
use crate::state::change::{ChangeSet, NodeChange, TaskChange};
use crate::state::{Service, State};

impl Planner {
    /// Queues everything that a change set may affect.
    pub fn observe(&mut self, state: &State, changes: &ChangeSet) {
        self.has_changed |= !changes.is_empty();
        self.leases.observe(state, changes);
        for id in &changes.services {
            self.enqueue_service(*id);
            self.pending.on_service_changed(*id);
            // An owner waits for the volumes of its followers.
            let joined = state.service(*id).into_iter().flat_map(|service| service.spec.container.joined_services());
            for owner in joined.filter_map(|(_, name)| state.service_by_name(name)) {
                self.pending.on_service_changed(owner.id);
            }
            // A failed load does not hold up the steps that a server needs to start.
            let steps = state.service(*id).into_iter().flat_map(|service| &service.spec.placement.after);
            for step in steps.filter_map(|name| state.service_by_name(name)) {
                self.pending.on_service_changed(step.id);
            }
            // The room that was kept for its pending tasks may be free now.
            if state.has_pending_retries(*id) {
                self.pending.on_capacity_changed();
            }
            // Tasks may have waited for its completion.
            let idle = Mode::Replicated { replicas: 0 };
            if state.service(*id).is_none_or(|service| service.removed || service.spec.mode == idle) {
                self.pending.on_capacity_changed();
            }
        }
        // A step that is new or changed holds up the tasks that name it.
        let has_steps = |(id, version)| state.spec(id, version).is_some_and(|spec| !spec.placement.after.is_empty());
        if !changes.services.is_empty() && self.pending.specs().any(has_steps) {
            self.pending.on_capacity_changed();
        }
        for change in &changes.tasks {
            self.observe_task(state, change);
        }
        // The end of a transfer frees the room that was kept on its source.
        if !changes.transfer_nodes.is_empty() {
            self.pending.on_capacity_changed();
        }
        let has_new_format = std::mem::replace(&mut self.format, state.format()) != state.format();
        if changes.restore_finished || has_new_format {
            self.pending.on_capacity_changed();
            state.services().for_each(|service| self.enqueue_service(service.id));
        }
        for change in &changes.nodes {
            self.observe_node(state, change);
        }
    }

    fn observe_task(&mut self, state: &State, change: &TaskChange) {
        match change.to {
            Some(TaskState::Pending) => {
                self.pending.on_reason_applied(change.service, change.task, change.detail.as_deref())
            }
            _ => self.pending.remove(change.service, change.task),
        }
        // A slot above the replica count may have stood in for another one. Replicas may wait for a task of either.
        // If the task of that one returns with its node, one of the two has to go.
        let is_displaced = |replicas: u32| {
            (change.desired == Desired::Removed || change.from == Some(TaskState::Lost))
                && state.slots_in(change.service, replicas.saturating_add(1)..).next().is_some()
        };
        let is_surplus = |service: &Service| match service.spec.mode {
            Mode::Replicated { replicas } => !service.removed && (change.slot > replicas || is_displaced(replicas)),
            Mode::Global => false,
        };
        let service = state.service(change.service);
        if service.is_some_and(is_surplus) {
            self.enqueue_service(change.service);
        } else {
            self.enqueue_slot(state, change.service, change.slot);
        }
        // A started task may change why others are pending.
        let is_started = change.to == Some(TaskState::Assigned);
        if change.node.is_some() && (is_started || change.to.is_none_or(TaskState::is_terminal)) {
            self.pending.on_capacity_changed();
        }
        // Room may have been kept for a task that now needs no node.
        let is_wanted = change.to == Some(TaskState::Pending) && change.desired == Desired::Running;
        if change.from == Some(TaskState::Pending) && change.node.is_none() && !is_wanted {
            self.pending.on_capacity_changed();
        }
        // An owner needs room for the followers that are ready, and the volumes of all.
        if service.is_some_and(|service| service.spec.container.joined_services().next().is_some()) {
            self.pending.on_capacity_changed();
        }
    }

    fn observe_node(&mut self, state: &State, change: &NodeChange) {
        self.pending.on_capacity_changed();
        let is_draining = state.node(change.node).is_some_and(|node| node.availability == Availability::Drain);
        // A change of the node's inventory affects only those of its tasks that its labels now exclude.
        let affects_all = change.from != change.to || is_draining;
        let live = state.tasks_of_node(change.node).filter(|task| !task.state.is_terminal());
        for task in live.filter(|task| affects_all || is_misplaced(state, task)) {
            self.enqueue_slot(state, task.service, task.slot);
        }
        let number = state.node(change.node).map(|node| node.number);
        for service in state.global_services() {
            match number {
                Some(number) => self.enqueue_slot(state, service, number),
                // The node was removed, and its number with it.
                None => self.enqueue_service(service),
            }
        }
    }

    /// Queues a slot. During an update, and for a job, all slots of the service matter.
    fn enqueue_slot(&mut self, state: &State, service: ServiceId, slot: u32) {
        let live = state.service(service).filter(|service| !service.removed);
        // The end of a job's task may allow another one, or end the run.
        let affects_others = |row: &Service| row.spec.job.is_some() || state.is_update_active(service);
        if live.is_some_and(affects_others) {
            self.enqueue_service(service);
        } else {
            self.slots.insert(service, slot);
        }
    }

    pub(super) fn enqueue_service(&mut self, service: ServiceId) {
        let cursor = self.services.entry(service).or_default();
        cursor.has_changed = cursor.phase != Default::default();
    }
}
