//! Links traced requests to the tasks that they led to, so that a trace continues on the worker. Kept in the leader's
//! memory only, and not used for decisions. A service's version is that of the command that last changed it,
//! and a task names its service.

use std::collections::BTreeMap;

use goat_core::model::{Cause, Task, Version};
use goat_core::state::Service;
use parking_lot::Mutex;

/// More requests than are usually traced at the same time; the oldest links are dropped first.
const MAX_LINKS: usize = 1_024;

/// Traces of recent requests, by version.
#[derive(Debug, Default)]
pub struct TraceLinks {
    by_version: Mutex<BTreeMap<Version, String>>,
}

impl TraceLinks {
    /// Records that the command with that version belongs to this trace.
    pub fn record(&self, version: Version, trace: String) {
        let mut by_version = self.by_version.lock();
        by_version.insert(version, trace);
        if by_version.len() > MAX_LINKS {
            by_version.pop_first();
        }
    }

    /// The trace header for the assignment of a task that the command with that version caused; `None` if that command was
    /// not traced.
    pub fn assignment_header(&self, version: Version, task_id: &str) -> Option<String> {
        let trace = self.by_version.lock().get(&version)?.clone();
        let span = goat_observe::remote_span!(Some(trace.as_str()), "assign", task_id = task_id);
        goat_observe::traces::traceparent(&span)
    }
}

/// The version of the request that created a task; `None` for a task that was created by a restart or a move.
pub fn causing_version(task: &Task, service: &Service) -> Option<Version> {
    let is_asked_for = matches!(task.cause, Cause::User | Cause::Scale | Cause::Update) && !task.state.is_terminal();
    is_asked_for.then_some(service.version)
}
