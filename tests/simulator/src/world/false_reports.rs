//! False reports from a hostile worker that has a valid certificate. None of them may change a task.

use goat_core::model::{TaskId, TaskState};
use goat_core::state::command::{Action, Answer, Outcome, TaskReport};

use super::{Purpose, World, log};
use crate::faults::FalseReport;

/// Exceeds every limit for the texts of a report.
const LONG_BYTES: usize = 64 << 10;

pub(super) fn send_false_reports(world: &mut World, worker: usize, kind: FalseReport) {
    let Some(node) = world.machines.get(worker).map(|machine| machine.id) else { return };
    let is_about_others = matches!(kind, FalseReport::OthersFailed | FalseReport::OthersRunHere);
    let is_selected = |task: &&goat_core::model::Task| match task.node {
        Some(assigned) => (assigned != node) == is_about_others,
        // Not assigned to any worker yet.
        None => false,
    };
    let tasks: Vec<TaskId> = match kind {
        FalseReport::UnknownTasks => (1..=16).map(|_| TaskId::from_bits(world.random.between(1, u64::MAX))).collect(),
        _ => world.committed_state().tasks().filter(is_selected).map(|task| task.id).collect(),
    };
    let reports: Vec<TaskReport> = tasks.into_iter().map(|task| report(task, kind)).collect();
    if reports.is_empty() {
        return;
    }
    log::propose_at_leader(world, Action::ReportTasks { node, reports }, Purpose::FalseReports);
}

pub(crate) fn check_false_reports(world: &mut World, outcome: &Outcome) {
    world.coverage.count("false reports");
    if let Outcome::Done(Answer::Reported(counts)) = outcome
        && counts.applied > 0
    {
        world.fail(format!("false reports were accepted: {counts:?}"));
    }
}

fn report(task: TaskId, kind: FalseReport) -> TaskReport {
    let long = (kind == FalseReport::LongTexts).then(|| "x".repeat(LONG_BYTES));
    let state = match kind {
        FalseReport::OthersRunHere | FalseReport::UnknownTasks => TaskState::Running,
        _ => TaskState::Failed,
    };
    TaskReport {
        task,
        state,
        exit_code: Some(i32::MIN),
        reason: long.clone(),
        error: long.clone(),
        container_id: long,
        at_ms: if kind == FalseReport::FarFuture { u64::MAX } else { 0 },
    }
}
