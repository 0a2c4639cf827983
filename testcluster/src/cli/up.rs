//! `testcluster up`: runs a cluster with the service echo in the foreground until a signal or `testcluster down`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use tokio::signal::unix::{SignalKind, signal};

use super::dashboard;
use super::supervisor::SupervisedCluster;
use super::view::{self, print_line};
use crate::Error;
use crate::cluster::daemons::DaemonOptions;
use crate::cluster::layout::RuntimeKind;
use crate::cluster::{Options, echo, load_balancer, runtime};

/// Options of `testcluster up`.
#[derive(Debug, Clone)]
pub struct UpOptions {
    pub dir: PathBuf,
    pub managers: u8,
    /// Number of managers that do not run until they join.
    pub spares: u8,
    pub workers: u8,
    /// `None` selects docker if a daemon responds, otherwise process.
    pub runtime: Option<RuntimeKind>,
    pub port: u16,
    pub has_echo: bool,
    pub keep: bool,
    /// Starts a separate Docker daemon for each worker.
    pub daemons: Option<DaemonOptions>,
    /// Allows the managers' disks to be slowed down.
    pub slow_disks: bool,
    /// The collector to which members export traces.
    pub otlp_endpoint: Option<String>,
}

/// Runs the cluster until it is stopped.
pub async fn run(up: UpOptions) -> Result<(), Error> {
    let io = |source| Error::Io { what: "cannot listen for signals".into(), source };
    let mut terminate = signal(SignalKind::terminate()).map_err(io)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io)?;
    // Sent when the terminal is closed.
    let mut hangup = signal(SignalKind::hangup()).map_err(io)?;
    let (kind, why) = runtime::choose(up.runtime).await?;
    print_line(&format!("runtime   {why}"));
    let mut options = Options::new(up.dir.clone(), kind)?;
    (options.managers, options.spares) = (up.managers, up.spares);
    (options.workers, options.daemons) = (up.workers, up.daemons);
    options.slow_disks = up.slow_disks;
    options.otlp_endpoint = up.otlp_endpoint.clone();
    options.front = up.has_echo.then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, up.port)));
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
