//! The independent witness: records when each task instance of each slot was running, as reported by the runtimes
//! themselves.
//!
//! ```text
//! Docker   each daemon's start and die events, and `inspect` at the beginning, at the end and after each gap ─┐
//! process  files written by the task supervisors, and /proc, sampled                                           ├► task runs
//! managers are never asked                                                                                    ─┘
//! ```
//! It errs on the safe side: if the end of an instance was missed, it uses the time at which the end was noticed.

mod containers;
mod excess;
mod processes;
mod task_run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use goat_system::clock::now_ms;
use goat_system::task_set::TaskSet;
use tokio::sync::watch;

use crate::Error;
use crate::cluster::layout::{Layout, RuntimeKind};

pub use excess::{Excess, excesses};
pub use task_run::{Overlap, TaskRun, ended_ms, overlaps, refilled_ms};

const STOP_GRACE: Duration = Duration::from_secs(2);
/// Start times of a container that differ by less belong to the same start. The time of an event is slightly later than
/// the time that `inspect` returns.
const SAME_START_MS: u64 = 500;

/// All task runs so far, by the runtime's name of the instance.
#[derive(Debug, Default, Clone)]
struct RunLog {
    task_runs: BTreeMap<String, TaskRun>,
}

impl RunLog {
    /// Merges new information about an instance. Of two end times the earlier one counts, since neither can be too
    /// early.
    fn note(&mut self, instance: &str, task_run: TaskRun) -> bool {
        match self.task_runs.get_mut(instance) {
            None => {
                self.task_runs.insert(instance.to_owned(), task_run);
                true
            }
            Some(known) => {
                let until_ms = known.until_ms.into_iter().chain(task_run.until_ms).min();
                let from_ms = known.from_ms.min(task_run.from_ms);
                let is_news = (from_ms, until_ms) != (known.from_ms, known.until_ms);
                (known.from_ms, known.until_ms) = (from_ms, until_ms);
                is_news
            }
        }
    }

    /// Merges new information about a container. A user may start the same container again, which is another run.
    fn note_container(&mut self, container: &str, run: TaskRun) -> bool {
        let Some(latest) = self.task_runs.get_mut(container) else { return self.note(container, run) };
        if run.from_ms > latest.from_ms + SAME_START_MS {
            let until_ms = latest.until_ms.map_or(run.from_ms, |until_ms| until_ms.min(run.from_ms));
            let earlier = TaskRun { until_ms: Some(until_ms), ..std::mem::replace(latest, run) };
            self.task_runs.insert(earlier_key(container, earlier.from_ms), earlier);
            return true;
        }
        // Information about an earlier run may arrive late.
        let is_earlier = run.from_ms + SAME_START_MS < latest.from_ms;
        !is_earlier && self.note(container, run)
    }

    /// Records the exact time of an end, since the time known so far may be too late. If the container was started
    /// again in the meantime, this is the end of an earlier run.
    fn date_end(&mut self, instance: &str, at_ms: u64) -> bool {
        let earlier = earlier_key(instance, "");
        let runs = self.task_runs.iter_mut().filter(|(key, _)| *key == instance || key.starts_with(&earlier));
        let mut runs: Vec<_> = runs.map(|(_, run)| run).collect();
        runs.sort_by_key(|run| run.from_ms);
        let nth = runs.partition_point(|run| run.from_ms <= at_ms).saturating_sub(1);
        let Some(run) = runs.into_iter().nth(nth) else { return false };
        let at_ms = at_ms.max(run.from_ms);
        let is_late = run.until_ms.is_none_or(|until_ms| until_ms > at_ms);
        if is_late {
            run.until_ms = Some(at_ms);
        }
        is_late
    }

    fn end(&mut self, instance: &str, at_ms: u64) -> bool {
        let alive = self.task_runs.get_mut(instance).filter(|task_run| task_run.is_alive());
        alive.is_some_and(|task_run| {
            task_run.until_ms = Some(at_ms.max(task_run.from_ms));
            true
        })
    }
}

/// The key of an earlier run of a container. The latest run has the container's id as its key.
fn earlier_key(container: &str, from_ms: impl std::fmt::Display) -> String {
    format!("{container} from {from_ms}")
}

/// The shared record that the watchers of the runtimes write to. Clones share it.
#[derive(Debug, Clone)]
struct Observations {
    run_log: Arc<watch::Sender<RunLog>>,
    since_ms: u64,
}

impl Observations {
    fn note(&self, instance: &str, task_run: TaskRun) {
        // Ignore instances that ended before this witness started.
        if task_run.until_ms.is_none_or(|until| until > self.since_ms) {
            self.run_log.send_if_modified(|run_log| run_log.note(instance, task_run));
        }
    }

    fn note_container(&self, container: &str, run: TaskRun) {
        if run.until_ms.is_none_or(|until| until > self.since_ms) {
            self.run_log.send_if_modified(|run_log| run_log.note_container(container, run));
        }
    }

