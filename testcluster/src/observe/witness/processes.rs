//! Task runs of plain processes, sampled from the files that their supervisors write and from /proc.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use goat_system::clock::now_ms;
use goat_system::task_set::TaskSet;

use super::{Observations, TaskRun};
use crate::cluster::layout::Layout;
use crate::cluster::leftovers::{self, TaskFiles};
use crate::cluster::process::ProcessId;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Known instances: their process, and their exit time once it is known.
#[derive(Debug, Default)]
pub(super) struct KnownProcesses(HashMap<PathBuf, (ProcessId, Option<u64>)>);

pub(super) fn watch(layout: &Layout, observations: &Observations, tasks: &TaskSet) {
    let (layout, observations) = (layout.clone(), observations.clone());
    tasks.spawn("processes", async move {
        let mut known = KnownProcesses::default();
        loop {
            let (layout, observations) = (layout.clone(), observations.clone());
            let looked = tokio::task::spawn_blocking(move || {
                look(&layout, &observations, &mut known);
                known
            });
            match looked.await {
                Ok(back) => known = back,
                Err(_) => return,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
}

/// Inspects all tasks of all workers once.
pub(super) fn look(layout: &Layout, observations: &Observations, known: &mut KnownProcesses) {
    for worker in layout.all_workers() {
        for dir in leftovers::task_dirs(&layout.data_dir(worker)) {
            look_at(&worker.name(), dir, observations, known);
        }
    }
    // The directory of an ended task may be deleted before its end was noticed.
    known.0.retain(|dir, (process, until_ms)| {
        if dir.exists() {
            return true;
        }
        if until_ms.is_none() && !process.is_alive() {
            observations.end(&dir.display().to_string(), now_ms());
        }
        process.is_alive()
    });
}

fn look_at(node: &str, dir: PathBuf, observations: &Observations, known: &mut KnownProcesses) {
    let instance = dir.display().to_string();
    let now_ms = now_ms();
    match known.0.get_mut(&dir) {
        Some((_, Some(_))) => {}
        Some((process, until_ms @ None)) => {
            if process.is_alive() {
                return;
            }
            // The supervisor's exit time is exact but may be written later. The current time is never too early.
            observations.end(&instance, now_ms);
            if let Some(TaskFiles { exit_ms: Some(exit_ms), .. }) = leftovers::read_task_files(&dir) {
                observations.date_end(&instance, exit_ms);
                *until_ms = Some(exit_ms);
            }
        }
        None => {
            let Some(found) = leftovers::read_task_files(&dir) else { return };
            let until_ms = match (found.exit_ms, found.process.is_alive()) {
                (Some(exit_ms), _) => Some(exit_ms),
                (None, true) => None,
                // No exit time was recorded. The end of an instance that is older than this witness is irrelevant.
                (None, false) if found.started_ms < observations.since_ms => Some(found.started_ms),
                (None, false) => Some(now_ms),
            };
            let task_run = TaskRun {
                service: found.service,
                slot: found.slot,
                node: node.to_owned(),
                task: found.task,
                from_ms: found.started_ms,
                until_ms,
            };
            observations.note(&instance, task_run);
            known.0.insert(dir, (found.process, found.exit_ms));
        }
    }
}
