//! Runs core's planner: waits for a change or a timer, plans, and proposes the plan.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use goat_core::orchestrator::{Planner, Policy};
use goat_core::rebalance::automatic_move;
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, split_by_size};
use goat_system::backoff::Backoff;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tracing::{debug, info, warn};

use super::meters::LeaderMeters;
use super::panics::{PlannerPanics, planning_delay};
use crate::inject;
use crate::raft::Group;
use crate::raft::proposer::Error;

const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A new leader on a LAN accepts proposals after a few milliseconds.
const REFUSAL_BACKOFF: Backoff = Backoff::new(4, 100);
/// Time after which the planner lets other tasks use its thread.
const LONG_WORK: Duration = Duration::from_millis(2);
/// Longest wait without a change. The wall clock may be set during a wait.
const MAX_WAIT_MS: u64 = 60_000;
/// A clock that gains more than this between two plans was set forward.
const CLOCK_JUMP: Duration = Duration::from_secs(5);
/// Time without a panic after which earlier panics are forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// A service is moved at most one task per minute, so that it does not have to be examined often.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Plans until it is cancelled. After recent panics, planning starts later.
pub async fn run(group: Group, panics: PlannerPanics, meters: Arc<LeaderMeters>) {
    let count = panics.count();
    meters.planner_panics.store(count, Ordering::Relaxed);
    if count == 0 {
        return plan_repeatedly(&group, &meters).await;
    }
    let delay = planning_delay(count);
    warn!(
        panics = count,
        delay_s = delay.as_secs(),
        "the planner of this manager has panicked recently: it starts after a delay, and until then no task is placed or \
         restarted; if a service causes the panics, remove it in the meantime"
    );
    tokio::time::sleep(delay).await;
    let clear = async {
        tokio::time::sleep(STABLE_AFTER).await;
        panics.clear();
        meters.planner_panics.store(0, Ordering::Relaxed);
        std::future::pending().await
    };
    tokio::select! {
        () = plan_repeatedly(&group, &meters) => {}
        () = clear => {}
    }
}

/// Plans until the state is closed. Any error ends in a new planner, which examines the whole state once.
async fn plan_repeatedly(group: &Group, meters: &LeaderMeters) {
    loop {
        let event = plan_until_event(group, meters).await;
        meters.planner_restarts.inc();
        match event {
            PlannerEvent::Closed => return,
            PlannerEvent::Lagged => debug!("fell behind the changes, examining the whole state again"),
            PlannerEvent::ClockJumped => warn!("the clock has jumped forward, examining the whole state again"),
            PlannerEvent::NotProposed(error) => {
                warn!(%error, "cannot propose a plan, examining the whole state again");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}

enum PlannerEvent {
    Closed,
    Lagged,
    /// The deadlines of updates may seem to have passed. A new planner gives them time again.
    ClockJumped,
    NotProposed(Error),
}

async fn plan_until_event(group: &Group, meters: &LeaderMeters) -> PlannerEvent {
    let view = group.view();
    let mut changes = view.changes();
    let mut planner = Planner::new(&view.read(), Policy::default());
    let mut last_plan = (Instant::now(), view.now_ms());
    loop {
        inject::panic_in_plan();
        let since = Instant::now();
        planner.set_wall_clock_lag(view.now_ms().saturating_sub(goat_system::clock::now_ms()));
        let plan = {
            // The time is read while the state is locked, so that it is not behind the state's clock.
            let state = view.read();
            let now_ms = view.now_ms();
            let (before, before_ms) = std::mem::replace(&mut last_plan, (since, now_ms));
            if Duration::from_millis(now_ms.saturating_sub(before_ms)) > before.elapsed() + CLOCK_JUMP {
                return PlannerEvent::ClockJumped;
            }
            planner.plan(&state, now_ms, rand::random())
        };
        meters.record_plan(&plan.steps, since.elapsed());
        let wake_at_ms = plan.wake_at_ms;
        if plan.is_empty() {
            leave_time_to_others(since).await;
        } else {
            debug!(steps = plan.steps.len(), "planned");
        }
        // The steps are independent, so a plan that is too large for one command is proposed in parts.
        let parts = split_by_size(plan.steps).into_iter().map(|steps| propose(group, Action::Plan { steps }));
        if let Err(error) = try_join_all(parts).await {
            return PlannerEvent::NotProposed(error);
        }
        let wait_ms = wake_at_ms.map_or(MAX_WAIT_MS, |at_ms| at_ms.saturating_sub(view.now_ms()).min(MAX_WAIT_MS));
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
            received = changes.recv() => match received {
                Ok(change) => planner.observe(&view.read(), &change),
                Err(RecvError::Lagged(_)) => return PlannerEvent::Lagged,
                Err(RecvError::Closed) => return PlannerEvent::Closed,
            }
        }
        if let Err(event) = observe_arrived(group, &mut planner, &mut changes).await {
            return event;
        }
    }
}

/// Observes all changes that have arrived, so that they go into one plan.
async fn observe_arrived(
    group: &Group,
    planner: &mut Planner,
    changes: &mut Receiver<Arc<ChangeSet>>,
) -> Result<(), PlannerEvent> {
    let mut since = Instant::now();
    loop {
        match changes.try_recv() {
            Ok(change) => planner.observe(&group.view().read(), &change),
            Err(TryRecvError::Empty) => return Ok(()),
            Err(TryRecvError::Lagged(_)) => return Err(PlannerEvent::Lagged),
            Err(TryRecvError::Closed) => return Err(PlannerEvent::Closed),
        }
        if since.elapsed() > LONG_WORK {
            tokio::task::yield_now().await;
            since = Instant::now();
        }
    }
}

/// Pauses after a long plan without steps. A new leader examines all slots just when all workers connect, and their leases are more
/// urgent.
async fn leave_time_to_others(since: Instant) {
    if since.elapsed() > LONG_WORK {
        tokio::time::sleep((3 * since.elapsed()).min(RETRY_AFTER)).await;
    }
}

/// Raft refuses proposals while a new or overloaded leader lacks a recent acknowledgement. Nothing is written then, so the plan can be
/// repeated, which is far cheaper than a new planner. The duty is cancelled if another manager leads.
async fn propose(group: &Group, plan: Action) -> Result<(), Error> {
    let mut backoff = REFUSAL_BACKOFF;
    loop {
        match group.propose_locally(plan.clone()).await {
            Err(Error::NotLeader) => backoff.wait().await,
            result => return result.map(drop),
        }
    }
}

/// Moves the tasks of services that rebalance themselves, one of each service at a time.
pub async fn rebalance(group: Group) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let services: Vec<_> = group.view().read().services().map(|service| service.id).collect();
        for id in services {
            // Commands are applied between two services.
            tokio::task::yield_now().await;
            let moved = {
                let state = group.view().read();
                state.service(id).and_then(|service| automatic_move(&state, service, group.view().now_ms()))
            };
            let Some(moved) = moved else { continue };
            info!(task_id = %moved.task, from = %moved.from, to = %moved.to, "rebalancing: a task is moved");
            if let Err(error) = group.propose_locally(Action::StopTask { id: moved.task, is_moved: true }).await {
                warn!(%error, "cannot move a task");
                break;
            }
        }
    }
}
