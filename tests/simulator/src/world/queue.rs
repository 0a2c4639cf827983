//! The event queue.

use std::collections::VecDeque;

use super::Event;
use crate::script::Script;

/// The scheduled events and the script's actions. The actions stay in the script, which is sorted: there are hundreds
/// of them, but only a few dozen other events at a time.
#[derive(Debug, Default)]
pub(super) struct Queue {
    next_action: usize,
    /// Sorted by time. Most new events belong near the front, so few others move.
    entries: VecDeque<(u64, Event)>,
}

impl Queue {
    pub(super) fn push(&mut self, at_ms: u64, event: Event) {
        let position = self.entries.partition_point(|(other_ms, _)| *other_ms <= at_ms);
        self.entries.insert(position, (at_ms, event));
    }

    /// Removes the next event. At the same time, actions come first, then events in the order in which they were
    /// scheduled.
    pub(super) fn next(&mut self, script: &Script) -> Option<(u64, Event)> {
        let entry_ms = self.entries.front().map(|(at_ms, _)| *at_ms);
        let action = script.actions.get(self.next_action);
        if let Some(action) = action.filter(|action| entry_ms.is_none_or(|entry_ms| action.at_ms <= entry_ms)) {
            self.next_action += 1;
            return Some((action.at_ms, Event::ScheduledAction(self.next_action - 1)));
        }
        self.entries.pop_front()
    }
}
