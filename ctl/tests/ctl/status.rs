//! The status that the fake managers report for each behavior of tasks. The real rules are tested in core.

use std::collections::BTreeMap;

use goat_proto::v1::{Convergence, GetServiceStatusRequest, ServiceStatus, SlotCount, SlotReport, SlotStatus, Task};

use crate::cluster::{ClusterState, TaskBehavior};

pub fn of(state: &mut ClusterState, request: &GetServiceStatusRequest) -> Result<ServiceStatus, tonic::Status> {
    let at = state.find(&request.reference)?;
    state.update_tasks();
    let service = state.services[at].clone();
    let tasks = || state.tasks.iter().filter(|task| task.service_id == service.id);
    let failed = || tasks().filter(|task| task.state == "failed");
    let newest: BTreeMap<u32, &Task> = tasks().map(|task| (task.slot, task)).collect();
    let (convergence, status) = match state.behavior {
        _ if newest.values().all(|task| task.state == "running") => (Convergence::Converged, SlotStatus::Running),
        TaskBehavior::End(0) => (Convergence::Converged, SlotStatus::Completed),
        TaskBehavior::End(_) => (Convergence::Blocked, SlotStatus::Failed),
        TaskBehavior::Crash(_) => (Convergence::Blocked, SlotStatus::CrashLoop),
        TaskBehavior::Stay("pending", error) if !error.is_empty() => (Convergence::Blocked, SlotStatus::Unplaceable),
        _ => (Convergence::InProgress, SlotStatus::InProgress),
    };
    let (status, failures, last_failed) = (status.into(), failed().count() as u32, failed().next_back().cloned());
    let report = |task: &&Task| SlotReport {
        status,
        task: Some((*task).clone()),
        failures,
        last_failed: last_failed.clone(),
        ..Default::default()
    };
    let last_change = tasks().map(|task| task.version).max().unwrap_or(0);
    Ok(ServiceStatus {
        convergence: convergence.into(),
        blocked_by: status,
        desired: service.replicas_desired,
        counts: newest.values().map(|task| SlotCount { status, task_state: task.state.clone(), slots: 1 }).collect(),
        surplus: 0,
        slots: newest.values().map(report).collect(),
        last_failed,
        last_start: if last_change > request.since_index && service.replicas_running > 0 { last_change } else { 0 },
        last_change,
        warnings: Vec::new(),
        requested_run: None,
        service: Some(service),
    })
}
