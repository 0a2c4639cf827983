//! Task reports for the leader: kept until acknowledged, sent in batches, and sent again in each new session.
//!
//! At most two reports are kept per task: that it runs, and the latest one. Reports between those are obsolete.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{TaskId, TaskState};
use goat_proto::v1;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::task::TaskRecord;

/// Maximum number of unacknowledged batches. Reports that arrive in the meantime are sent together.
const MAX_IN_FLIGHT: usize = 4;
/// Maximum number of reports in a batch.
const MAX_BATCH: usize = 500;
/// A batch ends with the report that reaches this size.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// Size of a report without its error text; only the error text can be long.
const REPORT_BYTES: usize = 256;

#[derive(Debug, Default)]
struct State {
    /// Unacknowledged reports, by the order in which they were made.
    unacked: BTreeMap<u64, Entry>,
    next_number: u64,
    /// Reports that were not sent in this session.
    unsent: BTreeSet<u64>,
    /// Batches sent in this session, by sequence number.
    in_flight: BTreeMap<u64, Vec<u64>>,
    next_sequence: u64,
}

#[derive(Debug)]
struct Entry {
    task: TaskId,
    state: TaskState,
    report: v1::TaskReport,
}

/// The outbox. Only one session at a time sends from it.
#[derive(Debug, Default)]
pub struct Outbox {
    state: Mutex<State>,
    changed: Notify,
}

impl Outbox {
    /// Number of unacknowledged reports.
    pub fn unacked(&self) -> usize {
        self.state.lock().unacked.len()
    }

    /// Adds a report of the task's new state.
    pub fn push(&self, record: &TaskRecord) {
        let mut state = self.state.lock();
        let task = record.meta.task;
        let superseded: Vec<u64> = state
            .unacked
            .iter()
            .filter(|(_, entry)| entry.task == task && entry.state != TaskState::Running)
            .map(|(number, _)| *number)
            .collect();
        for number in superseded {
            state.unacked.remove(&number);
            state.unsent.remove(&number);
        }
        let number = state.next_number;
        state.next_number += 1;
        state.unacked.insert(number, Entry { task, state: record.state, report: record.report() });
        state.unsent.insert(number);
        drop(state);
        self.changed.notify_one();
    }

    /// Starts a session: everything unacknowledged is sent again, with sequence numbers from 1.
    pub fn begin_session(&self) {
        let mut state = self.state.lock();
        state.in_flight.clear();
        state.next_sequence = 1;
        state.unsent = state.unacked.keys().copied().collect();
        drop(state);
        self.changed.notify_one();
    }

    /// Waits for the next batch. Its reports are kept until they are acknowledged.
    pub async fn next_batch(&self) -> v1::TaskReports {
        loop {
            if let Some(batch) = self.take_batch() {
                return batch;
            }
            self.changed.notified().await;
        }
    }

    fn take_batch(&self) -> Option<v1::TaskReports> {
        let mut state = self.state.lock();
        if state.unsent.is_empty() || state.in_flight.len() >= MAX_IN_FLIGHT {
            return None;
        }
        let mut bytes = 0;
        let fits = |number: &u64| {
            let is_full = bytes >= MAX_BATCH_BYTES;
            bytes += state.unacked.get(number).map_or(0, |entry| entry.report.error.len() + REPORT_BYTES);
            !is_full
        };
        let numbers: Vec<u64> = state.unsent.iter().copied().take(MAX_BATCH).take_while(fits).collect();
        for number in &numbers {
            state.unsent.remove(number);
        }
        let reports = numbers.iter().filter_map(|number| state.unacked.get(number)).map(|entry| entry.report.clone());
        let reports = reports.collect();
        let sequence = state.next_sequence;
        state.next_sequence += 1;
        state.in_flight.insert(sequence, numbers);
        Some(v1::TaskReports { sequence, reports })
    }

    /// Records that the leader has stored the batches of this session up to `sequence`.
    pub fn acked(&self, sequence: u64) {
        let mut state = self.state.lock();
        let left = state.in_flight.split_off(&(sequence.saturating_add(1)));
        for number in std::mem::replace(&mut state.in_flight, left).into_values().flatten() {
            state.unacked.remove(&number);
        }
        drop(state);
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::tests::meta;

    fn push(outbox: &Outbox, task: u64, state: TaskState) {
        outbox.push(&TaskRecord { state, ..TaskRecord::new(meta(task), 1) });
    }

    fn states(batch: Option<v1::TaskReports>) -> Vec<String> {
        batch.into_iter().flat_map(|batch| batch.reports).map(|report| report.state).collect()
    }

    #[test]
    fn the_running_and_the_latest_state_of_a_task_are_sent() {
        let outbox = Outbox::default();
        outbox.begin_session();
        for state in [TaskState::Preparing, TaskState::Starting, TaskState::Running, TaskState::Failed] {
            push(&outbox, 1, state);
        }
        push(&outbox, 2, TaskState::Starting);
        assert_eq!(states(outbox.take_batch()), ["running", "failed", "starting"]);
        assert_eq!(states(outbox.take_batch()), [""; 0]);
    }

    #[test]
    fn a_batch_is_bounded_by_bytes_too() {
        let outbox = Outbox::default();
        outbox.begin_session();
        for task in 0..400 {
            let error = Some("x".repeat(10_000));
            outbox.push(&TaskRecord { state: TaskState::Failed, error, ..TaskRecord::new(meta(task), 1) });
        }
        let (mut batches, mut sent) = (0, 0);
        while let Some(batch) = outbox.take_batch() {
            let bytes: usize = batch.reports.iter().map(|report| report.error.len()).sum();
            assert!(bytes < MAX_BATCH_BYTES + 5_000, "{bytes} bytes");
            (batches, sent) = (batches + 1, sent + batch.reports.len());
            outbox.acked(batch.sequence);
        }
        assert_eq!((batches, sent), (4, 400));
    }

    #[test]
    fn a_new_session_sends_again_what_was_not_acknowledged() {
        let outbox = Outbox::default();
        outbox.begin_session();
        push(&outbox, 1, TaskState::Running);
        assert_eq!(outbox.take_batch().expect("a batch").sequence, 1);
        push(&outbox, 2, TaskState::Running);
        assert_eq!(outbox.take_batch().expect("a batch").sequence, 2);
        outbox.acked(1);
        outbox.begin_session();
        let again = outbox.take_batch().expect("the second is sent again");
        assert_eq!((again.sequence, again.reports.len()), (1, 1));
        outbox.acked(1);
        outbox.begin_session();
        assert!(outbox.take_batch().is_none());
    }

    #[test]
    fn too_many_unacknowledged_batches_delay_the_next() {
        let outbox = Outbox::default();
        outbox.begin_session();
        for task in 0..MAX_IN_FLIGHT as u64 {
            push(&outbox, task, TaskState::Running);
            assert!(outbox.take_batch().is_some());
        }
        push(&outbox, 100, TaskState::Running);
        push(&outbox, 101, TaskState::Running);
        assert!(outbox.take_batch().is_none());
        outbox.acked(2);
        assert_eq!(states(outbox.take_batch()).len(), 2);
    }
}
