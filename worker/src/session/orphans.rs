//! Stops orphaned containers, as after this worker was reinstalled with an empty data directory: the containers of its
//! former identity carry the label of a node that no longer exists.
//!
//! The worker finds running containers of other nodes whose agent is not on this machine, and asks a manager which of
//! them are orphans (`goat_core::orphans` has the rule). It stops orphans and logs the others once.

use std::collections::BTreeSet;
use std::time::Duration;

use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{FindOrphansRequest, LabeledContainer};
use tracing::{debug, warn};

use super::SessionDeps;
use crate::runtime::{ForeignContainer, Runtime};

pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of containers in one request.
const MAX_CONTAINERS: usize = 500;

/// Checks after each `interval`. Never returns.
pub async fn run(deps: SessionDeps, interval: Duration) {
    let (mut previous, mut logged) = (BTreeSet::new(), BTreeSet::new());
    loop {
        tokio::time::sleep(interval).await;
        let Some(cluster) = deps.node.identity.cluster_id() else { continue };
        let mut present = BTreeSet::new();
        for runtime in deps.runtimes.iter() {
            let Ok(mut foreign) = runtime.foreign_containers(cluster).await else { continue };
            present.extend(foreign.iter().map(|container| container.container_id.clone()));
            // An agent that has just started, or whose watchdog is being replaced, is invisible for a moment. Only
            // containers found by two consecutive checks count.
            foreign.retain(|container| previous.contains(&container.container_id));
            for part in foreign.chunks(MAX_CONTAINERS) {
                let orphans = find_orphans(&deps, part).await;
                stop_orphans(&**runtime, part, &orphans, &mut logged).await;
            }
        }
        logged.retain(|id| present.contains(id));
        previous = present;
    }
}

/// Asks the manager of the current session. Returns no orphans if it does not answer.
async fn find_orphans(deps: &SessionDeps, foreign: &[ForeignContainer]) -> BTreeSet<String> {
    let Some(manager) = deps.signals.current_session.borrow().as_ref().map(|session| session.manager.clone()) else {
        return BTreeSet::new();
    };
    let to_wire = |container: &ForeignContainer| LabeledContainer {
        container_id: container.container_id.clone(),
        node_id: container.node.to_string(),
        task_id: container.meta.task.to_string(),
        unattended: container.is_unattended,
    };
    let request = FindOrphansRequest { containers: foreign.iter().map(to_wire).collect() };
    let response = async {
        let mut client = DispatcherClient::new(deps.connector.open(&manager).await?);
        client.find_orphans(request).await.map_err(|status| status.message().to_owned())
    };
    match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
        Ok(Ok(reply)) => reply.into_inner().container_ids.into_iter().collect(),
        Ok(Err(error)) => {
            debug!(manager, error, "the manager did not say which containers are orphans");
            BTreeSet::new()
        }
        Err(_) => BTreeSet::new(),
    }
}

/// Stops the orphans among the containers and logs the others once.
async fn stop_orphans(
    runtime: &dyn Runtime,
    foreign: &[ForeignContainer],
    orphans: &BTreeSet<String>,
    logged: &mut BTreeSet<String>,
) {
    let (orphaned, kept): (Vec<_>, Vec<_>) =
        foreign.iter().partition(|container| orphans.contains(&container.container_id));
    futures::future::join_all(orphaned.into_iter().map(|container| stop(runtime, container))).await;
    for ForeignContainer { container_id, node, meta, .. } in kept {
        if logged.insert(container_id.clone()) {
            warn!(
                node_id = %node,
                task_id = %meta.task,
                service = meta.service,
                container_id,
                "a container of another node runs on this machine without its agent; it is stopped when the cluster no \
                 longer needs it, or after `goatctl node rm` of that node"
            );
        }
    }
}

async fn stop(runtime: &dyn Runtime, ForeignContainer { container_id, node, meta, .. }: &ForeignContainer) {
    let is_leased = meta.on_disconnect.is_leased();
    let grace = Duration::from_millis(if is_leased { 0 } else { meta.stop_grace_ms });
    let mut stopped = runtime.stop_container(container_id, grace).await;
    if is_leased && stopped.is_ok() {
        // Its slot may run elsewhere, so nobody may start it again.
        stopped = runtime.seal(container_id).await;
    }
    match stopped {
        Ok(_) => {
            warn!(node_id = %node, task_id = %meta.task, service = meta.service, container_id, "stopped an orphaned container");
        }
        Err(error) => warn!(node_id = %node, container_id, %error, "an orphaned container could not be stopped yet"),
    }
}
