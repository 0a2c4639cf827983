//! Texts that describe tasks and specs to people.

mod spec;

use goat_core::model::TaskState;
use goat_proto::convert::parse_enum;
use goat_proto::v1::Task;

pub use spec::{key_value_lines, port_text, revision_text, spec_page};

/// The wait of a task that is being replaced, or that replaces another; empty for other tasks.
pub fn leaving_reason(task: &Task) -> String {
    let why = if task.misplaced { "the placement excludes its node: " } else { "" };
    if task.waits_for.is_empty() { String::new() } else { format!("{why}waits for {}", task.waits_for) }
}

/// When the task ended, or else was started, or else was created.
pub fn since_ms(task: &Task) -> u64 {
    task.finished_at_ms.or(task.started_at_ms).unwrap_or(task.created_at_ms)
}

/// When a pending task that is waiting after a failure will be started.
pub fn due_ms(task: &Task) -> Option<u64> {
    Some(task.not_before_ms).filter(|at_ms| *at_ms > 0 && task.state() == Some(TaskState::Pending))
}

/// The task's name: SERVICE.SLOT.
pub fn task_name(task: &Task) -> String {
    format!("{}.{}", task.service, task.slot)
}

/// Why a task failed or is pending, as one phrase; empty if there is no problem.
pub fn problem(task: &Task) -> String {
    let text = match (task.reason.as_str(), task.error.as_str()) {
        // The exit code below is sufficient.
        ("exit", _) if task.exit_code.is_some() => String::new(),
        // The task was stopped on request.
        ("stop-requested", _) => String::new(),
        ("", error) => error.to_owned(),
        (reason, "") => reason.to_owned(),
        (reason, error) => format!("{reason}: {error}"),
    };
    match task.exit_code.filter(|code| *code != 0 && task.state() != Some(TaskState::Stopped)) {
        None => text,
        Some(code) if text.is_empty() => format!("exit code {code}"),
        Some(code) => format!("{text} (exit code {code})"),
    }
}

/// Whether a task in this state has ended. States that this version does not know count as not ended.
pub fn has_ended(state: &str) -> bool {
    parse_enum::<TaskState>("state", state).is_ok_and(|state| state.is_terminal())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_one_short_phrase() {
        let shown = |state: &str, reason: &str, error: &str, exit_code| {
            let (state, reason, error) = (state.into(), reason.into(), error.into());
            problem(&Task { state, reason, error, exit_code, ..Default::default() })
        };
        assert_eq!(shown("running", "", "", None), "");
        assert_eq!(shown("complete", "exit", "", Some(0)), "");
        assert_eq!(shown("failed", "exit", "ended with exit code 3", Some(3)), "exit code 3");
        assert_eq!(shown("failed", "oom-killed", "", Some(137)), "oom-killed (exit code 137)");
        assert_eq!(shown("failed", "image-not-found", "no such image: x", None), "image-not-found: no such image: x");
        assert_eq!(shown("stopped", "", "", Some(143)), "");
        assert_eq!(shown("stopped", "stop-requested", "", Some(137)), "");
    }
}
