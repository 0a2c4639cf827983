//! The progress of a service, slot by slot, derived from a list of its tasks. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use goat_proto::v1;

use crate::describe::{has_ended, problem};
use crate::rows::name_of;
use crate::spec::is_global_mode;

/// State of a slot relative to the service's spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotStatus {
    /// Without a task yet, or with one that is not running yet or is stopping.
    InProgress,
    Running,
    /// The task has completed, and the restart policy does not restart it.
    Completed,
    /// No node fits the task.
    Unplaceable,
    /// The task has failed, and the restart policy does not restart it.
    Failed,
    /// The task runs an earlier spec.
    Outdated,
    /// The task runs on a node that the service's placement excludes.
    Misplaced,
}

/// The state of one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    pub number: u32,
    pub status: SlotStatus,
    /// State of the newest task.
    pub task_state: String,
    pub node: String,
    /// Why the newest task, or the one before it, failed or is pending.
    pub problem: String,
    /// Number of tasks that have failed since the change.
    pub failures: usize,
}

impl Slot {
    fn empty(number: u32) -> Self {
        let status = SlotStatus::InProgress;
        Self { number, status, task_state: "pending".into(), node: String::new(), problem: String::new(), failures: 0 }
    }

    /// Whether its task is running and not stopping, even if it will be replaced or moved.
    fn is_serving(&self) -> bool {
        self.task_state == "running" && self.status != SlotStatus::InProgress
    }
}

/// The state of a service at one poll.
#[derive(Debug, Clone, Default)]
pub struct ServiceProgress {
    pub name: String,
    pub desired: u32,
    pub slots: Vec<Slot>,
    /// Tasks that are still running but no longer needed.
    pub surplus: usize,
    /// All slots are in their desired state, and new tasks are being monitored.
    pub is_monitored: bool,
}

impl ServiceProgress {
    /// Number of slots in their desired state.
    pub fn converged_slots(&self) -> usize {
        self.slots.iter().filter(|slot| matches!(slot.status, SlotStatus::Running | SlotStatus::Completed)).count()
    }

    /// For example `2 of 3 running, 1 pending`. Running tasks that will be replaced or moved count as running.
    pub fn summary(&self) -> String {
        let done = self.slots.iter().filter(|slot| slot.status == SlotStatus::Completed).count();
        let word = if done > 0 && done == self.converged_slots() { "complete" } else { "running" };
        let serving = self.slots.iter().filter(|slot| slot.is_serving()).count();
        let mut text = format!("{} of {} {word}", serving + done, self.desired);
        let mut others: BTreeMap<&str, usize> = BTreeMap::new();
        for slot in &self.slots {
            match slot.status {
                SlotStatus::Running | SlotStatus::Completed => {}
                SlotStatus::Outdated => *others.entry("to be replaced").or_default() += 1,
                SlotStatus::Misplaced => *others.entry("to be moved").or_default() += 1,
                // The task has been asked to stop.
                _ if slot.task_state == "running" => *others.entry("stopping").or_default() += 1,
                _ => *others.entry(&slot.task_state).or_default() += 1,
            }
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
        let lines = counted.into_iter().map(|(problem, count)| match count {
            1 => format!("\n  {problem}"),
            _ => format!("\n  {problem} ({count} tasks)"),
        });
        lines.collect()
    }
}

/// Derives the state of each slot. `changed_at` is the version of the change to wait for.
pub fn service_progress(service: &v1::Service, tasks: &[v1::Task], changed_at: u64) -> ServiceProgress {
    let desired = slots_of(service);
    let mut by_slot: BTreeMap<u32, Vec<&v1::Task>> = (1..=desired).map(|slot| (slot, vec![])).collect();
    for task in tasks {
        by_slot.entry(task.slot).or_default().push(task);
    }
    for tasks in by_slot.values_mut() {
        tasks.sort_by_key(|task| task.attempt);
    }
    match is_global(service) {
        true => select_global_slots(desired, &mut by_slot),
        false => fill_empty_slots(service, desired, &mut by_slot),
    }
    let newest_ids: BTreeSet<&str> = by_slot.values().filter_map(|tasks| Some(tasks.last()?.id.as_str())).collect();
    let is_leftover = |task: &&v1::Task| !has_ended(&task.state) && !newest_ids.contains(task.id.as_str());
    let surplus = tasks.iter().filter(is_leftover).count();
    let slots = by_slot.into_iter().map(|(number, tasks)| slot_progress(service, number, &tasks, changed_at)).collect();
    ServiceProgress { name: name_of(service).to_owned(), desired, slots, surplus, is_monitored: false }
}

/// Returns the number of slots. Of a job, only some may have a task at the same time.
fn slots_of(service: &v1::Service) -> u32 {
    let job = service.spec.as_ref().filter(|spec| spec.job.is_some() && service.replicas_desired > 0);
    job.map_or(0, |spec| spec.replicas).max(service.replicas_desired)
}

fn is_global(service: &v1::Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| is_global_mode(&spec.mode))
}

