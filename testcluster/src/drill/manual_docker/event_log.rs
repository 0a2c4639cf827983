//! Records when a service's containers ran, based on Docker's events. Every run of a container counts, even if the same
//! container is started repeatedly.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bollard::{Docker, query_parameters as query};
use futures::StreamExt;
use goat_system::clock::now_ms;

use crate::observe::witness::TaskRun;

#[derive(Debug)]
struct ContainerEvent {
    container: String,
    slot: u32,
    task: String,
    at_ms: u64,
    is_start: bool,
}

/// The container events of a service. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct DockerEventLog(Arc<Mutex<Vec<ContainerEvent>>>);

impl DockerEventLog {
    pub(super) async fn watch(self, client: Docker, service: String) {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let filters = HashMap::from([
            ("type", words(&["container"])),
            ("event", words(&["start", "die"])),
            ("label", vec![format!("io.goat.service={service}")]),
        ]);
        let since = (now_ms() / 1_000).saturating_sub(1).to_string();
        let options = query::EventsOptionsBuilder::default().since(&since).filters(&filters).build();
        let mut events = client.events(Some(options)).boxed();
        while let Some(Ok(event)) = events.next().await {
            let read = || {
                let at_ms = u64::try_from(event.time_nano?).ok()? / 1_000_000;
                let actor = event.actor?;
                let labels = actor.attributes?;
                let slot = labels.get("io.goat.slot")?.parse().ok()?;
                let task = labels.get("io.goat.task")?.clone();
                Some(ContainerEvent { container: actor.id?, slot, task, at_ms, is_start: event.action? == "start" })
            };
            self.0.lock().expect("no panic holds it").extend(read());
        }
    }

    /// Returns every run of every container. Manual copies do not count as instances.
    pub(super) fn task_runs(&self, service: &str, copies: &[String]) -> Vec<TaskRun> {
        let events = self.0.lock().expect("no panic holds it");
        let mut task_runs: Vec<(String, TaskRun)> = Vec::new();
        for event in events.iter().filter(|event| !copies.contains(&event.container)) {
            if event.is_start {
                let task_run = TaskRun {
                    service: service.to_owned(),
                    slot: event.slot,
                    node: "docker".into(),
                    task: event.task.clone(),
                    from_ms: event.at_ms,
                    until_ms: None,
                };
                task_runs.push((event.container.clone(), task_run));
                continue;
            }
            let open = task_runs.iter_mut().rev().find(|(id, task_run)| *id == event.container && task_run.is_alive());
            if let Some((_, task_run)) = open {
                task_run.until_ms = Some(event.at_ms);
            }
        }
        task_runs.into_iter().map(|(_, task_run)| task_run).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::witness::overlaps;

    #[test]
    fn each_run_of_a_container_is_a_separate_task_run() {
        let event_log = DockerEventLog::default();
        let add_event = |container: &str, at_ms, is_start| {
            let event = ContainerEvent { container: container.into(), slot: 1, task: "t".into(), at_ms, is_start };
            event_log.0.lock().expect("free").push(event);
        };
        add_event("a", 10, true);
        add_event("a", 20, false);
        add_event("b", 30, true);
        add_event("a", 40, true);
        add_event("a", 45, false);
        add_event("copy", 50, true);
        let task_runs = event_log.task_runs("s", &["copy".into()]);
        let times: Vec<_> = task_runs.iter().map(|task_run| (task_run.from_ms, task_run.until_ms)).collect();
        assert_eq!(times, [(10, Some(20)), (30, None), (40, Some(45))]);
        let doubled: Vec<_> = overlaps(&task_runs, 100).iter().map(|overlap| overlap.ms).collect();
        assert_eq!(doubled, [5], "the container ran again in parallel with its successor");
    }
}
