//! Garbage collection of ended tasks under disk pressure: their containers and processes keep their files and their
//! output until the managers delete the task, which is several attempts later. Only the last ended task of each slot is
//! kept.
//!
//! Garbage collection of images: removes images that no task has used for a while, earlier if the disk is under
//! pressure.
//!
//! The runtime knows which images may be removed and what counts as use; this module decides when.

use std::collections::BTreeMap;
use std::time::Duration;

use goat_core::model::node::RUNTIME_DOWN;
use goat_core::model::{Inventory, TaskId};
use goat_system::clock;
use tokio::sync::watch;
use tracing::{info, warn};

use super::inventory::DISK_PRESSURE;
use crate::runtime::{Error, ObservedState, ObservedTask, Runtime, Runtimes};

const TASK_INTERVAL: Duration = Duration::from_secs(10);
/// Time since the end of a task after which its files are removed. Before that, its actor may still need its container:
/// to look up how it ended, and to seal it.
const ENDED_FOR: Duration = Duration::from_secs(60);

const IMAGE_INTERVAL: Duration = Duration::from_secs(60);
const PRESSURE_INTERVAL: Duration = Duration::from_secs(10);
/// Unused time after which an image is removed under pressure. Not zero, since a task has its image before it gets a
/// start slot.
const PRESSURE_UNUSED_FOR: Duration = Duration::from_secs(30);

/// Runs until the inventory ends.
pub async fn remove_ended_tasks(runtimes: Runtimes, mut inventory: watch::Receiver<Inventory>) {
    let is_needed = |inventory: &Inventory| {
        inventory.conditions.contains(DISK_PRESSURE) && !inventory.conditions.contains(RUNTIME_DOWN)
    };
    while inventory.wait_for(is_needed).await.is_ok() {
        for runtime in runtimes.iter() {
            if let Err(error) = remove_superseded(&**runtime, ENDED_FOR).await {
                warn!(driver = ?runtime.driver(), %error, "the files of ended tasks could not be removed");
            }
        }
        tokio::time::sleep(TASK_INTERVAL).await;
    }
}

/// Removes what is left of tasks that ended at least `ended_for` ago, if a later task of their slot has ended too.
/// Returns these tasks.
pub async fn remove_superseded(runtime: &dyn Runtime, ended_for: Duration) -> Result<Vec<TaskId>, Error> {
    let mut removed = Vec::new();
    for ObservedTask { meta, .. } in superseded(runtime.list().await?) {
        // A listing does not contain the time, and may contain a copy of the task's container.
        let Some(ObservedTask { state: ObservedState::Ended(Some(exit)), .. }) = runtime.inspect(&meta).await? else {
            continue;
        };
        if u128::from(clock::now_ms().saturating_sub(exit.at_ms)) < ended_for.as_millis() {
            continue;
        }
        runtime.remove(&meta).await?;
        info!(
            task_id = %meta.task,
            service = meta.service,
            "removed the files and the output of an ended task, since the disk is almost full"
        );
        removed.push(meta.task);
    }
    Ok(removed)
}

/// The ended tasks whose slot has a later ended task.
fn superseded(observed: Vec<ObservedTask>) -> Vec<ObservedTask> {
    let slot = |found: &ObservedTask| (found.meta.service_id, found.meta.slot);
    let mut ended = observed;
    ended.retain(|found| matches!(found.state, ObservedState::Ended(_)));
    let mut last = BTreeMap::new();
    for found in &ended {
        let token = last.entry(slot(found)).or_insert(found.meta.fencing_token);
        *token = found.meta.fencing_token.max(*token);
    }
    ended.retain(|found| found.meta.fencing_token < last[&slot(found)]);
    ended
}

/// Runs until the inventory ends. `unused_for` is the unused time after which an image is removed.
pub async fn prune_images(runtimes: Runtimes, unused_for: Duration, mut inventory: watch::Receiver<Inventory>) {
    let has = |inventory: &Inventory, condition: &str| inventory.conditions.contains(condition);
    loop {
        let (is_under_pressure, is_down) = {
            let inventory = inventory.borrow();
            (has(&inventory, DISK_PRESSURE), has(&inventory, RUNTIME_DOWN))
        };
        let (interval, unused_for) = if is_under_pressure {
            (PRESSURE_INTERVAL, unused_for.min(PRESSURE_UNUSED_FOR))
        } else {
            (IMAGE_INTERVAL, unused_for)
        };
        if !is_down {
            prune(&runtimes, unused_for).await;
        }
        // Reacts immediately when pressure begins, but only after the interval while it lasts.
        let pressure_began = inventory.wait_for(|inventory| has(inventory, DISK_PRESSURE) && !is_under_pressure);
        if let Ok(Err(_)) = tokio::time::timeout(interval, pressure_began).await {
            return;
        }
    }
}

async fn prune(runtimes: &Runtimes, unused_for: Duration) {
    for runtime in runtimes.iter() {
        if let Err(error) = runtime.prune_images(unused_for).await {
            warn!(driver = ?runtime.driver(), %error, "images could not be pruned");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::TaskMeta;
    use crate::task::samples::meta;

    #[test]
    fn the_last_ended_task_of_each_slot_is_kept() {
        let found = |task, slot, fencing_token, state| ObservedTask {
            meta: TaskMeta { slot, fencing_token, ..meta(task) },
            container_id: String::new(),
            state,
        };
        let ended = || ObservedState::Ended(None);
        let running = ObservedState::Running { started_at_ms: 1, is_paused: false };
        let observed = vec![
            found(1, 1, 1, ended()),
            found(2, 1, 3, ended()),
            found(3, 1, 2, ended()),
            found(4, 1, 4, running),
            found(5, 2, 1, ended()),
        ];
        let tasks: Vec<_> = superseded(observed).into_iter().map(|found| found.meta.task).collect();
        assert_eq!(tasks, [TaskId::from_bits(1), TaskId::from_bits(3)]);
    }
}
