//! Restart delays and lease times.

use goat_core::lease::{LeaderLeases, LeasePolicy, WorkerLease};
use goat_core::model::{Cause, FailureReason, NodeId, NodeState, RestartCondition, RestartPolicy, Task, TaskState};
use goat_core::orchestrator::{RestartDecision, decide_restart};
use proptest::prelude::*;

use crate::support::{Leader, WEB, spec};

/// Returns a task that ran for `ran_ms` and ended in `state`, after `failures` consecutive restarts.
fn ended(state: TaskState, failures: u32, ran_ms: u64) -> Task {
    let mut task = Leader::running(1, spec("web", 1)).newest(WEB, 1).clone();
    let started_ms = task.started_at_ms.expect("it runs");
    (task.state, task.failures, task.finished_at_ms) = (state, failures, Some(started_ms + ran_ms));
    task
}

#[test]
fn restart_delays_match_the_table() {
    let policy = RestartPolicy { delay_ms: 1_000, max_delay_ms: 60_000, ..RestartPolicy::default() };
    let table = [
        (0, 0),
        (1, 1_000),
        (2, 2_000),
        (3, 4_000),
        (4, 8_000),
        (5, 16_000),
        (6, 32_000),
        (7, 60_000),
        (40, 60_000),
        (u32::MAX, 60_000),
    ];
    let failed = ended(TaskState::Failed, 0, 10);
    for (before, middle_ms) in table {
        let task = Task { failures: before, ..failed.clone() };
        for random in 0..2_000 {
            let RestartDecision::Restart { wait_ms, failures, cause } = decide_restart(&policy, &task, random) else {
                panic!("it goes on")
            };
            assert_eq!((failures, cause), (before.saturating_add(1), Cause::Exit));
            assert!(wait_ms.abs_diff(middle_ms) <= middle_ms / 10, "{before}: {wait_ms}");
        }
    }
}

#[test]
fn restarts_follow_the_restart_condition() {
    use RestartCondition::{Always, No, OnFailure, UnlessStopped};
    let table = [
        (TaskState::Complete, [(No, false), (OnFailure, false), (Always, true), (UnlessStopped, true)]),
        (TaskState::Failed, [(No, false), (OnFailure, true), (Always, true), (UnlessStopped, true)]),
        (TaskState::Rejected, [(No, true), (OnFailure, true), (Always, true), (UnlessStopped, true)]),
        (TaskState::Lost, [(No, true), (OnFailure, true), (Always, true), (UnlessStopped, true)]),
        (TaskState::Stopped, [(No, true), (OnFailure, true), (Always, true), (UnlessStopped, true)]),
    ];
    for (state, conditions) in table {
        let task = ended(state, 0, 10);
        for (condition, goes_on) in conditions {
            let policy = RestartPolicy { condition, ..RestartPolicy::default() };
            assert_eq!(
                decide_restart(&policy, &task, 0) != RestartDecision::Leave,
                goes_on,
                "{state:?} under {condition:?}"
            );
        }
    }
}

#[test]
fn ends_caused_by_the_cluster_do_not_count_as_failures() {
    let policy =
        RestartPolicy { max_attempts: Some(1), condition: RestartCondition::OnFailure, ..RestartPolicy::default() };
    let again = |failures, cause| RestartDecision::Restart { wait_ms: 0, failures, cause };
    assert_eq!(decide_restart(&policy, &ended(TaskState::Lost, 1, 10), 0), again(1, Cause::NodeLost));
    assert_eq!(decide_restart(&policy, &ended(TaskState::Stopped, 1, 10), 0), again(1, Cause::NodeLost));
    assert_eq!(decide_restart(&policy, &ended(TaskState::Failed, 0, 10), 0), again(1, Cause::Exit));
    assert_eq!(decide_restart(&policy, &ended(TaskState::Failed, 1, 10), 0), RestartDecision::Leave);
}

