//! Checks that the log driver of a transfer's successor works on this node. Docker connects to a log server only at a start.

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters as query;

use super::labels;
use crate::runtime::Error;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::{DockerRuntime, options};
use crate::task::StartRequest;

/// The drivers that need a server, and whose start leaves nothing on it.
const DRIVERS: [&str; 5] = ["fluentd", "gelf", "journald", "splunk", "syslog"];
const DRIVER_FAILURE: &str = "failed to initialize logging driver";

/// Starts a container without a program. Docker starts the log driver first, so its error tells which of both has failed.
pub(super) async fn check(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    if !request.is_for_transfer() || !DRIVERS.contains(&request.spec.container.log_driver.as_str()) {
        return Ok(());
    }
    let body = ContainerCreateBody {
        image: Some(request.spec.image.clone()),
        entrypoint: Some(vec!["/goat-no-such-program".into()]),
        labels: Some([(labels::NODE.into(), runtime.node.to_string())].into()),
        host_config: Some(HostConfig {
            log_config: Some(options::log_config(&request.spec.container)),
            network_mode: Some("none".into()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    let name = format!("goat-log-{}-{}-{}", runtime.node, request.meta.service_id, request.meta.slot);
    // An interrupted check has left its container.
    runtime.remove_by_name(&name).await?;
    let client = runtime.client()?;
    let create =
        client.create_container(Some(query::CreateContainerOptionsBuilder::default().name(&name).build()), body);
    let created = with_timeout(timeouts::START, create).await.map_err(DockerError::into_create_error)?;
    let started =
        with_timeout(timeouts::START, client.start_container(&created.id, None::<query::StartContainerOptions>)).await;
    runtime.remove_by_name(&created.id).await?;
    match started {
        Err(DockerError::Response { message, .. }) if !message.contains(DRIVER_FAILURE) => Ok(()),
        started => started.map_err(DockerError::into_start_error),
    }
}
