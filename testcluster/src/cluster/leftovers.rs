//! Finds and ends the tasks of a cluster's workers directly in their runtimes, independent of managers and agents.
//! Affects only tasks that belong to the workers of the given layout.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bollard::models::{ContainerSummary, ContainerSummaryStateEnum};
use bollard::{Docker, query_parameters as query};
use futures::future::join_all;
use nix::sys::signal::Signal;
use serde::Deserialize;

use super::layout::{Layout, Member, RuntimeKind};
use super::process::{ProcessId, command_lines};
use super::runtime::{docker_of, remove_container};
use crate::Error;

/// Poll interval for the exit of killed processes.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Only a process that hangs in the kernel takes longer.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of consecutive checks that must find no container.
const REQUIRED_EMPTY_CHECKS: u32 = 4;
/// Interval between checks. Creating a container takes less than [`REQUIRED_EMPTY_CHECKS`] intervals.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The file with the ids that reinstalled workers had before, one in each line. Their ended containers stay.
pub const FORMER_NODES: &str = "former-nodes";

/// A task that is running according to its runtime.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LiveTask {
    pub service: String,
    pub slot: u32,
    /// The worker's name.
    pub node: String,
    pub task: String,
}

/// Returns all running tasks, sorted.
pub async fn live(layout: &Layout) -> Result<Vec<LiveTask>, Error> {
    let mut live = match layout.runtime {
        RuntimeKind::Docker => live_containers(layout).await?,
        RuntimeKind::Process => layout.members().flat_map(|member| live_processes(layout, member)).collect(),
    };
    live.sort();
    Ok(live)
}

/// Kills all tasks of a worker. Its agent must already be dead, or it would start new ones.
pub async fn kill(layout: &Layout, worker: Member) -> Result<(), Error> {
    kill_helpers(&layout.data_dir(worker));
    match layout.runtime {
        RuntimeKind::Docker => kill_containers(layout, worker).await?,
        RuntimeKind::Process => kill_processes(&layout.data_dir(worker)),
    }
    Ok(())
}

/// Removes all tasks of all workers, including exited containers.
pub async fn remove_all(layout: &Layout) -> Result<(), Error> {
    for worker in layout.all_workers() {
        kill_helpers(&layout.data_dir(worker));
        // The secrets and configs of its tasks, in memory. Most workers have none.
        let node = node_id(&layout.data_dir(worker));
        let _ = node.map(|node| std::fs::remove_dir_all(format!("/dev/shm/goat-{node}")));
    }
    match layout.runtime {
        RuntimeKind::Docker => remove_containers(layout).await?,
        RuntimeKind::Process => layout.all_workers().for_each(|worker| kill_processes(&layout.data_dir(worker))),
    }
    Ok(())
}

