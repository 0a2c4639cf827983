//! Decides what an agent does with the tasks that the previous agent left, from the journal and the runtimes' listings.
//! Pure.
//!
//! | journal | container | result |
//! | --- | --- | --- |
//! | ended | any but running | the task has ended; its container is kept for its logs |
//! | ended | running | the task has ended; its container was restarted from outside GOAT and is stopped |
//! | running | running | the running task is adopted |
//! | started, or no entry | running | the task is adopted; with a health check it counts as not ready yet |
//! | running, started, or no entry | ended | the task has ended, with the container's exit |
//! | running, or started | none | the task has failed: it ran, and may not run again |
//! | no entry | never started | the container is removed; the task is started when it is assigned |

use std::collections::BTreeMap;

use goat_core::model::{Driver, FailureReason, TaskId};

use crate::runtime::{ObservedState, ObservedTask};
use crate::task::{Exit, TaskRecord};

/// The action for a task that a previous agent left.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "values exist only while the agent starts")]
pub enum Adoption {
    /// None: the task has ended, and the journal contains its end.
    KeepEnded(TaskRecord),
    /// The task has ended according to the journal, and its container was started again: stop the container.
    StopRestarted(TaskRecord, ObservedTask),
    /// The task runs, or may run: supervise it.
    Supervise(TaskRecord),
    /// The task has ended, which is not in the journal yet: record it. An exit of `None` has to be looked up.
    RecordExit(TaskRecord, Option<Exit>),
    /// The task ran and is gone: record that it failed.
    RecordLost(TaskRecord),
    /// Remove a container that never ran.
    RemoveUnstarted(ObservedTask),
    /// Stop a running copy of a task's container.
    StopCopy(ObservedTask),
}

/// Decides for all tasks. `observed` is the listing of all runtimes, or `None` if one did not answer: then the journal
/// is trusted until the next listing.
pub fn adopt(journal: Vec<TaskRecord>, observed: Option<Vec<ObservedTask>>) -> Vec<Adoption> {
    let is_listed = observed.is_some();
    let container_ids = journal.iter().map(|record| (record.meta.task, record.container_id.clone())).collect();
    let (mut observed, copies) = separate_copies(observed.unwrap_or_default(), &container_ids);
    let mut adoptions: Vec<_> = copies.into_iter().map(Adoption::StopCopy).collect();
    for record in journal {
        let container = observed.remove(&record.meta.task);
        adoptions.push(match container {
            Some(container) if record.state.is_terminal() && container.is_running() => {
                Adoption::StopRestarted(record, container)
            }
            _ if record.state.is_terminal() => Adoption::KeepEnded(record),
            Some(container) => adopt_observed(container, Some(record)),
            None if is_listed => Adoption::RecordLost(record),
            None => Adoption::Supervise(record),
        });
    }
    adoptions.extend(observed.into_values().map(|container| adopt_observed(container, None)));
    adoptions
}

/// Separates each task's own container from running copies of it: a copy made with `docker commit` and `docker run` has
/// the same labels. `container_ids` holds the container of each known task, if it has one. For an unknown task the
/// oldest container, which is listed first, is its own.
pub(super) fn separate_copies(
    observed: Vec<ObservedTask>,
    container_ids: &BTreeMap<TaskId, Option<String>>,
) -> (BTreeMap<TaskId, ObservedTask>, Vec<ObservedTask>) {
    let (mut own, mut copies) = (BTreeMap::new(), Vec::new());
    for observed in observed {
        let known = container_ids.get(&observed.meta.task).and_then(Option::as_ref);
        let has_own_id = observed.meta.driver == Driver::Process || known.is_none_or(|id| *id == observed.container_id);
        let is_own = has_own_id && !own.contains_key(&observed.meta.task);
        if is_own {
            own.insert(observed.meta.task, observed);
        } else if observed.is_running() {
            copies.push(observed);
        }
    }
    (own, copies)
}

/// The exit of a task that ended in a reboot. A reboot ends tasks, mostly with exit code 0, which is neither a success
/// nor a failure of the task.
pub(super) fn exit_after_reboot(record: &TaskRecord, exit: Exit) -> Exit {
    if !record.is_from_another_boot() {
        return exit;
    }
    let problem = "it ended when the machine was rebooted";
    Exit { failure: Some((FailureReason::RuntimeDown.into(), problem.into())), ..exit }
}

