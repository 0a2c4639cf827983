//! Ends a container permanently, given only its id.
//!
//! Docker has no call that forbids starting a container, so its [`permit`] is deleted. Inspecting a container waits for a
//! start in progress: one that does not run after the deletion cannot run later.
//!
//! Containers without a permit rest on a CPU quota of 0.1 ms, which Docker accepts and the kernel refuses
//! (`min_cfs_quota_period`). runc 1.3.2 rounds it up under systemd. A later start is then noticed by its event, and the
//! container is stopped.

use std::time::Duration;

use bollard::models::{ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum};
use bollard::query_parameters as query;
use futures::future::join_all;
use tracing::debug;

use super::{inspect, permit, stop};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::{Error, ObservedState, ObservedTask};

const SEALED_NANO_CPUS: i64 = 1_000_000;
/// Each attempt fails only if somebody else started the container in between.
const SEAL_TRIES: u32 = 10;

pub(crate) const NO_RESTARTS: RestartPolicy =
    RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None };

/// Kills the container and makes sure that it cannot be started again. Used by the watchdog at the end of a lease.
pub async fn fence(runtime: &DockerRuntime, id: &str) -> Result<(), Error> {
    let options = query::KillContainerOptionsBuilder::default().signal("SIGKILL").build();
    let client = runtime.client()?;
    match with_timeout(timeouts::KILL, client.kill_container(id, Some(options))).await {
        Ok(()) => {}
        Err(error) if error.is_not_found() => return Ok(()),
        // The container does not run: it has ended, or it was never started.
        Err(error) if error.status() == Some(409) => {
            if let Some(ObservedTask { state: ObservedState::Created, .. }) =
                inspect::inspect_by_name(runtime, id).await?
            {
                return runtime.remove_by_name(id).await.map(drop);
            }
        }
        Err(error) => return Err(error.into_unreachable()),
    }
    seal_container(runtime, id).await.map(drop)
}

/// This node's running containers, as the daemon lists them.
pub async fn list_running(runtime: &DockerRuntime) -> Result<Vec<ObservedTask>, Error> {
    Ok(inspect::list_labelled(runtime, None).await?.into_iter().filter(ObservedTask::is_running).collect())
}

/// Stops all containers of this node: leased ones immediately, others with their grace period. Returns how many
/// were running. Fails if one of them may still run.
pub async fn stop_all(runtime: &DockerRuntime) -> Result<usize, Error> {
    let running = list_running(runtime).await?;
    let ended = join_all(running.iter().map(|found| async {
        if found.meta.on_disconnect.is_leased() {
            return fence(runtime, &found.container_id).await;
        }
        stop::stop_by_name(runtime, &found.container_id, Duration::from_millis(found.meta.stop_grace_ms)).await
    }));
    ended.await.into_iter().collect::<Result<Vec<()>, Error>>().map(|ended| ended.len())
}

/// Implements `Runtime::seal`.
pub(crate) async fn seal_container(runtime: &DockerRuntime, id: &str) -> Result<bool, Error> {
    let mut was_restarted = false;
    let mut was_refused = false;
    for _ in 0..SEAL_TRIES {
        let is_refused = match forbid_start(runtime, id).await {
            Ok(()) => false,
            Err(error) if error.is_not_found() => return Ok(was_restarted),
            Err(error @ DockerError::Response { .. }) => {
                debug!(container_id = id, problem = ?error, "a container cannot be sealed");
                true
            }
            Err(error) => return Err(error.into_unreachable()),
        };
        match inspect::inspect_by_name(runtime, id).await? {
            // It may have been started since it was inspected.
            Some(found) if permit::revoke(runtime.node, found.meta.task) => was_restarted |= found.is_running(),
            Some(ObservedTask { state: ObservedState::Running { .. }, .. }) => {
                was_restarted = true;
                stop::send_signal(runtime, id, "SIGKILL").await?;
                stop::wait_for_exit(runtime, id, timeouts::KILL).await?;
            }
            // The update may have been rejected because the container was still running a moment ago.
            Some(_) if is_refused && !was_refused => was_refused = true,
            _ => return Ok(was_restarted),
        }
    }
    Err(Error::Unreachable { problem: "its container is started again and again".into() })
}

async fn forbid_start(runtime: &DockerRuntime, id: &str) -> Result<(), DockerError> {
    let client = runtime.client().map_err(DockerError::Classified)?;
    let body = ContainerUpdateBody {
        nano_cpus: Some(SEALED_NANO_CPUS),
        restart_policy: Some(NO_RESTARTS),
        ..ContainerUpdateBody::default()
    };
    with_timeout(timeouts::KILL, client.update_container(id, body)).await
}
