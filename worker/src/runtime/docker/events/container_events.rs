//! Docker's container events, and what explains an exit: the signals that a container received through Docker, and
//! whether its memory ran out. Pure.

use std::collections::HashMap;

use bollard::models::EventMessage;
use goat_core::model::TaskId;
use goat_system::clock;
use nix::sys::signal::Signal;

use crate::runtime::docker::container::labels;
use crate::runtime::docker::daemon::clamp_end_ms;
use crate::task::Exit;

/// How long a program may take to exit after a signal, or after the kernel killed one of its processes. After that the
/// event is not considered the reason.
const RELEVANT_MS: u64 = 3_600_000;
/// Maximum number of running containers whose events are kept. If some are dropped, the explanation of an exit is lost.
const MAX_CONTAINERS: usize = 4_096;

/// An event of a container with a task's labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerEvent {
    pub task: TaskId,
    pub container_id: String,
    pub action: ContainerAction,
    pub at_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ContainerAction {
    Die {
        code: Option<i32>,
    },
    Start,
    /// The container's limits or its restart policy were changed.
    Update,
    /// The container was sent a signal through Docker.
    Kill {
        signal: i32,
    },
    /// The kernel killed one of the container's processes because memory ran out.
    OutOfMemory,
    Destroy,
}

impl ContainerAction {
    /// Docker's names of the actions.
    pub(crate) const NAMES: [&'static str; 6] = ["die", "start", "update", "kill", "oom", "destroy"];
}

impl ContainerEvent {
    /// `None` for a container that is not a task's.
    pub(crate) fn read(message: EventMessage) -> Option<Self> {
        let at_ms = message.time_nano.map_or_else(clock::now_ms, |nanos| nanos.max(0) as u64 / 1_000_000);
        let actor = message.actor?;
        let attributes = actor.attributes?;
        let number = |key: &str| attributes.get(key).and_then(|text| text.parse().ok());
        let action = match message.action?.as_str() {
            "die" => ContainerAction::Die { code: number("exitCode") },
            "start" => ContainerAction::Start,
            "update" => ContainerAction::Update,
            "kill" => ContainerAction::Kill { signal: number("signal")? },
            "oom" => ContainerAction::OutOfMemory,
            "destroy" => ContainerAction::Destroy,
            _ => return None,
        };
        Some(Self { task: labels::read_task(&attributes)?, container_id: actor.id?, action, at_ms })
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct PriorEvents {
    /// The last termination signal, and when it was sent.
    signal: Option<(i32, u64)>,
    /// When the kernel last killed one of its processes because memory ran out.
    oom_ms: Option<u64>,
    /// Whether it was updated, and its settings could not be restored.
    is_unrestored: bool,
}

/// Earlier events of containers that have not ended.
#[derive(Debug, Default)]
pub(crate) struct EventHistory(HashMap<String, PriorEvents>);

impl EventHistory {
    pub(crate) fn record(&mut self, container_id: String, action: &ContainerAction, at_ms: u64) {
        if self.0.len() >= MAX_CONTAINERS {
            self.0.clear();
        }
        match action {
            ContainerAction::Kill { signal } if requests_termination(*signal) => {
                self.0.entry(container_id).or_default().signal = Some((*signal, at_ms));
            }
            ContainerAction::OutOfMemory => self.0.entry(container_id).or_default().oom_ms = Some(at_ms),
            ContainerAction::Update => self.0.entry(container_id).or_default().is_unrestored = true,
            ContainerAction::Destroy => self.remove(&container_id),
            _ => {}
        }
    }

    pub(crate) fn is_unrestored(&self, container_id: &str) -> bool {
        self.0.get(container_id).is_some_and(|events| events.is_unrestored)
    }

    pub(crate) fn remove(&mut self, container_id: &str) {
        self.0.remove(container_id);
    }

    /// Returns the exit of a container that has just ended, and forgets its earlier events.
    pub(crate) fn take_exit(&mut self, container_id: &str, code: Option<i32>, at_ms: u64) -> Exit {
        let PriorEvents { signal, oom_ms, is_unrestored: _ } = self.0.remove(container_id).unwrap_or_default();
        let is_relevant = |event_ms: u64| at_ms.saturating_sub(event_ms) <= RELEVANT_MS;
        let signal = signal.filter(|(_, sent_ms)| is_relevant(*sent_ms)).map(|(signal, _)| signal);
        Exit { code, is_oom: oom_ms.is_some_and(is_relevant), at_ms: clamp_end_ms(at_ms), signal, failure: None }
    }
}

/// Whether programs end on the signal by default, and do not use it as a notification, for instance to reload their
/// configuration.
fn requests_termination(signal: i32) -> bool {
    use Signal::{SIGCHLD, SIGCONT, SIGHUP, SIGSTOP, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH};
    let messages = [SIGCHLD, SIGCONT, SIGHUP, SIGSTOP, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH];
    !messages.into_iter().any(|message| message as i32 == signal)
}

#[cfg(test)]
mod tests {
    use bollard::models::EventActor;

    use super::*;

    fn message(action: &str, attributes: &[(&str, &str)]) -> EventMessage {
        let task = TaskId::from_bits(1).to_string();
        let mut attributes: HashMap<_, _> =
            attributes.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        attributes.insert("io.goat.task".into(), task);
        EventMessage {
            action: Some(action.into()),
            actor: Some(EventActor { id: Some("c".into()), attributes: Some(attributes) }),
            time_nano: Some(5_000_000),
            ..EventMessage::default()
        }
    }

    #[test]
    fn events_contain_their_containers_id() {
        let read = |action: &str, attributes: &[(&str, &str)]| {
            ContainerEvent::read(message(action, attributes)).map(|event| (event.container_id, event.action))
        };
        assert_eq!(read("die", &[("exitCode", "3")]), Some(("c".into(), ContainerAction::Die { code: Some(3) })));
        assert_eq!(read("kill", &[("signal", "15")]), Some(("c".into(), ContainerAction::Kill { signal: 15 })));
        assert_eq!(read("kill", &[]), None);
        assert_eq!(read("rename", &[]), None);
        let words = ContainerAction::NAMES.iter().filter(|word| read(word, &[("signal", "9")]).is_some());
        assert_eq!(words.count(), ContainerAction::NAMES.len(), "every subscribed action is parsed");
    }

    #[test]
    fn an_exit_is_explained_by_earlier_events_of_its_container() {
        let mut history = EventHistory::default();
        history.record("a".into(), &ContainerAction::Kill { signal: 15 }, 1_000);
        history.record("b".into(), &ContainerAction::Kill { signal: 1 }, 1_000);
        history.record("c".into(), &ContainerAction::OutOfMemory, 1_000);
        let mut seen = |id: &str, at_ms| {
            let exit = history.take_exit(id, Some(1), at_ms);
            (exit.signal, exit.is_oom)
        };
        assert_eq!(seen("a", 2_000), (Some(15), false));
        assert_eq!(seen("a", 3_000), (None, false), "that was an earlier run");
        assert_eq!(seen("b", 2_000), (None, false), "SIGHUP is a notification");
        assert_eq!(seen("c", 2_000), (None, true));
        history.record("a".into(), &ContainerAction::Kill { signal: 15 }, 1_000);
        history.record("a".into(), &ContainerAction::OutOfMemory, 1_000);
        let late = history.take_exit("a", Some(1), 1_001 + RELEVANT_MS);
        assert_eq!((late.signal, late.is_oom), (None, false), "both were too long ago");
    }
}