fn adopt_observed(container: ObservedTask, record: Option<TaskRecord>) -> Adoption {
    let mut record = record.unwrap_or_else(|| TaskRecord::new(container.meta.clone(), 0));
    match container.state {
        ObservedState::Created if !record.was_started() => Adoption::RemoveUnstarted(container),
        // The task's container was replaced, not by this worker, with one that never ran.
        ObservedState::Created => Adoption::RecordLost(record),
        ObservedState::Running { started_at_ms, .. } => {
            record.mark_started(container.container_id, started_at_ms);
            Adoption::Supervise(record)
        }
        ObservedState::Ended(exit) => {
            record.container_id.get_or_insert(container.container_id);
            Adoption::RecordExit(record, exit)
        }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::TaskState;

    use super::*;
    use crate::task::TaskMeta;
    use crate::task::samples::{health_check, meta};

    const RUNNING: ObservedState = ObservedState::Running { started_at_ms: 9, is_paused: false };

    fn record(task: u64, state: TaskState) -> TaskRecord {
        TaskRecord { state, ..TaskRecord::new(meta(task), 1) }
    }

    fn observed(task: u64, state: ObservedState) -> ObservedTask {
        ObservedTask { meta: meta(task), container_id: "c".into(), state }
    }

    fn adopt_text(journal: Vec<TaskRecord>, observed: Option<Vec<ObservedTask>>) -> String {
        let words = adopt(journal, observed).into_iter().map(|adoption| match adoption {
            Adoption::KeepEnded(record) => format!("ended {}", record.state.as_str()),
            Adoption::StopRestarted(record, _) => format!("ended {} and restarted", record.state.as_str()),
            Adoption::StopCopy(observed) => format!("copy {}", observed.container_id),
            Adoption::Supervise(record) => format!("watch {}", record.state.as_str()),
            Adoption::RecordExit(_, exit) => format!("end {:?}", exit.and_then(|exit| exit.code)),
            Adoption::RecordLost(_) => "vanished".into(),
            Adoption::RemoveUnstarted(_) => "remove".into(),
        });
        words.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn an_ended_task_stays_ended_whatever_its_container_does() {
        for container in [None, Some(vec![]), Some(vec![observed(1, ObservedState::Ended(None))])] {
            assert_eq!(adopt_text(vec![record(1, TaskState::Failed)], container), "ended failed");
        }
        let again = adopt_text(vec![record(1, TaskState::Failed)], Some(vec![observed(1, RUNNING)]));
        assert_eq!(again, "ended failed and restarted");
    }

    #[test]
    fn a_container_is_identified_by_its_id_and_an_unknown_task_has_the_oldest() {
        let container = |id: &str| ObservedTask { container_id: id.into(), ..observed(1, RUNNING) };
        let ended = ObservedTask { container_id: "c".into(), ..observed(1, ObservedState::Ended(None)) };
        let both = || Some(vec![container("a"), container("b"), ended.clone()]);
        let known = |id: &str| TaskRecord { container_id: Some(id.into()), ..record(1, TaskState::Running) };
        assert_eq!(adopt_text(vec![known("b")], both()), "copy a; watch running");
        assert_eq!(adopt_text(vec![], both()), "copy b; watch running");
        assert_eq!(adopt_text(vec![known("x")], both()), "copy a; copy b; vanished");
    }

    #[test]
    fn running_containers_are_adopted_with_or_without_a_journal() {
        let running = || Some(vec![observed(1, RUNNING)]);
        assert_eq!(adopt_text(vec![record(1, TaskState::Running)], running()), "watch running");
        assert_eq!(adopt_text(vec![], running()), "watch running");
    }

    #[test]
    fn a_task_with_a_health_check_is_adopted_as_ready_only_if_the_journal_says_so() {
        let probe = goat_core::model::HealthProbe::Tcp { port: 80 };
        let health = health_check(probe);
        let checked = TaskMeta { health: Some(health), ..meta(1) };
        let adopted = |journal: Vec<TaskRecord>| {
            let observed = ObservedTask { meta: checked.clone(), ..observed(1, RUNNING) };
            match adopt(journal, Some(vec![observed])).pop() {
                Some(Adoption::Supervise(record)) => (record.state, record.started_at_ms, record.container_id),
                other => panic!("{other:?}"),
            }
        };
        let expected = |state| (state, Some(9), Some("c".to_owned()));
        assert_eq!(adopted(vec![]), expected(TaskState::Starting));
        let mut record = TaskRecord::new(checked.clone(), 1);
        record.mark_started("c".into(), 9);
        assert_eq!(adopted(vec![record.clone()]), expected(TaskState::Starting));
        assert_eq!(
            adopt_text(vec![record.clone()], Some(vec![])),
            "vanished",
            "it was started, and is not started again"
        );
        assert_eq!(adopt_text(vec![record.clone()], None), "watch starting");
        record.state = TaskState::Running;
        assert_eq!(adopted(vec![record]), expected(TaskState::Running));
    }

    #[test]
    fn a_task_that_ran_never_runs_again() {
        let journal = || vec![record(1, TaskState::Running)];
        assert_eq!(adopt_text(journal(), Some(vec![])), "vanished");
        assert_eq!(adopt_text(journal(), Some(vec![observed(1, ObservedState::Created)])), "vanished");
        let exit = Exit { code: Some(3), ..Exit::default() };
        assert_eq!(adopt_text(journal(), Some(vec![observed(1, ObservedState::Ended(Some(exit)))])), "end Some(3)");
    }

    #[test]
    fn a_task_that_a_reboot_ended_is_not_complete() {
        let exit = Exit { code: Some(0), ..Exit::default() };
        let mut record = record(1, TaskState::Running);
        record.mark_started("c".into(), 1);
        assert_eq!(exit_after_reboot(&record, exit.clone()), exit, "it ended in this boot");
        record.boot_id = Some("another".into());
        let failure = exit_after_reboot(&record, exit.clone()).failure.expect("there is a reason");
        assert_eq!(failure.0, FailureReason::RuntimeDown.as_str(), "it runs again, whatever the restart policy");
        record.boot_id = None;
        assert_eq!(exit_after_reboot(&record, exit.clone()), exit, "an earlier version did not record the boot");
    }

    #[test]
    fn a_container_that_never_ran_is_removed() {
        assert_eq!(adopt_text(vec![], Some(vec![observed(1, ObservedState::Created)])), "remove");
    }

    #[test]
    fn without_a_listing_the_journal_is_trusted() {
        assert_eq!(adopt_text(vec![record(1, TaskState::Running)], None), "watch running");
    }
}
