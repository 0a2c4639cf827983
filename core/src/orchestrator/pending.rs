//! The queue of pending tasks, grouped by the nodes that they fit on.
//!
//! If no node can take one task of a group, none can take the others. So after a change of capacity one task per group
//! is tried, however many are waiting. The queue makes no decisions; it only determines which tasks are tried next.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::model::{ServiceId, Task, TaskId, Version};
use crate::scheduler::PlacementGroup;

#[derive(Debug, Clone, Default)]
pub(super) struct Pending {
    groups: BTreeMap<PlacementGroup, TaskGroup>,
    /// The groups with tasks in `due`.
    due_groups: BTreeSet<PlacementGroup>,
    /// The group that was served last.
    last_key: Option<PlacementGroup>,
    /// Tasks that must not be placed before a time (Unix ms).
    waiting: BTreeSet<(u64, TaskId)>,
    /// Whether capacity may have changed since the last plan.
    has_capacity_changed: bool,
}

#[derive(Debug, Clone, Default)]
struct TaskGroup {
    /// To be placed next.
    due: BTreeSet<TaskId>,
    /// No node could take them.
    unplaceable: BTreeSet<TaskId>,
    /// Assigned by a plan whose effect has not been observed yet. If the node becomes unavailable before the plan is
    /// applied, they have to be placed again.
    in_flight: BTreeSet<TaskId>,
    /// The reason recorded for the tasks in `unplaceable`.
    reported_reason: String,
}

impl TaskGroup {
    fn is_empty(&self) -> bool {
        self.due.is_empty() && self.unplaceable.is_empty() && self.in_flight.is_empty()
    }
}

impl Pending {
    /// Adds a pending task. Does nothing if it was tried and nothing has changed since that could help it.
    pub(super) fn add(&mut self, key: PlacementGroup, task: &Task, now_ms: u64) {
        if task.not_before_ms > now_ms {
            self.waiting.insert((task.not_before_ms, task.id));
            return;
        }
        let group = self.groups.entry(key).or_default();
        if !group.unplaceable.contains(&task.id) && !group.in_flight.contains(&task.id) {
            group.due.insert(task.id);
            self.due_groups.insert(key);
        }
    }

    /// Removes a task that is not pending any more.
    pub(super) fn remove(&mut self, service: ServiceId, task: TaskId) {
        let mut is_empty = false;
        for (_, group) in self.groups.range_mut(groups_of(service)) {
            let _ = group.due.remove(&task) || group.unplaceable.remove(&task) || group.in_flight.remove(&task);
            is_empty |= group.is_empty();
        }
        if is_empty {
            self.remove_empty_groups(service);
        }
    }

    /// Handles a recorded reason of a pending task. If it differs from the group's reason, the task is tried again.
    /// This happens when a plan of an earlier leader is applied after this planner was created.
    pub(super) fn on_reason_applied(&mut self, service: ServiceId, task: TaskId, reason: Option<&str>) {
        for (key, group) in self.groups.range_mut(groups_of(service)) {
            if reason != Some(group.reported_reason.as_str()) && group.unplaceable.remove(&task) {
                group.due.insert(task);
                self.due_groups.insert(*key);
            }
        }
    }

