//! Creates a task's container. There is no limit on the time while the daemon answers pings: it fills a new volume with
//! the files of the image first, which may take minutes on a slow disk.

use bollard::query_parameters as query;

use super::super::{CreateOutcome, Error, ObservedState, ObservedTask, Started};
use super::error::DockerError;
use super::{DockerRuntime, container, inspect, timeouts};
use crate::task::{Exit, StartRequest};

/// Implements `Runtime::create`.
pub(super) async fn create_container(runtime: &DockerRuntime, request: &StartRequest) -> Result<CreateOutcome, Error> {
    let name = container::name(&request.meta);
    // Try again after removing a container that never ran and blocked the name.
    for _ in 0..2 {
        let error = match create_named(runtime, &name, request).await {
            Ok(handle) => return Ok(CreateOutcome::Created { handle }),
            Err(error) => error,
        };
        if error.status() != Some(409) {
            return Err(error.into_create_error());
        }
        match inspect::inspect_by_name(runtime, &name).await? {
            Some(observed) if observed.meta.task != request.meta.task => return Err(error.into_create_error()),
            Some(ObservedTask { container_id, state: ObservedState::Running { started_at_ms, .. }, .. }) => {
                return Ok(CreateOutcome::Running(Started { container_id, started_at_ms }));
            }
            Some(ObservedTask { container_id, state: ObservedState::Ended(exit), .. }) => {
                return Ok(CreateOutcome::Ended { container_id, exit: exit.unwrap_or_else(Exit::unknown) });
            }
            Some(_) => {
                runtime.remove_by_name(&name).await?;
            }
            None => {}
        }
    }
    Err(Error::Unreachable { problem: format!("the name {name} is still in use") })
}

async fn create_named(runtime: &DockerRuntime, name: &str, request: &StartRequest) -> Result<String, DockerError> {
    let cpus = container::daemon_cpus_for(runtime, request).await.map_err(DockerError::Classified)?;
    let client = runtime.client().map_err(DockerError::Classified)?.with_timeout(timeouts::UNLIMITED);
    let options = query::CreateContainerOptionsBuilder::default().name(name).build();
    let create = client.create_container(Some(options), container::body(request, runtime.node, cpus));
    let created = runtime.outage.unless_down(timeouts::PATIENCE, create).await.map_err(DockerError::Classified)?;
    let id = created?.id;
    runtime.container_ids.lock().insert(request.meta.task, id.clone());
    Ok(id)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use goat_core::model::{NodeId, ServiceSpec};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::task::tests::request;

    #[tokio::test]
    async fn creating_a_container_may_take_any_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("docker.sock");
        let daemon = UnixListener::bind(&socket).expect("bound");
        let runtime = DockerRuntime::new(NodeId::from_bits(1), socket.to_str().expect("text"), dir.path());
        let request = request(5, ServiceSpec::default());
        let answer_after_an_hour = async {
            let (mut stream, _) = daemon.accept().await.expect("a request");
            stream.read_u8().await.expect("a request");
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(3_600)).await;
            tokio::time::resume();
            let body = r#"{"Id":"c","Warnings":[]}"#;
            let head = "HTTP/1.1 201 Created\r\ncontent-type: application/json\r\ncontent-length";
            stream.write_all(format!("{head}: {}\r\n\r\n{body}", body.len()).as_bytes()).await.expect("sent");
            // Closing it now could discard the response.
            stream
        };
        let (created, _stream) = tokio::join!(create_container(&runtime, &request), answer_after_an_hour);
        assert_eq!(created, Ok(CreateOutcome::Created { handle: "c".into() }));
    }
}
