//! Looks up the containers of tasks.
//!
//! A container is identified by its id. After a restart of the agent, the id is known from the first listing. Before
//! that, the container is looked up by its labels.
//!
//! The daemon's list may be outdated. It contains a copy of each container's state, which the daemon renews only after
//! it has written the state to disk. If that disk was full, a container that has ended stays listed as running, and a
//! started one as created, until its state changes again or the daemon is restarted (observed with Docker 20.10.24).
//! Inspecting a single container returns its real state, so containers whose processes contradict the list are
//! inspected.

use std::collections::BTreeSet;
use std::mem::discriminant;

use bollard::models::{ContainerInspectResponse, ContainerSummary};
use goat_core::model::TaskId;
use tracing::info;

use super::{forgotten, labels};
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::list_containers;
use crate::runtime::docker::daemon::timeouts::{self, call_if_exists};
use crate::runtime::docker::daemon::unseen_restart;
use crate::runtime::docker::{DockerRuntime, container};
use crate::runtime::{Error, ObservedState, ObservedTask};
use crate::task::TaskMeta;

/// The container with this name or id; `None` if there is none, or if it does not belong to a task.
pub(crate) async fn inspect_by_name(runtime: &DockerRuntime, name: &str) -> Result<Option<ObservedTask>, Error> {
    let mut found = inspect_raw(runtime, name).await?.and_then(container::from_inspect);
    if let Some(ObservedTask { container_id, state: ObservedState::Ended(Some(exit)), .. }) = &mut found {
        exit.is_oom |= runtime.oom_kills.contains(container_id);
    }
    Ok(found)
}

/// The daemon's description of the container with this name or id; `None` if there is none.
pub(super) async fn inspect_raw(
    runtime: &DockerRuntime,
    name: &str,
) -> Result<Option<ContainerInspectResponse>, Error> {
    call_if_exists(timeouts::INSPECT, runtime.client()?.inspect_container(name, None)).await
}

/// The id of the task's container, or [`container::own_name`] if the id is not known.
pub(crate) fn container_of(runtime: &DockerRuntime, meta: &TaskMeta) -> String {
    runtime.container_ids.lock().get(&meta.task).cloned().unwrap_or_else(|| container::own_name(meta))
}

/// The task's container, also if it was renamed.
pub(crate) async fn find_container(runtime: &DockerRuntime, meta: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
    let named = inspect_by_name(runtime, &container_of(runtime, meta)).await?;
    if named.as_ref().is_some_and(|found| found.meta.task == meta.task) {
        return Ok(named);
    }
    match find_renamed(runtime, meta).await? {
        Some(id) => inspect_by_name(runtime, &id).await,
        None => Ok(None),
    }
}

/// The id of the task's container, looked up by its labels. Returns the oldest one, since copies (`docker commit`)
/// inherit the labels.
pub(crate) async fn find_renamed(runtime: &DockerRuntime, meta: &TaskMeta) -> Result<Option<String>, Error> {
    let found = list_labelled(runtime, Some(labels::task_filter(meta.task))).await?;
    Ok(found.into_iter().next().map(|found| found.container_id))
}

/// Sends a request about the task's container.
pub(crate) async fn request_container<T, Fut>(
    runtime: &DockerRuntime,
    meta: &TaskMeta,
    request: impl Fn(String) -> Fut + Send + Sync,
) -> Result<T, DockerError>
where
    T: Send,
    Fut: Future<Output = Result<T, DockerError>> + Send,
{
    match request(container_of(runtime, meta)).await {
        Err(error) if error.is_not_found() => {
            match find_renamed(runtime, meta).await.map_err(DockerError::Classified)? {
                Some(id) => request(id).await,
                None => Err(error),
            }
        }
        answer => answer,
    }
}

/// This node's containers as the daemon lists them, the oldest first. With `label`, only those that have it.
pub(crate) async fn list_labelled(runtime: &DockerRuntime, label: Option<String>) -> Result<Vec<ObservedTask>, Error> {
    let mut wanted = vec![labels::node_filter(runtime.node)];
    wanted.extend(label);
    let listed = list_containers(runtime, wanted, true).await?;
    Ok(listed.into_iter().rev().filter_map(container::from_summary).collect())
}

/// Returns the ids of the tasks' containers that have ended, of some that the daemon lists as running.
pub(crate) async fn ended_among(runtime: &DockerRuntime, listed: &[ContainerSummary]) -> Result<Vec<String>, Error> {
    let tasks: Vec<ObservedTask> = listed.iter().cloned().filter_map(container::from_summary).collect();
    let mut ended = Vec::new();
    // A container with a process is not inspected: Docker 20.10 can deadlock over that while it is paused.
    for id in runtime.outage.visibility.suspects(&tasks).await {
        if !inspect_by_name(runtime, &id).await?.is_some_and(|found| found.is_running()) {
            ended.push(id);
        }
    }
    Ok(ended)
}

/// Implements `Runtime::certainly_running`. An inspection waits while the daemon starts the container or cleans up after it.
pub(crate) async fn certainly_running(runtime: &DockerRuntime) -> Result<Vec<TaskId>, Error> {
    let listed = list_labelled(runtime, None).await?;
    let suspects = runtime.outage.visibility.suspects(&listed).await;
    let running = listed.iter().filter(|found| found.is_running() && !suspects.contains(&found.container_id));
    Ok(running.map(|found| found.meta.task).collect())
}

/// This node's containers in their real state.
pub(crate) async fn list_verified(runtime: &DockerRuntime) -> Result<Vec<ObservedTask>, Error> {
    let known: BTreeSet<TaskId> = runtime.container_ids.lock().keys().copied().collect();
    let listed = list_labelled(runtime, None).await?;
    // Not those that were known before: they may have been removed in the meantime.
    for found in listed.iter().filter(|found| !known.contains(&found.meta.task)) {
        // Of several containers with the labels of a task, the oldest is its own and is listed first.
        runtime.container_ids.lock().entry(found.meta.task).or_insert_with(|| found.container_id.clone());
    }
    let suspects = runtime.outage.visibility.suspects(&listed).await;
    let mut checked = Vec::with_capacity(listed.len());
    for found in listed {
        if !suspects.contains(&found.container_id) {
            checked.push(found);
            continue;
        }
        let Some(inspected) = inspect_by_name(runtime, &found.container_id).await? else { continue };
        if discriminant(&inspected.state) != discriminant(&found.state) {
            info!(
                task_id = %found.meta.task,
                container_id = found.container_id,
                listed = ?found.state,
                is = ?inspected.state,
                "a container's state differs from Docker's list: it has just changed, or Docker's disk was full"
            );
        }
        if matches!(inspected.state, ObservedState::Created) {
            forgotten::kill_processes(&found.container_id, inspect_by_name(runtime, &found.container_id)).await?;
        }
        checked.push(inspected);
    }
    unseen_restart::attribute_unseen_restart(runtime, &mut checked).await?;
    Ok(checked)
}
