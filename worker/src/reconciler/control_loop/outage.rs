//! Runtimes that do not answer. The node reports that at once; tasks wait for the runtime for a bounded time.
//!
//! Running tasks are left alone, however long the outage lasts. After the bounded time, tasks that have certainly ended
//! are reported as failed, so that they are replaced elsewhere. Tasks whose state cannot be known keep their state.

use std::collections::BTreeMap;
use std::time::Instant;

use goat_core::model::{Driver, FailureReason};
use tracing::{info, warn};

use super::{ActorHandle, Reconciler};
use crate::runtime::{ObservedState, ObservedTask};
use crate::task::Exit;

/// Runtimes that do not answer, with the start of each outage.
#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<Driver, Instant>);

pub(super) fn runtime_up(reconciler: &mut Reconciler, driver: Driver) {
    let outage = reconciler.outages.0.remove(&driver);
    reconciler.deps.outputs.health.send_modify(|health| {
        health.images_version += 1;
        health.runtimes_down.remove(&driver);
    });
    if let Some(since) = outage {
        info!(?driver, down_ms = since.elapsed().as_millis() as u64, "the runtime is up again");
    }
}

/// Called repeatedly until the runtime answers.
pub(super) fn runtime_down(reconciler: &mut Reconciler, driver: Driver, problem: &str) {
    reconciler.deps.outputs.health.send_if_modified(|health| health.runtimes_down.insert(driver));
    let since = *reconciler.outages.0.entry(driver).or_insert_with(|| {
        warn!(?driver, error = problem, "the runtime is down");
        Instant::now()
    });
    if since.elapsed() >= reconciler.deps.limits.runtime_down_after {
        report_ended_containers(reconciler, driver);
    }
}

/// Reports the exit of tasks that have certainly ended.
fn report_ended_containers(reconciler: &Reconciler, driver: Driver) {
    let Some(runtime) = reconciler.deps.runtimes.get(driver).cloned() else {
        return;
    };
    let live = reconciler.tracked.values().filter(|tracked| tracked.record.meta.driver == driver);
    let is_waiting = |actor: &&ActorHandle| actor.exit.borrow().is_none();
    let mut pending: BTreeMap<String, _> = live
        .filter_map(|tracked| {
            let actor = tracked.actor.as_ref().filter(is_waiting)?;
            Some((tracked.record.container_id.clone()?, actor.exit.clone()))
        })
        .collect();
    if pending.is_empty() {
        return;
    }
    reconciler.deps.tasks.spawn("report-ended-containers", async move {
        for container_id in runtime.certainly_ended(pending.keys().cloned().collect()).await {
            let Some(exit) = pending.remove(&container_id) else { continue };
            warn!(container_id, "a container ended while the runtime was down");
            exit.send_if_modified(|current| current.is_none().then(|| *current = Some(unobserved_exit())).is_some());
        }
    });
}

/// Whether an ended task has a container that has not ended, because the runtime executed a request late: it
/// created the container after the end of the task; or the task failed because its runtime was down, and was then
/// started, by the runtime or by somebody else.
pub(super) fn is_late_start(reconciler: &Reconciler, observed: &ObservedTask, requested_at: Instant) -> bool {
    let tracked = reconciler.tracked.get(&observed.meta.task).filter(|tracked| tracked.actor.is_none());
    let Some(tracked) = tracked else { return false };
    let was_given_up = tracked.record.reason.as_deref() == Some(FailureReason::RuntimeDown.as_str());
    match observed.state {
        ObservedState::Created => was_given_up || tracked.ended_at.is_some_and(|ended_at| ended_at < requested_at),
        ObservedState::Running { .. } => was_given_up,
        ObservedState::Ended(_) => false,
    }
}

fn unobserved_exit() -> Exit {
    let problem = "its container ended while its runtime was down, so its exit status is unknown";
    Exit { failure: Some((FailureReason::RuntimeDown.into(), problem.into())), ..Exit::unknown() }
}
