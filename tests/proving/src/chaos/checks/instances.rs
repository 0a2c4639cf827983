//! Rules for the instances of a service, whatever their slots:
//!
//! - **One writer.** A service has at most its replicas plus the surge that it asked for. An instance on a disturbed
//!   worker does not count if its service allows a replacement next to it.
//! - **Make before break, and fence only for a rival.** An instance that no user has asked to replace keeps running, also
//!   during updates that cannot start. It ends only with its machine or its Docker daemon, or by a drain. If it could
//!   run elsewhere, it may also end when its worker is disturbed, or, if it is leased, when anything is. An instance whose
//!   dependency has been down for all of its life cannot become ready, and is given up.
//! - **True verdicts.** An update that ends with exit code 0 has started its instances.

use std::collections::BTreeSet;

use goat_testcluster::observe::witness::{TaskRun, excesses};

use super::super::causes::{Cause, CauseKind};
use super::super::expectations::{Mobility, Protection};
use super::task_runs::{AFTER_MS, LEASE_MS, longest_stall, was_disturbed};
use super::{Observations, STALLED, Verdict};

/// Time after the return of a machine or a daemon in which the end of its containers may be noticed.
const NOTICE_MS: u64 = 5_000;
/// The `--stop-grace` of the services. An instance that does not serve yet may take all of it.
const STOP_GRACE_MS: u64 = 2_000;

/// Checks all expectations.
pub fn check(observations: &Observations, verdict: &mut Verdict) {
    let expectations = &observations.expectations;
    let services: BTreeSet<_> = expectations.limits.iter().map(|limit| limit.service).collect();
    for service in services {
        check_limits(observations, service, verdict);
    }
    for period in &expectations.protections {
        check_protection(observations, period, verdict);
    }
    for success in &expectations.successes {
        let is_new = |run: &&TaskRun| (success.from_ms..=success.until_ms).contains(&run.from_ms);
        let started = observations.task_runs.iter().filter(|run| run.service == success.service).filter(is_new).count();
        if started < success.instances {
            verdict.violations.push(format!(
                "an update of {} ended with exit code 0 at {}, but had started {started} of {} instances",
                success.service, success.until_ms, success.instances
            ));
        }
    }
}

fn check_limits(observations: &Observations, service: &str, verdict: &mut Verdict) {
    let limits = || observations.expectations.limits.iter().filter(|limit| limit.service == service);
    let Some(first) = limits().next() else { return };
    let limit_at = |at_ms| limits().rfind(|limit| limit.from_ms <= at_ms).unwrap_or(first).instances;
    for excess in excesses(&observations.task_runs, service, limit_at) {
        // Of several tied replicas, one that was scaled away may still run on a lost node.
        let may_outlive = first.mobility == Mobility::Kept || (first.mobility == Mobility::Tied && excess.limit > 1);
        let counts = |run: &&&TaskRun| !(may_outlive && was_disturbed(observations, &run.node, excess.at_ms));
        if excess.alive.iter().filter(counts).count() > excess.limit {
            report(observations, first.mobility, excess.at_ms, excess.describe(), verdict);
        }
    }
}

