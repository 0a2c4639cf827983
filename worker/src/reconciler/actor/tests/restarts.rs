//! Stops that an agent begins and the next one continues, and containers that are removed before their start.

use super::*;
use crate::task::{StopInProgress, StopOutcome};

#[tokio::test(start_paused = true)]
async fn a_stop_that_takes_longer_than_a_second_is_journaled() {
    let (harness, actor) = harness(Some(TaskState::Running), "", 0);
    *harness.runtime.running.lock() = Some(meta_with_health_check());
    harness.request_stop();
    let ended = tokio::time::timeout(Duration::from_secs(3), actor.run()).await;
    assert!(ended.is_err(), "the task does not end");
    let journaled = harness.journal.load().expect("it can be read").pop().expect("there is a record");
    let stop = journaled.stop.expect("the stop is journaled");
    assert_eq!((stop.grace_ms, stop.outcome.reason.as_str()), (9_000, "stop-requested"));
    assert_eq!(journaled.state, TaskState::Running);
}

#[tokio::test(start_paused = true)]
async fn the_next_agent_continues_a_stop_without_another_signal_or_grace_period() {
    let (harness, mut actor) = harness(Some(TaskState::Running), "", 10_000);
    let error = Some("its health check failed".to_owned());
    let outcome = StopOutcome { state: TaskState::Failed, reason: "unhealthy".into(), error };
    let signalled_at_boot_ms = clock::boot_ms() - 7_000;
    actor.record.stop = Some(StopInProgress { signalled_at_boot_ms, grace_ms: 10_000, outcome });
    let runtime = harness.runtime.clone();
    actor.run().await;
    let published = harness.published().await;
    assert_eq!((states(&published), reason(&published)), (vec!["failed"], "unhealthy"));
    assert_eq!(published[0].stop, None);
    assert_eq!(*runtime.assumed_signalled.lock(), [(meta(1).task, "c".to_owned())]);
    let stops = runtime.stops.borrow().clone();
    assert!(matches!(stops[..], [0..=3_000]), "the rest of its grace period: {stops:?}");
}

#[tokio::test(start_paused = true)]
async fn a_task_that_ends_with_0_after_the_signal_of_a_killed_agent_is_not_complete() {
    let stop = |reason, grace_ms| DesiredAction::Stop { reason, grace_ms };
    for (action, probes, expected) in [
        (stop(StopReason::LeaseExpired, goat_core::lease::STOP_GRACE_MS), "", ("stopped", "lease-expired")),
        (stop(StopReason::Requested, 10_000), "", ("stopped", "stop-requested")),
        (DesiredAction::Run, "---", ("failed", "unhealthy")),
    ] {
        let (killed, actor) = harness(Some(TaskState::Running), probes, 0);
        killed.desired_action.send_replace(action);
        let mut stops = killed.runtime.stops.subscribe();
        tokio::select! {
            () = actor.run() => panic!("the task does not end"),
            _ = stops.wait_for(|stops| !stops.is_empty()) => {}
        }

        let (mut next, mut actor) = harness(Some(TaskState::Running), "", 10_000);
        (next.journal, actor.journal) = (killed.journal.clone(), killed.journal.clone());
        next.report_exit(0);
        actor.run().await;
        let published = next.published().await;
        assert_eq!((states(&published), reason(&published)), (vec![expected.0], expected.1));
    }
}

#[test]
fn a_journal_of_an_earlier_version_has_no_stop() {
    let record = TaskRecord::new(meta(1), 1);
    let text = serde_json::to_string(&record).expect("valid");
    assert!(!text.contains("\"stop\""), "{text}");
    assert_eq!(serde_json::from_str::<TaskRecord>(&text).expect("readable"), record);
}

#[tokio::test(start_paused = true)]
async fn a_container_that_is_removed_before_its_start_is_created_again() {
    let (harness, actor) = harness(None, "+", 10_000);
    *harness.runtime.removed_before_start.lock() = 1;
    harness.run_interrupted(actor, |harness| harness.report_exit(0)).await;
    assert_eq!(*harness.runtime.created.lock(), ["c", "c2"]);
    let published = harness.published().await;
    let last = published.last().expect("published");
    assert_eq!((last.state, last.container_id.as_deref()), (TaskState::Complete, Some("c2")));
}
