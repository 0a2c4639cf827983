//! Runs the leader's duties. They start when this manager begins to lead, and are stopped and joined when it stops
//! leading.

#[cfg(feature = "next-format")]
mod format_probe;
mod members;
mod own_address;
mod planner;
mod rebalancer;

use std::net::SocketAddr;
use std::time::Duration;

use goat_core::lease::LeasePolicy;
use goat_system::task_set::TaskSet;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use tracing::info;

use crate::dispatcher::SessionManager;
use crate::duty::Duty;
use crate::panics::PlannerPanics;
use crate::raft::Group;
use crate::security::rotation;

const STOP_GRACE: Duration = Duration::from_secs(5);

/// Starts and stops the duties with this manager's role, for as long as Raft runs. `listen`: the address that this manager
/// listens on.
pub async fn run(
    group: Group,
    sessions: SessionManager,
    policy: LeasePolicy,
    listen: SocketAddr,
    panics: PlannerPanics,
    tasks: TaskSet,
) {
    let mut metrics = group.metrics();
    let mut leading: Option<(u64, TaskSet)> = None;
    loop {
        let term = group.leader().filter(|leader| leader.is_self).map(|leader| leader.term);
        if leading.as_ref().map(|(term, _)| *term) != term {
            if let Some((raft_term, duties)) = leading.take() {
                sessions.deactivate(STOP_GRACE).await;
                duties.stop(STOP_GRACE).await;
                info!(raft_term, "lost leadership");
            }
            if let Some(raft_term) = term {
                info!(raft_term, "became the leader");
                let duties = start(&group, &sessions, listen, &panics, &tasks);
                sessions.activate(group.clone(), raft_term, policy, &duties);
                leading = Some((raft_term, duties));
            }
        }
        if metrics.changed().await.is_err() {
            // Raft has stopped; the caller ends this task.
            return std::future::pending().await;
        }
    }
}

fn start(
    group: &Group,
    sessions: &SessionManager,
    listen: SocketAddr,
    panics: &PlannerPanics,
    tasks: &TaskSet,
) -> TaskSet {
    let duties = tasks.child("leader");
    duties.spawn_duty(Duty::Rotation, rotation::run(group.clone(), sessions.clone()));
    duties.spawn_duty(Duty::Members, members::run(group.clone()));
    duties.spawn("own address", own_address::run(group.clone(), listen));
    duties.spawn_duty(Duty::Planner, planner::run(group.clone(), panics.clone()));
    duties.spawn("rebalancer", rebalancer::run(group.clone()));
    #[cfg(feature = "next-format")]
    duties.spawn("rehearsal", format_probe::run(group.clone()));
    duties
}
