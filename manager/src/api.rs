//! The control API for goatctl, on any manager. Reads are answered from the applied state after a read index; mutations
//! are proposed at the leader. One file per resource.

pub mod clients;
mod cluster;
pub mod connections;
mod debug;
mod events;
pub mod exec;
pub mod files;
pub mod images;
pub(crate) mod logs;
pub(crate) mod lookup;
mod managers;
pub mod monitoring;
pub mod networks;
mod node_warnings;
mod nodes;
pub mod operations;
pub mod outlook;
mod pages;
mod peers;
pub mod ping;
mod refusal_status;
pub mod registries;
pub mod routes;
mod service_warnings;
pub(crate) mod services;
mod snapshot;
pub mod stacks;
mod tasks;
pub mod transfers;
mod unknown_fields;
pub mod webhooks;
pub mod what_if;

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use goat_core::model::RequestId;
use goat_core::state::State;
use goat_core::state::command::{Action, Answer, Outcome};
use goat_proto::v1::control_server::Control as ControlService;
use goat_proto::v1::{self, ReadInfo, ReadOptions};
use goat_proto::{LOG_INDEX, READ_INDEX, convert};
use goat_tls::Caller;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, async_trait};

use crate::leader::dispatcher::SessionManager;
use crate::observability::debug::DebugReporter;
use crate::observability::events::Events as EventLog;
use crate::raft::group_cell::GroupCell;
use crate::raft::{Group, reads};
use crate::rpc::quota::Quota;
use crate::security::requester::{self, RequestContext};

pub(crate) use crate::rpc::Reply;
pub use lookup::MAX_REFERENCE_BYTES;
pub(crate) use refusal_status::refusal_status;

pub(crate) type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The gRPC control service of this manager.
#[derive(Debug, Clone)]
pub struct Control {
    group_cell: GroupCell,
    sessions: SessionManager,
    events: EventLog,
    /// Ends the service's streams when this manager stops.
    stopping: CancellationToken,
    snapshot_permits: Arc<Semaphore>,
    relay_quota: Quota,
    debug: DebugReporter,
}

impl Control {
    /// Requests fail as unavailable until the group runs.
    pub fn new(
        group_cell: GroupCell,
        sessions: SessionManager,
        events: EventLog,
        debug: DebugReporter,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            group_cell,
            sessions,
            events,
            stopping,
            snapshot_permits: Arc::new(Semaphore::new(snapshot::MAX_SNAPSHOTS)),
            relay_quota: Quota::new(logs::MAX_RELAYED, logs::MAX_RELAYED),
            debug,
        }
    }

    fn group(&self) -> Result<Group, Status> {
        self.group_cell.joined()
    }

    /// The group, with a view that is as new as the options require.
    async fn group_for_read(&self, options: Option<ReadOptions>) -> Result<(Group, ReadInfo), Status> {
        let group = self.group()?;
        let is_stale = options.unwrap_or_default().stale;
        if !is_stale {
            reads::linearize(&group).await.map_err(|error| error.into_status(&group))?;
        }
        let index = *group.view().applied().borrow();
        // Without any contact to a leader, the age of the state is unknown.
        let age_ms = if is_stale { group.staleness_ms().unwrap_or(u64::MAX) } else { 0 };
        Ok((group, ReadInfo { index, age_ms }))
    }

    /// Proposes a client's mutation and waits for its outcome.
    pub(crate) async fn mutate(
        &self,
        group: &Group,
        request_id: &str,
        action: Action,
    ) -> Result<(Answer, u64), Status> {
        let request: RequestId = convert::parse("request_id", request_id)?;
        let applied = requester::propose(group, Some(request), action).await?;
        match applied.outcome {
            Outcome::Done(answer) => Ok((answer, applied.index)),
            Outcome::Refused(refusal) => Err(with_index(refusal_status(&refusal), LOG_INDEX, applied.index)),
        }
    }
}

/// Proposes a client's change, and returns its refusal as an error.
pub(crate) async fn propose(group: &Group, request_id: &str, action: Action) -> Result<Answer, Status> {
    propose_as(group, Some(convert::parse("request_id", request_id)?), action).await
}

/// Like [`propose`], for a change that may have no request id.
async fn propose_as(group: &Group, request: Option<RequestId>, action: Action) -> Result<Answer, Status> {
    match requester::propose(group, request, action).await?.outcome {
        Outcome::Done(answer) => Ok(answer),
        Outcome::Refused(refusal) => Err(refusal_status(&refusal)),
    }
}

/// Returns the response with a stream that ends when its client loses a right.
fn guarded<T: Send + 'static>(stream: ReplyStream<T>) -> Reply<ReplyStream<T>> {
    Ok(Response::new(Box::pin(RequestContext::current()?.while_allowed(stream))))
}

/// Returns the name in the caller's certificate; empty without one.
fn author<T>(request: &Request<T>) -> String {
    let subject = request.extensions().get::<Caller>().and_then(Caller::certificate_subject);
    subject.map(|subject| subject.id.clone()).unwrap_or_default()
}

/// The read index of a state that may have advanced since `read` was taken: the state contains everything up to the
/// larger of the two indexes, and nothing beyond.
fn read_info(read: ReadInfo, state: &State) -> ReadInfo {
    ReadInfo { index: read.index.max(state.applied_index()), ..read }
}

/// Adds the refusal's position in the log to its metadata.
fn with_index(mut status: Status, key: &'static str, index: u64) -> Status {
    status.metadata_mut().insert(key, index.into());
    status
}

/// Adds the read index to a not-found status.
fn with_read_index<T>(found: Result<T, Status>, read: ReadInfo, state: &State) -> Result<T, Status> {
    found.map_err(|status| with_index(status, READ_INDEX, read_info(read, state).index))
}

