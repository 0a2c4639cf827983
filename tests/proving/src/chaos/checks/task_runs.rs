//! Rules for task runs:
//!
//! - A slot of a `stop` service never has more than one running instance.
//! - The same holds for `stop-if-isolated`, except if links of several workers were disturbed at once: then the service
//!   gives no such guarantee.
//! - An instance of a `keep` service that nobody changes ends only if its worker's machine failed, if its Docker daemon
//!   ended together with its containers, if the worker was drained, or if another instance of the slot is running. It
//!   may also end if another instance was running recently and a fault delayed the order to stop. Another instance is
//!   started next to it only if its worker was disturbed.
//! - No task is started twice, except if a user started its container again.
//!
//! Overlaps are excused if this process was stalled for longer than fencing can tolerate: the machine's other programs
//! were stalled as well, and among them the watchdogs that stop tasks in time.

use std::collections::{BTreeMap, BTreeSet};

use goat_testcluster::drill::OnDisconnect;
use goat_testcluster::observe::witness::{TaskRun, overlaps};

use super::super::causes::{Cause, CauseKind};
use super::super::services::{self, STABLE};
use super::{Observations, STALLED, Verdict};

/// Remaining part of the time to kill a task (1.5 s): the watchdog starts 0.8 s after the end of a lease.
const MAX_STALL_MS: u64 = 500;
/// A lease, the leader's waiting time and a margin: a stall within this time may have kept an instance running for too
/// long.
pub(super) const LEASE_MS: u64 = 8_000;
/// Time after a fault in which its consequences may still appear.
pub(super) const AFTER_MS: u64 = 30_000;
/// Time after a manual action in which Docker may start the container again.
const RERUN_MS: u64 = 3_000;

/// Checks all task runs.
pub fn check(observations: &Observations, verdict: &mut Verdict) {
    let mut services: BTreeMap<&str, Vec<TaskRun>> = BTreeMap::new();
    for task_run in &observations.task_runs {
        services.entry(&task_run.service).or_default().push(task_run.clone());
    }
    for (service, task_runs) in &services {
        match services::on_disconnect(service) {
            Some(on_disconnect @ (OnDisconnect::Stop | OnDisconnect::Isolated)) => {
                check_single_instance(observations, on_disconnect, task_runs, verdict)
            }
            Some(OnDisconnect::Keep) if *service == STABLE => check_keep(observations, task_runs, verdict),
            _ => {}
        }
    }
    check_started_once(observations, verdict);
}

fn check_single_instance(
    observations: &Observations,
    on_disconnect: OnDisconnect,
    task_runs: &[TaskRun],
    verdict: &mut Verdict,
) {
    for overlap in overlaps(task_runs, observations.now_ms) {
        let span = (overlap.newer.from_ms.saturating_sub(LEASE_MS), overlap.newer.from_ms + overlap.ms);
        let text = format!("{on_disconnect}: {}", overlap.describe());
        if let Some(ms) = longest_stall(observations, span) {
            verdict.excused.push(format!("{text}; {STALLED} for {ms} ms"));
        } else if on_disconnect == OnDisconnect::Isolated && were_links_disturbed_together(observations, span) {
            verdict.excused.push(format!("{text}; links of several workers were disturbed"));
        } else {
            verdict.violations.push(text);
        }
    }
}

/// Returns the longest stall (ms) in the period if it was too long.
pub(super) fn longest_stall(observations: &Observations, (from_ms, to_ms): (u64, u64)) -> Option<u64> {
    let stalls = observations.stalls.iter().filter(|stall| stall.at_ms >= from_ms && stall.at_ms <= to_ms + stall.ms);
    stalls.map(|stall| stall.ms).max().filter(|ms| *ms >= MAX_STALL_MS)
}

