//! The Control service of the fake managers. It serves the shared cluster, unless a fault is injected.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use futures::future::BoxFuture;
use goat_proto::v1::control_server::Control;
use goat_proto::v1::*;
use parking_lot::Mutex;
use tokio_stream::wrappers::BroadcastStream;
use tokio_stream::{Stream, StreamExt, iter};
use tonic::{Request, Response, Status as Refusal};

use crate::cluster::{ClusterState, FakeCluster};
use crate::long_log::stream_long_log;

/// A fault of the manager, which replaces its normal answer.
#[derive(Debug, Clone)]
pub enum Fault {
    /// Answers normally. Used to delay another fault.
    None,
    /// Returns an error without applying the request.
    Refuse(tonic::Code, &'static str),
    /// Applies the request, then fails, like a leader that loses its leadership during the request.
    ApplyThenFail,
    /// Never answers.
    Hang,
}

#[derive(Debug)]
pub struct FakeControl {
    pub cluster: Arc<FakeCluster>,
    pub faults: Mutex<VecDeque<Fault>>,
    pub always: Mutex<Option<Fault>>,
}

type Reply<T> = Result<Response<T>, Refusal>;
pub type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Refusal>> + Send>>;

impl FakeControl {
    /// Runs `act`, unless there is a fault for this request.
    async fn reply<T>(&self, act: impl FnOnce(&mut ClusterState) -> Result<T, Refusal>) -> Reply<T> {
        let fault = self.faults.lock().pop_front().or_else(|| self.always.lock().clone());
        match fault {
            None | Some(Fault::None) => act(&mut self.cluster.state.lock()).map(Response::new),
            Some(Fault::Refuse(code, why)) => Err(Refusal::new(code, why)),
            Some(Fault::ApplyThenFail) => {
                act(&mut self.cluster.state.lock())?;
                Err(Refusal::unavailable("this manager has lost its place as the leader"))
            }
            Some(Fault::Hang) => std::future::pending().await,
        }
    }

    async fn mutate(
        &self,
        name: &'static str,
        request_id: String,
        act: impl FnOnce(&mut ClusterState) -> Result<ServiceReply, Refusal>,
    ) -> Reply<ServiceReply> {
        self.reply(|state| {
            state.mutations.push((name, request_id.clone()));
            if let Some(answer) = state.answers.get(&request_id) {
                return Ok(answer.clone());
            }
            let answer = act(state)?;
            state.answers.insert(request_id, answer.clone());
            Ok(answer)
        })
        .await
    }
}

/// Defines methods that answer like a manager of an earlier version, in the form that `async_trait` gives them.
macro_rules! unsupported {
    ($($method:ident($request:ty) -> $reply:ty;)*) => {$(
        fn $method<'a: 'b, 'b>(&'a self, _: Request<$request>) -> BoxFuture<'b, Reply<$reply>> {
            Box::pin(async { Err(Refusal::unimplemented(stringify!($method))) })
        }
    )*};
}

#[tonic::async_trait]
impl Control for FakeControl {
    unsupported! {
        roll_back_service(RollBackServiceRequest) -> ServiceReply;
        set_update_paused(SetUpdatePausedRequest) -> ServiceReply;
        list_revisions(ListRevisionsRequest) -> ListRevisionsReply;
        resolve_image(ResolveImageRequest) -> ResolveImageReply;
        check_login(CheckLoginRequest) -> CheckLoginReply;
        stop_task(StopTaskRequest) -> ServiceReply;
        plan_rebalance(PlanRebalanceRequest) -> PlanRebalanceReply;
        start_run(StartRunRequest) -> ServiceReply;
        stop_run(StopRunRequest) -> ServiceReply;
        list_runs(ListRunsRequest) -> ListRunsReply;
        change_settings(ChangeSettingsRequest) -> Settings;
        list_volumes(ListVolumesRequest) -> ListVolumesReply;
        forget_volume(ForgetVolumeRequest) -> ForgetVolumeReply;
        freeze(FreezeRequest) -> FreezeReply;
        set_node_labels(SetNodeLabelsRequest) -> NodeReply;
        set_manager_address(SetManagerAddressRequest) -> SetManagerReply;
    }

    async fn create_service(&self, request: Request<CreateServiceRequest>) -> Reply<ServiceReply> {
        let request = request.into_inner();
        let spec = request.spec.unwrap_or_default();
        self.mutate("create", request.request_id, |state| match state.find(&spec.name) {
            Ok(_) => Err(Refusal::already_exists(format!("a service named {:?} exists already", spec.name))),
            Err(_) => Ok(state.create(spec)),
        })
        .await
    }