/// Implements the service. Each row of the table is a method that only passes its request to a function. The
/// other methods follow the table.
macro_rules! control_service {
    ([$($method:ident($request:ident) -> $reply:ident = $handler:path;)+] $($other:tt)+) => {
        #[async_trait]
        impl ControlService for Control {
            $(async fn $method(&self, request: Request<v1::$request>) -> Reply<v1::$reply> {
                $handler(self, request.into_inner()).await.map(Response::new)
            })+

            $($other)+
        }
    };
}

control_service! {
    [
        freeze(FreezeRequest) -> FreezeReply = cluster::freeze;
        change_settings(ChangeSettingsRequest) -> Settings = cluster::change_settings;
        upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterReply = cluster::upgrade;
        get_status(GetStatusRequest) -> Status = cluster::status;
        transfer_leader(TransferLeaderRequest) -> TransferLeaderReply = cluster::transfer_leader;
        set_manager(SetManagerRequest) -> SetManagerReply = managers::set_role;
        set_manager_address(SetManagerAddressRequest) -> SetManagerReply = managers::set_address;
        list_nodes(ListNodesRequest) -> ListNodesReply = nodes::list;
        get_node(GetNodeRequest) -> Node = nodes::get;
        set_node_labels(SetNodeLabelsRequest) -> NodeReply = nodes::set_labels;
        set_node_availability(SetNodeAvailabilityRequest) -> NodeReply = nodes::set_availability;
        remove_node(RemoveNodeRequest) -> NodeReply = nodes::remove;
        list_volumes(ListVolumesRequest) -> ListVolumesReply = nodes::list_volumes;
        forget_volume(ForgetVolumeRequest) -> ForgetVolumeReply = nodes::forget_volume;
        check_login(CheckLoginRequest) -> CheckLoginReply = registries::check_login;
        resolve_image(ResolveImageRequest) -> ResolveImageReply = registries::resolve_image;
        scale_service(ScaleServiceRequest) -> ServiceReply = services::scale;
        set_update_paused(SetUpdatePausedRequest) -> ServiceReply = services::set_paused;
        list_revisions(ListRevisionsRequest) -> ListRevisionsReply = services::list_revisions;
        stop_run(StopRunRequest) -> ServiceReply = services::stop_run;
        list_runs(ListRunsRequest) -> ListRunsReply = services::list_runs;
        remove_service(RemoveServiceRequest) -> ServiceReply = services::remove;
        list_services(ListServicesRequest) -> ListServicesReply = services::list;
        get_service(GetServiceRequest) -> Service = services::get;
        get_service_status(GetServiceStatusRequest) -> ServiceStatus = services::status;
        list_tasks(ListTasksRequest) -> ListTasksReply = tasks::list;
        get_task(GetTaskRequest) -> TaskDetail = tasks::get;
        stop_task(StopTaskRequest) -> ServiceReply = tasks::stop_task;
        plan_rebalance(PlanRebalanceRequest) -> PlanRebalanceReply = tasks::plan_rebalance;
    ]

    async fn create_service(&self, request: Request<v1::CreateServiceRequest>) -> Reply<v1::ServiceReply> {
        let author = author(&request);
        services::create(self, request.into_inner(), author).await.map(Response::new)
    }

    async fn update_service(&self, request: Request<v1::UpdateServiceRequest>) -> Reply<v1::ServiceReply> {
        let author = author(&request);
        services::update(self, unknown_fields::keep_in_update(self, request).await?, author).await.map(Response::new)
    }

    async fn roll_back_service(&self, request: Request<v1::RollBackServiceRequest>) -> Reply<v1::ServiceReply> {
        let author = author(&request);
        services::roll_back(self, request.into_inner(), author).await.map(Response::new)
    }

    async fn start_run(&self, request: Request<v1::StartRunRequest>) -> Reply<v1::ServiceReply> {
        let author = author(&request);
        services::start_run(self, request.into_inner(), author).await.map(Response::new)
    }

    type TaskLogsStream = ReplyStream<v1::LogChunk>;

    async fn task_logs(&self, request: Request<v1::TaskLogsRequest>) -> Reply<Self::TaskLogsStream> {
        logs::stream(self, request.into_inner()).await.and_then(guarded)
    }

    type WatchEventsStream = ReplyStream<v1::Event>;

    async fn watch_events(&self, request: Request<v1::WatchEventsRequest>) -> Reply<Self::WatchEventsStream> {
        events::watch(self, request.into_inner()).await.and_then(guarded)
    }

    type SaveSnapshotStream = ReplyStream<v1::SnapshotPiece>;

    async fn save_snapshot(&self, _: Request<v1::SaveSnapshotRequest>) -> Reply<Self::SaveSnapshotStream> {
        snapshot::save(self).await.and_then(guarded)
    }

    type GetDebugStream = ReplyStream<v1::DebugReport>;

    async fn get_debug(&self, request: Request<v1::GetDebugRequest>) -> Reply<Self::GetDebugStream> {
        guarded(debug::collect(self, request.into_inner()).await)
    }

    async fn restore_services(&self, request: Request<v1::RestoreServicesRequest>) -> Reply<v1::RestoreServicesReply> {
        let author = author(&request);
        let request = unknown_fields::keep_in_changes(self, request).await?;
        snapshot::restore_services(self, request, author).await.map(Response::new)
    }

    async fn list_peers(&self, _: Request<v1::ListPeersRequest>) -> Reply<v1::ListPeersReply> {
        cluster::list_peers(self).await.map(Response::new)
    }
}
