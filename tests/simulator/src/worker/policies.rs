//! Makes tasks follow the policies of their assignments, and confirms them to the leader.

use goat_core::agent::task_lease::may_change_policy;
use goat_core::state::command::LeaseConfirmation;

use super::Session;
use crate::wire::WorkerMessage;
use crate::world::World;

pub(super) fn follow_assignments(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    let lease = machine.lease_status(world.now_ms);
    let Some(agent) = machine.agent.as_mut().filter(|_| machine.has_task_leases) else { return };
    let mut confirmations = Vec::new();
    for (task, assignment) in agent.assigned.iter_mut().flatten() {
        let Some(local) = machine.local_tasks.get_mut(task) else { continue };
        let policy = assignment.lease.policy.unwrap_or(assignment.on_disconnect.stricter(local.first_policy));
        if !may_change_policy(local.on_disconnect, policy, lease, machine.has_watchdog) {
            continue;
        }
        world.coverage.add("tasks exempted", u64::from(local.on_disconnect.is_leased() && !policy.is_leased()));
        local.on_disconnect = policy;
        let version = assignment.lease.unconfirmed_version.take();
        confirmations.extend(version.map(|seen_version| LeaseConfirmation { task: *task, seen_version }));
    }
    // The next session begins with all assignments, which ask again.
    if let Session::Open(open) = &agent.session
        && !confirmations.is_empty()
    {
        let connection = open.connection;
        world.send_to_manager(connection, WorkerMessage::Confirmations(confirmations));
    }
}