    async fn update_service(&self, request: Request<UpdateServiceRequest>) -> Reply<ServiceReply> {
        let request = request.into_inner();
        self.mutate("update", request.request_id.clone(), |state| {
            state.updates.push(request.clone());
            let (at, index) = (state.find(&request.reference)?, state.next_index());
            let index = state.apply_concurrent_change(at, index);
            let service = &mut state.services[at];
            if request.seen_version.is_some_and(|seen| seen != service.version) {
                return Err(Refusal::aborted("the object has changed; read it again and repeat the request"));
            }
            let spec = |wire: &Option<ServiceSpec>| goat_core::model::ServiceSpec::try_from(wire.clone()?).ok();
            let is_unchanged = spec(&service.spec) == spec(&request.spec);
            service.replicas_desired = request.spec.as_ref().map_or(0, |spec| spec.replicas);
            (service.spec, service.spec_version, service.version) = (request.spec, index, index);
            let id = service.id.clone();
            state.tasks.retain(|task| task.service_id != id);
            state.update_tasks();
            Ok(ServiceReply { is_unchanged, ..state.reply(at, index) })
        })
        .await
    }

    async fn scale_service(&self, request: Request<ScaleServiceRequest>) -> Reply<ServiceReply> {
        let request = request.into_inner();
        self.mutate("scale", request.request_id, |state| {
            let (at, index) = (state.find(&request.reference)?, state.next_index());
            let service = &mut state.services[at];
            let is_unchanged = service.replicas_desired == request.replicas;
            service.replicas_desired = request.replicas;
            service.spec.iter_mut().for_each(|spec| spec.replicas = request.replicas);
            state.update_tasks();
            Ok(ServiceReply { is_unchanged, ..state.reply(at, index) })
        })
        .await
    }

    async fn remove_service(&self, request: Request<RemoveServiceRequest>) -> Reply<ServiceReply> {
        let request = request.into_inner();
        self.mutate("remove", request.request_id, |state| {
            let (at, index) = (state.find(&request.reference)?, state.next_index());
            state.services[at].removed = true;
            Ok(state.reply(at, index))
        })
        .await
    }

    async fn list_services(&self, _: Request<ListServicesRequest>) -> Reply<ListServicesReply> {
        self.reply(|state| Ok(ListServicesReply { services: state.services.clone(), ..Default::default() })).await
    }

    async fn get_service(&self, request: Request<GetServiceRequest>) -> Reply<Service> {
        self.reply(|state| {
            let at = state.find(&request.get_ref().reference)?;
            let service = state.services[at].clone();
            if !service.removed {
                state.update_tasks();
                return Ok(state.services[at].clone());
            }
            // Each read of a service that is being removed removes one task, and finally the service.
            match state.tasks.iter().position(|task| task.service_id == service.id) {
                _ if state.tasks_stay() => {}
                Some(task) => drop(state.tasks.remove(task)),
                None => drop(state.services.remove(at)),
            }
            Ok(service)
        })
        .await
    }

    async fn get_service_status(&self, request: Request<GetServiceStatusRequest>) -> Reply<ServiceStatus> {
        self.reply(|state| crate::status::of(state, request.get_ref())).await
    }

    async fn list_tasks(&self, request: Request<ListTasksRequest>) -> Reply<ListTasksReply> {
        self.reply(|state| Ok(state.list_tasks(&request.into_inner()))).await
    }

    async fn get_task(&self, request: Request<GetTaskRequest>) -> Reply<TaskDetail> {
        self.reply(|state| {
            let task = state.tasks.iter().find(|task| task.id == request.get_ref().reference).cloned();
            let task = task.ok_or_else(|| Refusal::not_found("no such task"))?;
            let spec = state.services.first().and_then(|service| service.spec.clone());
            let filters = vec![FilterCount { filter: "memory".into(), nodes: 3, text: "lack memory".into() }];
            Ok(TaskDetail { history: vec![task.clone()], task: Some(task), spec, filters })
        })
        .await
    }

    type TaskLogsStream = ReplyStream<LogChunk>;

    async fn task_logs(&self, request: Request<TaskLogsRequest>) -> Reply<Self::TaskLogsStream> {
        self.reply(|state| {
            state.log_requests.push(request.into_inner());
            if let Some(long) = state.long_log.clone() {
                return Ok(stream_long_log(long));
            }
            let chunk = |data: &'static str, stream: &str| {
                Ok(LogChunk { data: data.into(), stream: stream.into(), ..Default::default() })
            };
            Ok(Box::pin(iter([chunk("to out\n", "stdout"), chunk("to err\n", "stderr")])) as Self::TaskLogsStream)
        })
        .await
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Reply<ListNodesReply> {
        self.reply(|state| Ok(ListNodesReply { nodes: state.nodes.clone(), ..Default::default() })).await
    }

