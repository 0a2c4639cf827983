//! Passes task reports from the reconciler to the session. [`ReportQueue`] decides which ones are kept and sent.

use goat_core::agent::outbox::ReportQueue;
use goat_proto::v1;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::task::TaskRecord;

/// Size of a report without its error text; only the error text can be long.
const REPORT_BYTES: usize = 256;

/// The outbox. Only one session at a time sends from it.
#[derive(Debug, Default)]
pub struct Outbox {
    queue: Mutex<ReportQueue<v1::TaskReport>>,
    changed: Notify,
}

impl Outbox {
    /// Number of unacknowledged reports.
    pub fn unacked(&self) -> usize {
        self.queue.lock().unacked()
    }

    /// Adds a report of the task's new state.
    pub fn push(&self, record: &TaskRecord) {
        self.push_confirmation(record, 0);
    }

    /// Adds a report that also confirms the policy of the assignment with this version; 0 confirms nothing.
    pub fn push_confirmation(&self, record: &TaskRecord, confirmed_version: u64) {
        let report = v1::TaskReport { confirmed_version, ..record.report() };
        self.queue.lock().push(record.meta.task, record.state, report.error.len() + REPORT_BYTES, report);
        self.changed.notify_one();
    }

    /// Starts a session: everything unacknowledged is sent again, with sequence numbers from 1.
    pub fn begin_session(&self) {
        self.queue.lock().begin_session();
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
        self.queue.lock().take_batch().map(|(sequence, reports)| v1::TaskReports { sequence, reports })
    }

    /// Records that the leader has stored the batches of this session up to `sequence`.
    pub fn acked(&self, sequence: u64) {
        self.queue.lock().acked(sequence);
        self.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use goat_core::agent::outbox::{MAX_BATCH_BYTES, MAX_IN_FLIGHT};
    use goat_core::model::TaskState;

    use super::*;
    use crate::task::samples::meta;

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
