//! Stops containers: sends the stop signal once, and SIGKILL at the end of the grace period. Docker's own stop call
//! counts whole seconds, sends the signal again with each request, and answers only when the container has ended, which
//! may exceed the client's time limit.

use std::time::{Duration, Instant};

use bollard::query_parameters as query;
use futures::StreamExt;

use super::inspect;
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};

/// The signal that Docker sends if the image does not specify one.
const STOP_SIGNAL: &str = "SIGTERM";

/// Stops the container with this name or id. Succeeds if there is none.
pub(crate) async fn stop_by_name(runtime: &DockerRuntime, name: &str, grace: Duration) -> Result<(), Error> {
    if !grace.is_zero() {
        let began = Instant::now();
        let Some(id) = send_stop_signal(runtime, name).await? else { return Ok(()) };
        if wait_for_exit(runtime, name, grace.saturating_sub(began.elapsed())).await? {
            runtime.stop_signalled.lock().remove(&id);
            return Ok(());
        }
    }
    send_signal(runtime, name, "SIGKILL").await?;
    if wait_for_exit(runtime, name, timeouts::KILL).await? {
        return Ok(());
    }
    Err(Error::Unreachable { problem: "a killed container does not end".into() })
}

/// Returns whether the container was running.
pub(crate) async fn stop_if_running(runtime: &DockerRuntime, id: &str, grace: Duration) -> Result<bool, Error> {
    let is_running = inspect::inspect_by_name(runtime, id).await?.is_some_and(|found| found.is_running());
    if is_running {
        stop_by_name(runtime, id, grace).await?;
    }
    Ok(is_running)
}

/// Sends the container its image's stop signal, unless that was done before. Returns its id; `None` if it does not
/// run.
async fn send_stop_signal(runtime: &DockerRuntime, name: &str) -> Result<Option<String>, Error> {
    let Some(inspected) = inspect::inspect_raw(runtime, name).await? else { return Ok(None) };
    let id = inspected.id.unwrap_or_default();
    if inspected.state.and_then(|state| state.running) != Some(true) {
        runtime.stop_signalled.lock().remove(&id);
        return Ok(None);
    }
    if !runtime.stop_signalled.lock().contains(&id) {
        let signal = inspected.config.and_then(|config| config.stop_signal).filter(|signal| !signal.is_empty());
        send_signal(runtime, name, signal.as_deref().unwrap_or(STOP_SIGNAL)).await?;
        runtime.stop_signalled.lock().insert(id.clone());
    }
    Ok(Some(id))
}

pub(crate) async fn send_signal(runtime: &DockerRuntime, name: &str, signal: &str) -> Result<(), Error> {
    let options = query::KillContainerOptionsBuilder::default().signal(signal).build();
    let client = runtime.client()?;
    match with_timeout(timeouts::KILL, client.kill_container(name, Some(options))).await {
        Ok(()) => Ok(()),
        // 409: the container does not run.
        Err(error) if error.is_not_found() || error.status() == Some(409) => Ok(()),
        Err(error) => Err(error.into_unreachable()),
    }
}

/// Waits up to `limit` until the container does not run. Returns whether it has ended.
pub(crate) async fn wait_for_exit(runtime: &DockerRuntime, name: &str, limit: Duration) -> Result<bool, Error> {
    let client = runtime.client()?;
    let mut ended = client.wait_container(name, None::<query::WaitContainerOptions>).boxed();
    match tokio::time::timeout(limit, ended.next()).await {
        Err(_) => Ok(false),
        // An exit code other than zero is reported as an error.
        Ok(None | Some(Ok(_)) | Some(Err(bollard::errors::Error::DockerContainerWaitError { .. }))) => Ok(true),
        Ok(Some(Err(error))) => {
            let error = DockerError::from(error);
            if error.is_not_found() { Ok(true) } else { Err(error.into_unreachable()) }
        }
    }
}
