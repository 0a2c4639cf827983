//! Tests of the convergence rules with hand-made tasks.

use super::*;

const STEP: Duration = Duration::from_millis(500);

fn service(replicas: u32, condition: &str) -> v1::Service {
    let restart = Some(v1::RestartPolicy { condition: condition.into(), ..Default::default() });
    let spec = Some(v1::ServiceSpec { name: "web".into(), replicas, restart, ..Default::default() });
    v1::Service { spec, replicas_desired: replicas, spec_version: 10, ..Default::default() }
}

fn task(slot: u32, attempt: u32, state: &str) -> v1::Task {
    v1::Task {
        id: format!("{slot}-{attempt}"),
        slot,
        attempt,
        state: state.into(),
        desired: "running".into(),
        fencing_token: if state == "pending" { 0 } else { 11 },
        ..Default::default()
    }
}

fn unplaceable(slot: u32, error: &str) -> v1::Task {
    v1::Task { error: error.into(), ..task(slot, 1, "pending") }
}

fn tracker(kind: ChangeKind) -> ConvergenceTracker {
    ConvergenceTracker::new(Change { index: 10, version: 10, kind, monitor: Duration::from_secs(5) })
}

fn now(start: Instant, after: Duration) -> Now {
    Now { at: start + after, unix_ms: 1_000_000 + u64::try_from(after.as_millis()).expect("a short time") }
}

/// Polls an unchanged service twice a second. Returns the first final result and the number of its poll.
fn poll_unchanged(service: &v1::Service, tasks: &[v1::Task]) -> Option<(u32, PollResult)> {
    let (mut tracker, start) = (tracker(ChangeKind::Create), Instant::now());
    (0..20).find_map(|step| match tracker.update(now(start, STEP * step), service, tasks, true).1 {
        PollResult::Pending(_) => None,
        result => Some((step, result)),
    })
}

/// Like `poll_unchanged`, with the tasks of each poll given by `tasks`.
fn poll_changing(
    kind: ChangeKind,
    service: &v1::Service,
    tasks: impl Fn(u32) -> Vec<v1::Task>,
) -> Option<(u32, PollResult)> {
    let (mut tracker, start) = (tracker(kind), Instant::now());
    (0..100).find_map(|step| match tracker.update(now(start, STEP * step), service, &tasks(step), true).1 {
        PollResult::Pending(_) => None,
        result => Some((step, result)),
    })
}

