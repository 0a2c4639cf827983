//! The life of a manager: open the store, form or rejoin the group, serve, transfer leadership, stop.

mod stall;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use goat_observe::LogBuffer;
use goat_proto::MAX_MESSAGE_BYTES;
use goat_proto::v1::access_server::AccessServer;
use goat_proto::v1::control_server::ControlServer;
use goat_proto::v1::docker_server::DockerServer;
use goat_proto::v1::exec_server::ExecServer;
use goat_proto::v1::files_server::FilesServer;
use goat_proto::v1::identity_server::IdentityServer;
use goat_proto::v1::images_server::ImagesServer;
use goat_proto::v1::monitoring_server::MonitoringServer;
use goat_proto::v1::networks_server::NetworksServer;
use goat_proto::v1::node_operations_server::NodeOperationsServer;
use goat_proto::v1::outlook_server::OutlookServer;
use goat_proto::v1::predictions_server::PredictionsServer;
use goat_proto::v1::presence_server::PresenceServer;
use goat_proto::v1::raft_server::RaftServer;
use goat_proto::v1::routes_server::RoutesServer;
use goat_proto::v1::stacks_server::StacksServer;
use goat_proto::v1::task_operations_server::TaskOperationsServer;
use goat_proto::v1::transfers_server::TransfersServer;
use goat_proto::v1::webhooks_server::WebhooksServer;
use goat_raft_store::Storage;
use goat_system::notify as systemd;
use goat_system::stall::Watchdog;
use goat_system::task_set::{DutyInterrupts, TaskSet};
use goat_tls::{Listener, Network, Transport};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower_layer::Stack;
use tracing::{info, warn};

use crate::api::clients::AccessControl;
use crate::api::exec::Exec;
use crate::api::files::Files;
use crate::api::images::Images;
use crate::api::monitoring::Monitoring;
use crate::api::networks::Networks;
use crate::api::operations::Operations;
use crate::api::outlook::Outlook;
use crate::api::ping::PingService;
use crate::api::stacks::Stacks;
use crate::api::transfers::Transfers;
use crate::api::webhooks::Webhooks;
use crate::api::what_if::Predictions;
use crate::api::{Control, connections};
use crate::cluster::identity::Identity;
use crate::config::Config;
use crate::docker_api::tunnel::Tunnels;
use crate::duty::Duty;
use crate::leader::dispatcher::{Dispatcher, DispatcherServers, SessionManager};
use crate::leader::panics::PlannerPanics;
use crate::observability::debug::DebugReporter;
use crate::observability::events::{self, Events};
use crate::observability::metrics::rpc::RpcMetrics;
use crate::observability::{http, metrics, notify};
use crate::raft::failover::leader_transfer;
use crate::raft::group_cell::GroupCell;
use crate::raft::machine::View;
use crate::raft::service::Service;
use crate::raft::transport::peers::Peers;
use crate::raft::{Error, Group, ManagerIdentity, membership};
use crate::rpc::size_limit::SizeLimited;
use crate::security::gate::Gate;
use crate::{api, backup, docker_api, inject, leader, security};

/// The request, the vote and the first commit of the new leader: three round trips of up to 300 ms and fsyncs of up to
/// 200 ms.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_GRACE: Duration = Duration::from_secs(3);

/// Shared by the gRPC services and the leader's loops.
#[derive(Debug, Clone)]
struct Services {
    group_cell: GroupCell,
    gate: Gate,
    sessions: SessionManager,
    events: Events,
    rpcs: RpcMetrics,
    debug: DebugReporter,
    lease_policy: goat_core::lease::LeasePolicy,
}

impl Services {
    fn for_docker(&self, tasks: &TaskSet) -> docker_api::Backend {
        let Self { group_cell, sessions, events, debug, .. } = self.clone();
        let identity = Identity::new(group_cell.clone(), sessions.clone());
        let control = Control::new(group_cell.clone(), sessions, events, debug, tasks.cancelled());
        docker_api::Backend::new(group_cell, self.gate.clone(), control, identity, tasks.clone())
    }
}

/// The manager's environment. The default is the machine's TCP and RocksDB.
#[derive(Debug, Default)]
pub struct Environment {
    pub network: Network,
    /// The database, if not RocksDB; the data directory holds everything else.
    pub storage: Option<Storage>,
    /// Ends the process if the manager hangs.
    pub watchdog: Option<Watchdog>,
    /// Faults of a simulation, instead of those of [`inject`].
    pub interrupts: Option<DutyInterrupts>,
}

impl Environment {
    /// A simulated network and database, without a watchdog.
    pub fn simulated(network: Network, storage: Storage, interrupts: DutyInterrupts) -> Self {
        Self { network, storage: Some(storage), watchdog: None, interrupts: Some(interrupts) }
    }
}

