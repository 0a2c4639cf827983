//! Starts a container without a program. Docker and its runtime apply many settings only at a start, and look for the program last.

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters as query;

use super::labels;
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};

const PROGRAM: &str = "/goat-no-such-program";

/// Returns Docker's reason if the start has failed before it came to the program. The container has no network.
pub(super) async fn find_obstacle(
    runtime: &DockerRuntime,
    name: &str,
    image: &str,
    working_dir: Option<String>,
    host: HostConfig,
) -> Result<Option<String>, Error> {
    let body = ContainerCreateBody {
        image: Some(image.into()),
        working_dir,
        entrypoint: Some(vec![PROGRAM.into()]),
        labels: Some([(labels::NODE.into(), runtime.node.to_string())].into()),
        host_config: Some(HostConfig { network_mode: Some("none".into()), ..host }),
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
        Ok(_) => Ok(None),
        Err(DockerError::Response { message, .. }) => Ok(Some(message).filter(|it| !it.contains(PROGRAM))),
        Err(error) => Err(error.into_start_error()),
    }
}

/// Returns the error of a task whose start has met such an obstacle.
pub(super) fn start_error(message: String) -> Error {
    DockerError::Response { status: 500, message }.into_start_error()
}
