//! Task runs in containers: from each daemon's events, with `inspect` for exact times and for what the events missed.
//! In addition, the main processes of the containers are sampled, since a stopped or hanging daemon does not report an
//! end, and a restarted daemon may report its own start time instead.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, EventMessage};
use bollard::{Docker, query_parameters as query};
use futures::StreamExt;
use goat_system::clock::{now_ms, parse_time_ms};
use goat_system::task_set::TaskSet;

use super::{Observations, TaskRun};
use crate::Error;
use crate::cluster::layout::{Layout, Member};
use crate::cluster::leftovers::{self, Labels};
use crate::cluster::process::ProcessId;
use crate::cluster::runtime::docker_of;

/// Delay before an unresponsive daemon is queried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// After a broken stream, events of this preceding period are requested again. Duplicate events are harmless.
const AGAIN_MS: u64 = 2_000;
/// Time limit of `inspect`, since a drill may have suspended the daemon.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which processes are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// The main processes of running containers. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Processes(Arc<Mutex<HashMap<String, ProcessId>>>);

impl Processes {
    fn note(&self, container: &str, pid: i32) {
        // Replaces an earlier process: its end is not the end of a container that was started again.
        if let Some(process) = ProcessId::of(pid) {
            self.0.lock().expect("no panic holds it").insert(container.to_owned(), process);
        }
    }

    /// Returns the containers whose process has ended since the last call.
    fn ended(&self) -> Vec<String> {
        let mut all = self.0.lock().expect("no panic holds it");
        let ended: Vec<_> = all.iter().filter(|(_, process)| !process.is_alive()).map(|(id, _)| id.clone()).collect();
        all.retain(|id, _| !ended.contains(id));
        ended
    }
}

/// Starts to watch every daemon that the cluster uses.
pub(super) fn watch(
    layout: &Layout,
    observations: &Observations,
    processes: &Processes,
    tasks: &TaskSet,
) -> Result<(), Error> {
    let (sampled, ends) = (processes.clone(), observations.clone());
    tasks.spawn("containers", async move {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let now_ms = now_ms();
            sampled.ended().iter().for_each(|container| ends.date_end(container, now_ms));
        }
    });
    let daemons: BTreeSet<Option<PathBuf>> = layout.all_workers().map(|worker| layout.docker_socket(worker)).collect();
    for socket in daemons {
        let mine: Vec<_> = layout.all_workers().filter(|worker| layout.docker_socket(*worker) == socket).collect();
        let Some(first) = mine.first() else { continue };
        let daemon = Daemon {
            client: docker_of(layout, *first)?,
            layout: layout.clone(),
            workers: mine,
            observations: observations.clone(),
            processes: processes.clone(),
        };
        tasks.spawn("containers", daemon.watch());
    }
    Ok(())
}

/// Inspects all containers once.
pub(super) async fn look(layout: &Layout, observations: &Observations, processes: &Processes) -> Result<(), Error> {
    for worker in layout.all_workers() {
        look_at(&docker_of(layout, worker)?, layout, worker, (observations, processes)).await?;
    }
    Ok(())
}

async fn look_at(
    client: &Docker,
    layout: &Layout,
    worker: Member,
    (observations, processes): (&Observations, &Processes),
) -> Result<(), Error> {
    let node = worker.name();
    let were_alive = observations.alive_on(&node);
    let listed = leftovers::containers_of(layout, worker, true).await?;
    for (id, _) in &listed {
        if let Some(task_run) = inspect(client, id, &node, processes).await {
            observations.note_container(id, task_run);
        }
    }
    // The container was removed, and no event reported its end.
    for id in were_alive.iter().filter(|id| !listed.iter().any(|(there, _)| there == *id)) {
        observations.end(id, now_ms());
    }
    Ok(())
}

/// A daemon and the workers that use it.
#[derive(Debug)]
struct Daemon {
    client: Docker,
    layout: Layout,
    workers: Vec<Member>,
    observations: Observations,
    processes: Processes,
}

