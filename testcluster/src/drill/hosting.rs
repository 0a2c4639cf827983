//! Starts the cluster of a drill, and handles the signals that interrupt it.

use std::path::{Path, PathBuf};

use goat_system::task_set::TaskSet;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::{DrillOptions, Output};
use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::cli::view::print_line;
use crate::client::request_id;
use crate::cluster::{Options, echo, runtime};

/// Starts the cluster that the drill requires and waits until there is a leader.
pub(super) async fn host(options: &DrillOptions) -> Result<SupervisedCluster, Error> {
    let (kind, why) = runtime::choose(options.runtime).await?;
    if options.output == Output::Text {
        print_line(&format!("runtime   {why}"));
    }
    let dir = PathBuf::from(format!("/tmp/goat-drill-{}-{}", std::process::id(), &request_id()[..4]));
    let options = options.drill.cluster_options(Options::new(dir, kind)?);
    let supervised = SupervisedCluster::start(options.clone()).await?;
    let begun = match echo::provide_image(supervised.cluster.layout(), &options.binaries).await {
        Ok(()) => supervised.wait_for_leader().await,
        Err(error) => Err(error),
    };
    match begun {
        Ok(_) => Ok(supervised),
        Err(error) => {
            supervised.end(true).await?;
            Err(error)
        }
    }
}

/// Removes what a drill has added to the directory of its cluster, which has ended. A cluster removes only its own files, since users
/// can choose its directory. That of a drill belongs to the drill alone.
pub(super) fn remove_directory(dir: &Path) -> Result<(), Error> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", dir)(error)),
        _ => Ok(()),
    }
}

/// Cancels the token on SIGINT and SIGTERM.
pub fn listen_for_signals(interrupted: &CancellationToken) -> Result<TaskSet, Error> {
    let io = |source| Error::Io { what: "cannot listen for signals".into(), source };
    let mut terminate = signal(SignalKind::terminate()).map_err(io)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io)?;
    let (tasks, interrupted) = (TaskSet::new("signals"), interrupted.clone());
    tasks.spawn("supervisor", async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        interrupted.cancel();
    });
    Ok(tasks)
}
