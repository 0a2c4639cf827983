//! Runs the leader's duties. They start when this manager begins to lead, and are stopped and joined when it stops
//! leading.
//!
//! Ends a leader whose disk or state machine hangs. The followers would wait for it: heartbeats need neither.
//!
//! A follower that hangs does not stop the cluster. Its state machine may also be busy for long, with a snapshot from the
//! leader.

pub(crate) mod acme;
pub mod dispatcher;
#[cfg(debug_assertions)]
mod format_probe;
mod images;
mod members;
pub mod meters;
pub mod panics;
mod planner;
pub mod rotation;
mod transfers;
mod web_client;
pub mod webhook;

use std::net::SocketAddr;
use std::time::Duration;

use dispatcher::SessionManager;
use goat_core::lease::LeasePolicy;
use goat_system::stall::Beat;
use goat_system::task_set::TaskSet;
use openraft::ServerState;
use panics::PlannerPanics;
use tokio::time::sleep;
use tracing::info;

use crate::duty::Duty;
use crate::raft::{Group, Leader};

const STOP_GRACE: Duration = Duration::from_secs(5);

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    let mut leading: Option<(u64, TaskSet)> = None;
    loop {
        let own_term = |leader: Option<&Leader>| leader.filter(|leader| leader.is_self).map(|leader| leader.term);
        let before = leading.as_ref().map(|(term, _)| *term);
        let leader = group.wait_for_leader(|leader| own_term(leader) != before).await;
        if let Some((raft_term, duties)) = leading.take() {
            sessions.deactivate(STOP_GRACE).await;
            duties.stop(STOP_GRACE).await;
            info!(raft_term, "lost leadership");
        }
        if let Some(raft_term) = own_term(leader.as_ref()) {
            info!(raft_term, "became the leader");
            let duties = start(&group, &sessions, listen, &panics, &tasks);
            sessions.activate(group.clone(), raft_term, policy, &duties);
            duties.spawn("webhook", webhook::run(group.clone(), raft_term));
            leading = Some((raft_term, duties));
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
    duties.spawn_duty(Duty::Members, members::adjust_members(group.clone()));
    duties.spawn("own address", members::correct_own_address(group.clone(), listen));
    duties.spawn_duty(Duty::Planner, planner::run(group.clone(), panics.clone(), sessions.meters().clone()));
    duties.spawn("rebalancer", planner::rebalance(group.clone()));
    duties.spawn("image copies", images::run(group.clone()));
    duties.spawn("transfers", transfers::run(group.clone()));
    duties.spawn("certificate orders", acme::run(group.clone(), sessions.clone()));
    #[cfg(debug_assertions)]
    if goat_core::codec::newest_format() == goat_core::codec::NEXT_FORMAT {
        duties.spawn("rehearsal", format_probe::run(group.clone()));
    }
    duties
}

/// Beats until it is cancelled, except while this manager leads but does not respond.
pub async fn watch_responses(group: Group, beat: Beat) {
    loop {
        let wait = group.raft().wait(None);
        tokio::select! {
            // `biased`: a follower is not examined at all.
            biased;
            _ = wait.metrics(|metrics| metrics.state != ServerState::Leader, "another leader") => {}
            _ = group.check_response() => {}
        }
        beat.beat();
        sleep(CHECK_INTERVAL).await;
    }
}
