//! Carrying out [evictions](super::drain) once the rest of a plan has taken its share of the nodes.

use super::drain::{EvictionReason, UnhealthySlots};
use super::handover::{self, Readiness};
use super::placer::Placer;
use super::plan_builder::PlanBuilder;
use crate::model::{Desired, Task, TaskState};
use crate::state::Service;
use crate::state::command::{NewTask, Step};

/// The evictions of one plan.
pub(super) struct Evictions<'a, 'b> {
    pub builder: &'b mut PlanBuilder<'a>,
    pub placer: &'b mut Placer<'a>,
    pub unhealthy: UnhealthySlots,
}

impl Evictions<'_, '_> {
    /// Takes the next step in moving a task off its node, or lets the task wait.
    pub(super) fn plan(&mut self, task: &Task, reason: EvictionReason) {
        let state = self.builder.state;
        let Some(service) = state.service(task.service) else { return };
        if self.builder.failed_updates.contains(&service.id) || self.builder.has_new_successor(task) {
            return self.builder.wait(task, reason.until_ms());
        }
        match handover::current_successor(state, task) {
            Some(successor) => self.continue_handover(service, task, successor, reason),
            // A job would lose what the task has done so far.
            None if task.state == TaskState::Running && service.spec.job.is_some() => {
                self.builder.wait(task, reason.until_ms())
            }
            None if task.state == TaskState::Running && state.has_handovers() => {
                self.begin_handover(service, task, reason)
            }
            None if self.is_turn_of(task, reason) && matches!(self.placer.node_for(task), Some(Ok(_))) => {
                self.stop(task, reason)
            }
            None => self.builder.wait(task, reason.until_ms()),
        }
    }

    /// Whether the service can do without the task for a moment: all of its other slots are healthy.
    fn is_turn_of(&mut self, task: &Task, reason: EvictionReason) -> bool {
        reason == EvictionReason::DrainedAtOnce
            || task.state != TaskState::Running
            || self.unhealthy.other_unhealthy_slot(self.builder.state, task, &self.builder.stopping).is_none()
    }

    fn stop(&mut self, task: &Task, reason: EvictionReason) {
        self.unhealthy.mark_stopping(task);
        self.builder.set_desired(task, Desired::Stopped, reason.cause());
    }

    fn begin_handover(&mut self, service: &Service, task: &Task, reason: EvictionReason) {
        let state = self.builder.state;
        let is_at_once = reason == EvictionReason::DrainedAtOnce;
        let is_only_one = state.successor_count(service.id) + self.builder.new_successors_of(service) == 0;
        let may_begin = (is_at_once || is_only_one) && self.is_turn_of(task, reason);
        let new =
            may_begin.then(|| handover::new_successor(self.builder, service, task, task.spec_version, reason.cause()));
        let Some((new, row)) = new.flatten().and_then(|new| new.row(state, self.builder.now_ms).map(|row| (new, row)))
        else {
            return self.builder.wait(task, reason.until_ms());
        };
        match self.placer.node_for(&row) {
            Some(Ok(node)) => {
                self.builder.count_new_task(&new);
                self.builder.plan.steps.push(Step::CreateTask(NewTask { node: Some(node), ..new }));
            }
            _ if is_at_once => self.stop(task, reason),
            _ => self.builder.wait(task, reason.until_ms()),
        }
    }

    fn continue_handover(&mut self, service: &Service, task: &Task, successor: &Task, reason: EvictionReason) {
        let state = self.builder.state;
        let expires_at_ms = handover::expires_at_ms(state, service, successor);
        let fits_nowhere = successor.state == TaskState::Pending && successor.error.is_some();
        let is_hopeless =
            fits_nowhere || handover::is_given_up(service, successor) || expires_at_ms <= self.builder.now_ms;
        let wake_at_ms = match handover::readiness(state, service, successor, self.builder.now_ms) {
            Readiness::Ready if handover::waits_for_surplus(state, service, successor) => None,
            Readiness::Ready if !successor.is_held() || self.is_turn_of(task, reason) => {
                self.unhealthy.mark_stopping(task);
                self.builder.stop_incumbent(task, successor);
                None
            }
            Readiness::Ready => None,
            Readiness::At(at_ms) => Some(at_ms),
            Readiness::NotReady if reason != EvictionReason::DrainedAtOnce => None,
            Readiness::NotReady if is_hopeless => return self.stop(task, reason),
            Readiness::NotReady => Some(expires_at_ms),
        };
        if !self.builder.stopping.contains(&task.id) {
            self.builder.wait(task, wake_at_ms.into_iter().chain(reason.until_ms()).min());
        }
    }
}