#[test]
fn a_failed_health_check_restarts_a_task_like_an_exit() {
    let policy =
        RestartPolicy { max_attempts: Some(1), condition: RestartCondition::OnFailure, ..RestartPolicy::default() };
    for (text, cause) in [
        (FailureReason::NeverReady.as_str(), Cause::Health),
        (FailureReason::Unhealthy.as_str(), Cause::Health),
        ("exit", Cause::Exit),
    ] {
        let task = Task { reason: Some(text.into()), ..ended(TaskState::Failed, 0, 10) };
        assert_eq!(
            decide_restart(&policy, &task, 0),
            RestartDecision::Restart { wait_ms: 0, failures: 1, cause },
            "{text}"
        );
        assert_eq!(decide_restart(&policy, &Task { failures: 1, ..task }, 0), RestartDecision::Leave, "{text}");
    }
}

#[test]
fn the_leaders_default_wait_matches_the_formula() {
    let policy = LeasePolicy::default();
    // 1.001 * (2500 / 0.999 + 1500) = 4006.5, and the worker's part is rounded up first.
    assert_eq!(policy.manager_wait_ms(), 4_008);
    assert_eq!(policy.validate(), Ok(()));
    let exact = LeasePolicy { rate_error_ppm: 0, ..policy };
    assert_eq!(exact.manager_wait_ms(), 4_000);
}

#[test]
fn inconsistent_lease_times_are_refused_with_their_values() {
    let policy = LeasePolicy::default();
    let cases = [
        (LeasePolicy { heartbeat_ms: 0, ..policy }, "lease_ttl_ms: 2500 ms must be at least three heartbeats of 0 ms"),
        (
            LeasePolicy { heartbeat_ms: 1_001, ..policy },
            "lease_ttl_ms: 2500 ms must be at least three heartbeats of 1001 ms",
        ),
        (
            LeasePolicy { kill_ms: 2_501, ..policy },
            "lease_ttl_ms: 2500 ms must not be shorter than the time for killing tasks (2501 ms)",
        ),
        (
            LeasePolicy { rate_error_ppm: 1_000_000, ..policy },
            "lease_ttl_ms: leases are limited to one hour and rate errors to a half",
        ),
        (
            LeasePolicy { down_after_ms: 1_499, ..policy },
            "down_after_ms: disconnected_after_ms must be at least two heartbeats, and down_after_ms not shorter",
        ),
    ];
    for (wrong, text) in cases {
        assert_eq!(wrong.validate().expect_err("it does not fit").to_string(), text);
    }
}

#[test]
fn a_new_leader_gives_each_node_its_full_time() {
    let policy = LeasePolicy::default();
    let [silent, down, disconnected, responsive] = [1, 2, 3, 4].map(NodeId::from_bits);
    let known = [(silent, NodeState::Ready), (down, NodeState::Down), (disconnected, NodeState::Disconnected)];
    let mut leases = LeaderLeases::new(policy, 10_000, known.into_iter().chain([(responsive, NodeState::Ready)]));
    let mut granted_ms = 10_000;
    let mut due = |leases: &mut LeaderLeases, now_ms: u64| {
        while granted_ms <= now_ms {
            leases.record_grant(responsive, granted_ms);
            granted_ms += policy.heartbeat_ms;
        }
        leases.state_changes(now_ms, |_| true)
    };
    let wait_ms = policy.manager_wait_ms();
    assert_eq!(leases.next_deadline_ms(10_000), Some(10_000 + policy.disconnected_after_ms));
    assert_eq!(
        due(&mut leases, 10_000 + wait_ms - 1),
        [(silent, NodeState::Disconnected)],
        "a change is returned only once"
    );
    // Half of the nodes failed at once, so they go down one by one.
    assert_eq!(due(&mut leases, 10_000 + wait_ms), [(silent, NodeState::Down)]);
    let next_ms = 10_000 + wait_ms + policy.mass_failure_interval_ms;
    assert_eq!(due(&mut leases, next_ms), [(disconnected, NodeState::Down)]);
    let late_ms = next_ms + 100_000;
    assert_eq!(due(&mut leases, late_ms), [], "a change is returned only once");
    leases.revert_reported_state(silent, NodeState::Disconnected);
    assert_eq!(due(&mut leases, late_ms), [(silent, NodeState::Down)], "unless it was reverted");
    for node in [silent, responsive] {
        leases.remove_node(node, late_ms);
    }
    assert_eq!(leases.next_deadline_ms(0), None);
}