/// Whether links of more than one worker were disturbed in the period.
fn were_links_disturbed_together(observations: &Observations, span: (u64, u64)) -> bool {
    let is_workers = |cause: &&Cause| cause.kind == CauseKind::Links && cause.member.starts_with('w');
    let causes = observations.causes.iter().filter(is_workers).filter(|cause| cause.affects(span, AFTER_MS));
    causes.map(|cause| &cause.member).collect::<BTreeSet<_>>().len() > 1
}

fn check_keep(observations: &Observations, task_runs: &[TaskRun], verdict: &mut Verdict) {
    let others = |task_run: &TaskRun, at_ms: u64| -> Vec<&TaskRun> {
        task_runs
            .iter()
            .filter(|other| other.slot == task_run.slot && *other != task_run && other.is_alive_at(at_ms))
            .collect()
    };
    for task_run in task_runs {
        if let Some(until_ms) = task_run.until_ms.filter(|until_ms| *until_ms >= observations.began_ms)
            && others(task_run, until_ms).is_empty()
            && !may_end_containers(observations, &task_run.node, until_ms)
            && !was_redundant(observations, task_runs, task_run, until_ms)
        {
            verdict.violations.push(format!("keep: {} ended without a cause", task_run.describe()));
        }
        if task_run.from_ms < observations.began_ms || is_manual_rerun(observations, task_run) {
            continue;
        }
        for other in others(task_run, task_run.from_ms) {
            if was_disturbed(observations, &other.node, task_run.from_ms) {
                continue;
            }
            let text = format!("keep: {} was started while {} was running", task_run.describe(), other.describe());
            match longest_stall(observations, (task_run.from_ms.saturating_sub(LEASE_MS), task_run.from_ms)) {
                Some(ms) => verdict.excused.push(format!("{text}; {STALLED} for {ms} ms")),
                None => verdict.violations.push(format!("{text}, although its worker was not disturbed")),
            }
        }
    }
}

/// Whether the worker had a fault that may end its containers.
fn may_end_containers(observations: &Observations, worker: &str, at_ms: u64) -> bool {
    let may_end = |cause: &&Cause| {
        matches!(
            cause.kind,
            CauseKind::Machine | CauseKind::DaemonAndContainers | CauseKind::Drain | CauseKind::ManualAction
        ) && cause.member == worker
    };
    observations.causes.iter().filter(may_end).any(|cause| cause.affects((at_ms, at_ms), AFTER_MS))
}

/// Whether another instance of the slot was running recently while the worker was disturbed.
fn was_redundant(observations: &Observations, task_runs: &[TaskRun], task_run: &TaskRun, at_ms: u64) -> bool {
    let span = (task_run.from_ms.max(at_ms.saturating_sub(AFTER_MS)), at_ms);
    let overlaps = |other: &TaskRun| other.from_ms <= span.1 && other.until_ms.is_none_or(|until_ms| until_ms > span.0);
    let mut others =
        task_runs.iter().filter(|other| other.slot == task_run.slot && *other != task_run && overlaps(other));
    was_disturbed(observations, &task_run.node, at_ms) && others.next().is_some()
}

/// Whether the worker had any fault that may make managers treat it as lost.
pub(super) fn was_disturbed(observations: &Observations, worker: &str, at_ms: u64) -> bool {
    let is_on_worker = |cause: &&Cause| cause.member == worker;
    observations.causes.iter().filter(is_on_worker).any(|cause| cause.affects((at_ms, at_ms), AFTER_MS))
}

/// Whether a user started the container of an earlier run again.
fn is_manual_rerun(observations: &Observations, run: &TaskRun) -> bool {
    let is_manual = |cause: &&Cause| cause.kind == CauseKind::ManualAction && cause.member == run.node;
    let mut actions = observations.causes.iter().filter(is_manual);
    let is_rerun = observations.task_runs.iter().any(|other| other.task == run.task && other.from_ms < run.from_ms);
    is_rerun && actions.any(|cause| cause.affects((run.from_ms, run.from_ms), RERUN_MS))
}

