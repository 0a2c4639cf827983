//! The context of applying one command, and the changes of rows that several subjects share. [`super::actions`] leads from
//! each action to its subject.

use serde::Serialize;

use super::change::{ChangeSet, RowChange, TaskChange};
use super::command::{Answer, Refusal};
use super::keys::Key;
use super::{Service, State, volumes};
use crate::codec::Versioned;
use crate::model::{Cause, Desired, Node, NodeId, ServiceId, Task, TaskId, TaskState, Version};

pub(super) type ApplyResult = Result<Answer, Refusal>;

/// The application of one command to the state.
pub(super) struct Apply<'a> {
    pub state: &'a mut State,
    /// The version that changed rows get: the command's log index plus [`State`]'s offset from log indexes to versions.
    pub version: Version,
    pub now_ms: u64,
    pub rows: &'a mut Vec<RowChange>,
    pub(super) changes: ChangeSet,
}

impl Apply<'_> {
    /// Advances a task's desired state. A pending task, which no worker knows, ends immediately. Returns `false` if the
    /// task is already that far.
    pub(super) fn set_desired(&mut self, id: TaskId, desired: Desired, cause: Cause) -> bool {
        let Some(task) = self.state.task(id).filter(|task| task.desired < desired) else {
            return false;
        };
        let mut task = task.clone();
        (task.desired, task.stop_cause) = (desired, Some(cause));
        if task.state == TaskState::Pending {
            task.state = TaskState::Stopped;
            task.finished_at_ms = Some(self.now_ms);
        }
        self.put_task(task, cause);
        true
    }

    pub(super) fn put_task(&mut self, mut task: Task, cause: Cause) {
        task.version = self.version;
        let endpoint = |task: &Task| (task.holds_resources(), task.is_ready(), task.container_id.is_some());
        if !task.addresses.is_empty() && self.state.task(task.id).map(endpoint) != Some(endpoint(&task)) {
            self.changes.addresses.extend(&task.addresses);
        }
        let has_worked = |task: &Task| matches!(task.state, TaskState::Running | TaskState::Complete);
        if has_worked(&task) && !self.state.task(task.id).is_some_and(has_worked) {
            volumes::record_known_user(self.state, self.rows, &task);
        }
        if let Some(row) = self.state.tasks.get_mut(&task.id)
            && self.state.index.advance_task(row, &task)
        {
            self.changes.tasks.push(task_change(Some(row.state), &task, cause));
            self.rows.push(Key::Task(task.id).write(&task));
            **row = task;
            return;
        }
        let before = self.state.tasks.remove(&task.id);
        if let Some(before) = &before {
            self.state.index.remove_task(before);
        }
        match (before.as_deref().is_some_and(Task::holds_resources), task.holds_resources()) {
            (false, true) => volumes::record(self.state, self.rows, &task, task.state == TaskState::Assigned),
            (true, false) => volumes::release_unused(self.state, self.rows, &task),
            _ => {}
        }
        let has_ended = task.state.is_terminal() && before.as_ref().is_some_and(|before| !before.state.is_terminal());
        self.changes.tasks.push(task_change(before.map(|before| before.state), &task, cause));
        self.write(Key::Task(task.id), &task);
        let tasks = &self.state.tasks;
        self.state.index.add_task(&task, |id| tasks.get(&id).map_or(0, |task| task.attempt));
        let id = task.id;
        self.state.tasks.insert(id, Box::new(task));
        if has_ended && let Some(successor) = self.state.promoted_successor(id) {
            self.update_task(successor);
        }
    }

    /// Like [`Self::put_task`], for a change that has no other cause than the task's own.
    pub(super) fn update_task(&mut self, task: Task) {
        let cause = task.cause;
        self.put_task(task, cause);
    }

    pub(super) fn delete_task(&mut self, id: TaskId) {
        let Some(task) = self.state.tasks.remove(&id) else {
            return;
        };
        self.state.index.remove_task(&task);
        self.delete(Key::Task(id));
        delete_unused_spec(self, task.service, task.spec_version);
        let change = task_change(Some(task.state), &task, task.stop_cause.unwrap_or(task.cause));
        self.changes.tasks.push(TaskChange { to: None, detail: None, ..change });
    }

    /// Adapts the lease scale to the number of nodes.
    pub(super) fn scale_leases(&mut self) {
        let scale = self.state.meta.lease_scale.for_nodes(self.state.nodes.len(), self.version);
        if scale != self.state.meta.lease_scale && !self.state.has_first_format() {
            self.state.meta.lease_scale = scale;
            self.rows.push(State::meta_row(&self.state.meta));
        }
    }

    pub(super) fn write(&mut self, key: Key<'_>, value: &(impl Serialize + Versioned)) {
        self.rows.push(key.write(value));
    }

    pub(super) fn delete(&mut self, key: Key<'_>) {
        self.rows.push(key.delete());
    }

    pub(super) fn live_service(&self, id: ServiceId) -> Result<&Service, Refusal> {
        let service = self.state.services.get(&id).ok_or(Refusal::NoSuchService { id })?;
        if service.removed {
            return Err(Refusal::ServiceRemoved { name: service.spec.name.clone() });
        }
        Ok(service)
    }

    pub(super) fn put_service(&mut self, mut service: Service) -> Answer {
        service.version = self.version;
        service.updated_at_ms = self.now_ms;
        let answer = Answer::Service { id: service.id, version: service.version };
        self.write(Key::Service(service.id), &service);
        self.changes.add_service(service.id);
        self.state.index.add_service(&service);
        let id = service.id;
        let needs_data = !service.spec.placement.allow_empty_volumes;
        let before = self.state.services.insert(id, service);
        if needs_data && before.is_some_and(|before| before.spec.placement.allow_empty_volumes) {
            volumes::last_use::tie_to_present_copies(self, id);
        }
        answer
    }

    pub(super) fn node(&self, id: NodeId) -> Result<&Node, Refusal> {
        self.state.nodes.get(&id).ok_or(Refusal::NoSuchNode { id })
    }
}

fn task_change(from: Option<TaskState>, task: &Task, cause: Cause) -> TaskChange {
    TaskChange {
        task: task.id,
        service: task.service,
        slot: task.slot,
        node: task.node,
        from,
        to: Some(task.state),
        desired: task.desired,
        cause,
        detail: task.error.clone().or_else(|| task.reason.clone()),
    }
}

/// Deletes an earlier spec that neither a task nor a revision refers to.
pub(super) fn delete_unused_spec(apply: &mut Apply<'_>, id: ServiceId, version: Version) {
    if !is_spec_used(apply, id, version) {
        delete_old_spec(apply, (id, version));
    }
}

pub(super) fn delete_old_spec(apply: &mut Apply<'_>, key: (ServiceId, Version)) {
    if apply.state.old_specs.remove(&key).is_some() {
        apply.delete(Key::OldSpec(key.0, key.1));
    }
}

pub(super) fn is_spec_used(apply: &Apply<'_>, id: ServiceId, version: Version) -> bool {
    apply.state.index.spec_use.contains_key(&(id, version))
        || apply.state.revisions(id).iter().any(|revision| revision.spec_version == version)
}

/// Refuses a command that is based on another version of a row.
pub(super) fn check_version(seen: Version, found: Version) -> Result<(), Refusal> {
    if seen == found { Ok(()) } else { Err(Refusal::Stale { seen, found }) }
}