/// Runs a manager until `stop` is cancelled or an error makes it impossible to continue. `log` keeps its recent log
/// lines.
pub async fn run(
    config: Config,
    log: LogBuffer,
    environment: Environment,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let dir = config.data_dir.display().to_string();
    let identity = ManagerIdentity::of(&config.data_dir)?.ok_or(Error::Empty(dir))?;
    let transport = security::transport(&config.data_dir, config.plaintext)?.with_network(environment.network);
    let at = config.listen;
    let listener = transport.network().listen(at).await.with_context(|| {
        format!("cannot listen on {at}: is another manager running there? Change `listen`, or stop the other one")
    })?;
    let interrupts = environment.interrupts.unwrap_or_else(inject::duty_interrupts);
    let (group_cell, tasks) = (GroupCell::default(), TaskSet::new("manager").with_interrupts(interrupts));

    let (sessions, rpcs, server_stop) = (SessionManager::default(), RpcMetrics::default(), CancellationToken::new());
    let registry = Arc::new(metrics::registry(group_cell.clone(), sessions.clone(), rpcs.clone()));
    let debug = DebugReporter::new(config.clone(), registry.clone(), log);
    let services = Services {
        group_cell: group_cell.clone(),
        gate: Gate::new(group_cell.clone(), tasks.clone()),
        sessions,
        events: Events::default(),
        rpcs,
        debug,
        lease_policy: config.lease_policy(),
    };
    if let Some(at) = config.http_listen {
        http::serve(at, group_cell.clone(), registry, &tasks).await?;
    }
    let docker = services.for_docker(&tasks);
    docker_api::start(&config, docker.clone()).await?;
    let mut server = tokio::spawn(serve(listener, transport.clone(), services.clone(), docker, server_stop.clone()));
    info!(manager_id = identity.id, cluster_id = %identity.cluster, listen = %config.listen, "listening");

    let start = StartupContext { identity, transport, storage: environment.storage, watchdog: environment.watchdog };
    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(()),
        outcome = run_in_group(&config, start, &services, &tasks) => outcome,
        failure = tasks.failed() => {
            Err(anyhow::anyhow!("{failure}: this manager exits, so that another one can lead; start it again"))
        },
        ended = &mut server => Err(anyhow::anyhow!("the gRPC server has ended: {ended:?}; start this manager again")),
    };
    systemd::stopping("stopping; a leader transfers leadership first");
    if let Some(group) = group_cell.group() {
        stop_group(&group, &services.sessions, &tasks).await;
    }
    server_stop.cancel();
    // If the server has ended before, its end is the outcome.
    if !server.is_finished() {
        stop_server(server).await;
    }
    outcome
}

async fn stop_server(server: JoinHandle<Result<(), tonic::transport::Error>>) {
    match tokio::time::timeout(STOP_GRACE, server).await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => warn!(%error, "the server ended with an error"),
        Ok(Err(error)) => warn!(%error, "the server task failed"),
        Err(_) => info!("clients did not close their connections in time, closing them"),
    }
}

/// The parts that are needed to start the Raft group.
struct StartupContext {
    identity: ManagerIdentity,
    transport: Transport,
    storage: Option<Storage>,
    watchdog: Option<Watchdog>,
}

/// Starts the Raft group and runs in it until Raft stops, which is an error.
async fn run_in_group(
    config: &Config,
    start: StartupContext,
    services: &Services,
    tasks: &TaskSet,
) -> anyhow::Result<()> {
    systemd::status("opening the data directory");
    let view = View::new();
    tasks.spawn_duty(Duty::Events, events::run(services.events.clone(), view.clone(), view.changes()));
    let StartupContext { identity, transport, storage, watchdog } = start;
    let peers = Peers::new(transport.clone(), config.bind_source);
    let group = Group::start(config, identity, peers, view, storage, tasks).await?;
    services.group_cell.set(group.clone());
    if let Some(watchdog) = &watchdog {
        let beat = watchdog.watch("the disk or the state machine of this leader");
        tasks.spawn_duty(Duty::Watchdog, leader::watch_responses(group.clone(), beat));
    }
    let probe =
        || watchdog.map(|watchdog| watchdog.probe("a lock of the state or of Raft's metrics", group.lock_probe()));
    let _probe = probe().transpose()?;
    stall::inject(group.view(), group.raft());
    if systemd::is_enabled() {
        tasks.spawn_duty(Duty::Notify, notify::run(group.clone()));
    }
    let credentials = security::path(&config.data_dir);
    tasks.spawn_duty(Duty::Certificate, security::renew_own_certificate(group.clone(), transport, credentials));
    tasks.spawn("missing leader", leader::webhook::report_missing_leader(group.clone()));
    let dir = config.data_dir.display().to_string();
    tokio::select! {
        outcome = run_duties(config, services, tasks, &group) => outcome,
        error = membership::wait_for_removal(&group, &dir) => Err(error.into()),
    }
}