/// Drops the slots of nodes that do not take part: their last task was lost or stopped. Empty slots stand for nodes without a
/// task yet.
fn select_global_slots(desired: u32, by_slot: &mut BTreeMap<u32, Vec<&v1::Task>>) {
    by_slot.retain(|_, tasks| tasks.last().is_some_and(|newest| !matches!(newest.state.as_str(), "lost" | "stopped")));
    let missing = (desired as usize).saturating_sub(by_slot.len());
    let free: Vec<u32> = (1..).filter(|slot| !by_slot.contains_key(slot)).take(missing).collect();
    by_slot.extend(free.into_iter().map(|slot| (slot, Vec::new())));
}

/// After a scale-down, a task in a slot above the new count may be kept in place of an empty slot below it. Replaces
/// such empty slots; as many slots as desired remain.
fn fill_empty_slots(service: &v1::Service, desired: u32, by_slot: &mut BTreeMap<u32, Vec<&v1::Task>>) {
    let is_empty = |tasks: &[&v1::Task]| tasks.last().is_none_or(|newest| newest.desired == "removed");
    let stays = |tasks: &[&v1::Task]| {
        let is_kept = |newest: &&v1::Task| {
            newest.desired == "running"
                && (!has_ended(&newest.state) || slot_status(service, newest) == SlotStatus::Completed)
        };
        tasks.last().is_some_and(is_kept)
    };
    let above = by_slot.split_off(&desired.saturating_add(1));
    for (number, tasks) in above.into_iter().filter(|(_, tasks)| stays(tasks)) {
        let free = by_slot.iter().find(|(slot, tasks)| **slot <= desired && is_empty(tasks)).map(|(slot, _)| *slot);
        if let Some(free) = free {
            by_slot.remove(&free);
            by_slot.insert(number, tasks);
        }
    }
}

fn slot_progress(service: &v1::Service, number: u32, tasks: &[&v1::Task], changed_at: u64) -> Slot {
    let Some(task) = tasks.last() else { return Slot::empty(number) };
    let status = slot_status(service, task);
    let own = match status {
        SlotStatus::Misplaced => format!("waits for {}", task.waits_for),
        _ => problem(task),
    };
    // A pending slot shows why its previous task failed.
    let failed = tasks.iter().rev().skip(1).take(1).find(|before| has_failed(&before.state));
    let problem =
        match failed.filter(|_| own.is_empty() && !matches!(status, SlotStatus::Running | SlotStatus::Completed)) {
            Some(before) => problem(before),
            None => own,
        };
    let failures = tasks.iter().filter(|task| task.fencing_token > changed_at && is_failure(service, task)).count();
    Slot { number, status, task_state: task.state.clone(), node: task.node.clone(), problem, failures }
}

/// Whether the task failed, or completed although it is configured to run permanently.
pub fn is_failure(service: &v1::Service, task: &v1::Task) -> bool {
    has_failed(&task.state) || (task.state == "complete" && slot_status(service, task) != SlotStatus::Completed)
}

fn has_failed(state: &str) -> bool {
    matches!(state, "failed" | "rejected")
}

fn slot_status(service: &v1::Service, task: &v1::Task) -> SlotStatus {
    // Older managers do not send the task's version of the spec. The fencing token is the version of the assignment: a
    // task that was assigned before the spec changed runs the previous spec.
    let is_outdated = match task.spec_version {
        0 => task.fencing_token > 0 && task.fencing_token <= service.spec_version,
        version => version != service.spec_version,
    };
    let restart = service.spec.as_ref().and_then(|spec| spec.restart.as_ref());
    let rests = restart.is_some_and(|restart| matches!(restart.condition.as_str(), "no" | "on-failure"));
    match task.state.as_str() {
        state if task.desired != "running" && !has_ended(state) => SlotStatus::InProgress,
        "running" | "complete" if is_outdated => SlotStatus::Outdated,
        "running" if task.misplaced => SlotStatus::Misplaced,
        "running" => SlotStatus::Running,
        "complete" if rests => SlotStatus::Completed,
        // This includes states that this version does not know.
        "failed" if rests && !is_outdated => SlotStatus::Failed,
        "pending" if !task.error.is_empty() => SlotStatus::Unplaceable,
        _ => SlotStatus::InProgress,
    }
}
