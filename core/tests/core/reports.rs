//! Reports of faulty or malicious workers. Every report is checked on its own and counted, and one that cannot be true
//! changes nothing.

use goat_core::model::{NodeId, Task, TaskId, TaskState};
use goat_core::state::command::{
    Action, Answer, MAX_REPORT_AHEAD_MS, MAX_REPORT_ERROR_BYTES, MAX_REPORT_ID_BYTES, ReportCounts, TaskReport,
};
use goat_core::state::is_new_report;

use crate::support::{APPLIED, Leader, NOTHING_REPORTED, STALE, W1, W2, WEB, report_of, spec};

const UNKNOWN: Answer = Answer::Reported(ReportCounts { unknown: 1, ..NOTHING_REPORTED });
const WRONG_NODE: Answer = Answer::Reported(ReportCounts { wrong_node: 1, ..NOTHING_REPORTED });
const BACKWARDS: Answer = Answer::Reported(ReportCounts { backwards: 1, ..NOTHING_REPORTED });
const MALFORMED: Answer = Answer::Reported(ReportCounts { malformed: 1, ..NOTHING_REPORTED });

/// Returns a cluster with an assigned task, the task, its node and another node.
fn assigned() -> (Leader, Task, NodeId, NodeId) {
    let leader = Leader::assigned(2, spec("web", 1));
    let task = leader.newest(WEB, 1).clone();
    let own = task.node.expect("it is assigned");
    let other = if own == W1 { W2 } else { W1 };
    (leader, task, own, other)
}

/// Applies a report and returns the answer. Checks that a report without effect changes no row except the meta row, and
/// that the state predicts the answer to such a report.
fn apply_report(leader: &mut Leader, node: NodeId, report: TaskReport) -> Answer {
    let before = leader.state.rows();
    let mut rejected = NOTHING_REPORTED;
    let is_new = is_new_report(&leader.state, node, &report, leader.now_ms, &mut rejected);
    let answer = leader.done(Action::ReportTasks { node, reports: vec![report] });
    assert_eq!(answer, if is_new { APPLIED } else { Answer::Reported(rejected) });
    if answer != APPLIED {
        assert_eq!(before[1..], leader.state.rows()[1..]);
    }
    answer
}

#[test]
fn a_report_only_advances_a_task_and_only_from_its_own_node() {
    let (mut leader, task, own, other) = assigned();
    let mut report = |node, state| apply_report(&mut leader, node, report_of(task.id, state, 5));
    assert_eq!(report(other, TaskState::Running), WRONG_NODE);
    assert_eq!(report(NodeId::from_bits(77), TaskState::Running), WRONG_NODE, "an unknown node");
    assert_eq!(report(own, TaskState::Assigned), STALE);
    assert_eq!(report(own, TaskState::Running), APPLIED);
    assert_eq!(report(own, TaskState::Running), STALE);
    for state in [TaskState::Pending, TaskState::Assigned, TaskState::Starting, TaskState::Lost] {
        assert_eq!(report(own, state), BACKWARDS, "{state:?} after running");
    }
    assert_eq!(report(own, TaskState::Failed), APPLIED);
    for state in [TaskState::Running, TaskState::Complete, TaskState::Failed, TaskState::Stopped, TaskState::Rejected] {
        assert_eq!(report(own, state), STALE, "{state:?} after the end");
    }
    for state in [TaskState::Pending, TaskState::Lost] {
        assert_eq!(report(own, state), BACKWARDS, "{state:?} is only set by managers");
    }
}

#[test]
fn a_report_about_a_missing_task_is_unknown() {
    let (mut leader, _, own, _) = assigned();
    assert_eq!(apply_report(&mut leader, own, report_of(TaskId::from_bits(4_711), TaskState::Running, 5)), UNKNOWN);
}

#[test]
fn a_report_about_a_pending_task_comes_from_the_wrong_node() {
    let mut leader = Leader::new();
    leader.service(1, spec("web", 1));
    leader.settle();
    let pending = leader.newest(WEB, 1).id;
    let node = leader.node(1, goat_core::model::Inventory::default());
    assert_eq!(apply_report(&mut leader, node, report_of(pending, TaskState::Running, 5)), WRONG_NODE);
    assert_eq!(apply_report(&mut leader, node, report_of(pending, TaskState::Complete, 5)), WRONG_NODE);
}

#[test]
fn texts_are_accepted_up_to_their_limits() {
    let (mut leader, task, own, _) = assigned();
    let report = |error: usize, reason: usize, container: usize| TaskReport {
        error: Some("x".repeat(error)),
        reason: Some("x".repeat(reason)),
        container_id: Some("x".repeat(container)),
        ..report_of(task.id, TaskState::Running, 5)
    };
    let (error, word) = (MAX_REPORT_ERROR_BYTES, MAX_REPORT_ID_BYTES);
    for wrong in [report(error + 1, 1, 1), report(1, word + 1, 1), report(1, 1, word + 1)] {
        assert_eq!(apply_report(&mut leader, own, wrong), MALFORMED);
    }
    assert_eq!(apply_report(&mut leader, own, report(error, word, word)), APPLIED);
}

#[test]
fn a_report_from_the_future_counts_as_now_unless_it_is_implausible() {
    let (mut leader, task, own, _) = assigned();
    let now_ms = leader.now_ms;
    let at = |at_ms| report_of(task.id, TaskState::Running, at_ms);
    for implausible_ms in [now_ms + MAX_REPORT_AHEAD_MS + 1, u64::MAX] {
        assert_eq!(apply_report(&mut leader, own, at(implausible_ms)), MALFORMED);
    }
    assert_eq!(apply_report(&mut leader, own, at(now_ms + MAX_REPORT_AHEAD_MS)), APPLIED);
    assert_eq!(leader.newest(WEB, 1).started_at_ms, Some(now_ms));
    leader.advance_clock(1_000);
    assert_eq!(apply_report(&mut leader, own, report_of(task.id, TaskState::Failed, 7)), APPLIED);
    let ended = leader.state.task(task.id).expect("it is remembered");
    assert_eq!(ended.finished_at_ms, Some(now_ms), "it has not ended before it began");
}

#[test]
fn an_invalid_report_does_not_affect_others() {
    let mut leader = Leader::assigned(1, spec("web", 3));
    let node = leader.newest(WEB, 1).node.expect("it is assigned");
    let id = |slot| leader.newest(WEB, slot).id;
    let reports = vec![
        report_of(id(1), TaskState::Running, 5),
        report_of(id(1), TaskState::Starting, 5),
        report_of(TaskId::from_bits(4_711), TaskState::Running, 5),
        report_of(id(2), TaskState::Running, u64::MAX),
        report_of(id(3), TaskState::Running, 5),
        report_of(id(3), TaskState::Running, 5),
    ];
    let counts = ReportCounts { applied: 2, stale: 1, unknown: 1, wrong_node: 0, backwards: 1, malformed: 1 };
    assert_eq!(counts.rejected_count(), 2);
    assert_eq!(leader.done(Action::ReportTasks { node, reports }), Answer::Reported(counts));
    assert_eq!(leader.picture(WEB), ["1 running w1", "2 assigned w1", "3 running w1"]);
}