proptest! {
    /// The main guarantee: whatever the delays, and with clocks within the bound, the leader reassigns a slot only
    /// after the worker has stopped. Real time is in µs; the last heartbeat is sent at 0 by both clocks.
    #[test]
    fn the_leader_never_reassigns_a_slot_before_the_worker_has_stopped(
        lease_ttl_ms in 1_500_u64..3_600_000,
        kill_ms in 0_u64..1_500,
        rate_error_ppm in 0_u64..100_000,
        worker_share in -100_i64..=100,
        leader_share in -100_i64..=100,
        delay_us in 0_u64..10_000_000,
    ) {
        let policy = LeasePolicy { lease_ttl_ms, kill_ms, rate_error_ppm, ..LeasePolicy::default() };
        prop_assert_eq!(policy.validate(), Ok(()));
        let rate = |share: i64| 1.0 + rate_error_ppm as f64 * share as f64 / 100e6;
        let lease = WorkerLease { sent_ms: 0, ttl_ms: policy.lease_ttl_ms };
        let worker_stopped_us = lease.deadline_ms() as f64 * 1e3 / rate(worker_share) + policy.kill_ms as f64 * 1e3;

        let (node, responsive) = (NodeId::from_bits(1), NodeId::from_bits(2));
        let leader_ms = |real_us: f64| (real_us * rate(leader_share) / 1e3) as u64;
        let granted_ms = leader_ms(delay_us as f64).max(1);
        let mut leases = LeaderLeases::new(policy, 0, [node, responsive].map(|node| (node, NodeState::Ready)));
        leases.record_grant(node, granted_ms);
        // One ms, because the leader rounds down the time of its grant.
        let at_stop_ms = leader_ms(worker_stopped_us).saturating_sub(1);
        let down_ms = granted_ms + policy.manager_wait_ms();
        let beats = (0..down_ms).step_by(policy.disconnected_after_ms as usize - 1);
        beats.chain([down_ms]).for_each(|at_ms| leases.record_grant(responsive, at_ms));
        let changes = leases.state_changes(at_stop_ms, |_| true);
        prop_assert!(!changes.contains(&(node, NodeState::Down)), "down at {at_stop_ms}, granted at {granted_ms}: {policy:?}");
        prop_assert_eq!(leases.state_changes(down_ms, |_| true), [(node, NodeState::Down)]);
    }

    #[test]
    fn the_next_deadline_is_never_missed(
        grants in prop::collection::vec((0_u64..4, 0_u64..20_000), 0..20),
        leased in any::<bool>(),
    ) {
        let policy = LeasePolicy::default();
        let mut leases = LeaderLeases::new(policy, 0, (0..4).map(|id| (NodeId::from_bits(id), NodeState::Ready)));
        for (node, at_ms) in grants {
            leases.record_grant(NodeId::from_bits(node), at_ms);
        }
        let mut now_ms = 0;
        while let Some(next_ms) = leases.next_deadline_ms(now_ms) {
            prop_assert!(next_ms > now_ms);
            let changes = leases.clone().state_changes(next_ms - 1, |_| leased);
            let due = leases.state_changes(now_ms, |_| leased);
            prop_assert!(changes.is_empty() || !due.is_empty(), "{changes:?} were due between {now_ms} and {next_ms}");
            now_ms = next_ms;
        }
    }
}