/// Removes containers until none is left. A Docker daemon completes the creation of a container even if the agent that
/// requested it was killed, and lists the container only afterwards. A single check that finds none is therefore not
/// sufficient.
async fn remove_containers(layout: &Layout) -> Result<(), Error> {
    let mut empty_checks = 0;
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while empty_checks < REQUIRED_EMPTY_CHECKS {
        let round = join_all(layout.all_workers().map(|worker| remove_containers_of(layout, worker))).await;
        let found = round.into_iter().sum::<Result<usize, Error>>()?;
        if found > 0 && Instant::now() >= deadline {
            let seconds = REMOVAL_TIMEOUT.as_secs();
            return Err(Error::failed(format!(
                "containers are still being created after {seconds} s of removing them"
            )));
        }
        empty_checks = if found == 0 { empty_checks + 1 } else { 0 };
        if empty_checks < REQUIRED_EMPTY_CHECKS {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
    Ok(())
}

async fn remove_containers_of(layout: &Layout, worker: Member) -> Result<usize, Error> {
    let client = docker_of(layout, worker)?;
    let mut containers = containers_of(layout, worker, true).await?;
    for node in std::fs::read_to_string(layout.dir.join(FORMER_NODES)).unwrap_or_default().lines() {
        containers.extend(containers_of_node(layout, worker, node, true).await?);
    }
    for result in join_all(containers.iter().map(|(id, _)| remove_container(&client, id))).await {
        result.or_else(ignore_missing).map_err(Error::docker("remove a container"))?;
    }
    Ok(containers.len())
}

fn ignore_missing(error: bollard::errors::Error) -> Result<(), bollard::errors::Error> {
    match error {
        // Already removed, being removed, or not running.
        bollard::errors::Error::DockerResponseServerError { status_code: 404 | 409, .. } => Ok(()),
        error => Err(error),
    }
}

/// The labels of a container.
pub type Labels = HashMap<String, String>;

/// Returns the id and labels of the worker's containers, with `all` also of those that have exited. A daemon whose disk
/// was full when a container started keeps listing it as created, so the daemon's own state filter cannot be used.
pub async fn containers_of(layout: &Layout, worker: Member, all: bool) -> Result<Vec<(String, Labels)>, Error> {
    let Some(node) = node_id(&layout.data_dir(worker)) else { return Ok(Vec::new()) };
    containers_of_node(layout, worker, &node, all).await
}

async fn containers_of_node(
    layout: &Layout,
    at: Member,
    node: &str,
    all: bool,
) -> Result<Vec<(String, Labels)>, Error> {
    let filters = HashMap::from([("label", vec![format!("io.goat.node={node}")])]);
    let options = query::ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
    let listed = docker_of(layout, at)?.list_containers(Some(options)).await;
    let listed = listed.map_err(Error::docker("list containers"))?;
    let has_ended = |found: &ContainerSummary| {
        matches!(found.state, Some(ContainerSummaryStateEnum::EXITED | ContainerSummaryStateEnum::DEAD))
    };
    let wanted = listed.into_iter().filter(|found| all || !has_ended(found));
    Ok(wanted.filter_map(|found| Some((found.id?, found.labels?))).collect())
}

async fn live_containers(layout: &Layout) -> Result<Vec<LiveTask>, Error> {
    let mut live = Vec::new();
    for worker in layout.all_workers() {
        let client = docker_of(layout, worker)?;
        for (id, labels) in containers_of(layout, worker, false).await? {
            if is_container_running(&client, &id).await? {
                live.extend(live_task(worker, labels));
            }
        }
    }
    Ok(live)
}

fn live_task(worker: Member, mut labels: Labels) -> Option<LiveTask> {
    Some(LiveTask {
        service: labels.remove("io.goat.service")?,
        slot: labels.remove("io.goat.slot")?.parse().ok()?,
        node: worker.name(),
        task: labels.remove("io.goat.task")?,
    })
}

/// Whether the container is running. The container list is not sufficient: a daemon whose disk was full when a
/// container exited keeps listing it as running, but reports the correct state on inspection.
async fn is_container_running(client: &Docker, id: &str) -> Result<bool, Error> {
    match client.inspect_container(id, None).await {
        Ok(found) => Ok(found.state.and_then(|state| state.running).unwrap_or(false)),
        Err(error) => ignore_missing(error).map(|()| false).map_err(Error::docker("inspect a container")),
    }
}

async fn kill_containers(layout: &Layout, worker: Member) -> Result<(), Error> {
    let client = docker_of(layout, worker)?;
    let containers = containers_of(layout, worker, false).await?;
    let options = query::KillContainerOptionsBuilder::default().signal("SIGKILL").build();
    let kills = containers.iter().map(|(id, _)| client.kill_container(id, Some(options.clone())));
    for result in join_all(kills).await {
        result.or_else(ignore_missing).map_err(Error::docker("kill a container"))?;
    }
    Ok(())
}

/// Returns the node id with which the worker labels its tasks, or `None` before its first start.
pub fn node_id(data_dir: &Path) -> Option<String> {
    #[derive(Deserialize)]
    struct Node {
        node_id: String,
    }
    let bytes = std::fs::read(data_dir.join("node.json")).ok()?;
    serde_json::from_slice::<Node>(&bytes).ok().map(|node| node.node_id)
}

/// The required parts of `spec.json` and `state.json` of the process runtime.
#[derive(Deserialize)]
struct Spec {
    meta: Meta,
}

#[derive(Deserialize)]
struct Meta {
    task: String,
    service: String,
    slot: u32,
}

#[derive(Deserialize)]
struct State {
    process: ProcessId,
    started_at_ms: u64,
    exit: Option<Exit>,
}

#[derive(Deserialize)]
struct Exit {
    at_ms: u64,
}

/// The contents of the files that a supervisor writes for its task.
#[derive(Debug, Clone)]
pub struct TaskFiles {
    pub service: String,
    pub slot: u32,
    pub task: String,
    pub process: ProcessId,
    pub started_ms: u64,
    pub exit_ms: Option<u64>,
}

/// Returns the directories of a worker's tasks in the process runtime.
pub fn task_dirs(data_dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(data_dir.join("process")) else {
        return Vec::new();
    };
    entries.filter_map(|entry| Some(entry.ok()?.path())).collect()
}

/// Returns `None` if the task has not been started.
pub fn read_task_files(dir: &Path) -> Option<TaskFiles> {
    let State { process, started_at_ms, exit } = read(&dir.join("state.json"))?;
    let Meta { task, service, slot } = read::<Spec>(&dir.join("spec.json"))?.meta;
    Some(TaskFiles { service, slot, task, process, started_ms: started_at_ms, exit_ms: exit.map(|exit| exit.at_ms) })
}

fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

fn live_processes(layout: &Layout, member: Member) -> Vec<LiveTask> {
    let live = task_dirs(&layout.data_dir(member)).into_iter().filter_map(|dir| {
        let TaskFiles { task, service, slot, process, .. } = read_task_files(&dir)?;
        process.is_alive().then(|| LiveTask { service, slot, node: member.name(), task })
    });
    live.collect()
}

/// Kills the worker's task supervisors, so that they do not record the end of their tasks, and its watchdog, which
/// would not run on a dead machine either. When this returns they have exited, and all tasks that they had started are
/// recorded in their files.
fn kill_helpers(data_dir: &Path) {
    let is_helper = |args: &[String]| {
        args.get(1).is_some_and(|verb| ["supervise", "watchdog", "dns-standby"].contains(&verb.as_str()))
            && args.iter().skip(2).any(|arg| Path::new(arg).starts_with(data_dir))
    };
    // A helper that was just started may not be recognizable at the first check.
    let (mut empty_checks, deadline) = (0, Instant::now() + EXIT_TIMEOUT);
    while empty_checks < 2 && Instant::now() < deadline {
        let helpers = command_lines().into_iter().filter(|(_, args)| is_helper(args));
        let helpers: Vec<_> = helpers.filter_map(|(pid, _)| ProcessId::of(pid)).collect();
        empty_checks = if helpers.is_empty() { empty_checks + 1 } else { 0 };
        helpers.iter().for_each(|id| id.signal(Signal::SIGKILL));
        wait_until_dead(&helpers, deadline);
    }
}

fn wait_until_dead(processes: &[ProcessId], deadline: Instant) {
    while processes.iter().any(ProcessId::is_alive) && Instant::now() < deadline {
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}

/// Kills the tasks themselves, and waits until they have ended. Their supervisors must already be dead.
fn kill_processes(data_dir: &Path) {
    let states = task_dirs(data_dir).into_iter().filter_map(|dir| read::<State>(&dir.join("state.json")));
    let live: Vec<_> = states.map(|state| state.process).filter(ProcessId::is_alive).collect();
    for process in &live {
        process.signal_group(Signal::SIGKILL);
    }
    wait_until_dead(&live, Instant::now() + EXIT_TIMEOUT);
}
