//! Followers: containers that join a namespace of another service's task on this node, their owner.
//!
//! A follower whose owner has ended keeps running in a namespace without a network. It is killed, so that its next task joins the
//! next owner, here or on another node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::models::{ContainerCreateBody, ContainerSummary};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{debug, info};

use super::{inspect, labels, stop};
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::list_containers;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::task::StartRequest;

/// The label with the ids of a follower's owners, separated by blanks.
const OWNERS: &str = "io.goat.joins";
/// Time between two checks while there are followers. It covers lost events.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// Whether this agent has seen or created one.
    exist: AtomicBool,
    is_due: Notify,
    /// The containers whose stop has been ordered, until they are removed.
    pub leaving: Mutex<BTreeSet<String>>,
}

impl Followers {
    pub(crate) fn container_ended(&self) {
        if self.exist.load(Ordering::Relaxed) {
            self.is_due.notify_one();
        }
    }
}

fn is_leaving(runtime: &DockerRuntime, id: &str) -> bool {
    runtime.followers.leaving.lock().contains(id) || runtime.stop_signalled.lock().contains(id)
}

/// Replaces the names of services in the modes of namespaces with their newest running containers.
pub(super) async fn join_owners(
    runtime: &DockerRuntime,
    request: &StartRequest,
    body: &mut ContainerCreateBody,
) -> Result<(), Error> {
    let mut owners = Vec::new();
    for (namespace, service) in request.spec.container.joined_services() {
        let host = body.host_config.get_or_insert_default();
        let mode = match namespace {
            "net" => &mut host.network_mode,
            "pid" => &mut host.pid_mode,
            _ => &mut host.ipc_mode,
        };
        if request.is_trial() {
            *mode = (namespace == "net").then(|| "none".into());
            continue;
        }
        let wanted = vec![labels::node_filter(runtime.node), labels::service_filter(service)];
        let running = list_containers(runtime, wanted, false).await?;
        let is_staying = |id: &String| !is_leaving(runtime, id);
        let Some(owner) = running.into_iter().filter_map(|owner| owner.id).find(is_staying) else {
            return Err(Error::Unreachable {
                problem: format!("no task of {service}, whose namespace this one joins, runs here"),
            });
        };
        *mode = Some(format!("container:{owner}"));
        owners.push(owner);
    }
    if !owners.is_empty() {
        body.labels.get_or_insert_default().insert(OWNERS.into(), owners.join(" "));
        runtime.followers.exist.store(true, Ordering::Relaxed);
        runtime.followers.is_due.notify_one();
    }
    Ok(())
}

fn follows(follower: &ContainerSummary, owner: &ContainerSummary) -> bool {
    let owners = follower.labels.as_ref().and_then(|labels| labels.get(OWNERS));
    owners.is_some_and(|owners| owners.split(' ').any(|id| Some(id) == owner.id.as_deref()))
}

/// Adds the running tasks that share a namespace with these containers, also through others. They stop together.
pub(crate) async fn with_companions(
    runtime: &DockerRuntime,
    mut group: Vec<ContainerSummary>,
) -> Result<Vec<ContainerSummary>, Error> {
    if !runtime.followers.exist.load(Ordering::Relaxed) {
        return Ok(group);
    }
    let mut others = list_containers(runtime, vec![labels::node_filter(runtime.node)], false).await?;
    others.retain(|other| group.iter().all(|member| member.id != other.id));
    while let Some(index) =
        others.iter().position(|other| group.iter().any(|member| follows(other, member) || follows(member, other)))
    {
        group.push(others.swap_remove(index));
    }
    Ok(group)
}

async fn has_lost_an_owner(runtime: &DockerRuntime, owners: Option<&String>) -> Result<bool, Error> {
    for owner in owners.into_iter().flat_map(|owners| owners.split(' ')) {
        if !inspect::inspect_by_name(runtime, owner).await?.is_some_and(|owner| owner.is_running()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Has a follower created again if its owner was replaced while it waited for its start.
pub(crate) async fn check_owners(runtime: &DockerRuntime, request: &StartRequest, id: &str) -> Result<(), Error> {
    if request.spec.container.joined_services().next().is_none() {
        return Ok(());
    }
    let inspected = with_timeout(timeouts::INSPECT, runtime.client()?.inspect_container(id, None)).await;
    let labels =
        inspected.map_err(DockerError::into_start_error)?.config.and_then(|config| config.labels).unwrap_or_default();
    let is_stopping = |owners: &String| owners.split(' ').any(|id| is_leaving(runtime, id));
    if labels.get(OWNERS).is_some_and(is_stopping) || has_lost_an_owner(runtime, labels.get(OWNERS)).await? {
        Err(Error::ContainerMissing)
    } else {
        Ok(())
    }
}

/// Kills the followers of ended owners. Never returns.
pub(crate) async fn watch(runtime: &DockerRuntime) {
    loop {
        let has_followers = kill_abandoned(runtime).await.unwrap_or_else(|error| {
            debug!(%error, "containers in the namespaces of others could not be checked");
            true
        });
        tokio::select! {
            () = runtime.followers.is_due.notified() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if has_followers => {}
        }
    }
}

/// Returns whether any follower has run.
async fn kill_abandoned(runtime: &DockerRuntime) -> Result<bool, Error> {
    let running = list_containers(runtime, vec![labels::node_filter(runtime.node), OWNERS.into()], false).await?;
    for follower in &running {
        runtime.followers.exist.store(true, Ordering::Relaxed);
        // A follower that stops together with its owner keeps its grace period.
        if let Some(id) = &follower.id
            && !is_leaving(runtime, id)
            && has_lost_an_owner(runtime, follower.labels.as_ref().and_then(|labels| labels.get(OWNERS))).await?
        {
            info!(container_id = id, "killing a task, since the task whose namespace it had joined has ended");
            stop::send_signal(runtime, id, "SIGKILL").await?;
        }
    }
    Ok(!running.is_empty())
}
