//! Checks that a log driver works on this node before a running task is given up. Docker connects to a log server only at a start.

use bollard::models::{ContainerCreateBody, HostConfig, HostConfigLogConfig};
use bollard::query_parameters as query;

use super::{inspect, labels};
use crate::runtime::Error;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::{DockerRuntime, options};
use crate::task::{StartRequest, TaskMeta};

/// The drivers that need a server, and whose start leaves nothing on it.
const DRIVERS: [&str; 5] = ["fluentd", "gelf", "journald", "splunk", "syslog"];
const DRIVER_FAILURE: &str = "failed to initialize logging driver";

/// Fails if a task that waits for another one's end could not reach its log server.
pub(super) async fn check_successor(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    if !request.is_held && !request.is_for_transfer() {
        return Ok(());
    }
    let name = format!("goat-log-{}-{}-{}", runtime.node, request.meta.service_id, request.meta.slot);
    try_driver(runtime, &name, request.spec.image.clone(), options::log_config(&request.spec.container)).await
}

/// Fails if a running task could not reach its log server at another start.
pub(crate) async fn check_running(runtime: &DockerRuntime, meta: &TaskMeta) -> Result<(), Error> {
    let container = inspect::inspect_raw(runtime, &inspect::container_of(runtime, meta)).await?;
    let Some((image, config)) = container.and_then(|it| Some((it.image?, it.host_config?.log_config?))) else {
        return Ok(());
    };
    try_driver(runtime, &format!("goat-log-{}-{}", runtime.node, meta.task), image, config).await
}

/// Starts a container without a program. Docker starts the log driver first, so its error tells which of both has failed.
async fn try_driver(
    runtime: &DockerRuntime,
    name: &str,
    image: String,
    config: HostConfigLogConfig,
) -> Result<(), Error> {
    if !config.typ.as_deref().is_some_and(|driver| DRIVERS.contains(&driver)) {
        return Ok(());
    }
    let body = ContainerCreateBody {
        image: Some(image),
        entrypoint: Some(vec!["/goat-no-such-program".into()]),
        labels: Some([(labels::NODE.into(), runtime.node.to_string())].into()),
        host_config: Some(HostConfig {
            log_config: Some(config),
            network_mode: Some("none".into()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    // An interrupted check has left its container.
    runtime.free_name(name).await?;
    let client = runtime.client()?;
    let create =
        client.create_container(Some(query::CreateContainerOptionsBuilder::default().name(name).build()), body);
    let created = with_timeout(timeouts::START, create).await.map_err(DockerError::into_helper_error)?;
    let started =
        with_timeout(timeouts::START, client.start_container(&created.id, None::<query::StartContainerOptions>)).await;
    runtime.remove_by_name(&created.id).await?;
    match started {
        Err(DockerError::Response { message, .. }) if !message.contains(DRIVER_FAILURE) => Ok(()),
        started => started.map(drop).map_err(DockerError::into_start_error),
    }
}
