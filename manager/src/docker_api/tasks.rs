//! `/tasks`.
//!
//! | GOAT | Docker |
//! | --- | --- |
//! | states `stopped`, `lost` | `shutdown`, `orphaned` |
//! | a task that has ended keeps its desired state | its desired state is `shutdown` |
//! | slots count from 1 | the same, but from 0 in a job; tasks of global services have none |

use std::collections::{BTreeSet, HashMap};

use bollard_stubs::models::{
    self as docker, EndpointPortConfigPublishModeEnum as PublishMode, TaskState as DockerState,
};
use goat_core::model::access::Grant;
use goat_core::model::{Desired, Mode, NodeId, ServiceId, Task, TaskId, TaskState, Version};
use goat_core::orchestrator::is_misplaced;
use goat_core::state::{Service, State};
use serde_json::Value;
use tonic::Status;

use super::filters::Filters;
use super::request::Call;
use super::response::{self, ARRAY, Page, Reply, after, page, time, value, version};
use super::{networks, nodes, services, spec};
use crate::api::lookup::{self, Access};

const FILTERS: [&str; 8] = ["_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service"];

/// Returns the task with this id, or with this beginning of an id.
pub(super) fn find<'a>(state: &'a State, reference: &str) -> Result<&'a Task, Status> {
    let task = lookup::task(state, reference, Access::Read).ok();
    let task = task.filter(|task| task.id.to_string().starts_with(reference));
    task.ok_or_else(|| Status::not_found(format!("task {reference} not found")))
}

/// Returns the task's node. A task of a global service has one before it is assigned.
fn node_of(state: &State, service: &Service, task: &Task) -> Option<NodeId> {
    task.node.or_else(|| Some(state.node_by_number(task.slot).filter(|_| service.spec.mode == Mode::Global)?.id))
}

/// Returns the name that Swarm gives a task and its container.
pub(super) fn name_of(state: &State, service: &Service, task: &Task) -> String {
    service.spec.docker_task_name(task.slot, node_of(state, service, task), task.id)
}

fn desired_state(service: &Service, task: &Task) -> DockerState {
    match task.desired {
        _ if service.removed => DockerState::REMOVE,
        Desired::Removed => DockerState::REMOVE,
        Desired::Running if task.run > 0 && (!task.state.is_terminal() || task.state == TaskState::Complete) => {
            DockerState::COMPLETE
        }
        Desired::Running if task.is_held() && !task.state.is_terminal() => DockerState::READY,
        Desired::Running if !task.state.is_terminal() => DockerState::RUNNING,
        Desired::Running | Desired::Stopped => DockerState::SHUTDOWN,
    }
}

fn status(task: &Task) -> docker::TaskStatus {
    let (state, message) = match task.state {
        TaskState::Pending => (DockerState::PENDING, "pending task scheduling"),
        TaskState::Assigned => (DockerState::ASSIGNED, "scheduler assigned task to node"),
        TaskState::Preparing => (DockerState::PREPARING, "preparing"),
        TaskState::Starting if task.is_held() => (DockerState::READY, "prepared"),
        TaskState::Starting => (DockerState::STARTING, "starting"),
        TaskState::Running => (DockerState::RUNNING, "started"),
        TaskState::Complete => (DockerState::COMPLETE, "finished"),
        TaskState::Failed => (DockerState::FAILED, "failed"),
        TaskState::Stopped => (DockerState::SHUTDOWN, "shutdown"),
        TaskState::Rejected => (DockerState::REJECTED, "rejected"),
        TaskState::Lost => (DockerState::ORPHANED, "the node is down"),
    };
    let failure = match (task.reason.as_deref(), task.exit_code) {
        _ if task.state != TaskState::Failed => None,
        (None | Some("exit"), Some(code)) => Some(format!("task: non-zero exit ({code})")),
        (reason, _) => reason.map(|reason| format!("task: {reason}")),
    };
    let container = |id: &str| docker::ContainerStatus {
        container_id: Some(id.into()),
        pid: Some(0),
        exit_code: Some(task.exit_code.unwrap_or(0).into()),
    };
    let ports = task.ports.iter().map(|port| spec::network::write_port(port, PublishMode::HOST));
    docker::TaskStatus {
        timestamp: Some(time(changed_at_ms(task))),
        state: Some(state),
        message: Some(message.into()),
        err: task.error.clone().or(failure),
        container_status: task.container_id.as_deref().map(container),
        port_status: Some(docker::PortStatus { ports: (!task.ports.is_empty()).then(|| ports.collect()) }),
    }
}

