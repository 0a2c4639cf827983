//! `testcluster up`: runs a cluster with the service echo in the foreground until a signal or `testcluster down`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use tokio::signal::unix::{SignalKind, signal};

use super::supervisor::SupervisedCluster;
use super::view::{self, print_line};
use super::{UpArgs, dashboard};
use crate::Error;
use crate::cluster::daemons::DaemonOptions;
use crate::cluster::layout::RuntimeKind;
use crate::cluster::runtime::RuntimeArg;
use crate::cluster::{Options, echo, load_balancer, runtime};

/// Runs the cluster until it is stopped.
pub async fn run(dir: PathBuf, up: UpArgs) -> Result<(), Error> {
    let io = |source| Error::Io { what: "cannot listen for signals".into(), source };
    let mut terminate = signal(SignalKind::terminate()).map_err(io)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io)?;
    // Sent when the terminal is closed.
    let mut hangup = signal(SignalKind::hangup()).map_err(io)?;
    // A cluster with its own daemons leaves the machine's alone.
    let (kind, why) = match up.runtime {
        RuntimeArg::Auto | RuntimeArg::Docker if up.daemons => {
            (RuntimeKind::Docker, "docker: a daemon for each worker".into())
        }
        asked => runtime::choose(asked).await?,
    };
    print_line(&format!("runtime   {why}"));
    let options = Options {
        managers: up.managers,
        spares: up.spare_managers,
        workers: up.workers,
        daemons: up.daemons.then_some(DaemonOptions { is_live_restore: up.live_restore, disk_mib: None }),
        slow_disks: up.slow_disks,
        otlp_endpoint: up.otlp_endpoint,
        front: (!up.no_echo).then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, up.port))),
        ..Options::new(dir, kind)?
    };
    let supervised = SupervisedCluster::start(options.clone()).await?;
    let down = supervised.down.clone();
    let outcome = tokio::select! {
        result = serve(&supervised, &options) => result,
        () = down.cancelled() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    };
    print_line("stopping the cluster");
    let ended = supervised.end(up.keep).await;
    outcome.and(ended)
}

/// Starts the services and shows the cluster's status. Only returns on errors.
async fn serve(supervised: &SupervisedCluster, options: &Options) -> Result<(), Error> {
    let layout = supervised.cluster.layout();
    print_line(&format!(
        "cluster   {} managers and {} workers in {}",
        layout.managers,
        layout.workers,
        layout.dir.display()
    ));
    match echo::provide_image(layout, &options.binaries).await {
        // With --no-echo the image is optional, so its absence must not prevent the start.
        Err(error) if layout.front.is_none() => print_line(&format!("echo      no image: {error}")),
        result => result?,
    }
    let client = supervised.wait_for_leader().await?;
    supervised.wait_for_workers(&client).await?;
    if let Some(at) = layout.front {
        // One replica fewer than workers: if a worker fails, its replica can move to a worker on which the port is
        // free.
        let replicas = u32::from(layout.workers).saturating_sub(1).max(1);
        let program = options.binaries.join("echo");
        client.create_service(echo::spec_with_port(echo::SERVICE, layout.runtime, replicas, &program)).await?;
        load_balancer::open(at, client.clone(), supervised.tasks()).await?;
        // The first suggested command must work immediately.
        supervised.wait_for_service(&client, echo::SERVICE).await?;
    }
    // The cluster is of use without it.
    let _dashboard = dashboard::start(layout, &options.binaries, dashboard::OF_CLUSTER)
        .await
        .inspect_err(|error| print_line(&format!("dashboard {error}")));
    supervised.cluster.set_ready();
    view::show(&supervised.cluster, &client, &options.binaries).await
}
