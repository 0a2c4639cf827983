//! The runs of the deployer's jobs, compared with the work that machines have done:
//!
//! - A run is complete only if each of its replicas has done all its work.
//! - A replica that has completed does not run again in that run, nor does one that has started under `restart: no`,
//!   unless a user's command stopped it.
//! - A scheduled time has at most one run.

use std::collections::BTreeSet;

use goat_proto::v1;

use super::catalogue::Deployment;
use super::{Deployer, call, pause, request_id};

/// A task of a run that has started on a machine.
#[derive(Debug)]
struct Execution {
    task: v1::Task,
    is_done: bool,
}

impl Deployer {
    pub(super) async fn start_run(&self, job: &str) {
        let request = v1::StartRunRequest { request_id: request_id(), reference: job.into(), ..Default::default() };
        // Refused while a scheduled run is in progress.
        let _ = call!(self, start_run, request);
    }

    /// Waits until no run is in progress. Checks the newest one that had tasks; those of earlier runs may be deleted.
    pub(super) async fn check_runs(&self, deployment: &Deployment) {
        let spec = &deployment.spec;
        let runs = loop {
            let request = v1::ListRunsRequest { reference: spec.name.clone(), ..Default::default() };
            let runs = self.require(call!(self, list_runs, request)).runs;
            if runs.iter().all(|run| run.state != "running") {
                break runs;
            }
            pause().await;
        };
        let mut times = BTreeSet::new();
        if let Some(due_ms) = runs.iter().filter_map(|run| run.due_at_ms).find(|due_ms| !times.insert(*due_ms)) {
            self.violation(format_args!("{} has two runs for the time {due_ms}", spec.name));
        }
        let Some(run) = runs.iter().rfind(|run| !["skipped", "missed"].contains(&run.state.as_str())) else { return };
        let request = v1::ListTasksRequest { service: spec.name.clone(), all: true, ..Default::default() };
        let tasks = self.require(call!(self, list_tasks, request)).tasks;
        let execution = |task: v1::Task| {
            let id = task.id.parse().ok().filter(|id| self.machines.has_started(*id, &spec.image))?;
            Some(Execution { task, is_done: self.machines.has_completed(id) })
        };
        let executions: Vec<_> =
            tasks.into_iter().filter(|task| task.run == run.number).filter_map(execution).collect();
        if let Some(problem) = check_run(spec, run, &executions) {
            self.violation(format_args!("run {} of {} {problem}", run.number, spec.name));
        }
    }
}

fn check_run(spec: &v1::ServiceSpec, run: &v1::Run, executions: &[Execution]) -> Option<String> {
    let done: BTreeSet<_> = executions.iter().filter(|one| one.is_done).map(|one| one.task.slot).collect();
    let replicas = spec.replicas.max(1) as usize;
    if run.state == "complete" && done.len() < replicas {
        return Some(format!("is complete, but {} of {replicas} replicas did their work", done.len()));
    }
    let may_restart = spec.restart.as_ref().is_none_or(|restart| restart.condition != "no");
    let tasks = || executions.iter().map(|one| &one.task);
    let is_last = |task: &&v1::Task| task.state == "complete" || (!may_restart && task.desired == "running");
    let is_repeated = |task: &&v1::Task| tasks().any(|next| next.slot == task.slot && next.attempt > task.attempt);
    let task = tasks().filter(is_last).find(is_repeated)?;
    Some(format!("ran replica {} again after task {} was {}", task.slot, task.id, task.state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(restart: &str, states: &[&str]) -> Option<String> {
        let restart = Some(v1::RestartPolicy { condition: restart.into(), ..Default::default() });
        let execution = |(attempt, state): (u32, &&str)| Execution {
            task: v1::Task { attempt, state: (*state).into(), desired: "running".into(), ..Default::default() },
            is_done: *state == "complete",
        };
        let executions: Vec<_> = (1..).zip(states).map(execution).collect();
        let run = v1::Run { state: "complete".into(), ..Default::default() };
        check_run(&v1::ServiceSpec { restart, ..Default::default() }, &run, &executions)
    }

    #[test]
    fn a_complete_run_has_done_its_work_as_often_as_its_policy_allows() {
        assert_eq!(check("on-failure", &["lost", "complete"]), None);
        assert!(check("on-failure", &[]).is_some_and(|text| text.contains("0 of 1 replicas")));
        assert!(check("on-failure", &["complete", "complete"]).is_some_and(|text| text.contains("again")));
        assert!(check("no", &["lost", "complete"]).is_some_and(|text| text.contains("again")));
    }
}
