//! Detects that the daemon was restarted while no agent ran. Without live-restore, the daemon has then stopped all
//! tasks, which look like tasks that ended by themselves.
//!
//! The API does not return when the daemon was started. But each start deletes the default network `bridge` and creates
//! it again, unless containers survived, which requires live-restore (`configureNetworking` in moby's
//! `daemon/daemon_unix.go`). So the network's id identifies the daemon's process, also behind a proxy, and for a rootless
//! daemon. `docker-daemon.json` in the data directory keeps the id for the next agent. A daemon with `--bridge=none` does
//! not have the network, and a proxy may refuse the request: then nothing is detected.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bollard::query_parameters as query;
use goat_core::model::FailureReason;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tracing::warn;

use super::daemon_info::has_live_restore;
use super::error::DockerError;
use super::timeouts::{self, with_timeout};
use crate::persistence::durable;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::{Error, ObservedState, ObservedTask};
use crate::task::Exit;

/// Docker's default network.
const DEFAULT_NETWORK: &str = "bridge";

pub(crate) const DAEMON_RESTARTED: &str = "the Docker daemon was restarted without live-restore";

/// Identifies a process of the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DaemonProcess {
    default_network_id: String,
}

#[derive(Debug)]
pub(crate) struct UnseenRestart {
    path: PathBuf,
    /// The daemon's process that the last agent used; `None` if it is not known.
    previous: Option<DaemonProcess>,
    /// The containers that had ended when this agent first listed them, if the daemon was restarted before.
    stopped: OnceCell<BTreeSet<String>>,
}

impl UnseenRestart {
    /// Blocks.
    pub(crate) fn open(path: PathBuf) -> Self {
        let previous = durable::read::<DaemonProcess>(&path).unwrap_or_else(|error| {
            warn!(%error, "a restart of the Docker daemon while no agent ran cannot be detected");
            None
        });
        Self { path, previous, stopped: OnceCell::new() }
    }
}

/// Marks the tasks in a listing that the daemon stopped while no agent ran.
pub(crate) async fn attribute_unseen_restart(
    runtime: &DockerRuntime,
    listed: &mut [ObservedTask],
) -> Result<(), Error> {
    let find_stopped = async {
        let ended = listed.iter().filter(|found| matches!(found.state, ObservedState::Ended(_)));
        let ended: BTreeSet<String> = ended.map(|found| found.container_id.clone()).collect();
        let were_stopped = !ended.is_empty() && has_restarted_unseen(runtime).await?;
        Ok::<_, Error>(if were_stopped { ended } else { BTreeSet::new() })
    };
    let stopped = runtime.unseen_restart.stopped.get_or_try_init(|| find_stopped).await?;
    listed.iter_mut().filter(|found| stopped.contains(&found.container_id)).for_each(attribute_to_daemon);
    Ok(())
}

async fn has_restarted_unseen(runtime: &DockerRuntime) -> Result<bool, Error> {
    let Some(previous) = &runtime.unseen_restart.previous else { return Ok(false) };
    let is_other = daemon_process(runtime).await?.is_some_and(|current| current != *previous);
    Ok(is_other && !has_live_restore(&runtime.client()?).await?)
}

/// `None` if the daemon does not tell.
async fn daemon_process(runtime: &DockerRuntime) -> Result<Option<DaemonProcess>, Error> {
    let client = runtime.client()?;
    let request = client.inspect_network(DEFAULT_NETWORK, None::<query::InspectNetworkOptions>);
    match with_timeout(timeouts::INSPECT, request).await {
        Ok(network) => Ok(network.id.map(|default_network_id| DaemonProcess { default_network_id })),
        Err(DockerError::Response { .. }) => Ok(None),
        Err(error) => Err(error.into_unreachable()),
    }
}

/// Saves the daemon's process for the next agent. Must only be called when the exits that an earlier restart has
/// caused were reported. Returns `false` if it has to be tried again.
pub(crate) async fn save_daemon_process(runtime: &DockerRuntime) -> bool {
    let current = match daemon_process(runtime).await {
        Ok(Some(current)) => current,
        Ok(None) => return true,
        Err(_) => return false,
    };
    let path = runtime.unseen_restart.path.clone();
    let written = tokio::task::spawn_blocking(move || durable::write(&path, &current)).await;
    let written = written.expect("writing a file does not panic and is not aborted");
    if let Err(error) = &written {
        warn!(%error, "the Docker daemon's process could not be saved yet");
    }
    written.is_ok()
}

/// The failure of a task that the daemon stopped.
pub(crate) fn runtime_down_failure(problem: &str) -> Option<(String, String)> {
    Some((FailureReason::RuntimeDown.into(), format!("its container was stopped: {problem}")))
}

pub(crate) fn attribute_to_daemon(observed: &mut ObservedTask) {
    if observed.state == ObservedState::Ended(None) {
        let failure = runtime_down_failure(DAEMON_RESTARTED);
        observed.state = ObservedState::Ended(Some(Exit { failure, ..Exit::unknown() }));
    }
}
