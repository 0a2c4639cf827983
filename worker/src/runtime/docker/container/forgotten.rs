//! Ends the processes of containers whose start the daemon has forgotten.
//!
//! A daemon that could not save a start because its disk was full takes the container for a created one after its restart
//! (observed with Docker 20.10.24). The processes run on, and neither a stop nor a removal reaches them. Their task counts as
//! lost, so they would write next to its replacement.

use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tracing::warn;

use crate::runtime::docker::daemon::proc_scan::container_processes;
use crate::runtime::{Error, ObservedState, ObservedTask};

/// Kills the processes that a container has although the daemon says that it was never started. `inspect` is awaited after the
/// search for them, and waits for a start that is in progress.
pub(crate) async fn kill_processes(
    container_id: &str,
    inspect: impl Future<Output = Result<Option<ObservedTask>, Error>>,
) -> Result<(), Error> {
    let wanted = container_id.to_owned();
    let search = tokio::task::spawn_blocking(move || {
        let mut pids = Vec::new();
        // Without a list of processes, none can be signalled.
        let _ = container_processes(Path::new("/proc"), |pid, id| pids.extend((id == wanted).then_some(pid)));
        pids
    });
    let pids = search.await.expect("scanning does not panic and is not aborted");
    if pids.is_empty() || !inspect.await?.is_some_and(|found| matches!(found.state, ObservedState::Created)) {
        return Ok(());
    }
    warn!(container_id, "killing the processes of a container whose start Docker has forgotten");
    for pid in pids {
        if let Err(error) = kill(Pid::from_raw(pid), Signal::SIGKILL)
            && error != nix::errno::Errno::ESRCH
        {
            warn!(container_id, pid, %error, "a process of a forgotten container could not be killed");
        }
    }
    Ok(())
}
