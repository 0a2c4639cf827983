//! The control loop's state of one task.

use std::time::Instant;

use goat_core::agent::plan::{self, Activity};
use tokio::sync::watch;

use super::super::TaskSnapshot;
use super::super::adopt::exit_after_reboot;
use super::super::desired_action::DesiredAction;
use crate::fence::FenceList;
use crate::task::{Assignment, Exit, TaskRecord};

#[derive(Debug)]
pub(super) struct TrackedTask {
    pub(super) record: TaskRecord,
    /// `None` if the task has ended.
    pub(super) actor: Option<ActorHandle>,
    pub(super) is_being_removed: bool,
    /// When this agent learned that the task has ended. An older listing may show it as running.
    pub(super) ended_at: Option<Instant>,
}

impl TrackedTask {
    pub(super) fn new(record: TaskRecord, actor: Option<ActorHandle>) -> Self {
        let ended_at = record.state.is_terminal().then(Instant::now);
        Self { record, actor, is_being_removed: false, ended_at }
    }

    /// Replaces the record after the task has entered a new state. Returns the previous one.
    pub(super) fn enter(&mut self, record: TaskRecord) -> TaskRecord {
        if record.was_started()
            && let Some(actor) = &mut self.actor
        {
            actor.running_since.get_or_insert_with(Instant::now);
        }
        if record.state.is_terminal() {
            self.actor = None;
            self.ended_at.get_or_insert_with(Instant::now);
        }
        std::mem::replace(&mut self.record, record)
    }

    /// Sends the task's exit to its actor, once. After a reboot a runtime may report the exit at any time: at the start
    /// of the agent, or later if the runtime did not answer then.
    pub(super) fn send_exit(&self, exit: Exit) {
        if let Some(actor) = &self.actor {
            let exit = exit_after_reboot(&self.record, exit);
            actor.exit.send_if_modified(|current| {
                let is_first = current.is_none();
                current.get_or_insert(exit);
                is_first
            });
        }
    }

    pub(super) fn snapshot(&self) -> TaskSnapshot {
        // An earlier agent may have begun the stop.
        let was_signalled = self.record.stop.is_some();
        let is_stopping = |actor: &ActorHandle| was_signalled || *actor.desired_action.borrow() != DesiredAction::Run;
        TaskSnapshot { record: self.record.clone(), is_stopping: self.actor.as_ref().is_some_and(is_stopping) }
    }

    /// The task as the plan sees it.
    pub(super) fn to_local_task(&self, fence: &FenceList) -> plan::LocalTask {
        let desired_action = self.actor.as_ref().map(|actor| *actor.desired_action.borrow());
        let activity = match desired_action {
            _ if self.is_being_removed => Activity::Removing,
            None => Activity::Idle,
            Some(DesiredAction::Run) => Activity::Running,
            Some(DesiredAction::Stop { grace_ms, .. }) => Activity::Stopping { grace_ms },
        };
        plan::LocalTask {
            state: self.record.state,
            activity,
            on_disconnect: fence.policy_of(&self.record.meta),
            stop_grace_ms: self.record.meta.stop_grace_ms,
        }
    }
}

#[derive(Debug)]
pub(super) struct ActorHandle {
    pub(super) desired_action: watch::Sender<DesiredAction>,
    pub(super) is_held: watch::Sender<bool>,
    pub(super) exit: watch::Sender<Option<Exit>>,
    /// When this agent first saw the task run. An older listing may not contain it.
    pub(super) running_since: Option<Instant>,
    /// Since when the task's container has been listed as paused.
    pub(super) paused_since: Option<Instant>,
}

pub(super) fn to_assigned_task(assignment: &Assignment) -> plan::AssignedTask {
    // An exempt task starts with a lease, too: the supervisor of a process knows only the policy of the spec.
    let of_spec = assignment.meta.on_disconnect;
    plan::AssignedTask {
        desired: assignment.desired,
        driver: assignment.meta.driver,
        on_disconnect: assignment.lease_policy.map_or(of_spec, |policy| policy.stricter(of_spec)),
        spec_error: assignment.spec.as_ref().err().cloned(),
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::FailureReason;

    use super::*;
    use crate::task::samples::meta;

    #[test]
    fn an_exit_that_is_reported_late_after_a_reboot_is_not_a_completion() {
        let reason_of = |boot_id: Option<String>| {
            let mut record = TaskRecord::new(meta(1), 1);
            record.mark_started("c".into(), 1);
            record.boot_id = boot_id.or(record.boot_id);
            let (desired_action, exit) = (watch::Sender::new(DesiredAction::Run), watch::Sender::new(None));
            let is_held = watch::Sender::new(false);
            let actor =
                ActorHandle { desired_action, is_held, exit: exit.clone(), running_since: None, paused_since: None };
            TrackedTask::new(record, Some(actor)).send_exit(Exit { code: Some(0), ..Exit::default() });
            let sent = exit.borrow().clone().expect("the exit was sent");
            sent.failure.map(|(reason, _)| reason)
        };
        assert_eq!(reason_of(Some("another".into())).as_deref(), Some(FailureReason::RuntimeDown.as_str()));
        assert_eq!(reason_of(None), None);
    }
}