fn check_started_once(observations: &Observations, verdict: &mut Verdict) {
    let mut tasks: BTreeMap<&str, Vec<&TaskRun>> = BTreeMap::new();
    for task_run in observations.task_runs.iter().filter(|run| !is_manual_rerun(observations, run)) {
        tasks.entry(&task_run.task).or_default().push(task_run);
    }
    for (task, task_runs) in tasks.iter().filter(|(_, task_runs)| task_runs.len() > 1) {
        let starts: Vec<_> =
            task_runs.iter().map(|task_run| format!("{} from {}", task_run.describe(), task_run.from_ms)).collect();
        verdict.violations.push(format!("task {task} was started {} times: {}", task_runs.len(), starts.join(", ")));
    }
}

#[cfg(test)]
mod tests {
    use goat_testcluster::observe::stall_detector::Stall;

    use super::*;

    const BEGAN: u64 = 100_000;

    fn task_run(service: &str, node: &str, from_ms: u64, until_ms: Option<u64>) -> TaskRun {
        let until_ms = until_ms.map(|until_ms| BEGAN + until_ms);
        let (service, node, task) = (service.into(), node.into(), format!("t{from_ms}"));
        TaskRun { service, slot: 1, node, task, from_ms: BEGAN + from_ms, until_ms }
    }

    fn cause(kind: CauseKind, member: &str, from_ms: u64, until_ms: u64) -> Cause {
        Cause { kind, member: member.into(), from_ms: BEGAN + from_ms, until_ms: Some(BEGAN + until_ms) }
    }

    fn violations_and_excused(task_runs: &[TaskRun], causes: &[Cause], stalls: &[Stall]) -> (usize, usize) {
        let observations = Observations {
            task_runs: task_runs.into(),
            causes: causes.into(),
            stalls: stalls.into(),
            expectations: Default::default(),
            began_ms: BEGAN,
            now_ms: BEGAN + 90_000,
        };
        let mut verdict = Verdict::default();
        check(&observations, &mut verdict);
        (verdict.violations.len(), verdict.excused.len())
    }

    #[test]
    fn two_running_instances_of_stop_are_always_a_violation() {
        let both = [task_run("stop", "w1", 0, Some(20_001)), task_run("stop", "w2", 20_000, None)];
        let all = [cause(CauseKind::Links, "w1", 0, 30_000), cause(CauseKind::Links, "w2", 0, 30_000)];
        assert_eq!(violations_and_excused(&both, &all, &[]), (1, 0));
        let moved = [task_run("stop", "w1", 0, Some(20_000)), task_run("stop", "w2", 20_000, None)];
        assert_eq!(violations_and_excused(&moved, &[], &[]), (0, 0));
    }

    #[test]
    fn only_a_long_stall_at_the_time_of_the_overlap_excuses_it() {
        let both = [task_run("stop", "w1", 0, Some(20_400)), task_run("stop", "w2", 20_000, None)];
        let stall = |at_ms, ms| [Stall { at_ms: BEGAN + at_ms, ms }];
        assert_eq!(violations_and_excused(&both, &[], &stall(18_000, 600)), (0, 1));
        assert_eq!(violations_and_excused(&both, &[], &stall(18_000, 300)), (1, 0));
        assert_eq!(violations_and_excused(&both, &[], &stall(5_000, 600)), (1, 0));
        assert_eq!(violations_and_excused(&both, &[], &stall(40_000, 600)), (1, 0));
    }

    #[test]
    fn an_isolated_single_instance_may_be_doubled_only_if_two_workers_had_link_faults() {
        let both = [task_run("single", "w1", 0, Some(20_400)), task_run("single", "w2", 20_000, None)];
        let alone = [cause(CauseKind::Links, "w1", 10_000, 30_000), cause(CauseKind::Agent, "w2", 10_000, 30_000)];
        assert_eq!(violations_and_excused(&both, &alone, &[]), (1, 0));
        let together = [cause(CauseKind::Links, "w1", 10_000, 30_000), cause(CauseKind::Links, "w3", 15_000, 16_000)];
        assert_eq!(violations_and_excused(&both, &together, &[]), (0, 1));
    }

