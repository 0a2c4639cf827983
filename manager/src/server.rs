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
use goat_proto::v1::networks_server::NetworksServer;
use goat_proto::v1::outlook_server::OutlookServer;
use goat_proto::v1::presence_server::PresenceServer;
use goat_proto::v1::raft_server::RaftServer;
use goat_proto::v1::routes_server::RoutesServer;
use goat_proto::v1::stacks_server::StacksServer;
use goat_proto::v1::transfers_server::TransfersServer;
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

use crate::api::clients::{AccessControl, MAX_ACCESS_REQUEST_BYTES};
use crate::api::exec::{Exec, MAX_EXEC_MESSAGE_BYTES};
use crate::api::files::{Files, MAX_FILE_REQUEST_BYTES};
use crate::api::images::{Images, MAX_IMAGE_REQUEST_BYTES};
use crate::api::networks::{MAX_NETWORK_REQUEST_BYTES, Networks};
use crate::api::outlook::Outlook;
use crate::api::ping::PingService;
use crate::api::routes::MAX_ROUTE_REQUEST_BYTES;
use crate::api::stacks::Stacks;
use crate::api::transfers::{MAX_TRANSFER_REQUEST_BYTES, Transfers};
use crate::api::{Control, MAX_REQUEST_BYTES, connections};
use crate::cluster::identity::Identity;
use crate::config::Config;
use crate::docker_api::tunnel::{MAX_TUNNEL_MESSAGE_BYTES, Tunnels};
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
use crate::security::gate::Gate;
use crate::{api, backup, docker_api, inject, leader, security};

/// The request, the vote and the first commit of the new leader: three round trips of up to 300 ms and fsyncs of up to
/// 200 ms.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_GRACE: Duration = Duration::from_secs(3);
/// Largest request to join, which contains a certificate request.
pub const MAX_JOIN_BYTES: usize = 32 << 10;
/// Largest ping, which consists of two short texts.
pub const MAX_PING_BYTES: usize = 4 << 10;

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

fn routes(services: Services, docker: docker_api::Backend, stop: &CancellationToken) -> Routes {
    let group_cell = services.group_cell;
    let raft = RaftServer::new(Service { group_cell: group_cell.clone(), stop: stop.clone() })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let dispatcher =
        DispatcherServers::new(Dispatcher::new(group_cell.clone(), services.sessions.clone(), stop.clone()));
    let presence = PresenceServer::new(PingService(group_cell.clone())).max_decoding_message_size(MAX_PING_BYTES);
    let identity = IdentityServer::new(Identity::new(group_cell.clone(), services.sessions.clone()))
        .max_decoding_message_size(MAX_JOIN_BYTES);
    let files = FilesServer::new(Files::new(group_cell.clone())).max_decoding_message_size(MAX_FILE_REQUEST_BYTES);
    let networks =
        NetworksServer::new(Networks(group_cell.clone())).max_decoding_message_size(MAX_NETWORK_REQUEST_BYTES);
    let exec = ExecServer::new(Exec::new(group_cell.clone(), services.sessions.clone(), stop.clone()))
        .max_decoding_message_size(MAX_EXEC_MESSAGE_BYTES);
    let control = Control::new(group_cell.clone(), services.sessions, services.events, services.debug, stop.clone());
    let routes =
        RoutesServer::new(api::routes::Routes(control.clone())).max_decoding_message_size(MAX_ROUTE_REQUEST_BYTES);
    let transfers =
        TransfersServer::new(Transfers(control.clone())).max_decoding_message_size(MAX_TRANSFER_REQUEST_BYTES);
    let outlook = OutlookServer::new(Outlook::new(control.clone(), services.lease_policy))
        .max_decoding_message_size(MAX_REQUEST_BYTES);
    let control = ControlServer::new(control)
        .max_decoding_message_size(MAX_REQUEST_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    Routes::new(raft)
        .add_service(dispatcher)
        .add_service(presence)
        .add_service(identity)
        .add_service(files)
        .add_service(networks)
        .add_service(routes)
        .add_service(transfers)
        .add_service(outlook)
        .add_service(
            AccessServer::new(AccessControl(group_cell.clone())).max_decoding_message_size(MAX_ACCESS_REQUEST_BYTES),
        )
        .add_service(ImagesServer::new(Images(group_cell.clone())).max_decoding_message_size(MAX_IMAGE_REQUEST_BYTES))
        .add_service(StacksServer::new(Stacks(group_cell)).max_decoding_message_size(MAX_REQUEST_BYTES))
        .add_service(exec)
        .add_service(DockerServer::new(Tunnels::new(docker)).max_decoding_message_size(MAX_TUNNEL_MESSAGE_BYTES))
        .add_service(control)
}
