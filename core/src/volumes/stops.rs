//! Tells what the stop of a task has cost: the chance to save its data, or work that now runs twice.

use super::commands::writes;
use super::groups::{StoppedSlot, slots_stopped_by};
use crate::model::transfer::{Transfer, TransferPhase};
use crate::model::{Cause, RestartCondition, ServiceSpec, Task};
use crate::state::State;

/// The exit codes of a container after SIGKILL and SIGTERM.
const KILLED_CODE: i32 = 137;
const TERMINATED_CODE: i32 = 143;

/// Describes an unclean stop, to follow the task's name. `copy` names what has the files now.
pub(super) fn problem(spec: &ServiceSpec, exit_code: i32, copy: &str) -> Option<String> {
    let words = Vec::from_iter(spec.command.iter().chain(&spec.args).map(String::as_str));
    let remedy = "start its program with `exec`, since a shell passes on no signal";
    let killed = format!("was killed, so the {copy} has its files as after a crash; give it a longer --stop-grace");
    match (exit_code, keeps_shell(&words)) {
        (KILLED_CODE, false) => Some(killed),
        (KILLED_CODE, true) => Some(format!("{killed}, or {remedy}")),
        // Many programs have this code after a clean stop. Only below an init process does the signal end a shell.
        (TERMINATED_CODE, true) if spec.init => {
            Some(format!("has ended with its shell, so the {copy} may have its files as after a crash; {remedy}"))
        }
        _ => None,
    }
}

/// Names a service that may be meant to run once. No transfer waits for it, since servers have such specs, too.
/// In a stack, a task that was `max_age_ms` old counts as a server.
pub(super) fn repeated_work(state: &State, row: &Transfer, max_age_ms: u64) -> Option<String> {
    if !row.work.stops_tasks() || !matches!(row.phase, TransferPhase::Copying | TransferPhase::Finishing) {
        return None;
    }
    // The successor of an earlier transfer has been named by that one.
    let was_interrupted = |task: &Task| task.stop_cause == Some(Cause::Transfer) && task.cause != Cause::Transfer;
    let slots = slots_stopped_by(state, row);
    slots.iter().find_map(|&StoppedSlot { task, spec, ended }| {
        let ended = ended?;
        let (may_run_once, remedy) = if spec.stack().is_none() {
            (spec.runs_once(), "make it a job")
        } else {
            let is_shared = slots.iter().any(|other| other.task.service != task.service);
            let is_young = ended.created_at_ms.saturating_add(max_age_ms) > row.started_at_ms;
            (is_shared && is_young && resembles_migration(row, ended, spec), "give it `restart: \"no\"`")
        };
        (may_run_once && was_interrupted(ended)).then(|| {
            format!(
                "{} was stopped, and starts again from its beginning; if it must run only once, {remedy}",
                spec.name
            )
        })
    })
}

/// Whether a stop has broken off a writer with the policy of a Compose service without `restart`. Many servers lack that key, too.
fn resembles_migration(row: &Transfer, ended: &Task, spec: &ServiceSpec) -> bool {
    spec.restart.condition == RestartCondition::OnFailure
        && spec.job.is_none()
        && !spec.is_evidently_server()
        && row.volumes.iter().any(|name| writes(spec, name))
        && ended.exit_code != Some(0)
}

/// Whether a command is a shell with a script of several commands, which neither replaces the shell nor handles signals.
fn keeps_shell(words: &[&str]) -> bool {
    let is_shell = |word: &&str| matches!(word.rsplit('/').next(), Some("sh" | "ash" | "bash" | "dash"));
    let is_list = |script: &&str| script.trim().contains([';', '&', '|', '\n']);
    let mut parts = words.iter().flat_map(|word| word.split(|it: char| !it.is_alphanumeric()));
    words.first().is_some_and(is_shell) && words.iter().any(is_list) && !parts.any(|it| matches!(it, "exec" | "trap"))
}

#[cfg(test)]
mod tests {
    use super::keeps_shell;

    #[test]
    fn only_a_shell_that_stays_hides_the_signal() {
        assert!(keeps_shell(&["/bin/sh", "-c", "redis-server; echo ended"]));
        for script in ["redis-server", "prepare;exec redis-server", "trap stop TERM; redis-server & wait"] {
            assert!(!keeps_shell(&["sh", "-c", script]), "{script}");
        }
        assert!(!keeps_shell(&["nginx", "-g", "daemon off;"]));
    }
}