    #[test]
    fn a_kept_instance_ends_only_with_a_cause_or_if_another_one_runs() {
        let ended = [task_run("stable", "w1", 0, Some(20_000)), task_run("stable", "w2", 21_000, None)];
        assert_eq!(violations_and_excused(&ended, &[], &[]), (1, 0));
        for (kind, member, violations, why) in [
            (CauseKind::Agent, "w1", 1, "it keeps running without its agent"),
            (CauseKind::DaemonAndContainers, "w2", 1, "the fault affected another worker"),
            (CauseKind::DaemonOnly, "w1", 1, "it keeps running without its daemon"),
            (CauseKind::DaemonAndContainers, "w1", 0, "it ends with its daemon"),
        ] {
            let causes = [cause(kind, member, 15_000, 19_000)];
            assert_eq!(violations_and_excused(&ended, &causes, &[]), (violations, 0), "{why}");
        }
        let redundant = [task_run("stable", "w1", 0, Some(20_000)), task_run("stable", "w2", 15_000, None)];
        assert_eq!(violations_and_excused(&redundant, &[cause(CauseKind::Agent, "w1", 10_000, 19_000)], &[]), (0, 0));
        let late = [task_run("stable", "w1", 0, Some(18_000)), task_run("stable", "w2", 15_000, Some(20_000))];
        assert_eq!(violations_and_excused(&late[1..], &[], &[]), (1, 0));
        let machine_failed = cause(CauseKind::Machine, "w1", 14_000, 19_000);
        assert_eq!(
            violations_and_excused(&late, std::slice::from_ref(&machine_failed), &[]),
            (1, 0),
            "nothing delayed the order to stop on w2"
        );
        assert_eq!(
            violations_and_excused(&late, &[machine_failed, cause(CauseKind::DaemonOnly, "w2", 16_000, 20_000)], &[]),
            (0, 0)
        );
        let before = [task_run("stable", "w1", 0, Some(0))];
        assert_eq!(violations_and_excused(&before, &[], &[]), (1, 0));
    }

    #[test]
    fn a_kept_instance_is_doubled_only_if_its_worker_was_disturbed() {
        let both = [task_run("stable", "w1", 0, None), task_run("stable", "w2", 20_000, Some(25_000))];
        assert_eq!(violations_and_excused(&both, &[], &[]), (1, 0));
        assert_eq!(violations_and_excused(&both, &[cause(CauseKind::Links, "w1", 10_000, 30_000)], &[]), (0, 0));
        assert_eq!(violations_and_excused(&both, &[cause(CauseKind::Links, "w2", 10_000, 30_000)], &[]), (1, 0));
    }

    #[test]
    fn a_manual_rerun_is_no_second_start_but_counts_as_an_instance() {
        let manual = [cause(CauseKind::ManualAction, "w1", 10_000, 10_500)];
        for (service, violations) in [("stable", 0), ("stop", 1)] {
            let ended = task_run(service, "w1", 0, Some(10_000));
            let rerun = TaskRun { from_ms: BEGAN + 10_400, until_ms: Some(BEGAN + 12_000), ..ended.clone() };
            assert_eq!(violations_and_excused(&[ended.clone(), rerun.clone()], &manual, &[]), (0, 0), "{service}");
            let next = task_run(service, "w2", 10_300, None);
            assert_eq!(violations_and_excused(&[ended, rerun, next], &manual, &[]), (violations, 0), "{service}");
        }
    }

    #[test]
    fn a_task_that_starts_twice_is_a_violation_in_any_service() {
        let twice = TaskRun { task: "t0".into(), ..task_run("changing", "w1", 50, None) };
        assert_eq!(violations_and_excused(&[task_run("changing", "w1", 0, Some(10)), twice], &[], &[]), (1, 0));
    }
}