fn check_protection(observations: &Observations, period: &Protection, verdict: &mut Verdict) {
    let own = || observations.task_runs.iter().filter(|run| run.service == period.service);
    let span = period.from_ms..period.until_ms.unwrap_or(u64::MAX);
    for run in own().filter(|run| period.tasks.contains(&run.task) || span.contains(&run.from_ms)) {
        let Some(at_ms) = run.until_ms.filter(|until_ms| span.contains(until_ms)) else { continue };
        let is_surplus = own().filter(|other| other.is_alive_at(at_ms)).count() >= period.tasks.len();
        // The end of a drain cancels a successor, and a fault can end its predecessor while it stops.
        let is_predecessor = |other: &&TaskRun| other.slot == run.slot && other.from_ms < run.from_ms;
        let was_cancelled = own()
            .filter(is_predecessor)
            .filter(|other| other.is_alive_at(run.from_ms) && other.is_alive_at(at_ms.saturating_sub(STOP_GRACE_MS)))
            .any(|other| was_ended_by_fault(observations, other, other.until_ms.unwrap_or(at_ms)));
        let is_excused = match period.mobility {
            Mobility::Tied => false,
            Mobility::Kept => is_surplus || was_cancelled || was_disturbed(observations, &run.node, at_ms),
            Mobility::Leased => observations.causes.iter().any(|cause| cause.affects((at_ms, at_ms), LEASE_MS)),
        };
        if !is_excused && !was_ended_by_fault(observations, run, at_ms) && !lacked_dependency(observations, run, at_ms)
        {
            let text = format!("{} ended at {at_ms}, although nothing could or should replace it", run.describe());
            report(observations, period.mobility, at_ms, text, verdict);
        }
    }
}

/// Whether a fault that ends containers has hit the instance. The order to leave a drained worker may arrive late.
fn was_ended_by_fault(observations: &Observations, run: &TaskRun, at_ms: u64) -> bool {
    let has_ended = |cause: &Cause| match cause.kind {
        CauseKind::Machine | CauseKind::DaemonAndContainers => {
            cause.affects((run.from_ms, at_ms + NOTICE_MS), NOTICE_MS)
        }
        CauseKind::Drain => cause.affects((run.from_ms, at_ms), AFTER_MS),
        _ => false,
    };
    observations.causes.iter().filter(|cause| cause.member == run.node).any(has_ended)
}

/// Whether a service that the instance must reach had no instance between its start and its end.
fn lacked_dependency(observations: &Observations, run: &TaskRun, at_ms: u64) -> bool {
    let overlaps =
        |other: &TaskRun| other.from_ms < at_ms && other.until_ms.is_none_or(|until_ms| until_ms > run.from_ms);
    let was_up = |needed: &str| observations.task_runs.iter().any(|other| other.service == needed && overlaps(other));
    observations.expectations.dependencies.iter().any(|(service, needed)| *service == run.service && !was_up(needed))
}