    fn remove_empty_groups(&mut self, service: ServiceId) {
        let empty = self.groups.range(groups_of(service)).filter(|(_, group)| group.is_empty());
        for key in empty.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.groups.remove(&key);
            self.due_groups.remove(&key);
        }
    }

    /// Tries all tasks of a service again after its spec or placement has changed.
    pub(super) fn on_service_changed(&mut self, service: ServiceId) {
        for (key, group) in self.groups.range_mut(groups_of(service)) {
            group.due.append(&mut group.unplaceable);
            group.due.append(&mut group.in_flight);
            group.reported_reason.clear();
            self.due_groups.insert(*key);
        }
    }

    /// Returns the specs of the queued tasks.
    pub(super) fn specs(&self) -> impl Iterator<Item = (ServiceId, Version)> {
        self.groups.keys().map(|(service, version, _)| (*service, *version))
    }

    pub(super) const fn on_capacity_changed(&mut self) {
        self.has_capacity_changed = true;
    }

    /// Removes and returns the tasks whose wait has ended by `now_ms`.
    pub(super) fn take_expired_waits(&mut self, now_ms: u64) -> Vec<TaskId> {
        let later = self.waiting.split_off(&(now_ms.saturating_add(1), TaskId::from_bits(0)));
        std::mem::replace(&mut self.waiting, later).into_iter().map(|(_, task)| task).collect()
    }

    /// Returns when the next wait ends (Unix ms).
    pub(super) fn next_wake_ms(&self) -> Option<u64> {
        self.waiting.first().map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due_groups.is_empty()
    }

    /// Whether a plan at `now_ms` would try any task.
    pub(super) fn has_work(&self, now_ms: u64) -> bool {
        self.has_due()
            || (self.has_capacity_changed && !self.groups.is_empty())
            || self.next_wake_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// After a change of capacity, makes one unplaceable task per group due again: a node may have room now, or the
    /// reason may have changed.
    pub(super) fn retry_one_per_group(&mut self) {
        if !std::mem::take(&mut self.has_capacity_changed) {
            return;
        }
        for (key, group) in &mut self.groups {
            group.due.append(&mut group.in_flight);
            group.due.extend(group.unplaceable.pop_first());
            if !group.due.is_empty() {
                self.due_groups.insert(*key);
            }
        }
    }

    /// Takes the next due task, from each group in turn. The caller must pass it to `wait_until`, `mark_in_flight` or
    /// `mark_unplaceable`; otherwise the queue loses it.
    pub(super) fn next(&mut self) -> Option<(PlacementGroup, TaskId)> {
        loop {
            let after = self.last_key.map_or(Bound::Unbounded, Bound::Excluded);
            let key = *self.due_groups.range((after, Bound::Unbounded)).next().or_else(|| self.due_groups.first())?;
            self.last_key = Some(key);
            if let Some(task) = self.groups.get_mut(&key).and_then(|group| group.due.pop_first()) {
                return Some((key, task));
            }
            self.due_groups.remove(&key);
            self.remove_empty_groups(key.0);
        }
    }

    pub(super) fn wait_until(&mut self, not_before_ms: u64, task: TaskId) {
        self.waiting.insert((not_before_ms, task));
    }

    /// Records that a plan assigns the task. There may be room for another task of the group, so the next one is due.
    pub(super) fn mark_in_flight(&mut self, key: PlacementGroup, task: TaskId) {
        self.groups.entry(key).or_default().in_flight.insert(task);
        self.try_another(key);
    }

    /// Makes a further task of a group due, since the last one has not shown that the others fit nowhere.
    pub(super) fn try_another(&mut self, key: PlacementGroup) {
        let Some(group) = self.groups.get_mut(&key) else { return };
        if group.due.is_empty() {
            group.due.extend(group.unplaceable.pop_first());
        }
        if !group.due.is_empty() {
            self.due_groups.insert(key);
        }
    }

    /// Records that no node can take the task. If the reason is new, the other tasks of the group are due, so that it
    /// is recorded for them too.
    pub(super) fn mark_unplaceable(&mut self, key: PlacementGroup, task: TaskId, reason: &str) {
        let group = self.groups.entry(key).or_default();
        if group.reported_reason != reason {
            reason.clone_into(&mut group.reported_reason);
            group.due.append(&mut group.unplaceable);
            if !group.due.is_empty() {
                self.due_groups.insert(key);
            }
        }
        group.unplaceable.insert(task);
    }
}

fn groups_of(service: ServiceId) -> std::ops::RangeInclusive<PlacementGroup> {
    (service, Version(0), 0)..=(service, Version(u64::MAX), u32::MAX)
}
