//! Compares the containers in listings and events of the runtimes with the tracked tasks, to detect missed exits and
//! manual changes. A container is identified by its id: a copy of a task's container has the same labels and is not the
//! task.
//!
//! | running container | action |
//! | --- | --- |
//! | of a task that has ended | stopped: the task has been replaced or is not wanted |
//! | a copy of a task's container | stopped: its labels say that GOAT started it, but GOAT did not |
//! | paused | after a while the task is stopped and counts as failed |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use goat_core::agent::plan::StopReason;
use goat_core::model::{Driver, TaskId};
use goat_system::backoff::Backoff;
use tracing::{info, warn};

use super::super::desired_action::DesiredAction;
use super::Reconciler;
use super::tracked::ActorHandle;
use crate::runtime::{ObservedState, ObservedTask, Runtime};
use crate::task::{Exit, TaskMeta};

/// Backups may pause a container for some seconds.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Between attempts to stop a container that must not run.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// If it still runs after these attempts, the next listing shows it.
const MAX_TRIES: u32 = 3;

pub(super) fn handle_exit(reconciler: &mut Reconciler, task: TaskId, container_id: Option<&str>, exit: Exit) {
    let Some(tracked) = reconciler.tracked.get(&task) else { return };
    let own_id = tracked.record.container_id.as_deref();
    if container_id.is_none_or(|id| own_id.is_none_or(|own_id| own_id == id)) {
        tracked.send_exit(exit);
    }
}

pub(super) fn detect_missed_exits(
    reconciler: &mut Reconciler,
    driver: Driver,
    requested_at: Instant,
    observed: &BTreeMap<TaskId, ObservedTask>,
) {
    let volume_data = reconciler.deps.runtimes.get(driver).and_then(|runtime| runtime.volume_data());
    for (task, tracked) in reconciler.tracked.iter_mut() {
        let Some(actor) = &mut tracked.actor else { continue };
        let ran_before = actor.running_since.is_some_and(|since| since < requested_at);
        if tracked.record.meta.driver != driver || !ran_before || actor.exit.borrow().is_some() {
            continue;
        }
        match observed.get(task).map(|observed| &observed.state) {
            Some(ObservedState::Running { is_paused, .. }) => {
                let is_for_backup = volume_data.is_some_and(|data| data.has_paused(*task));
                check_pause(actor, &tracked.record.meta, *is_paused && !is_for_backup, requested_at)
            }
            Some(ObservedState::Ended(exit)) => {
                // If the exit is unknown, the actor looks it up.
                let exit = exit.clone().unwrap_or_else(Exit::unknown);
                tracked.send_exit(exit);
            }
            Some(ObservedState::Created) | None => tracked.send_exit(container_lost()),
        }
    }
}

/// Handles the start of a container that has the task's labels.
pub(super) fn handle_container_start(reconciler: &mut Reconciler, task: TaskId, container_id: String) {
    // An unknown container is adopted or removed by the next listing.
    let Some(tracked) = reconciler.tracked.get(&task) else { return };
    let meta = tracked.record.meta.clone();
    if tracked.record.container_id.as_ref().is_some_and(|own_id| *own_id != container_id) {
        stop_copy(reconciler, meta, container_id);
    } else if tracked.ended_at.is_some() {
        stop_restarted(reconciler, meta, container_id);
    }
}

pub(super) fn stop_copy(reconciler: &Reconciler, meta: TaskMeta, container_id: String) {
    stop_container(
        reconciler,
        meta,
        container_id,
        "stopped a copy of a task's container: its labels mark it as started by GOAT; to run a copy, add --label \
         io.goat.node= to docker run",
    );
}

pub(super) fn stop_restarted(reconciler: &Reconciler, meta: TaskMeta, container_id: String) {
    stop_container(
        reconciler,
        meta,
        container_id,
        "stopped the container of an ended task, which was started again outside GOAT (docker start, docker \
         restart)",
    );
}

/// Stops a container; without a grace period if the task is leased, since it may run elsewhere by now.
fn stop_container(reconciler: &Reconciler, meta: TaskMeta, container_id: String, message: &'static str) {
    let Some(runtime) = reconciler.deps.runtimes.get(meta.driver).cloned() else { return };
    let is_leased = meta.on_disconnect.is_leased();
    let grace = Duration::from_millis(if is_leased { 0 } else { meta.stop_grace_ms });
    reconciler.deps.tasks.spawn("stop-container", async move {
        for _ in 0..MAX_TRIES {
            match runtime.stop_container(&container_id, grace).await {
                Ok(false) => return,
                Ok(true) => return warn!(task_id = %meta.task, service = meta.service, container_id, "{message}"),
                Err(error) => {
                    warn!(
                        task_id = %meta.task,
                        container_id,
                        %error,
                        "a container that must not run could not be stopped yet",
                    );
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    });
}

/// Removes a container that should not run, and in most cases never did.
pub(super) fn remove_stray(reconciler: &Reconciler, observed: ObservedTask) {
    let Some(runtime) = reconciler.deps.runtimes.get(observed.meta.driver).cloned() else {
        return;
    };
    info!(task_id = %observed.meta.task, container_id = observed.container_id, "removing a stray container");
    reconciler.deps.tasks.spawn("remove-stray", async move {
        if let Err(error) = runtime.remove(&observed.meta).await {
            warn!(task_id = %observed.meta.task, %error, "a stray container could not be removed yet");
        }
    });
}

/// The exit of a task whose container or process does not exist any more.
pub(super) fn container_lost() -> Exit {
    let problem = "its container or process is gone and was not removed by this worker";
    Exit { failure: Some(("container-lost".into(), problem.into())), ..Exit::unknown() }
}

fn check_pause(actor: &mut ActorHandle, meta: &TaskMeta, is_paused: bool, requested_at: Instant) {
    if !is_paused {
        actor.paused_since = None;
        return;
    }
    let since = *actor.paused_since.get_or_insert_with(|| {
        let limit_ms = MAX_PAUSE.as_millis() as u64;
        warn!(
            task_id = %meta.task,
            service = meta.service,
            limit_ms,
            "a task's container was paused outside GOAT (docker pause)",
        );
        requested_at
    });
    if requested_at.saturating_duration_since(since) >= MAX_PAUSE
        && *actor.desired_action.borrow() == DesiredAction::Run
    {
        actor
            .desired_action
            .send_replace(DesiredAction::Stop { reason: StopReason::Paused, grace_ms: meta.stop_grace_ms });
    }
}

const REMOVAL_BACKOFF: Backoff = Backoff::new(500, 30_000);

/// Retries until the removal succeeds.
pub(super) async fn remove_with_retries(runtime: &dyn Runtime, meta: &TaskMeta) {
    let mut backoff = REMOVAL_BACKOFF;
    while let Err(error) = runtime.remove(meta).await {
        warn!(task_id = %meta.task, %error, "what is left of a task could not be removed yet");
        backoff.wait().await;
    }
}
