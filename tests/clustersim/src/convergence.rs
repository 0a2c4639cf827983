//! The state that the cluster must reach after healing: every acknowledged change is applied, and every service runs
//! all its instances.

use std::collections::BTreeMap;

use goat_core::check::check_state;
use goat_core::model::{ManagerRole, Mode, ServiceId};
use goat_core::state::State;

use crate::deployer::IDLE_NODE_PREFIX;
use crate::shared_identity;
use crate::world::World;

/// Returns the state that a manager has applied.
///
/// # Errors
/// The rows are not a valid state.
pub fn state_of(world: &World, manager: usize) -> Result<State, String> {
    State::from_rows(world.disks[manager].rows()).map_err(|error| format!("host {manager}: {error}"))
}

/// Runs core's checker on the state of every manager.
pub fn check_replicas(world: &World) {
    for manager in 0..world.spec.managers {
        match state_of(world, manager) {
            Ok(state) => check_state(&state).into_iter().for_each(|violation| {
                world.invariants.violation(format!("host {manager}'s state: {violation}"));
            }),
            Err(problem) => world.invariants.violation(problem),
        }
    }
}

/// Returns the first difference from the expected state, or `None` if the cluster has converged.
pub fn first_difference(world: &World) -> Option<String> {
    if !world.workload.is_idle() {
        return Some("a request has no answer".into());
    }
    if let Some(change) = world.workload.change() {
        return Some(format!("{change} has not ended"));
    }
    let applied: Vec<u64> = (0..world.spec.managers).map(|host| world.invariants.applied(host)).collect();
    if applied.iter().any(|one| Some(one) != applied.iter().max()) {
        return Some(format!("the managers have applied different indexes: {applied:?}"));
    }
    let state = match state_of(world, 0) {
        Ok(state) => state,
        Err(problem) => return Some(problem),
    };
    let workers =
        state.nodes().filter(|node| node.name != shared_identity::NAME && !node.name.starts_with(IDLE_NODE_PREFIX));
    let (managers, nodes) = (state.managers().count(), workers.count());
    if managers != world.spec.managers || nodes != world.spec.workers {
        return Some(format!("the state contains {managers} managers and {nodes} workers"));
    }
    if let Some(other) = state.managers().find(|manager| manager.role != ManagerRole::Voter) {
        return Some(format!("{} is a {} and not a voter", other.name, other.role.as_str()));
    }
    let missing_duty = world.duty_faults.as_ref().and_then(|faults| faults.missing_duty(world.spec.managers));
    missing_duty.or_else(|| first_service_difference(world, &state))
}

fn first_service_difference(world: &World, state: &State) -> Option<String> {
    let mut running: BTreeMap<ServiceId, u32> = BTreeMap::new();
    for service in world.machines.running() {
        *running.entry(service).or_default() += 1;
    }
    let mut expected = world.workload.expected_services();
    for service in state.services() {
        let runs = running.remove(&service.id).unwrap_or(0);
        let name = service.spec.name.as_str();
        match expected.remove(name) {
            // The deployer checks the runs of its jobs.
            None if service.spec.job.is_some() => {}
            Some(replicas) if !service.removed => {
                let found = service.spec.replicas();
                if found != replicas {
                    return Some(format!("{name} has {found} replicas instead of the acknowledged {replicas}"));
                }
                let replicas = if service.spec.mode == Mode::Global { world.spec.workers as u32 } else { replicas };
                if runs != replicas {
                    return Some(format!("{runs} of {replicas} instances of {name} run"));
                }
            }
            Some(_) => return Some(format!("{name} is being removed without a request")),
            None if runs > 0 => return Some(format!("{runs} instances of the removed service {name} run")),
            None if !service.removed => return Some(format!("{name} exists without a request")),
            None => {}
        }
    }
    if let Some((name, _)) = expected.first_key_value() {
        return Some(format!("{name} was acknowledged and is not in the state"));
    }
    running.first_key_value().map(|(service, runs)| format!("{runs} instances of the unknown service {service} run"))
}