fn failure(service: &v1::Service, tasks: &[v1::Task]) -> Failure {
    match poll_unchanged(service, tasks) {
        Some((6, PollResult::Failed(failure))) => failure,
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_tasks_started_by_the_change_must_run_for_the_monitor_time() {
    let old = v1::Task { fencing_token: 5, ..task(1, 1, "running") };
    let mut at_rest = service(1, "always");
    at_rest.spec_version = 1;
    assert!(matches!(poll_unchanged(&at_rest, &[old]), Some((0, PollResult::Reached))));
    assert!(matches!(poll_unchanged(&service(1, "always"), &[task(1, 1, "running")]), Some((12, PollResult::Reached))));
    assert!(matches!(poll_unchanged(&service(0, "always"), &[]), Some((0, PollResult::Reached))));
}

#[test]
fn failures_from_before_a_recovery_do_not_count_against_a_change() {
    let recovered = v1::Service { version_offset: 1_000, ..service(1, "always") };
    let attempts =
        [(1, "failed"), (2, "failed"), (3, "failed"), (4, "pending")].map(|(nth, state)| task(1, nth, state));
    assert!(poll_unchanged(&recovered, &attempts).is_none());
    assert!(matches!(poll_unchanged(&service(1, "always"), &attempts), Some((_, PollResult::Failed(_)))));
}

#[test]
fn without_a_monitor_time_running_tasks_are_sufficient() {
    let mut tracker = tracker(ChangeKind::Create);
    tracker.change.monitor = Duration::ZERO;
    let look = tracker.update(now(Instant::now(), STEP), &service(1, "always"), &[task(1, 1, "running")], true);
    assert!(matches!(look.1, PollResult::Reached));
}

#[test]
fn the_monitor_time_restarts_if_a_task_fails() {
    // The first task fails after 4.9 s; the second keeps running.
    let tasks = |step: u32| match step {
        0..10 => vec![task(1, 1, "running")],
        _ => vec![task(1, 1, "failed"), task(1, 2, "running")],
    };
    assert!(matches!(poll_changing(ChangeKind::Create, &service(1, "always"), tasks), Some((22, PollResult::Reached))));
}

/// Each task runs for one poll and has failed at the next.
fn crash_loop(step: u32) -> Vec<v1::Task> {
    let ended = (1..=step / 2).map(|attempt| v1::Task { exit_code: Some(3), ..task(1, attempt, "failed") });
    let newest = task(1, step / 2 + 1, if step.is_multiple_of(2) { "running" } else { "starting" });
    ended.chain([newest]).collect()
}

#[test]
fn a_crash_loop_fails_with_the_task_and_its_exit_code() {
    let result = poll_changing(ChangeKind::Create, &service(1, "always"), crash_loop);
    let Some((step, PollResult::Failed(failure))) = result else { panic!("no failure") };
    // The first failure was seen at poll 2, and five seconds are ten polls.
    assert_eq!((step, failure.exit), (13, Exit::TasksFail));
    assert_eq!(
        failure.message,
        "the tasks of web keep failing: 0 of 1 running, 1 starting\n  web.1 failed 6 times since the change: exit code 3"
    );
}

/// Large services are listed without their history.
#[test]
fn without_a_history_attempts_count_as_failures() {
    let (mut tracker, start) = (tracker(ChangeKind::Create), Instant::now());
    let looks = (0..40).find_map(|step| {
        let newest = crash_loop(step).pop().expect("there is one");
        match tracker.update(now(start, STEP * step), &service(1, "always"), &[newest], false).1 {
            PollResult::Pending(_) => None,
            result => Some(result),
        }
    });
    let Some(PollResult::Failed(failure)) = looks else { panic!("no failure") };
    assert!(
        failure.message.contains("web.1 failed 6 times since the change: see its history for the reason"),
        "{failure}"
    );
}

#[test]
fn a_failed_update_counts_old_tasks_that_are_still_running() {
    let tasks = |step: u32| {
        let old = |slot| v1::Task { fencing_token: 5, ..task(slot, 1, "running") };
        crash_loop(step).into_iter().chain([old(2), old(3)]).collect()
    };
    let Some((_, PollResult::Failed(failure))) = poll_changing(ChangeKind::Update, &service(3, "always"), tasks) else {
        panic!("no failure");
    };
    assert!(
        failure.message.starts_with("the update of web failed: 2 of 3 running, 1 starting, 2 to be replaced\n"),
        "{failure}"
    );
    assert!(failure.to_string().contains("not rolled back"), "{failure}");
}

#[test]
fn a_distant_next_attempt_is_not_waited_for() {
    let failed = v1::Task { reason: "image-not-found".into(), error: "no such image".into(), ..task(1, 1, "failed") };
    let next = |not_before_ms| v1::Task { not_before_ms, ..task(1, 2, "pending") };
    let far = [failed.clone(), next(1_030_000)];
    let Some((0, PollResult::Failed(failure))) = poll_unchanged(&service(1, "always"), &far) else {
        panic!("no failure")
    };
    assert!(
        failure.message.contains("web.1 failed once since the change: image-not-found: no such image"),
        "{failure}"
    );
    assert!(poll_unchanged(&service(1, "always"), &[failed, next(1_010_000)]).is_none());
}

#[test]
fn tasks_that_exit_although_they_should_run_permanently_have_failed() {
    let tasks = |step: u32| {
        let ended = (1..=step / 2).map(|attempt| v1::Task { exit_code: Some(0), ..task(1, attempt, "complete") });
        ended.chain([task(1, step / 2 + 1, "pending")]).collect()
    };
    let Some((_, PollResult::Failed(failure))) = poll_changing(ChangeKind::Create, &service(1, "always"), tasks) else {
        panic!("no failure");
    };
    assert!(failure.message.contains("it exited with code 0, but should run permanently"), "{failure}");
}

#[test]
fn misplaced_tasks_are_waited_for_only_while_they_can_be_moved() {
    let old = |slot, misplaced, waits_for: &str| v1::Task {
        fencing_token: 5,
        misplaced,
        waits_for: waits_for.into(),
        ..task(slot, 1, "running")
    };
    let mut placed = service(3, "always");
    placed.spec_version = 1;
    let turn = [old(1, true, "its turn"), old(2, true, "web.1 to run"), old(3, false, "")];
    assert!(poll_unchanged(&placed, &turn).is_none());
    assert_eq!(service_progress(&placed, &turn, 10).summary(), "3 of 3 running, 2 to be moved");
    let room = "room (no node fits: 3 excluded by the constraint node.name==w9)";
    let unplaceable = [old(1, true, room), old(2, true, room), old(3, false, "")];
    let failure = failure(&placed, &unplaceable);
    assert_eq!(failure.exit, Exit::CannotBePlaced);
    assert!(failure.message.starts_with("2 of 3 tasks of web run on nodes that its placement excludes"), "{failure}");
}

#[test]
fn an_update_with_an_unplaceable_task_fails() {
    let old = |slot| v1::Task { fencing_token: 5, ..task(slot, 1, "running") };
    let failure = failure(&service(2, "always"), &[unplaceable(1, "no node fits: 3 lack memory"), old(2)]);
    assert_eq!(failure.exit, Exit::CannotBePlaced);
}

#[test]
fn after_scaling_down_a_higher_slot_may_replace_an_empty_one() {
    let old = |slot| v1::Task { fencing_token: 5, ..task(slot, 1, "running") };
    let mut lowered = service(2, "always");
    lowered.spec_version = 1;
    assert!(matches!(poll_unchanged(&lowered, &[old(2), old(3)]), Some((0, PollResult::Reached))));
    let dropped = v1::Task { desired: "removed".into(), ..task(1, 1, "starting") };
    assert!(poll_unchanged(&lowered, &[dropped, old(2), old(3)]).is_none(), "one task must still stop");
    assert!(poll_unchanged(&lowered, &[old(1), old(2), old(3)]).is_none(), "one surplus task is running");
}

#[test]
fn an_unplaceable_task_fails_with_the_schedulers_reason_after_three_seconds() {
    let tasks = [
        task(1, 1, "running"),
        unplaceable(2, "no node fits: 3 lack memory"),
        unplaceable(3, "no node fits: 3 lack memory"),
    ];
    let failure = failure(&service(3, "always"), &tasks);
    assert_eq!(failure.exit, Exit::CannotBePlaced);
    assert_eq!(
        failure.message,
        "web cannot be placed: 1 of 3 running, 2 pending\n  no node fits: 3 lack memory (2 tasks)"
    );
}

#[test]
fn waiting_continues_while_another_slot_makes_progress() {
    for moving in ["preparing", "starting", "assigned", "pending"] {
        assert!(
            poll_unchanged(&service(2, "always"), &[unplaceable(1, "no node fits"), task(2, 1, moving)]).is_none(),
            "{moving}"
        );
    }
    assert!(
        poll_unchanged(&service(2, "always"), &[unplaceable(1, "no node fits")]).is_none(),
        "a slot without a task"
    );
}

#[test]
fn a_gap_between_updates_restarts_the_stable_time() {
    let (mut tracker, start) = (tracker(ChangeKind::Create), Instant::now());
    let look = |tracker: &mut ConvergenceTracker, after_ms: u64| {
        let now = now(start, Duration::from_millis(after_ms));
        matches!(
            tracker.update(now, &service(1, "always"), &[unplaceable(1, "no node fits")], true).1,
            PollResult::Failed(_)
        )
    };
    assert!(!look(&mut tracker, 0));
    assert!(!look(&mut tracker, 9_000), "the managers were unavailable");
    assert!(!look(&mut tracker, 10_500));
    assert!(look(&mut tracker, 12_000));
}

#[test]
fn without_restarts_a_completed_task_has_converged_and_a_failed_one_has_not() {
    assert!(matches!(poll_unchanged(&service(1, "no"), &[task(1, 1, "complete")]), Some((_, PollResult::Reached))));
    let failed = v1::Task { exit_code: Some(3), ..task(1, 1, "failed") };
    let failure = failure(&service(1, "no"), &[failed]);
    assert_eq!(failure.exit, Exit::TasksFail);
    assert_eq!(failure.message, "web is not running: 0 of 1 running, 1 failed\n  exit code 3");
}

#[test]
fn tasks_that_will_be_restarted_are_waited_for() {
    assert!(poll_unchanged(&service(1, "always"), &[task(1, 1, "failed")]).is_none());
    assert!(poll_unchanged(&service(1, "always"), &[task(1, 1, "complete")]).is_none());
    assert!(poll_unchanged(&service(1, "no"), &[task(1, 1, "lost")]).is_none());
}

#[test]
fn outdated_and_surplus_tasks_are_waited_for() {
    let outdated = v1::Task { fencing_token: 10, ..task(1, 1, "running") };
    assert!(poll_unchanged(&service(1, "always"), std::slice::from_ref(&outdated)).is_none());
    let stopping = v1::Task { desired: "removed".into(), ..task(2, 1, "running") };
    assert!(poll_unchanged(&service(1, "always"), &[task(1, 1, "running"), stopping.clone()]).is_none());
    assert_eq!(
        service_progress(&service(1, "always"), &[outdated, stopping], 10).summary(),
        "1 of 1 running, 1 to be replaced, 1 more to stop"
    );
}

#[test]
fn a_restarting_slot_shows_the_previous_failure() {
    let failed = v1::Task { exit_code: Some(1), error: "cannot open the database".into(), ..task(1, 1, "failed") };
    let progress = service_progress(&service(1, "always"), &[failed, task(1, 2, "pending")], 10);
    let slot = &progress.slots[0];
    assert_eq!((slot.problem.as_str(), slot.failures), ("cannot open the database (exit code 1)", 1));
}

#[test]
fn a_task_that_was_stopped_for_replacement_is_not_a_problem() {
    let stopped = v1::Task { reason: "stop-requested".into(), exit_code: Some(143), ..task(1, 1, "stopped") };
    let progress = service_progress(&service(1, "always"), &[stopped, task(1, 2, "starting")], 10);
    assert_eq!((progress.slots[0].problem.as_str(), progress.slots[0].failures), ("", 0));
}