async fn run_duties(config: &Config, services: &Services, tasks: &TaskSet, group: &Group) -> anyhow::Result<()> {
    group.wait_for_members().await?;
    if let Some(schedule) = config.backup.clone() {
        let problems = services.group_cell.problems.clone();
        tasks.spawn_duty(Duty::Backups, backup::schedule::run(group.clone(), schedule, problems));
    }
    tasks.spawn_duty(Duty::LeaderEvents, events::run_leaders(services.events.clone(), group.clone()));
    let (sessions, policy) = (services.sessions.clone(), config.lease_policy());
    let panics = PlannerPanics::new(&config.data_dir);
    let leading = leader::run(group.clone(), sessions, policy, config.listen, panics, tasks.clone());
    tasks.spawn_duty(Duty::Leadership, leading);
    let reason = group.wait_until_stopped().await;
    anyhow::bail!(
        "Raft has stopped: {reason}. Acknowledged changes are safe; check the disk and start this manager again"
    )
}

async fn stop_group(group: &Group, sessions: &SessionManager, tasks: &TaskSet) {
    if group.leader().is_some_and(|leader| leader.is_self)
        && let Some(successor) = leader_transfer::best_successor(group)
    {
        match leader_transfer::transfer_leadership(group, successor, LEADER_TRANSFER_TIMEOUT).await {
            Ok(leader) => info!(leader = leader.name, "transferred leadership"),
            Err(error) => warn!(%error, "cannot transfer leadership; the others will elect a leader"),
        }
    }
    sessions.deactivate(STOP_GRACE).await;
    tasks.stop(STOP_GRACE).await;
    group.shutdown().await;
}

async fn serve(
    listener: Listener,
    transport: Transport,
    services: Services,
    docker: docker_api::Backend,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let group_cell = services.group_cell.clone();
    let layer = Stack::new(services.gate.clone(), services.rpcs.clone());
    connections::serve(listener, transport, routes(services, docker, &stop), layer, group_cell, stop).await
}

/// Returns a server whose requests have the size limits of their rules.
macro_rules! limited {
    ($server:ident, $service:expr) => {
        SizeLimited::new($server::new($service), $server::max_decoding_message_size)
    };
}

fn routes(services: Services, docker: docker_api::Backend, stop: &CancellationToken) -> Routes {
    let Services { group_cell, sessions, events, debug, lease_policy, .. } = services;
    let raft = RaftServer::new(Service { group_cell: group_cell.clone(), stop: stop.clone() })
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let exec = Exec::new(group_cell.clone(), sessions.clone(), stop.clone());
    let control = Control::new(group_cell.clone(), sessions.clone(), events, debug, stop.clone());
    let control_server = ControlServer::new(control.clone()).max_encoding_message_size(MAX_MESSAGE_BYTES);
    let predictions = Predictions::new(control.clone(), lease_policy);
    let webhooks = Webhooks(control.clone());
    let monitoring = Monitoring(control.clone());
    Routes::new(SizeLimited::new(raft, RaftServer::max_decoding_message_size))
        .add_service(SizeLimited::new(control_server, ControlServer::max_decoding_message_size))
        .add_service(DispatcherServers::new(Dispatcher::new(group_cell.clone(), sessions.clone(), stop.clone())))
        .add_service(limited!(PresenceServer, PingService(group_cell.clone())))
        .add_service(limited!(IdentityServer, Identity::new(group_cell.clone(), sessions)))
        .add_service(limited!(AccessServer, AccessControl(group_cell.clone())))
        .add_service(limited!(FilesServer, Files::new(group_cell.clone())))
        .add_service(limited!(ImagesServer, Images(group_cell.clone())))
        .add_service(limited!(NetworksServer, Networks(group_cell.clone())))
        .add_service(limited!(StacksServer, Stacks(group_cell)))
        .add_service(limited!(RoutesServer, api::routes::Routes(control.clone())))
        .add_service(limited!(TransfersServer, Transfers(control)))
        .add_service(limited!(PredictionsServer, predictions.clone()))
        .add_service(limited!(WebhooksServer, webhooks.clone()))
        .add_service(limited!(MonitoringServer, monitoring.clone()))
        .add_service(limited!(OutlookServer, Outlook { predictions, webhooks, monitoring }))
        .add_service(limited!(TaskOperationsServer, Operations(exec.clone())))
        .add_service(limited!(NodeOperationsServer, Operations(exec.clone())))
        .add_service(limited!(ExecServer, exec))
        .add_service(limited!(DockerServer, Tunnels::new(docker)))
}
