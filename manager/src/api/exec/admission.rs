//! Finds the task or node of an operation, checks the client's right to it, and records it. The manager that the client is connected
//! to does this, since the leader sees only that manager.
#![deny(clippy::wildcard_enum_match_arm)]

use goat_core::model::audit::AuditRecord;
use goat_core::model::{NodeId, TaskId, TaskState};
use goat_core::state::State;
use goat_proto::convert;
use goat_proto::operations::WorkerOperation;
use goat_proto::released::operation_of;
use goat_proto::rules::{ClientRule, Scope};
use goat_proto::v1::ExecStart;
use tonic::Status;

use crate::api::lookup::{self, Access};
use crate::api::refusal_status;
use crate::raft::{Group, reads};
use crate::read_model;
use crate::security::requester::RequestContext;

/// Returns the right that a command or an operation needs, and its entry in the audit log.
fn rule_of(start: &ExecStart) -> Result<(ClientRule, AuditRecord), Status> {
    if let Some(operation) = operation_of(start)? {
        return Ok((operation.rule().for_clients(), operation.describe()));
    }
    // Only the program: its arguments may be secret.
    let program = start.command.first().and_then(|program| program.split_whitespace().next()).unwrap_or_default();
    Ok((ClientRule::ENTERS_TASK, AuditRecord::new("exec", &start.task).with_detail(program)))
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
    let (rule, record) = rule_of(start)?;
    context.describe(record.clone(), rule.is_recorded);
    let record = match rule.scope {
        Scope::Role => context.check(|grant| rule.check(grant)).map(|_| record)?,
        Scope::Volume => {
            reads::linearize(group).await.map_err(|error| error.into_status(group))?;
            context.check(|grant| group.view().read().authorize_volume(grant, &start.target))?;
            target_of(&group.view().read(), start)?;
            record
        }
        Scope::Task => {
            reads::linearize(group).await.map_err(|error| error.into_status(group))?;
            context.check(|grant| rule.check(grant))?;
            authorize_task(group, &context, start, record)?
        }
    };
    Ok(rule.is_recorded.then_some(record))
}

/// Returns the entry with the task's name and stack.
fn authorize_task(
    group: &Group,
    context: &RequestContext,
    start: &mut ExecStart,
    mut record: AuditRecord,
) -> Result<AuditRecord, Status> {
    let (task, spec) = {
        let state = group.view().read();
        let task = state.task(target_of(&state, start)?.0);
        let found = task.and_then(|task| Some((task.clone(), state.service(task.service)?.spec.clone())));
        found.ok_or_else(|| Status::not_found(format!("no task {:?}", start.task)))?
    };
    record.target = format!("{}.{}", spec.name, task.slot);
    record.stack = spec.stack().unwrap_or_default().into();
    context.describe(record.clone(), true);
    context.check(|grant| group.view().read().authorize_exec(grant, &task))?;
    start.task = task.id.to_string();
    Ok(record)
}

/// Returns the task and the node that do the work. The task of a node's operation is 0.
pub(super) fn target_of(state: &State, start: &ExecStart) -> Result<(TaskId, NodeId), Status> {
    let Some(operation) = operation_of(start)? else { return running_task(state, &start.task) };
    let node =
        |reference: &str| lookup::node(state, reference, Access::Read).map(|node| (TaskId::from_bits(0), node.id));
    match operation {
        WorkerOperation::GetUsage(request) => running_task(state, &request.task),
        WorkerOperation::ListProcesses(request) => running_task(state, &request.task),
        WorkerOperation::CopyTo(request) => running_task(state, &request.task),
        WorkerOperation::Trace(request) => running_task(state, &request.task),
        WorkerOperation::CheckLogServer(request) => running_task(state, &request.task),
        // The files of a task that has ended can still be read.
        WorkerOperation::CopyFrom(request) => {
            let task = lookup::task_with_output(state, &request.task)?;
            task.node.map_or_else(|| running_task(state, &request.task), |node| Ok((task.id, node)))
        }
        WorkerOperation::RemoveVolume(request) => {
            let node = convert::parse("node_id", &request.node_id)?;
            check_volume_is_unused(state, &request.volume, node).map(|()| (TaskId::from_bits(0), node))
        }
        WorkerOperation::TraceIngress(request) => node(&request.node),
        WorkerOperation::GetNetworkState(request) => node(&request.node),
        WorkerOperation::FindVolumes(request) => node(&request.node),
        WorkerOperation::ListBackups(request) => node(&request.node),
        WorkerOperation::MeasureVolumes(request) => node(&request.node),
        WorkerOperation::ExportVolume(request) => node(&request.node),
        WorkerOperation::UploadVolume(request) => node(&request.node),
        WorkerOperation::OfferImage(request) => node(&request.node),
        WorkerOperation::UploadChunks(request) => node(&request.node),
    }
}

fn check_volume_is_unused(state: &State, name: &str, node: NodeId) -> Result<(), Status> {
    let row = state.volumes().get(name, node).ok_or_else(|| Status::not_found("there is no such volume"))?;
    state.check_no_transfer(name).map_err(|refusal| refusal_status(&refusal))?;
    state.check_has_no_store(name, None).map_err(|refusal| refusal_status(&refusal))?;
    let volume = read_model::volume(state, row);
    match volume.services.first().filter(|_| !volume.is_spare) {
        None => Ok(()),
        Some(service) => Err(Status::failed_precondition(format!(
            "service {service} mounts the volume {name}; remove the mount or the service first"
        ))),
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
