//! Checking the promise "fence only for a rival": a default task is leased only if another node could run it, and no
//! instance starts next to a lost one that nothing has stopped.

use super::{Rows, has_ended};
use crate::codec::SAFETY_FORMAT;
use crate::model::{
    Availability, Mode, Node, NodeState, OnDisconnect, ServiceId, ServiceSpec, Task, TaskState, volume,
};
use crate::state::{State, volumes_of};

const fn strictness(policy: OnDisconnect) -> u8 {
    match policy {
        OnDisconnect::Keep => 0,
        OnDisconnect::StopIfIsolated => 1,
        OnDisconnect::Stop => 2,
    }
}

/// Returns an inconsistency of the task's lease.
pub(super) fn lease_problem(state: &State, task: &Task) -> Option<&'static str> {
    let lease = task.lease;
    match () {
        () if state.format() < SAFETY_FORMAT && lease != Default::default() => Some("has a lease before its format"),
        () if strictness(lease.confirmed) > strictness(lease.policy) => {
            Some("has confirmed a stricter policy than its assignment has")
        }
        () if lease.is_awaited && (task.state != TaskState::Lost || task.fenced) => {
            Some("is awaited although it is not lost, or has certainly ended")
        }
        () => None,
    }
}

/// Checks a step that changes the policy of a task.
pub(super) fn policy_problem(
    state: &State,
    rows: &Rows<'_>,
    task: &Task,
    policy: OnDisconnect,
) -> Option<&'static str> {
    let own = task.node.filter(|_| !has_ended(task)).and_then(|node| rows.nodes.get(&node));
    let (Some(own), Some(service), Some(spec)) = (own, rows.services.get(&task.service), state.spec_of(task)) else {
        return Some("changes the lease of a task that does not run");
    };
    let specs = [&**spec, &*service.spec];
    let promised = specs.map(|spec| strictness(spec.on_disconnect())).into_iter().max()?;
    let mut others = rows.nodes.values().filter(|node| node.id != own.id);
    let has_rival = others.any(|node| specs.iter().any(|spec| could_run_on(state, task, spec, node)));
    let is_exempt = promised == strictness(OnDisconnect::StopIfIsolated) && own.has_task_leases() && !has_rival;
    match () {
        () if policy == task.lease.policy => Some("repeats the policy of a task"),
        () if is_exempt && policy != OnDisconnect::Keep => Some("leases a task that no other node could run"),
        () if !is_exempt && strictness(policy) != promised => Some("gives a task another policy than its service has"),
        () => None,
    }
}

fn could_run_on(state: &State, task: &Task, spec: &ServiceSpec, node: &Node) -> bool {
    let own_volumes = volumes_of(state, task);
    let mut needed = volume::binding_mounts(spec).map(|mount| volume::name_of(mount, spec, task, None));
    spec.mode != Mode::Global
        && node.state != NodeState::Down
        && node.availability == Availability::Active
        && node.inventory.drivers.contains(&spec.driver)
        && spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node))
        && super::AMOUNTS.into_iter().all(|amount| amount(&spec.reservations) <= amount(&node.inventory.total))
        && spec.generic_resources.iter().all(|(kind, count)| *count as usize <= node.units(kind).len())
        && !needed.any(|name| own_volumes.contains(&name))
        && state.volumes().homes(state, task, spec).iter().all(|home| home.nodes.contains(&node.id))
}

/// Whether the last instance of a slot may still run on a lost node that no operator has given up, although the service
/// promises one instance.
pub(super) fn may_still_run(state: &State, rows: &Rows<'_>, service: ServiceId, slot: u32) -> bool {
    let placed = rows.of_slot(service, slot).filter(|task| task.node.is_some() && task.handover.is_none());
    let Some(last) = placed.max_by_key(|task| task.attempt).filter(|last| last.lease.is_awaited) else { return false };
    let Some(node) = last.node.and_then(|node| rows.nodes.get(&node)) else { return false };
    let volumes = volumes_of(state, last);
    // An operator gives up a volume by forgetting it, or by restoring it elsewhere.
    let is_kept = |name: &String| state.volumes().get(name, node.id).is_some_and(|copy| copy.left_at_ms == 0);
    rows.services.get(&service).is_some_and(|row| row.spec.on_disconnect() != OnDisconnect::Keep)
        && !node.has_lost_its_name()
        && (volumes.is_empty() || volumes.iter().any(is_kept))
}
