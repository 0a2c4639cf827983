//! Task reports for the leader: kept until acknowledged, sent in batches, and sent again in each new session.
//!
//! At most two reports are kept per task: that it runs, and the latest one. Reports between those are obsolete.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{TaskId, TaskState};

/// Maximum number of unacknowledged batches. Reports that arrive in the meantime are sent together.
pub const MAX_IN_FLIGHT: usize = 4;
/// Maximum number of reports in a batch.
const MAX_BATCH: usize = 500;
/// A batch ends with the report that reaches this size.
pub const MAX_BATCH_BYTES: usize = 512 << 10;

/// The unacknowledged reports, in the form `R` in which they are sent.
#[derive(Debug)]
pub struct ReportQueue<R> {
    /// By the order in which the reports were made.
    unacked: BTreeMap<u64, Entry<R>>,
    next_number: u64,
    /// The report of each task that the task's next report replaces.
    replaceable: BTreeMap<TaskId, u64>,
    /// Reports that were not sent in this session.
    unsent: BTreeSet<u64>,
    /// Batches sent in this session, by sequence number.
    in_flight: BTreeMap<u64, Vec<u64>>,
    next_sequence: u64,
}

#[derive(Debug)]
struct Entry<R> {
    task: TaskId,
    size_bytes: usize,
    report: R,
}

impl<R> Default for ReportQueue<R> {
    fn default() -> Self {
        let (unacked, replaceable, unsent, in_flight) = Default::default();
        Self { unacked, next_number: 0, replaceable, unsent, in_flight, next_sequence: 1 }
    }
}

impl<R: Clone> ReportQueue<R> {
    /// Returns the number of unacknowledged reports.
    pub fn unacked(&self) -> usize {
        self.unacked.len()
    }

    /// Adds a report of the task's new state.
    pub fn push(&mut self, task: TaskId, state: TaskState, size_bytes: usize, report: R) {
        if let Some(obsolete) = self.replaceable.remove(&task) {
            self.unacked.remove(&obsolete);
            self.unsent.remove(&obsolete);
        }
        let number = self.next_number;
        self.next_number += 1;
        if state != TaskState::Running {
            self.replaceable.insert(task, number);
        }
        self.unacked.insert(number, Entry { task, size_bytes, report });
        self.unsent.insert(number);
    }

    /// Starts a session: everything unacknowledged is sent again, with sequence numbers from 1.
    pub fn begin_session(&mut self) {
        self.in_flight.clear();
        self.next_sequence = 1;
        self.unsent = self.unacked.keys().copied().collect();
    }

    /// Returns the next batch with its sequence number, if one may be sent.
    pub fn take_batch(&mut self) -> Option<(u64, Vec<R>)> {
        if self.unsent.is_empty() || self.in_flight.len() >= MAX_IN_FLIGHT {
            return None;
        }
        let (mut numbers, mut reports, mut bytes) = (Vec::new(), Vec::new(), 0);
        while numbers.len() < MAX_BATCH
            && bytes < MAX_BATCH_BYTES
            && let Some(number) = self.unsent.pop_first()
        {
            let Some(entry) = self.unacked.get(&number) else { continue };
            bytes += entry.size_bytes;
            numbers.push(number);
            reports.push(entry.report.clone());
        }
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.in_flight.insert(sequence, numbers);
        Some((sequence, reports))
    }

    /// Records that the leader has stored the batches of this session up to `sequence`.
    pub fn acked(&mut self, sequence: u64) {
        let left = self.in_flight.split_off(&(sequence.saturating_add(1)));
        for number in std::mem::replace(&mut self.in_flight, left).into_values().flatten() {
            if let Some(entry) = self.unacked.remove(&number)
                && self.replaceable.get(&entry.task) == Some(&number)
            {
                self.replaceable.remove(&entry.task);
            }
        }
    }
}