    async fn get_node(&self, request: Request<GetNodeRequest>) -> Reply<Node> {
        self.reply(|state| {
            let stays = state.tasks_stay();
            let node = state.node(&request.get_ref().reference)?;
            let seen = node.clone();
            // Each read of a draining node removes one task.
            if node.availability == "drain" && !stays {
                node.tasks = node.tasks.saturating_sub(1);
            }
            Ok(seen)
        })
        .await
    }

    async fn set_node_availability(&self, request: Request<SetNodeAvailabilityRequest>) -> Reply<NodeReply> {
        self.reply(|state| {
            let request = request.into_inner();
            let index = state.next_index();
            let node = state.node(&request.reference)?;
            node.availability = request.availability;
            Ok(NodeReply { id: node.id.clone(), version: index, index, name: node.name.clone(), warnings: Vec::new() })
        })
        .await
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Reply<NodeReply> {
        self.reply(|state| state.remove_node(&request.get_ref().reference)).await
    }

    async fn upgrade_cluster(&self, _: Request<UpgradeClusterRequest>) -> Reply<UpgradeClusterReply> {
        Ok(Response::new(UpgradeClusterReply { before: 1, format: 2 }))
    }

    async fn get_status(&self, request: Request<GetStatusRequest>) -> Reply<Status> {
        // A stale read works without a leader.
        if request.get_ref().read.is_some_and(|read| read.stale) {
            let read = Some(ReadInfo { index: 7, age_ms: 4_000 });
            let status = self.cluster.state.lock().status.clone();
            return Ok(Response::new(Status { leader: String::new(), read, ..status }));
        }
        self.reply(|state| Ok(state.status.clone())).await
    }

    type WatchEventsStream = ReplyStream<Event>;

    async fn watch_events(&self, request: Request<WatchEventsRequest>) -> Reply<Self::WatchEventsStream> {
        let request = request.into_inner();
        let live = self.cluster.events.subscribe();
        self.reply(|state| {
            let since = request.since_index;
            let mut past: Vec<_> = state.past.iter().filter(|event| event.index >= since).cloned().collect();
            if let Some(tail) = request.tail {
                past.drain(..past.len().saturating_sub(tail as usize));
            }
            let past = iter(past.into_iter().map(Ok));
            if !request.follow {
                return Ok(Box::pin(past) as Self::WatchEventsStream);
            }
            let live = BroadcastStream::new(live).filter_map(|event| event.ok().map(Ok));
            Ok(Box::pin(past.chain(live)) as Self::WatchEventsStream)
        })
        .await
    }

    type SaveSnapshotStream = ReplyStream<SnapshotPiece>;

    async fn save_snapshot(&self, _: Request<SaveSnapshotRequest>) -> Reply<Self::SaveSnapshotStream> {
        self.reply(|state| {
            let broken = state.breaks_stream.then(|| Err(Refusal::unavailable("gone")));
            let pieces: Vec<_> = state.pieces.iter().cloned().map(Ok).chain(broken).collect();
            Ok(Box::pin(iter(pieces)) as Self::SaveSnapshotStream)
        })
        .await
    }

    type GetDebugStream = ReplyStream<DebugReport>;

    async fn get_debug(&self, _: Request<GetDebugRequest>) -> Reply<Self::GetDebugStream> {
        let reports = |state: &mut ClusterState| state.reports.clone().into_iter().map(Ok);
        self.reply(|state| Ok(Box::pin(iter(reports(state))) as Self::GetDebugStream)).await
    }

    async fn restore_services(&self, request: Request<RestoreServicesRequest>) -> Reply<RestoreServicesReply> {
        self.reply(|state| {
            state.restores.push(request.into_inner());
            Ok(RestoreServicesReply { index: state.next_index() })
        })
        .await
    }

    async fn list_peers(&self, _: Request<ListPeersRequest>) -> Reply<ListPeersReply> {
        self.reply(|state| Ok(ListPeersReply { peers: state.peers.clone() })).await
    }

    async fn set_manager(&self, request: Request<SetManagerRequest>) -> Reply<SetManagerReply> {
        self.reply(|state| state.set_manager(request.get_ref())).await
    }

    async fn transfer_leader(&self, request: Request<TransferLeaderRequest>) -> Reply<TransferLeaderReply> {
        self.reply(|_| Ok(TransferLeaderReply { leader: request.into_inner().to, term: 4 })).await
    }
}
