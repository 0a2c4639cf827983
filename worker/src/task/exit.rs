//! How a task's process ended, and whether that was caused from outside GOAT. Pure data.

use goat_core::model::FailureReason;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

/// The exit code of a process that SIGKILL ended.
pub const SIGKILL_EXIT_CODE: i32 = 137;

/// How a task's process ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// 128 plus the signal's number if a signal ended the process; `None` if the exit was not observed.
    pub code: Option<i32>,
    pub is_oom: bool,
    pub at_ms: u64,
    /// The termination signal that the container received through Docker before it ended. Docker does not tell who sent
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// The name of the [`FailureReason`] and its message, if there is more to report than the exit code.
    pub failure: Option<(String, String)>,
}

impl Exit {
    /// An exit whose status is unknown, or not known yet.
    pub fn unknown() -> Self {
        Self { at_ms: goat_system::clock::now_ms(), ..Self::default() }
    }

    /// Returns the same exit for a task that this worker did not stop: a signal sent through Docker then came from
    /// outside GOAT and becomes the failure reason.
    pub fn attribute_external_signal(self) -> Self {
        let Some(signal) = self.signal.filter(|_| self.failure.is_none()) else { return self };
        let name = Signal::try_from(signal).map_or_else(|_| format!("signal {signal}"), |signal| signal.to_string());
        let code = self.code.map_or_else(String::new, |code| format!(" and ended with exit code {code}"));
        let problem = format!(
            "its container was sent {name} outside GOAT (docker stop, kill, restart or rm -f){code}; to stop a task, \
             use goatctl"
        );
        Self { failure: Some((FailureReason::KilledExternally.into(), problem)), ..self }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::TaskState;

    use super::*;
    use crate::task::TaskRecord;
    use crate::task::samples::meta;

    #[test]
    fn an_exit_becomes_the_state_and_the_reason() {
        let ended = |code, is_oom| {
            let mut record = TaskRecord::new(meta(1), 0);
            record.mark_exited(Exit { code, is_oom, at_ms: 5, ..Exit::default() });
            (record.state, record.reason.unwrap_or_default(), record.at_ms)
        };
        assert_eq!(ended(Some(1), true), (TaskState::Failed, "oom-killed".into(), 5), "a child was killed");
        assert_eq!(ended(Some(0), true), (TaskState::Complete, "oom-killed".into(), 5), "it recovered");
        assert_eq!(ended(Some(0), false), (TaskState::Complete, String::new(), 5));
        assert_eq!(ended(Some(3), false), (TaskState::Failed, "exit".into(), 5));
        assert_eq!(ended(Some(137), true), (TaskState::Failed, "oom-killed".into(), 5));
        assert_eq!(ended(None, false), (TaskState::Failed, "exit-unknown".into(), 5));
    }

    #[test]
    fn a_signal_sent_outside_goat_is_the_failure_reason() {
        let ended = |exit: Exit| {
            let mut record = TaskRecord::new(meta(1), 0);
            record.mark_exited(exit.attribute_external_signal());
            (record.state, record.exit_code, record.reason.unwrap_or_default(), record.error.unwrap_or_default())
        };
        let exit = Exit { code: Some(0), signal: Some(15), ..Exit::default() };
        let (state, code, reason, error) = ended(exit.clone());
        assert_eq!(
            (state, code, reason.as_str()),
            (TaskState::Failed, Some(0), FailureReason::KilledExternally.as_str())
        );
        assert!(error.contains("SIGTERM") && error.contains("exit code 0"), "{error}");
        let failure = Some(("runtime-down".to_owned(), "the daemon was shutting down".to_owned()));
        assert_eq!(ended(Exit { failure, ..exit }).2, "runtime-down", "a known failure takes precedence");
        assert_eq!(ended(Exit { code: Some(0), ..Exit::default() }).0, TaskState::Complete);
    }
}
