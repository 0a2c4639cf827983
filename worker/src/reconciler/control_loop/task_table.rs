//! The table of tracked tasks. It records which tasks have changed since the last plan: examining all tasks after every event
//! would take more time the more tasks a worker has.

use std::collections::btree_map::{BTreeMap, IterMut};
use std::collections::{BTreeSet, HashMap};
use std::ops::Deref;

use goat_core::model::{TaskId, TaskState};

use super::tracked::TrackedTask;
use crate::task::TaskRecord;

/// Dereferences to the tasks for reading.
#[derive(Debug, Default)]
pub(super) struct TaskTable {
    tasks: BTreeMap<TaskId, TrackedTask>,
    /// States without a task may have a count of zero.
    by_state: HashMap<TaskState, usize>,
    /// The tasks that the next plan examines. Some may be assigned only, or not exist any more.
    changed: BTreeSet<TaskId>,
}

impl Deref for TaskTable {
    type Target = BTreeMap<TaskId, TrackedTask>;

    fn deref(&self) -> &Self::Target {
        &self.tasks
    }
}

impl TaskTable {
    pub(super) fn insert(&mut self, tracked: TrackedTask) {
        let task = tracked.record.meta.task;
        self.remove(task);
        *self.by_state.entry(tracked.record.state).or_default() += 1;
        self.tasks.insert(task, tracked);
    }

    pub(super) fn remove(&mut self, task: TaskId) {
        self.changed.insert(task);
        if let Some(tracked) = self.tasks.remove(&task) {
            self.uncount(tracked.record.state);
        }
    }

    /// Replaces a task's record. Does nothing if the task is not tracked.
    pub(super) fn update(&mut self, record: TaskRecord) {
        let Some(tracked) = self.tasks.get_mut(&record.meta.task) else { return };
        self.changed.insert(record.meta.task);
        *self.by_state.entry(record.state).or_default() += 1;
        let previous = tracked.enter(record);
        self.uncount(previous.state);
    }

    pub(super) fn mark_being_removed(&mut self, task: TaskId) {
        if let Some(tracked) = self.tasks.get_mut(&task) {
            tracked.is_being_removed = true;
        }
    }

    /// Gives access to the actors. Records are changed with [`Self::update`].
    pub(super) fn iter_mut(&mut self) -> IterMut<'_, TaskId, TrackedTask> {
        self.tasks.iter_mut()
    }

    /// Makes the next plan examine these tasks, because their assignments have changed.
    pub(super) fn mark_changed(&mut self, tasks: impl IntoIterator<Item = TaskId>) {
        self.changed.extend(tasks);
    }

    /// Makes the next plan examine all tracked tasks.
    pub(super) fn mark_all_changed(&mut self) {
        self.changed.extend(self.tasks.keys());
    }

    /// Returns the tasks that have changed since the last call.
    pub(super) fn take_changed(&mut self) -> BTreeSet<TaskId> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the number of tasks in each state that has any.
    pub(super) fn count_by_state(&self) -> BTreeMap<TaskState, usize> {
        self.by_state.iter().filter(|(_, count)| **count > 0).map(|(state, count)| (*state, *count)).collect()
    }

    fn uncount(&mut self, state: TaskState) {
        if let Some(count) = self.by_state.get_mut(&state) {
            *count -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::FailureReason;

    use super::*;
    use crate::task::samples::meta;

    #[test]
    fn the_next_plan_examines_what_has_changed() {
        let mut table = TaskTable::default();
        let record = |number| TaskRecord::new(meta(number), 1);
        let [first, second, third] = [1, 2, 3].map(|number| record(number).meta.task);
        table.insert(TrackedTask::new(record(1), None));
        table.insert(TrackedTask::new(record(2), None));
        assert_eq!(table.take_changed(), [first, second].into());
        assert_eq!(table.take_changed(), [].into(), "nothing has changed since");
        let mut ended = record(2);
        ended.mark_failed(FailureReason::Exit, "gone", 2);
        table.update(ended);
        table.mark_changed([third]);
        assert_eq!(table.take_changed(), [second, third].into());
        table.remove(first);
        assert_eq!(table.take_changed(), [first].into());
        table.mark_all_changed();
        assert_eq!(table.take_changed(), [second].into());
        assert_eq!(table.count_by_state(), [(TaskState::Failed, 1)].into());
    }
}
