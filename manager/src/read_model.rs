//! Read models: the state as clients see it. They are plain functions of `&State`, without locks or transport, for all APIs.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;

use goat_core::model::access::Grant;
use goat_core::model::{Node, Task, TaskId, TaskState, Volume};
use goat_core::orchestrator::status::{Convergence, ServiceStatus};
use goat_core::state::{Service, State};
use goat_core::{orchestrator, scheduler};
use goat_proto::{convert, v1};

/// Groups of pending tasks on one page for which the nodes are counted; each count examines all nodes. Tasks of further
/// groups are shown with the reason in their row, which has no counts.
const MAX_COUNTED_KINDS: usize = 16;

/// Why nodes refuse pending tasks, with the number of nodes, by service and version of the spec. The rows contain only
/// the reason.
#[derive(Debug, Default)]
pub struct PendingReasons(RefCell<HashMap<scheduler::PlacementGroup, Option<String>>>);

impl PendingReasons {
    /// A pending task's reason with counts; `None` if the row already contains everything that is known.
    fn of(&self, state: &State, task: &Task) -> Option<String> {
        let is_refused =
            task.state == TaskState::Pending && task.error.as_deref()?.starts_with(scheduler::NO_NODE_FITS);
        let (mut kinds, kind) = (self.0.borrow_mut(), scheduler::placement_group(state, task));
        if !is_refused || (kinds.len() >= MAX_COUNTED_KINDS && !kinds.contains_key(&kind)) {
            return None;
        }
        let explained = || Some(scheduler::explain(state, task.id)).filter(|counts| !counts.is_empty());
        kinds.entry(kind).or_insert_with(|| explained().map(|counts| scheduler::describe(&counts))).clone()
    }
}

/// Returns a service with the spec that the client may see.
pub fn service(state: &State, row: &Service, grant: &Grant) -> v1::Service {
    let mut wire = convert::service(state, row);
    if let Cow::Owned(visible) = grant.visible_spec(&row.spec) {
        wire.spec = Some(visible.into());
    }
    wire
}

/// Returns a task with the names of its service and node, and with what it waits for.
pub fn task(state: &State, task: &Task, reasons: &PendingReasons) -> v1::Task {
    let service = state.service(task.service).map_or("", |service| &service.spec.name);
    let node = task.node.and_then(|node| state.node(node)).map_or("", |node| &node.name);
    let waits_for = orchestrator::replacement_blocker(state, task).unwrap_or_default();
    let misplaced = orchestrator::is_misplaced(state, task);
    let image = state.spec_of(task).map(|spec| convert::image_text(spec)).unwrap_or_default();
    let mut wire = v1::Task { waits_for, misplaced, image, ..convert::task(task, service, node) };
    if let Some(reason) = reasons.of(state, task) {
        wire.error = reason;
    }
    wire
}

/// Returns a task with its spec and the history of its slot.
pub fn task_detail(state: &State, task: &Task, grant: &Grant) -> v1::TaskDetail {
    let reasons = PendingReasons::default();
    let filters = match task.node {
        None if !task.state.is_terminal() => scheduler::explain(state, task.id),
        _ => Vec::new(),
    };
    let earlier = state.slot(task.service, task.slot).iter().rev().filter_map(|id| state.task(*id));
    v1::TaskDetail {
        task: Some(self::task(state, task, &reasons)),
        spec: state.spec_of(task).map(|spec| v1::ServiceSpec::from(&*grant.visible_spec(spec))),
        filters: filters
            .into_iter()
            .map(|count| v1::FilterCount { filter: count.filter.to_owned(), nodes: count.nodes, text: count.text })
            .collect(),
        history: earlier
            .filter(|other| other.attempt < task.attempt)
            .map(|other| self::task(state, other, &reasons))
            .collect(),
    }
}

/// Returns a node with the resources that its tasks hold.
pub fn node(state: &State, row: &Node) -> v1::Node {
    let usage = state.node_use(row.id);
    convert::node(row, usage.tasks, usage.reserved)
}

/// Returns a service with its convergence. `status` contains all of its slots.
pub fn service_status(state: &State, row: &Service, status: &ServiceStatus, grant: &Grant) -> v1::ServiceStatus {
    let reasons = PendingReasons::default();
    let find = |id: TaskId| state.task(id).map(|row| task(state, row, &reasons));
    let (convergence, blocked_by) = match status.convergence(state) {
        Convergence::Converged => (v1::Convergence::Converged, v1::SlotStatus::Unspecified),
        Convergence::InProgress => (v1::Convergence::InProgress, v1::SlotStatus::Unspecified),
        Convergence::Blocked(by) => (v1::Convergence::Blocked, by.into()),
    };
    let counts = status.counts.iter().map(|((status, task_state), slots)| v1::SlotCount {
        status: v1::SlotStatus::from(*status).into(),
        task_state: task_state.as_str().into(),
        slots: *slots,
    });
    let awaited_step = |id: TaskId| {
        let task = state.task(id).filter(|task| task.state == TaskState::Pending)?;
        scheduler::awaited_step(state, task, state.spec_of(task)?)
    };
    let slots = status.slots.iter().map(|slot| v1::SlotReport {
        status: v1::SlotStatus::from(slot.status).into(),
        task: find(slot.task),
        failures: slot.failures,
        last_failed: slot.last_failed.and_then(find),
        awaited_step: awaited_step(slot.task).unwrap_or_default().to_owned(),
    });
    v1::ServiceStatus {
        service: Some(service(state, row, grant)),
        convergence: convergence.into(),
        blocked_by: blocked_by.into(),
        desired: status.desired,
        counts: counts.collect(),
        surplus: status.surplus,
        slots: slots.collect(),
        last_failed: status.last_failed.and_then(|(_, id)| find(id)),
        last_start: status.last_start.0,
        last_change: status.last_change.0,
        warnings: Vec::from_iter(goat_core::volumes::node_data::image_volume_warning(state, row)),
        requested_run: status.requested_run(state, row).map(convert::run),
    }
}

/// Returns a volume with the services that may mount it.
pub fn volume(state: &State, row: &Volume) -> v1::Volume {
    const MAX_SHOWN_SERVICES: usize = 20;
    let node = state.node(row.node);
    let has_copy_in_use = state.volumes().nodes_with(&row.name).next().is_some();
    v1::Volume {
        name: row.name.clone(),
        node_id: row.node.to_string(),
        node: node.map_or(&row.node_name, |node| &node.name).clone(),
        node_state: node.map_or("", |node| node.state.as_str()).into(),
        created_at_ms: row.created_at_ms,
        life: row.life().to_string(),
        is_spare: row.is_spare && has_copy_in_use,
        is_marked: row.is_marked,
        is_unconfirmed: row.is_unconfirmed,
        has_unknown_user: row.has_unknown_user,
        is_diverged: row.is_diverged,
        is_left_over: row.is_spare && !has_copy_in_use,
        is_made_for_reader: row.is_made_for_reader() && !row.is_diverged,
        is_older_than_backup: state.is_older_than_backup(row) && !row.has_own_data(),
        is_per_node: goat_core::volumes::groups::is_per_node(state, row),
        services: state
            .services_mounting(&row.name)
            .take(MAX_SHOWN_SERVICES)
            .map(|service| service.spec.name.clone())
            .collect(),
    }
}
