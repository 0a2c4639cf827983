//! Checks that a log driver works on this node before a running task is given up. Docker connects to a log server only at a start.

use bollard::models::{HostConfig, HostConfigLogConfig};

use super::{dry_start, inspect};
use crate::runtime::Error;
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

/// Docker starts the log driver before the container, so its error tells which of both has failed.
async fn try_driver(
    runtime: &DockerRuntime,
    name: &str,
    image: String,
    config: HostConfigLogConfig,
) -> Result<(), Error> {
    if !config.typ.as_deref().is_some_and(|driver| DRIVERS.contains(&driver)) {
        return Ok(());
    }
    let host = HostConfig { log_config: Some(config), ..HostConfig::default() };
    let obstacle = dry_start::find_obstacle(runtime, name, &image, None, host).await?;
    obstacle.filter(|it| it.contains(DRIVER_FAILURE)).map(dry_start::start_error).map_or(Ok(()), Err)
}
