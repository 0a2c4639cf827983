//! The status of a service as text. The managers compute it.

use std::collections::BTreeMap;

use goat_core::model::TaskState;
use goat_proto::v1::{self, SlotStatus};

use crate::describe::problem;
use crate::rows::name_of;

/// The state of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    pub number: u32,
    pub status: SlotStatus,
    /// The newest task.
    pub task: v1::Task,
    /// Why the newest task, or one before it, failed or is pending.
    pub problem: String,
    /// Number of tasks that have failed since the change.
    pub failures: u32,
    /// The service that must complete before the task is placed; empty for none.
    pub awaited_step: String,
}

impl Slot {
    /// Whether a failed load keeps the task pending. It has no output, and its problem names the remedy.
    pub(super) fn is_held_by_load(&self) -> bool {
        self.status == SlotStatus::Failed && self.task.state() == Some(TaskState::Pending)
    }

    fn of(report: &v1::SlotReport) -> Option<Self> {
        let (status, task) = (report.status(), report.task.clone()?);
        let problem = match (status, problem(&task), &report.last_failed) {
            (SlotStatus::Misplaced, ..) => format!("waits for {}", task.waits_for),
            (_, own, Some(failed)) if own.is_empty() && !has_converged(status) => problem(failed),
            (_, own, _) => own,
        };
        Some(Self {
            number: task.slot,
            status,
            task,
            problem,
            failures: report.failures,
            awaited_step: report.awaited_step.clone(),
        })
    }
}

const fn has_converged(status: SlotStatus) -> bool {
    matches!(status, SlotStatus::Running | SlotStatus::Completed | SlotStatus::Stopped)
}

/// Whether these slots have a running task whose successor cannot start.
fn is_held_up(count: &v1::SlotCount) -> bool {
    matches!(count.status(), SlotStatus::Unplaceable | SlotStatus::BackOff | SlotStatus::CrashLoop)
        && count.task_state() == Some(TaskState::Running)
}

/// The state of a service at one poll.
#[derive(Debug, Clone, Default)]
pub struct ServiceProgress {
    pub name: String,
    pub desired: u32,
    /// All slots of a small service; of a large one, those that need attention.
    pub slots: Vec<Slot>,
    counts: Vec<v1::SlotCount>,
    surplus: u32,
    /// All slots are in their desired state, and new tasks are being monitored.
    pub is_monitored: bool,
}

impl ServiceProgress {
    pub fn of(status: &v1::ServiceStatus) -> Self {
        let mut slots: Vec<_> = status.slots.iter().filter_map(Slot::of).collect();
        slots.sort_by_key(|slot| slot.number);
        Self {
            name: status.service.as_ref().map_or("", name_of).to_owned(),
            desired: status.desired,
            slots,
            counts: status.counts.clone(),
            surplus: status.surplus,
            is_monitored: false,
        }
    }

    /// Number of slots with this status.
    pub fn count(&self, status: SlotStatus) -> u32 {
        self.counts.iter().filter(|count| count.status() == status).map(|count| count.slots).sum()
    }

    /// Number of slots in their desired state.
    pub fn converged_slots(&self) -> u32 {
        self.counts.iter().filter(|count| has_converged(count.status())).map(|count| count.slots).sum()
    }

    /// For example `2 of 3 running, 1 pending`. Running tasks that will be replaced or moved count as running.
    pub fn summary(&self) -> String {
        let done = self.count(SlotStatus::Completed);
        let serving =
            [SlotStatus::Running, SlotStatus::Outdated, SlotStatus::Misplaced].map(|status| self.count(status));
        let held_up = self.counts.iter().filter(|count| is_held_up(count)).map(|count| count.slots);
        let mut text = match done {
            0 => format!("{} of {} running", serving.into_iter().chain(held_up).sum::<u32>(), self.desired),
            _ => format!("{done} of {} complete", self.desired),
        };
        let mut others: BTreeMap<&str, u32> = BTreeMap::new();
        for count in &self.counts {
            let state = match count.status() {
                SlotStatus::Running if done > 0 => "running",
                SlotStatus::Running | SlotStatus::Completed => continue,
                SlotStatus::Outdated => "to be replaced",
                SlotStatus::Misplaced => "to be moved",
                _ if is_held_up(count) => "cannot be replaced yet",
                _ if count.task_state() == Some(TaskState::Running) => "stopping",
                _ => &count.task_state,
            };
            *others.entry(state).or_default() += count.slots;
        }
        for (state, count) in others {
            text.push_str(&format!(", {count} {state}"));
        }
        if self.surplus > 0 {
            text.push_str(&format!(", {} more to stop", self.surplus));
        }
        text
    }

    /// The distinct problems of the slots in a state, each with the number of slots.
    pub fn problems(&self, status: SlotStatus) -> String {
        let mut counted: BTreeMap<&str, usize> = BTreeMap::new();
        for slot in self.slots.iter().filter(|slot| slot.status == status) {
            *counted.entry(&slot.problem).or_default() += 1;
        }
        let or_more = if counted.values().sum::<usize>() < self.count(status) as usize { " or more" } else { "" };
        let lines = counted.into_iter().map(|(problem, count)| match count {
            1 => format!("\n  {problem}"),
            _ => format!("\n  {problem} ({count}{or_more} tasks)"),
        });
        lines.collect()
    }
}