/// Adds a violation. A stall of the machine excuses it only if leases decide about the service's instances.
fn report(observations: &Observations, mobility: Mobility, at_ms: u64, text: String, verdict: &mut Verdict) {
    let stall = longest_stall(observations, (at_ms.saturating_sub(LEASE_MS), at_ms));
    match stall.filter(|_| mobility != Mobility::Tied) {
        Some(ms) => verdict.excused.push(format!("{text}; {STALLED} for {ms} ms")),
        None => verdict.violations.push(text),
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::expectations::{Expectations, Limit, Success};
    use super::*;

    fn task_run(slot: u32, node: &str, from_ms: u64, until_ms: Option<u64>) -> TaskRun {
        TaskRun { service: "db".into(), slot, node: node.into(), task: format!("t{from_ms}"), from_ms, until_ms }
    }

    fn violations(expectations: Expectations, task_runs: &[TaskRun], fault_on_w1: Option<CauseKind>) -> usize {
        let cause = |kind| Cause { kind, member: "w1".into(), from_ms: 15_000, until_ms: Some(25_000) };
        let causes = fault_on_w1.map(cause).into_iter().collect();
        let observations = Observations { task_runs: task_runs.into(), causes, expectations, ..Default::default() };
        let mut verdict = Verdict::default();
        check(&observations, &mut verdict);
        verdict.violations.len()
    }

    #[test]
    fn an_instance_above_the_limit_is_excused_only_if_it_is_kept_on_a_disturbed_worker() {
        let both = [task_run(2, "w1", 0, Some(21_000)), task_run(1, "w2", 20_000, None)];
        let limits = |mobility, lowered_ms| {
            let limit = |from_ms, instances| Limit { service: "db", mobility, from_ms, instances };
            Expectations { limits: vec![limit(0, 2), limit(lowered_ms, 1)], ..Default::default() }
        };
        let cut = Some(CauseKind::Links);
        assert_eq!(violations(limits(Mobility::Leased, 10_000), &both, cut), 1);
        assert_eq!(violations(limits(Mobility::Tied, 10_000), &both, cut), 1);
        assert_eq!(violations(limits(Mobility::Kept, 10_000), &both, None), 1);
        assert_eq!(violations(limits(Mobility::Kept, 10_000), &both, cut), 0);
        assert_eq!(violations(limits(Mobility::Leased, 30_000), &both, None), 0);
    }

    #[test]
    fn a_tied_instance_survives_cuts_and_updates_that_cannot_start() {
        let ended = [task_run(1, "w1", 0, Some(20_000))];
        let period = |mobility, until_ms| {
            let period = Protection { service: "db", mobility, tasks: vec!["t0".into()], from_ms: 1_000, until_ms };
            Expectations { protections: vec![period], ..Default::default() }
        };
        for fault in [None, Some(CauseKind::Links), Some(CauseKind::Agent), Some(CauseKind::DaemonOnly)] {
            assert_eq!(violations(period(Mobility::Tied, None), &ended, fault), 1, "{fault:?}");
        }
        assert_eq!(violations(period(Mobility::Tied, None), &ended, Some(CauseKind::Machine)), 0);
        assert_eq!(violations(period(Mobility::Tied, Some(19_000)), &ended, None), 0, "a user has replaced it");
        for mobility in [Mobility::Kept, Mobility::Leased] {
            assert_eq!(violations(period(mobility, None), &ended, None), 1);
            assert_eq!(violations(period(mobility, None), &ended, Some(CauseKind::Links)), 0);
        }
    }

    #[test]
    fn a_successor_may_end_only_if_its_predecessor_was_alive_when_its_stop_began() {
        let tasks = vec!["t0".into()];
        let period = Protection { service: "db", mobility: Mobility::Kept, tasks, from_ms: 1_000, until_ms: None };
        let expectations = Expectations { protections: vec![period], ..Default::default() };
        for (slot, until_ms, expected) in [(1, 21_000, 0), (1, 22_100, 1), (2, 21_000, 1)] {
            let runs = [task_run(1, "w1", 0, Some(20_000)), task_run(slot, "w2", 18_000, Some(until_ms))];
            assert_eq!(
                violations(expectations.clone(), &runs, Some(CauseKind::DaemonAndContainers)),
                expected,
                "{slot} {until_ms}"
            );
        }
    }

    #[test]
    fn an_instance_may_be_given_up_only_if_its_dependency_was_down_for_all_of_its_life() {
        let tasks = vec!["t10000".into()];
        let period = Protection { service: "db", mobility: Mobility::Kept, tasks, from_ms: 1_000, until_ms: None };
        let expectations =
            Expectations { protections: vec![period], dependencies: vec![("db", "store")], ..Default::default() };
        for (from_ms, until_ms, expected) in
            [(0, Some(9_000), 0), (51_000, None, 0), (0, Some(11_000), 1), (49_000, None, 1), (0, None, 1)]
        {
            let store = TaskRun { service: "store".into(), ..task_run(1, "w2", from_ms, until_ms) };
            let runs = [task_run(1, "w1", 10_000, Some(50_000)), store];
            assert_eq!(violations(expectations.clone(), &runs, None), expected, "{from_ms} to {until_ms:?}");
        }
    }

    #[test]
    fn a_successful_update_has_started_its_instances() {
        let success = Success { service: "db", from_ms: 1_000, until_ms: 5_000, instances: 1 };
        let expectations = Expectations { successes: vec![success], ..Default::default() };
        assert_eq!(violations(expectations.clone(), &[task_run(1, "w1", 2_000, None)], None), 0);
        assert_eq!(violations(expectations, &[task_run(1, "w1", 0, None), task_run(1, "w1", 6_000, None)], None), 1);
    }
}
