//! Compares the restart attempts that managers report with the tasks that Docker has run.

use std::collections::{BTreeMap, BTreeSet};

use goat_proto::v1;
use goat_testcluster::observe::witness::TaskRun;

use super::super::services::{CRASH_CODE, CRASH_RESTARTS, CRASHING, SINGLE, STABLE, STOP};

/// Checks that no slot has run more tasks than it had attempts. `tasks`: all tasks that managers still store.
pub fn check(tasks: &[v1::Task], task_runs: &[TaskRun]) -> Vec<String> {
    let mut violations = Vec::new();
    let mut ran: BTreeMap<(&str, u32), BTreeSet<&str>> = BTreeMap::new();
    // Slots of the other services may be replaced, and then start again at their first attempt.
    for task_run in task_runs.iter().filter(|task_run| [STABLE, STOP, SINGLE].contains(&task_run.service.as_str())) {
        ran.entry((&task_run.service, task_run.slot)).or_default().insert(&task_run.task);
    }
    for ((service, slot), ran) in ran {
        let of_slot = tasks.iter().filter(|task| task.service == service && task.slot == slot);
        let Some(newest) = of_slot.map(|task| task.attempt).max() else { continue };
        if ran.len() > newest as usize {
            violations.push(format!("{service}.{slot} ran {} tasks, but had only {newest} attempts", ran.len()));
        }
    }
    violations
}

/// Checks that the service that fails at its start used exactly the attempts that it was allowed. `tasks`: all its
/// tasks.
pub fn check_crash_loop(tasks: &[v1::Task]) -> Vec<String> {
    let has_crashed = |task: &&v1::Task| task.state == "failed" && task.exit_code == Some(CRASH_CODE);
    let failed = tasks.iter().filter(has_crashed).count();
    let mut violations = Vec::new();
    if failed > CRASH_RESTARTS as usize + 1 {
        violations.push(format!(
            "{CRASHING} failed {failed} times by itself, but may only be restarted {CRASH_RESTARTS} times"
        ));
    }
    let newest = tasks.iter().map(|task| task.attempt).max().unwrap_or(0);
    if newest < CRASH_RESTARTS + 1 {
        violations
            .push(format!("{CRASHING} stopped after {newest} attempts, but may be restarted {CRASH_RESTARTS} times"));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(service: &str, id: &str, attempt: u32) -> v1::Task {
        let (service, id) = (service.to_owned(), id.to_owned());
        v1::Task { service, id, slot: 1, attempt, state: "failed".into(), exit_code: Some(3), ..v1::Task::default() }
    }

    fn task_run(service: &str, task: &str) -> TaskRun {
        let (service, task, node) = (service.to_owned(), task.to_owned(), "w1".to_owned());
        TaskRun { service, slot: 1, node, task, from_ms: 1, until_ms: Some(2) }
    }

    #[test]
    fn a_slot_runs_no_more_tasks_than_it_has_attempts() {
        let task_runs = [task_run("stop", "a"), task_run("stop", "b"), task_run("stop", "b")];
        assert_eq!(check(&[task("stop", "b", 2)], &task_runs), Vec::<String>::new());
        assert_eq!(check(&[task("stop", "b", 1)], &task_runs), ["stop.1 ran 2 tasks, but had only 1 attempts"]);
        assert_eq!(
            check(&[task("changing", "b", 1)], &[task_run("changing", "a"), task_run("changing", "b")]),
            Vec::<String>::new()
        );
    }

    #[test]
    fn a_failing_service_uses_exactly_its_allowed_attempts() {
        let tasks = |count: u32| (1..=count).map(|nth| task(CRASHING, &nth.to_string(), nth)).collect::<Vec<_>>();
        assert!(check_crash_loop(&tasks(CRASH_RESTARTS + 1)).is_empty());
        assert_eq!(check_crash_loop(&tasks(CRASH_RESTARTS)).len(), 1);
        assert_eq!(check_crash_loop(&tasks(CRASH_RESTARTS + 2)).len(), 1);
        // The first task was lost with its worker and did not fail by itself.
        let mut lost = tasks(CRASH_RESTARTS + 2);
        (lost[0].state, lost[0].exit_code) = ("lost".into(), None);
        assert!(check_crash_loop(&lost).is_empty());
    }
}
