//! Finds the task or node of an operation, checks the client's right to it, and records it. The manager that the client is connected
//! to does this, since the leader sees only that manager.

use goat_core::model::access::ClientRole;
use goat_core::model::audit::AuditRecord;
use goat_core::model::{NodeId, TaskId, TaskState};
use goat_core::state::State;
use goat_proto::convert;
use goat_proto::v1::{ExecStart, Operation};
use tonic::Status;

use crate::api::lookup::{self, Access};
use crate::api::refusal_status;
use crate::raft::{Group, reads};
use crate::read_model;
use crate::security::requester::RequestContext;

/// The right that an operation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Role(ClientRole),
    /// The right to enter the task.
    Exec,
    /// The volume's stack.
    Volume,
}

/// Returns the right, the words for the audit log, and whether an allowed operation is recorded.
const fn rule(operation: Operation) -> (Need, &'static str, bool) {
    match operation {
        Operation::Command => (Need::Exec, "exec", true),
        Operation::CopyFrom => (Need::Exec, "cp from", true),
        Operation::CopyTo => (Need::Exec, "cp to", true),
        // The arguments of ps can ask for the variables.
        Operation::ListProcesses => (Need::Exec, "top", true),
        Operation::RemoveVolume => (Need::Volume, "volume rm", true),
        Operation::Usage => (Need::Role(ClientRole::Viewer), "stats", false),
        Operation::Trace | Operation::TraceIngress => (Need::Role(ClientRole::Viewer), "network trace", false),
        // The command that adds the image is recorded.
        Operation::OfferImage | Operation::UploadChunks => (Need::Role(ClientRole::Deployer), "image push", false),
        Operation::FindVolumes => (Need::Role(ClientRole::Deployer), "apply", false),
        Operation::NetworkState => (Need::Role(ClientRole::Admin), "network state", false),
        Operation::ListBackups => (Need::Role(ClientRole::Admin), "volume backups", false),
    }
}

/// Checks the client's right, and records the operation.
pub(crate) async fn admit(group: &Group, start: &mut ExecStart) -> Result<(), Status> {
    match authorize(group, start).await? {
        Some(record) => RequestContext::current()?.record(group, record).await,
        None => Ok(()),
    }
}

/// Checks the client's right, and replaces the reference of a task by the id that was checked. Returns the entry for the audit log.
pub(crate) async fn authorize(group: &Group, start: &mut ExecStart) -> Result<Option<AuditRecord>, Status> {
    let context = RequestContext::current()?;
    let (need, action, is_recorded) = rule(start.operation());
    let is_command = start.operation() == Operation::Command;
    // Only the program: its arguments may be secret.
    let program = start.command.first().and_then(|program| program.split_whitespace().next()).unwrap_or_default();
    let mut record = match need {
        Need::Volume => AuditRecord::new(action, &start.target).with_detail("its data"),
        _ => AuditRecord::new(action, &start.task).with_detail(if is_command { program } else { &start.target }),
    };
    context.describe(record.clone(), is_recorded);
    if let Need::Role(role) = need {
        return context.require(role).map(|_| None);
    }
    reads::linearize(group).await.map_err(|error| error.into_status(group))?;
    if need == Need::Volume {
        context.check(|grant| group.view().read().authorize_volume(grant, &start.target))?;
        target_of(&group.view().read(), start)?;
        return Ok(Some(record));
    }
    context.check(|grant| grant.check_exec())?;
    let (task, spec) = {
        let state = group.view().read();
        let task = state.task(target_of(&state, start)?.0);
        let found = task.and_then(|task| Some((task.clone(), state.service(task.service)?.spec.clone())));
        found.ok_or_else(|| Status::not_found(format!("no task {:?}", start.task)))?
    };
    record.target = format!("{}.{}", spec.name, task.slot);
    record.stack = spec.stack().unwrap_or_default().into();
    context.describe(record.clone(), is_recorded);
    context.check(|grant| group.view().read().authorize_exec(grant, &task))?;
    start.task = task.id.to_string();
    Ok(Some(record))
}

pub(super) fn target_of(state: &State, start: &ExecStart) -> Result<(TaskId, NodeId), Status> {
    match start.operation() {
        Operation::RemoveVolume => {
            let name = &start.target;
            let row = state
                .volumes()
                .get(name, convert::parse("task", &start.task)?)
                .ok_or_else(|| Status::not_found("there is no such volume"))?;
            state.check_no_transfer(name).map_err(|refusal| refusal_status(&refusal))?;
            let volume = read_model::volume(state, row);
            match volume.services.first().filter(|_| !volume.is_spare) {
                None => Ok((TaskId::from_bits(0), row.node)),
                Some(service) => Err(Status::failed_precondition(format!(
                    "service {service} mounts the volume {name}; remove the mount or the service first"
                ))),
            }
        }
        // The files of a task that has ended can still be read.
        Operation::CopyFrom => {
            let task = lookup::task_with_output(state, &start.task)?;
            task.node.map_or_else(|| running_task(state, &start.task), |node| Ok((task.id, node)))
        }
        Operation::TraceIngress
        | Operation::NetworkState
        | Operation::OfferImage
        | Operation::UploadChunks
        | Operation::ListBackups
        | Operation::FindVolumes => Ok((TaskId::from_bits(0), lookup::node(state, &start.task, Access::Read)?.id)),
        Operation::Command | Operation::CopyTo | Operation::Usage | Operation::ListProcesses | Operation::Trace => {
            running_task(state, &start.task)
        }
    }
}

/// The newest running task that the reference names.
fn running_task(state: &State, reference: &str) -> Result<(TaskId, NodeId), Status> {
    let named = lookup::task(state, reference, Access::Read)?;
    let of_slot = state.slot(named.service, named.slot).iter().rev().filter_map(|id| state.task(*id));
    let is_id = reference == named.id.to_string();
    let mut candidates = std::iter::once(named).chain(of_slot.filter(|_| !is_id));
    let running = candidates.find_map(|task| Some((task.id, task.node.filter(|_| task.state == TaskState::Running)?)));
    running.ok_or_else(|| {
        let problem = format!("task {reference} does not run: its state is {}", named.state.as_str());
        Status::failed_precondition(problem)
    })
}