    fn end(&self, instance: &str, at_ms: u64) {
        self.run_log.send_if_modified(|run_log| run_log.end(instance, at_ms));
    }

    /// Records the exact time of an end. The time known so far may be too late.
    fn date_end(&self, instance: &str, at_ms: u64) {
        self.run_log.send_if_modified(|run_log| run_log.date_end(instance, at_ms));
    }

    /// Returns the instances on the node that have not ended.
    fn alive_on(&self, node: &str) -> Vec<String> {
        let run_log = self.run_log.borrow();
        let alive = run_log.task_runs.iter().filter(|(_, task_run)| task_run.is_alive() && task_run.node == node);
        alive.map(|(instance, _)| instance.clone()).collect()
    }
}

/// Observes a cluster's runtimes until it is stopped.
#[derive(Debug)]
pub struct Witness {
    observations: Observations,
    layout: Layout,
    containers: containers::Processes,
    tasks: TaskSet,
}

impl Witness {
    /// Starts to observe. Instances that are already running are known when this method returns.
    pub async fn start(layout: &Layout) -> Result<Self, Error> {
        let observations = Observations { run_log: Arc::default(), since_ms: now_ms() };
        let (containers, tasks) = (containers::Processes::default(), TaskSet::new("witness"));
        let witness = Self { observations, layout: layout.clone(), containers, tasks };
        witness.look().await?;
        match layout.runtime {
            RuntimeKind::Docker => {
                containers::watch(layout, &witness.observations, &witness.containers, &witness.tasks)?
            }
            RuntimeKind::Process => processes::watch(layout, &witness.observations, &witness.tasks),
        }
        Ok(witness)
    }

    /// Inspects all instances once, in addition to the events.
    async fn look(&self) -> Result<(), Error> {
        match self.layout.runtime {
            RuntimeKind::Docker => containers::look(&self.layout, &self.observations, &self.containers).await,
            RuntimeKind::Process => {
                processes::look(&self.layout, &self.observations, &mut processes::KnownProcesses::default());
                Ok(())
            }
        }
    }

    /// All task runs so far.
    pub fn task_runs(&self) -> Vec<TaskRun> {
        self.observations.run_log.borrow().task_runs.values().cloned().collect()
    }

    /// Waits until `ask` returns a value for the current task runs. Returns `None` on timeout.
    pub async fn until<T>(&self, within: Duration, ask: impl Fn(&[TaskRun]) -> Option<T>) -> Option<T> {
        let mut changes = self.observations.run_log.subscribe();
        let answered = async {
            loop {
                let task_runs: Vec<_> = changes.borrow_and_update().task_runs.values().cloned().collect();
                if let Some(answer) = ask(&task_runs) {
                    return Some(answer);
                }
                changes.changed().await.ok()?;
            }
        };
        tokio::time::timeout(within, answered).await.ok().flatten()
    }

    /// Inspects all instances once more, stops, and returns all task runs.
    pub async fn finish(self) -> Result<Vec<TaskRun>, Error> {
        let looked = self.look().await;
        self.stop().await;
        looked.map(|()| self.task_runs())
    }

    /// Stops without a final inspection.
    pub async fn stop(&self) {
        self.tasks.stop(STOP_GRACE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task_run(from_ms: u64, until_ms: Option<u64>) -> TaskRun {
        TaskRun { service: "web".into(), slot: 1, node: "w1".into(), task: "t".into(), from_ms, until_ms }
    }

    #[test]
    fn reports_about_one_instance_are_merged_into_one_run() {
        let mut run_log = RunLog::default();
        assert!(run_log.note("c", task_run(10, None)));
        assert!(!run_log.note("c", task_run(10, None)), "nothing has changed");
        assert!(run_log.note("c", task_run(8, None)));
        assert!(run_log.end("c", 30));
        assert!(!run_log.end("c", 40));
        assert!(run_log.note("c", task_run(9, Some(25))));
        assert_eq!(run_log.task_runs["c"], task_run(8, Some(25)));
        assert!(!run_log.end("unknown", 1));
    }

    #[test]
    fn each_start_of_a_container_is_a_separate_run() {
        let mut run_log = RunLog::default();
        assert!(run_log.note_container("c", task_run(1_000, None)));
        assert!(!run_log.note_container("c", task_run(1_100, None)), "an event of the same start");
        assert!(run_log.end("c", 5_000));
        assert!(run_log.note_container("c", task_run(6_000, None)));
        assert!(!run_log.note_container("c", task_run(1_000, Some(5_000))), "late information about the first run");
        assert!(run_log.note_container("c", task_run(9_000, None)), "the end of the second run was missed");
        assert!(run_log.date_end("c", 8_000), "and is reported later");
        let mut runs: Vec<_> = run_log.task_runs.into_values().collect();
        runs.sort_by_key(|run| run.from_ms);
        assert_eq!(runs, [task_run(1_000, Some(5_000)), task_run(6_000, Some(8_000)), task_run(9_000, None)]);
    }
}
