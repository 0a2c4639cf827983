//! Applying task reports of workers. A worker may be faulty or malicious, so every report is checked on its own. One
//! that cannot be true is counted and changes nothing.

use super::State;
use super::apply::Apply;
use super::command::{
    Answer, MAX_REPORT_AHEAD_MS, MAX_REPORT_ERROR_BYTES, MAX_REPORT_ID_BYTES, ReportCounts, TaskReport,
};
use crate::model::{Cause, Desired, NodeId, Task, TaskState};

/// Checks reports against the current rows.
pub(super) struct ReportChecker<'a> {
    state: &'a State,
    now_ms: u64,
}

impl ReportChecker<'_> {
    pub(super) fn check_report(&self, node: NodeId, report: &TaskReport) -> ReportCheck {
        let Some(task) = self.state.task(report.task) else {
            return ReportCheck::Unknown;
        };
        if task.node != Some(node) {
            return ReportCheck::WrongNode;
        }
        if is_implausible(report, self.now_ms) {
            return ReportCheck::Malformed;
        }
        let is_other_container =
            report.container_id.is_some() && report.container_id.as_deref() != task.container_id.as_deref();
        match report.state {
            TaskState::Pending | TaskState::Lost => ReportCheck::Backwards,
            _ if task.state.is_terminal() => ReportCheck::Stale,
            state if state < task.state => ReportCheck::Backwards,
            TaskState::Assigned => ReportCheck::Stale,
            state if state == task.state && !is_other_container => ReportCheck::Stale,
            _ => ReportCheck::New(Box::new(task.clone())),
        }
    }
}

pub(super) fn report_tasks(apply: &mut Apply<'_>, node: NodeId, reports: &[TaskReport]) -> Answer {
    let mut counts = ReportCounts::default();
    for report in reports {
        let checker = ReportChecker { state: apply.state, now_ms: apply.now_ms };
        let check = checker.check_report(node, report);
        check.count_in(&mut counts);
        if let ReportCheck::New(task) = check {
            apply_report(apply, task, report);
        }
    }
    Answer::Reported(counts)
}

/// Applies a valid report that advances the task.
fn apply_report(apply: &mut Apply<'_>, mut task: Box<Task>, report: &TaskReport) {
    let at_ms = report.at_ms.min(apply.now_ms);
    task.state = report.state;
    if report.container_id.is_some() {
        task.container_id = report.container_id.as_deref().map(Into::into);
    }
    task.reason.clone_from(&report.reason);
    task.error.clone_from(&report.error);
    if task.state == TaskState::Running && task.started_at_ms.is_none() {
        task.started_at_ms = Some(at_ms);
        task.running_since_ms = (!apply.state.has_first_format()).then_some(apply.now_ms);
    }
    if task.state.is_terminal() {
        task.exit_code = report.exit_code;
        task.finished_at_ms = Some(at_ms.max(task.started_at_ms.unwrap_or(0)));
    }
    super::volumes::confirm(apply.state, apply.rows, &task);
    let cause = cause_of(&task);
    apply.put_task(*task, cause);
}

/// The result of checking a report.
pub(super) enum ReportCheck {
    /// Valid and new. Contains the current row of the task.
    New(Box<Task>),
    Stale,
    Unknown,
    WrongNode,
    Backwards,
    Malformed,
}

impl ReportCheck {
    pub(super) const fn count_in(&self, counts: &mut ReportCounts) {
        *match self {
            Self::New(_) => &mut counts.applied,
            Self::Stale => &mut counts.stale,
            Self::Unknown => &mut counts.unknown,
            Self::WrongNode => &mut counts.wrong_node,
            Self::Backwards => &mut counts.backwards,
            Self::Malformed => &mut counts.malformed,
        } += 1;
    }
}

fn is_implausible(report: &TaskReport, now_ms: u64) -> bool {
    let is_longer = |text: &Option<String>, most| text.as_ref().is_some_and(|text| text.len() > most);
    report.at_ms > now_ms.saturating_add(MAX_REPORT_AHEAD_MS)
        || is_longer(&report.error, MAX_REPORT_ERROR_BYTES)
        || is_longer(&report.reason, MAX_REPORT_ID_BYTES)
        || is_longer(&report.container_id, MAX_REPORT_ID_BYTES)
}

/// Returns the cause for the state that the worker reported.
fn cause_of(task: &Task) -> Cause {
    match (task.desired, task.state) {
        (_, state) if !state.is_terminal() => task.cause,
        (Desired::Stopped | Desired::Removed, _) => task.stop_cause.unwrap_or(task.cause),
        // The worker stopped it without a request because its lease had expired.
        (Desired::Running, TaskState::Stopped) => Cause::NodeLost,
        (Desired::Running, _) if task.was_unhealthy() => Cause::Health,
        (Desired::Running, _) => Cause::Exit,
    }
}

/// Whether a report would change its task if it was applied now. If not, adds it to `rejected`.
pub fn is_new_report(
    state: &State,
    node: NodeId,
    report: &TaskReport,
    now_ms: u64,
    rejected: &mut ReportCounts,
) -> bool {
    let checker = ReportChecker { state, now_ms: now_ms.max(state.clock_ms()) };
    let check = checker.check_report(node, report);
    let is_new = matches!(check, ReportCheck::New(_));
    if !is_new {
        check.count_in(rejected);
    }
    is_new
}
