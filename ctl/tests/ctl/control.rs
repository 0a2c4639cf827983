//! The Control service of the fake managers. It serves the shared cluster, unless a fault is injected.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use goat_proto::v1::control_server::Control;
use goat_proto::v1::*;
use parking_lot::Mutex;
use tokio_stream::wrappers::BroadcastStream;
use tokio_stream::{Stream, StreamExt, iter};
use tonic::{Request, Response, Status as Refusal};

use crate::cluster::{ClusterState, FakeCluster};
use crate::long_log::stream_long_log;
use crate::manager::Fault;

#[derive(Debug)]
pub struct FakeControl {
    pub cluster: Arc<FakeCluster>,
    pub faults: Arc<Mutex<VecDeque<Fault>>>,
    pub always: Arc<Mutex<Option<Fault>>>,
}

pub type Reply<T> = Result<Response<T>, Refusal>;
pub type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Refusal>> + Send>>;

#[tonic::async_trait]
impl Control for FakeControl {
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

    async fn roll_back_service(&self, _: Request<RollBackServiceRequest>) -> Reply<ServiceReply> {
        Err(Refusal::unimplemented("the fake records no revisions"))
    }

    async fn set_update_paused(&self, _: Request<SetUpdatePausedRequest>) -> Reply<ServiceReply> {
        Err(Refusal::unimplemented("the fake records no revisions"))
    }

    async fn list_revisions(&self, _: Request<ListRevisionsRequest>) -> Reply<ListRevisionsReply> {
        Err(Refusal::unimplemented("the fake records no revisions"))
    }

    /// Like a manager of an earlier version.
    async fn resolve_image(&self, _: Request<ResolveImageRequest>) -> Reply<ResolveImageReply> {
        Err(Refusal::unimplemented("the fake asks no registry"))
    }

    async fn check_login(&self, _: Request<CheckLoginRequest>) -> Reply<CheckLoginReply> {
        Err(Refusal::unimplemented("the fake asks no registry"))
    }

    async fn stop_task(&self, _: Request<StopTaskRequest>) -> Reply<ServiceReply> {
        Err(Refusal::unimplemented("the fake stops no tasks"))
    }

    async fn plan_rebalance(&self, _: Request<PlanRebalanceRequest>) -> Reply<PlanRebalanceReply> {
        Err(Refusal::unimplemented("the fake moves no tasks"))
    }

    async fn start_run(&self, _: Request<StartRunRequest>) -> Reply<ServiceReply> {
        Err(Refusal::unimplemented("the fake has no jobs"))
    }

    async fn stop_run(&self, _: Request<StopRunRequest>) -> Reply<ServiceReply> {
        Err(Refusal::unimplemented("the fake has no jobs"))
    }

    async fn list_runs(&self, _: Request<ListRunsRequest>) -> Reply<ListRunsReply> {
        Err(Refusal::unimplemented("the fake has no jobs"))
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
            // Each read of a service that is being removed removes one task, and finally the service.
            if service.removed && state.tasks_stay() {
                return Ok(service);
            }
            if service.removed {
                match state.tasks.iter().position(|task| task.service_id == service.id) {
                    Some(task) => drop(state.tasks.remove(task)),
                    None => drop(state.services.remove(at)),
                }
            } else {
                state.update_tasks();
            }
            Ok(if service.removed { service } else { state.services[at].clone() })
        })
        .await
    }

    async fn get_service_status(&self, request: Request<GetServiceStatusRequest>) -> Reply<ServiceStatus> {
        self.reply(|state| crate::status::of(state, request.get_ref())).await
    }

    async fn change_settings(&self, _: Request<ChangeSettingsRequest>) -> Reply<Settings> {
        Err(Refusal::unimplemented("ChangeSettings"))
    }

    async fn list_volumes(&self, _: Request<ListVolumesRequest>) -> Reply<ListVolumesReply> {
        Err(Refusal::unimplemented("ListVolumes"))
    }

    async fn forget_volume(&self, _: Request<ForgetVolumeRequest>) -> Reply<ForgetVolumeReply> {
        Err(Refusal::unimplemented("ForgetVolume"))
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

    async fn set_node_labels(&self, request: Request<SetNodeLabelsRequest>) -> Reply<NodeReply> {
        self.reply(|state| {
            let request = request.into_inner();
            let index = state.next_index();
            let node = state.node(&request.reference)?;
            node.labels.extend(request.set);
            node.labels.retain(|key, _| !request.remove.contains(key));
            Ok(NodeReply { id: node.id.clone(), version: index, index, name: node.name.clone(), warnings: Vec::new() })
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

    async fn freeze(&self, _: Request<FreezeRequest>) -> Reply<FreezeReply> {
        Err(tonic::Status::unimplemented("freeze"))
    }

    async fn upgrade_cluster(&self, _: Request<UpgradeClusterRequest>) -> Reply<UpgradeClusterReply> {
        Ok(Response::new(UpgradeClusterReply { before: 1, format: 2 }))
    }

    async fn get_status(&self, request: Request<GetStatusRequest>) -> Reply<Status> {
        // A stale read works without a leader.
        if request.get_ref().read.is_some_and(|read| read.stale) {
            let read = Some(ReadInfo { index: 7, age_ms: 4_000 });
            return Ok(Response::new(Status {
                leader: String::new(),
                read,
                ..self.cluster.state.lock().status.clone()
            }));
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
        let request = request.into_inner();
        self.reply(|state| {
            state.restores.push(request);
            Ok(RestoreServicesReply { index: state.next_index() })
        })
        .await
    }

    async fn list_peers(&self, _: Request<ListPeersRequest>) -> Reply<ListPeersReply> {
        self.reply(|state| Ok(ListPeersReply { peers: state.peers.clone() })).await
    }

    async fn set_manager_address(&self, request: Request<SetManagerAddressRequest>) -> Reply<SetManagerReply> {
        let request = request.into_inner();
        self.reply(|state| {
            let peer = state.peers.iter_mut().find(|peer| peer.name == request.reference);
            let peer = peer.ok_or_else(|| Refusal::not_found(format!("no manager {:?}", request.reference)))?;
            peer.address = request.address.clone();
            Ok(SetManagerReply { id: peer.id, name: peer.name.clone(), index: 9, advice: String::new() })
        })
        .await
    }

    async fn set_manager(&self, request: Request<SetManagerRequest>) -> Reply<SetManagerReply> {
        let request = request.into_inner();
        self.reply(|state| state.set_manager(&request)).await
    }

    async fn transfer_leader(&self, request: Request<TransferLeaderRequest>) -> Reply<TransferLeaderReply> {
        self.reply(|_| Ok(TransferLeaderReply { leader: request.into_inner().to, term: 4 })).await
    }
}