impl Daemon {
    async fn watch(self) {
        let mut since_ms = self.observations.since_ms;
        loop {
            self.listen(since_ms).await;
            since_ms = now_ms().saturating_sub(AGAIN_MS);
            // Without the cluster's files nothing else here waits, and the process could not end.
            tokio::task::yield_now().await;
            // Catch up on what happened while no stream was open.
            while !self.look().await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn look(&self) -> bool {
        for worker in &self.workers {
            if look_at(&self.client, &self.layout, *worker, (&self.observations, &self.processes)).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Processes events until the stream ends, as it does when the daemon stops.
    async fn listen(&self, since_ms: u64) {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let filters = HashMap::from([
            ("type", words(&["container"])),
            ("event", words(&["start", "die"])),
            ("label", words(&["io.goat.node"])),
        ]);
        let since = format!("{}.{:03}", since_ms / 1_000, since_ms % 1_000);
        let options = query::EventsOptionsBuilder::default().since(&since).filters(&filters).build();
        let mut events = self.client.events(Some(options)).boxed();
        while let Some(Ok(event)) = events.next().await {
            self.handle_event(event).await;
        }
    }

    async fn handle_event(&self, event: EventMessage) -> Option<()> {
        let at_ms = u64::try_from(event.time_nano?).ok()? / 1_000_000;
        let actor = event.actor?;
        let (id, mut labels) = (actor.id?, actor.attributes?);
        let node = self.node_of(labels.get("io.goat.node")?)?;
        let is_end = event.action? == "die";
        // Prefer the exact times of `inspect`, if the container still exists.
        match inspect(&self.client, &id, &node, &self.processes).await {
            Some(task_run) => self.observations.note_container(&id, task_run),
            // The time of an end says nothing about the start.
            None if is_end => self.observations.note(&id, TaskRun { from_ms: at_ms, ..labelled(&mut labels, &node)? }),
            None => self.observations.note_container(&id, TaskRun { from_ms: at_ms, ..labelled(&mut labels, &node)? }),
        }
        if is_end {
            self.observations.date_end(&id, at_ms);
        }
        Some(())
    }

    /// Read each time, since a worker writes its id at its first start.
    fn node_of(&self, id: &str) -> Option<String> {
        let is_it = |worker: &&Member| leftovers::node_id(&self.layout.data_dir(**worker)).as_deref() == Some(id);
        self.workers.iter().find(is_it).map(|worker| worker.name())
    }
}

/// Returns `None` if the container was removed or never started.
async fn inspect(client: &Docker, id: &str, node: &str, processes: &Processes) -> Option<TaskRun> {
    let asked = client.inspect_container(id, None::<query::InspectContainerOptions>);
    let ContainerInspectResponse { state, config, .. } =
        tokio::time::timeout(INSPECT_TIMEOUT, asked).await.ok()?.ok()?;
    let state = state?;
    let from_ms = parse_time_ms(&state.started_at?)?;
    // Sampled regardless of the daemon's events, since a daemon that has just restarted may not have checked the
    // container yet.
    if let Some(pid @ 1..) = state.pid.filter(|_| state.running == Some(true)) {
        processes.note(id, i32::try_from(pid).ok()?);
    }
    // For a running container, `finished_at` is the end of an earlier run, or year 1.
    let until_ms = if state.running? { None } else { Some(parse_time_ms(&state.finished_at?)?) };
    Some(TaskRun { from_ms, until_ms, ..labelled(&mut config?.labels?, node)? })
}

fn labelled(labels: &mut Labels, node: &str) -> Option<TaskRun> {
    Some(TaskRun {
        service: labels.remove("io.goat.service")?,
        slot: labels.remove("io.goat.slot")?.parse().ok()?,
        node: node.to_owned(),
        task: labels.remove("io.goat.task")?,
        from_ms: 0,
        until_ms: None,
    })
}
