//! Finds the row that a reference in a request names.
//!
//! | reference | to read | to change or remove |
//! | --- | --- | --- |
//! | the full id | yes | yes |
//! | the name; of a task SERVICE.SLOT, or SERVICE if it has one replica | yes | yes |
//! | the beginning of exactly one id, at least [`MIN_PREFIX_CHARS`] characters | yes | no |
//!
//! The call decides which column applies, so that no client can remove a row by a prefix. Ids consist of the same
//! characters as names: a name that does not exist must not select a row whose id happens to begin with it.

use std::time::Duration;

use goat_core::model::{Node, ServiceId, Task, TaskId, Version};
use goat_core::state::{Service, State};
use tonic::Status;

use crate::raft::Group;

/// Time that a follower gets to apply a version which the client has already seen.
const APPLY_WAIT: Duration = Duration::from_millis(100);

/// Shortest prefix of an id that is accepted for reads.
const MIN_PREFIX_CHARS: usize = 6;
/// Longest reference, page token or address in a request. Names and ids are shorter; error messages repeat the
/// reference.
pub const MAX_REFERENCE_BYTES: usize = 256;

/// The purpose for which a call looks up a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Change,
}

/// Refuses a text that is longer than any name, id, address or token.
pub(super) fn check_length(field: &str, text: &str) -> Result<(), Status> {
    if text.len() <= MAX_REFERENCE_BYTES {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{field}: {} bytes are over the limit of {MAX_REFERENCE_BYTES} for a name, an id or an address",
        text.len()
    )))
}

/// A row with its id and its name.
type Candidate<'a, T> = (String, &'a str, &'a T);

/// The only row whose id begins with the reference.
fn by_prefix<'a, T>(
    what: &str,
    reference: &str,
    access: Access,
    mut rows: impl Iterator<Item = Candidate<'a, T>>,
) -> Result<&'a T, Status> {
    let missing = || format!("no {what} {reference:?}");
    if reference.len() < MIN_PREFIX_CHARS {
        return Err(Status::not_found(missing()));
    }
    let mut next = || rows.find(|(id, ..)| id.starts_with(reference));
    let Some((id, name, row)) = next() else { return Err(Status::not_found(missing())) };
    if access == Access::Change {
        return Err(Status::not_found(format!(
            "{}: to change or remove one, give its name or its full id ({name:?} has the id {id})",
            missing()
        )));
    }
    match next() {
        None => Ok(row),
        Some(_) => Err(Status::invalid_argument(format!(
            "more than one {what} has an id that begins with {reference:?}; give more of the id"
        ))),
    }
}

pub(crate) fn service<'a>(state: &'a State, reference: &str, access: Access) -> Result<&'a Service, Status> {
    check_length("reference of a service", reference)?;
    let by_id = reference.parse().ok().and_then(|id| state.service(id));
    if let Some(service) = by_id.or_else(|| state.service_by_name(reference)) {
        return Ok(service);
    }
    let rows = state.services().map(|row| (row.id.to_string(), row.spec.name.as_str(), row));
    by_prefix("service", reference, access, rows)
}

/// Returns the id and the name of a service if its row here has the version that the client has seen. A change of it then needs
/// no read index: the command is refused if the row is outdated.
pub(super) async fn service_at_version(
    group: &Group,
    reference: &str,
    seen: Option<u64>,
) -> Option<(ServiceId, String)> {
    let (seen, mut applied) = (Version(seen?), group.view().applied());
    let index = seen.0.saturating_sub(group.view().read().version_at(0).0);
    drop(tokio::time::timeout(APPLY_WAIT, applied.wait_for(|applied| *applied >= index)).await.ok()?);
    let state = group.view().read();
    let row = service(&state, reference, Access::Change).ok().filter(|row| row.version == seen)?;
    Some((row.id, row.spec.name.clone()))
}

pub(crate) fn node<'a>(state: &'a State, reference: &str, access: Access) -> Result<&'a Node, Status> {
    check_length("reference of a node", reference)?;
    let by_id = reference.parse().ok().and_then(|id| state.node(id));
    if let Some(node) = by_id.or_else(|| state.node_by_name(reference)) {
        return Ok(node);
    }
    let rows = state.nodes().map(|row| (row.id.to_string(), row.name.as_str(), row));
    by_prefix("node", reference, access, rows)
}

/// The task that a reference names. A slot stands for its incumbent.
pub(crate) fn task<'a>(state: &'a State, reference: &str, access: Access) -> Result<&'a Task, Status> {
    if let Some(task) = reference.parse().ok().and_then(|id| state.task(id)) {
        return Ok(task);
    }
    if let Some(task) = slot(state, reference)?.and_then(|tasks| state.incumbent(tasks[0].service, tasks[0].slot)) {
        return Ok(task);
    }
    let found = TaskId::with_prefix(reference).into_iter().flat_map(|ids| state.tasks_in(ids));
    by_prefix("task", reference, access, found.map(|task| (task.id.to_string(), "", task)))
}

/// The task whose output is shown: for a slot, the newest task that was assigned to a node. If tasks fail repeatedly,
/// the newest task of the slot usually waits for its next attempt and has no output.
pub(super) fn task_with_output<'a>(state: &'a State, reference: &str) -> Result<&'a Task, Status> {
    let named = task(state, reference, Access::Read)?;
    if reference == named.id.to_string() || named.node.is_some() {
        return Ok(named);
    }
    let tasks = state.slot(named.service, named.slot).iter().rev().filter_map(|id| state.task(*id));
    Ok(tasks.into_iter().find(|task| task.node.is_some()).unwrap_or(named))
}

/// The tasks of SERVICE.SLOT, or of a SERVICE with a single slot, the oldest first; `None` if the reference is neither.
fn slot<'a>(state: &'a State, reference: &str) -> Result<Option<Vec<&'a Task>>, Status> {
    check_length("reference of a task", reference)?;
    let tasks = |ids: &[TaskId]| ids.iter().filter_map(|id| state.task(*id)).collect();
    if let Some(service) = state.service_by_name(reference) {
        let mut slots = state.slots(service.id);
        return match (slots.next(), slots.next()) {
            (None, _) => Err(Status::not_found(format!("no task {reference:?}: that service has no task"))),
            (Some((_, ids)), None) => Ok(Some(tasks(ids))),
            (Some((first, _)), Some(_)) => Err(Status::not_found(format!(
                "no task {reference:?}: that service has several, as {reference}.{first}; `goatctl service ps \
                 {reference}` lists them"
            ))),
        };
    }
    let Some((name, number)) = reference.rsplit_once('.') else { return Ok(None) };
    let Some((service, number)) = state.service_by_name(name).zip(number.parse().ok()) else { return Ok(None) };
    Ok(Some(tasks(state.slot(service.id, number))).filter(|tasks: &Vec<_>| !tasks.is_empty()))
}
