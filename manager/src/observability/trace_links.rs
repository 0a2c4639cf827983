//! Links traced requests to the tasks that they led to, so that a trace continues on the worker. Kept in the leader's
//! memory only, and not used for decisions. A service's version is the log index of the command that last changed it,
//! and a task names its service.

use std::collections::BTreeMap;

use goat_core::model::{Cause, Task};
use goat_core::state::Service;
use parking_lot::Mutex;

/// More requests than are usually traced at the same time; the oldest links are dropped first.
const MAX_LINKS: usize = 1_024;

/// Traces of recent requests, by log index.
#[derive(Debug, Default)]
pub struct TraceLinks {
    by_index: Mutex<BTreeMap<u64, String>>,
}

impl TraceLinks {
    /// Records that the command at that index belongs to this trace.
    pub fn record(&self, index: u64, trace: String) {
        let mut by_index = self.by_index.lock();
        by_index.insert(index, trace);
        if by_index.len() > MAX_LINKS {
            by_index.pop_first();
        }
    }

    /// The trace header for the assignment of a task that the command at that index caused; `None` if that command was
    /// not traced.
    pub fn assignment_header(&self, index: u64, task_id: &str) -> Option<String> {
        let trace = self.by_index.lock().get(&index)?.clone();
        let span = goat_observe::remote_span!(Some(trace.as_str()), "assign", task_id = task_id);
        goat_observe::traces::traceparent(&span)
    }
}

/// The log index of the request that created a task; `None` for a task that was created by a restart or a move.
pub fn causing_index(task: &Task, service: &Service) -> Option<u64> {
    let is_asked_for = matches!(task.cause, Cause::User | Cause::Scale | Cause::Update) && !task.state.is_terminal();
    is_asked_for.then_some(service.version)
}
