//! Rules for the runs of jobs, judged by the records that their tasks wrote:
//!
//! - A run is complete only if each of its replicas has done all its work.
//! - A replica that has completed does not run again in that run.
//! - With `--restart no`, a replica that has started runs again only if a user's command stopped it.
//! - A scheduled time has at most one run.

use std::collections::{BTreeMap, BTreeSet};

use goat_proto::v1;

/// The work of one run.
#[derive(Debug, Clone, Copy)]
pub struct Work {
    pub job: &'static str,
    pub replicas: usize,
    pub may_restart: bool,
}

/// Checks the newest run that had tasks; those of earlier runs may be deleted. `writers`: see [`super::data::writers`].
pub fn check(work: Work, runs: &[v1::Run], tasks: &[v1::Task], writers: &BTreeMap<&str, bool>) -> Vec<String> {
    let job = work.job;
    let mut times = BTreeSet::new();
    let repeated = runs.iter().filter_map(|run| run.due_at_ms).filter(|due_ms| !times.insert(*due_ms));
    let mut violations: Vec<_> = repeated.map(|due_ms| format!("{job} has two runs for the time {due_ms}")).collect();
    let Some(run) = runs.iter().rfind(|run| !["skipped", "missed"].contains(&run.state.as_str())) else {
        return violations;
    };
    let own = || tasks.iter().filter(|task| task.service == job && task.run == run.number);
    let done: BTreeSet<u32> =
        own().filter(|task| writers.get(task.id.as_str()) == Some(&true)).map(|task| task.slot).collect();
    if run.state == "complete" && done.len() < work.replicas {
        let share = format!("{} of {}", done.len(), work.replicas);
        violations.push(format!("run {} of {job} is complete, but {share} replicas did their work", run.number));
    }
    let started = || own().filter(|task| writers.contains_key(task.id.as_str()));
    for task in started().filter(|task| task.state == "complete" || (!work.may_restart && task.desired == "running")) {
        if let Some(next) = started().find(|next| next.slot == task.slot && next.attempt > task.attempt) {
            let replica = format!("{job}.{} of run {}", task.slot, run.number);
            violations.push(format!("{replica} ran again as {} after {} was {}", next.id, task.id, task.state));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Work = Work { job: "batch", replicas: 1, may_restart: true };

    fn run(state: &str, due_at_ms: Option<u64>) -> v1::Run {
        v1::Run { number: 1, state: state.into(), due_at_ms, ..Default::default() }
    }

    fn task(id: &str, attempt: u32, state: &str) -> v1::Task {
        let task = v1::Task { service: "batch".into(), slot: 1, run: 1, attempt, ..Default::default() };
        v1::Task { id: id.into(), state: state.into(), desired: "running".into(), ..task }
    }

    #[test]
    fn a_complete_run_has_done_its_work() {
        let tasks = [task("a", 1, "complete")];
        assert!(check(WORK, &[run("complete", None)], &tasks, &[("a", true)].into()).is_empty());
        assert!(check(WORK, &[run("failed", None)], &[], &BTreeMap::new()).is_empty());
        let nowhere = ["run 1 of batch is complete, but 0 of 1 replicas did their work"];
        assert_eq!(check(WORK, &[run("complete", None)], &[], &BTreeMap::new()), nowhere);
        assert_eq!(check(WORK, &[run("complete", None)], &tasks, &[("a", false)].into()), nowhere);
    }

    #[test]
    fn a_replica_runs_again_only_as_its_policy_allows() {
        let count = |work, first| {
            let tasks = [task("a", 1, first), task("b", 2, "complete")];
            check(work, &[run("complete", None)], &tasks, &[("a", true), ("b", true)].into()).len()
        };
        assert_eq!(count(WORK, "lost"), 0);
        assert_eq!(count(WORK, "complete"), 1);
        assert_eq!(count(Work { may_restart: false, ..WORK }, "lost"), 1);
    }

    #[test]
    fn a_scheduled_time_has_one_run() {
        let runs = [run("failed", Some(60_000)), run("failed", Some(60_000))];
        assert_eq!(check(WORK, &runs, &[], &BTreeMap::new()), ["batch has two runs for the time 60000"]);
    }
}
