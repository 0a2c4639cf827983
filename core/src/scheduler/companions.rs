//! The other services that a task depends on: those that must complete first, and those whose namespaces it joins.

use super::Candidate;
use crate::model::{ServiceSpec, Task, TaskState};
use crate::state::{Service, State};

/// Returns the first service of [`after`](crate::model::Placement::after) that holds up a task. Only the first task of a
/// revision waits: a restart, a move or a rollback must not depend on another service.
pub(super) fn awaited<'a>(state: &State, task: &Task, spec: &'a ServiceSpec) -> Option<&'a str> {
    let is_open = |name: &&String| {
        state.service_by_name(name).is_some_and(|service| !service.removed && !has_completed(state, service))
    };
    let open = spec.placement.after.iter().find(is_open)?;
    let is_current = state.service(task.service)?.spec_version == task.spec_version;
    let is_rollback = state.revisions(task.service).last().is_some_and(|revision| revision.restores.is_some());
    let was_placed = |other: &Task| other.spec_version == task.spec_version && other.node.is_some();
    (is_current && !is_rollback && !state.tasks_of_service(task.service).any(was_placed)).then_some(open.as_str())
}

fn has_completed(state: &State, service: &Service) -> bool {
    let is_complete = |task: &Task| task.state == TaskState::Complete && task.spec_version == service.spec_version;
    state.required_slots(service, 1).all(|slot| state.incumbent(service.id, slot).is_some_and(is_complete))
}

/// Whether the node has a task of each service whose namespace the spec joins.
pub(super) fn has_owners(state: &State, candidate: &Candidate<'_>, spec: &ServiceSpec) -> bool {
    let has_task = |name| state.service_by_name(name).is_some_and(|owner| candidate.tasks_of(owner.id) > 0);
    spec.container.joined_services().all(|(_, name)| has_task(name))
}