fn changed_at_ms(task: &Task) -> u64 {
    task.finished_at_ms.or(task.started_at_ms).unwrap_or(task.created_at_ms)
}

/// Translated specs, which the tasks of a page share.
type Templates = HashMap<(ServiceId, Version), Value>;

fn describe(state: &State, service: &Service, task: &Task, templates: &mut Templates, grant: &Grant) -> Value {
    let mut described = value(&docker::Task {
        id: Some(task.id.to_string()),
        version: version(task.version.0),
        created_at: Some(time(task.created_at_ms)),
        updated_at: Some(time(changed_at_ms(task))),
        labels: Some(HashMap::new()),
        service_id: Some(service.id.to_string()),
        slot: service.spec.docker_slot(task.slot).map(i64::from),
        node_id: node_of(state, service, task).map(|node| node.to_string()),
        status: Some(status(task)),
        desired_state: Some(desired_state(service, task)),
        job_iteration: version(task.run.into()).filter(|_| task.run > 0),
        ..Default::default()
    });
    described["NetworksAttachments"] = networks::attachments(state, task).into();
    let template =
        || spec::write(state, &grant.visible_spec(state.spec_of(task).unwrap_or(&service.spec)))["TaskTemplate"].take();
    described["Spec"] = templates.entry((service.id, task.spec_version)).or_insert_with(template).clone();
    described
}

/// The filters of a list, with services and nodes resolved. An empty set selects all.
struct Selection {
    filters: Filters,
    services: BTreeSet<ServiceId>,
    nodes: BTreeSet<String>,
    grant: Grant,
}

/// The last task that a page has examined.
type Position = (ServiceId, u32, u32, TaskId);

impl Selection {
    fn contains(&self, state: &State, service: &Service, task: &Task) -> bool {
        let Self { filters, nodes, .. } = self;
        let is_current = || task.spec_version == service.spec_version && !is_misplaced(state, task);
        (nodes.is_empty() || node_of(state, service, task).is_some_and(|node| nodes.contains(&node.to_string())))
            && filters.any("id", |start| task.id.to_string().starts_with(start))
            && filters.any("name", |start| name_of(state, service, task).starts_with(start))
            && filters.any("desired-state", |wanted| wanted.parse() == Ok(desired_state(service, task)))
            && filters.equals("runtime", "container")
            && filters.labels("label", |key| service.spec.labels.get(key).map(String::as_str))
            && filters.any("_up-to-date", |_| is_current())
    }

    fn page(&self, state: &State, last: Option<Position>) -> Page<Position> {
        let mut templates = Templates::new();
        let position = |task: &Task| (task.service, task.slot, task.attempt, task.id);
        let selected = |task: &Task| {
            let service = state.service(task.service).filter(|service| self.contains(state, service, task))?;
            Some(describe(state, service, task, &mut templates, &self.grant))
        };
        if self.services.is_empty() {
            return page(state.tasks_in(after(last.map(|(.., id)| id))), position, selected);
        }
        let (first, slot) = last.map_or((ServiceId::from_bits(0), 0), |(service, slot, ..)| (service, slot));
        let slots =
            self.services.range(first..).flat_map(|id| state.slots_in(*id, if *id == first { slot } else { 0 }..));
        let tasks = slots.flat_map(|(_, ids)| ids).filter_map(|id| state.task(*id));
        page(tasks.filter(|task| Some(position(task)) > last), position, selected)
    }
}

pub(super) async fn list(call: Call) -> Reply {
    let (filters, group) = (call.filters(&FILTERS)?, call.backend.group().await?);
    let service = |reference| Ok(services::find(&group.view().read(), reference, Access::Read)?.id);
    let services = filters.values("service").map(service).collect::<Result<_, Status>>()?;
    let node = |reference| Ok(nodes::find(&group.view().read(), reference, Access::Read)?.id);
    let nodes = filters.values("node").map(node).collect::<Result<_, Status>>()?;
    let selection = Selection { filters, services, nodes, grant: call.context.grant()? };
    response::list(group, ARRAY, move |state, last| selection.page(state, last))
}

pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let grant = call.context.grant()?;
    let state = group.view().read();
    let task = find(&state, &call.reference)?;
    let service =
        state.service(task.service).ok_or_else(|| Status::not_found(format!("task {} not found", task.id)))?;
    response::ok(&describe(&state, service, task, &mut Templates::new(), &grant))
}
