//! Docker networks that a user has created on a node, and that tasks join with `scope=local`.

use bollard::models::{ContainerSummary, NetworkInspect};
use bollard::query_parameters as query;
use goat_core::model::FailureReason;
use goat_core::model::network::BUILT_IN_NETWORKS;

use super::DockerRuntime;
use super::container::labels;
use super::daemon::timeouts::{self, call_if_exists};
use crate::runtime::Error;
use crate::task::StartRequest;

/// Whether a container's network mode names a network that can be absent. A mode such as `container:ID` names none.
fn is_removable(mode: &str) -> bool {
    !mode.is_empty() && mode != "default" && !mode.contains(':') && !BUILT_IN_NETWORKS.contains(&mode)
}

async fn inspect(runtime: &DockerRuntime, name: &str) -> Result<Option<NetworkInspect>, Error> {
    call_if_exists(timeouts::INSPECT, runtime.client()?.inspect_network(name, None::<query::InspectNetworkOptions>))
        .await
}

/// Fails if the node lacks the network of a task. Docker notices that only at the start, when the task before it has stopped.
pub(super) async fn check(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for network in request.spec.container.networks.iter().filter(|it| !it.is_cluster_wide && is_removable(&it.name)) {
        if inspect(runtime, &network.name).await?.is_none() {
            let problem = format!(
                "this node has no Docker network {:?}; create it there, or keep the service on other nodes with a constraint",
                network.name
            );
            return Err(Error::failed(FailureReason::NetworkUnavailable, problem));
        }
    }
    Ok(())
}

/// Returns the user's network in which a container is. The addresses in those of the cluster belong to tasks.
pub(super) async fn of_container(
    runtime: &DockerRuntime,
    container: &ContainerSummary,
) -> Result<Option<String>, Error> {
    let mode = container.host_config.as_ref().and_then(|host| host.network_mode.as_ref());
    let Some(name) = mode.filter(|mode| is_removable(mode)) else { return Ok(None) };
    let Some(network) = inspect(runtime, name).await? else { return Ok(None) };
    let is_of_cluster = network.labels.is_some_and(|own| own.contains_key(labels::NODE));
    Ok((!is_of_cluster).then(|| name.clone()))
}
