//! The effect of earlier changes on the result of a command. Exit code 0 means that the service is in the wanted state now,
//! also if another command has left it unfinished.

use std::time::Duration;

use goat_core::model::UpdateState;
use goat_proto::v1::{self, Convergence, SlotStatus};

use super::update::update_result;
use super::{Change, ChangeKind, PollResult};

/// Returns the result that follows from an unfinished update which began before the change. `None`: the tasks decide.
pub fn earlier_update_result(service: &v1::Service, status: &v1::ServiceStatus, change: Change) -> Option<PollResult> {
    let revision = service.revision.as_ref().filter(|revision| revision.version < change.version)?;
    let runs = |count: &v1::SlotCount| matches!(count.status(), SlotStatus::Running | SlotStatus::Outdated);
    let all_run = status.surplus == 0 && status.counts.iter().all(runs);
    let as_own = || update_result(service, Change { kind: ChangeKind::Resume, ..change });
    match (change.kind, revision.state()?) {
        (ChangeKind::Update, UpdateState::Updating) => as_own(),
        (_, UpdateState::Paused) if status.convergence() == Convergence::Converged => None,
        (ChangeKind::Update, UpdateState::Paused) if !revision.waits_after_canary => as_own(),
        // The remaining tasks keep their spec until a user continues the update.
        (ChangeKind::Update | ChangeKind::Scale, UpdateState::Paused) => all_run.then_some(PollResult::Reached),
        _ => None,
    }
}

/// Makes tasks that have just started count as started by the change, so that they are monitored, too. A task in a crash loop
/// runs for a moment. The worker's clock only decides whether the monitor time applies.
pub fn monitor_young_tasks(status: &mut v1::ServiceStatus, monitor: Duration, now_ms: u64) {
    let running = status.slots.iter().filter(|slot| slot.status() == SlotStatus::Running).flat_map(|slot| &slot.task);
    let is_young = |task: &&v1::Task| {
        task.started_at_ms.is_some_and(|at_ms| Duration::from_millis(now_ms.saturating_sub(at_ms)) < monitor)
    };
    if status.last_start == 0 {
        status.last_start = running.filter(is_young).map(|task| task.version).max().unwrap_or(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(kind: ChangeKind, revision: v1::Revision, slot: SlotStatus) -> &'static str {
        let service = v1::Service { revision: Some(revision), ..Default::default() };
        let convergence = if slot == SlotStatus::Running { Convergence::Converged } else { Convergence::InProgress };
        let counts = vec![v1::SlotCount { status: slot.into(), slots: 1, ..Default::default() }];
        let status = v1::ServiceStatus { convergence: convergence.into(), counts, ..Default::default() };
        match earlier_update_result(&service, &status, Change { index: 9, version: 9, kind, monitor: Duration::ZERO }) {
            None => "tasks",
            Some(PollResult::Reached) => "reached",
            Some(PollResult::Pending(_)) => "pending",
            Some(PollResult::Failed(_)) => "failed",
        }
    }

    #[test]
    fn an_unfinished_update_decides_about_a_later_command() {
        let revision = |state: &str| v1::Revision { version: 7, state: state.into(), ..Default::default() };
        let failed = || v1::Revision { error: "web.1 failed".into(), ..revision("paused") };
        let canary = || v1::Revision { waits_after_canary: true, ..revision("paused") };
        let rollback = v1::Revision { restores: Some(1), ..revision("completed") };
        assert_eq!(result(ChangeKind::Update, revision("updating"), SlotStatus::Running), "pending");
        assert_eq!(result(ChangeKind::Update, failed(), SlotStatus::Outdated), "failed");
        assert_eq!(result(ChangeKind::Update, failed(), SlotStatus::Running), "tasks");
        assert_eq!(result(ChangeKind::Update, rollback, SlotStatus::Running), "tasks");
        assert_eq!(result(ChangeKind::Update, canary(), SlotStatus::Outdated), "reached");
        assert_eq!(result(ChangeKind::Scale, canary(), SlotStatus::Outdated), "reached");
        assert_eq!(result(ChangeKind::Scale, canary(), SlotStatus::InProgress), "tasks");
    }

    #[test]
    fn only_a_young_task_is_monitored() {
        let last_start = |now_ms| {
            let task = Some(v1::Task { started_at_ms: Some(1_000), version: 4, ..Default::default() });
            let slots = vec![v1::SlotReport { status: SlotStatus::Running.into(), task, ..Default::default() }];
            let mut status = v1::ServiceStatus { slots, ..Default::default() };
            monitor_young_tasks(&mut status, Duration::from_secs(5), now_ms);
            status.last_start
        };
        assert_eq!([0, 5_999, 6_000].map(last_start), [4, 4, 0]);
    }
}
