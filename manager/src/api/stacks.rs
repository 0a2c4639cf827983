//! The gRPC service that prepares the deployment of a stack, on any manager. A check applies the real commands to a copy of the
//! state, so that it refuses exactly what they would.

use goat_core::capacity;
use goat_core::codec::Versioned;
use goat_core::model::network::{NetworkChange, NewNetwork};
use goat_core::model::volume::{FoundVolume, is_volume_name};
use goat_core::model::{ImageChange, PushedImage, Secret, ServiceSpec, StoredFile};
use goat_core::state::command::{Action, Command, FileChange, Outcome, ServiceChange};
use goat_core::state::{LogPosition, State};
use goat_proto::v1::stacks_server::Stacks as StacksService;
use goat_proto::{convert, v1};
use tonic::{Code, Request, Response, Status, async_trait};

use super::{Reply, propose, refusal_status, services, snapshot};
use crate::raft::group_cell::GroupCell;
use crate::raft::{Group, proposer};
use crate::security::requester::RequestContext;

/// The service.
#[derive(Debug, Clone)]
pub struct Stacks(pub GroupCell);

fn create_file(state: &State, v1::PlannedFile { kind, name, size_bytes }: v1::PlannedFile) -> Result<Action, Status> {
    let file = StoredFile {
        kind: convert::parse_enum("files.kind", &kind)?,
        name,
        labels: Default::default(),
        created_at_ms: 0,
        size_bytes,
        sealed: Secret::new(String::new()),
        key_generation: state.key_ring().map_or(0, |keys| keys.generation),
    };
    Ok(Action::ChangeFiles(FileChange::Create { file: Box::new(file) }))
}

fn add_image(group: &Group, spec: &ServiceSpec) -> Option<Action> {
    let digest = spec.pushed_digest().filter(|digest| group.view().read().pushed_image(digest).is_none())?.to_owned();
    let image =
        PushedImage { name: spec.image.clone(), source_id: format!("sha256:{digest}"), digest, ..Default::default() };
    Some(Action::ChangeImages(ImageChange::Add { image: Box::new(image) }))
}

/// Returns the commands of a deployment, each with the name of the service that it changes.
pub(super) fn actions(group: &Group, request: v1::CheckStackRequest) -> Result<Vec<(Option<String>, Action)>, Status> {
    let mut changes: Vec<ServiceChange> =
        request.changes.into_iter().map(snapshot::parse_change).collect::<Result<_, _>>()?;
    services::choose_ports(group, changes.iter_mut().filter_map(|change| change.spec.as_deref_mut()));
    let replicas =
        |change: &ServiceChange| (change.id, change.spec.as_ref().map_or(0, |spec| spec.concurrent_replicas()));
    capacity::check(&group.view().read(), &changes.iter().map(replicas).collect::<Vec<_>>())
        .map_err(|exceeded| Status::resource_exhausted(exceeded.to_string()))?;
    let mut actions = Vec::new();
    for network in request.networks {
        actions.push((None, Action::ChangeNetworks(NetworkChange::Create(NewNetwork::try_from(network)?))));
    }
    for file in request.files {
        actions.push((None, create_file(&group.view().read(), file)?));
    }
    // Removals first: they free ports for the others.
    changes.sort_by_key(|change| change.spec.is_some());
    for change in changes {
        let name = change.spec.as_ref().map(|spec| spec.name.clone());
        actions.extend(
            change.spec.as_deref().and_then(|spec| add_image(group, spec)).map(|action| (name.clone(), action)),
        );
        actions.push((name, Action::restore_services(vec![change])));
    }
    Ok(actions)
}

fn check(group: &Group, request: v1::CheckStackRequest) -> Result<(), Status> {
    let actions = actions(group, request)?;
    let mut copy = group.view().read().rehearsal().map_err(|error| Status::internal(error.to_string()))?;
    let context = RequestContext::current()?;
    actions.into_iter().try_for_each(|(service, action)| {
        rehearse(group, &mut copy, context.sign(group, action)).map_err(|status| match service {
            // A denial names its service.
            _ if status.code() == Code::PermissionDenied => status,
            Some(name) => Status::new(status.code(), format!("{name}: {}", status.message())),
            None => status,
        })
    })
}

fn rehearse(group: &Group, copy: &mut State, action: Action) -> Result<(), Status> {
    let command = Command { now_ms: copy.clock_ms(), request: None, action };
    let (needed, in_use) = (command.format(), copy.format());
    if needed > in_use {
        return Err(proposer::Error::Format { needed, in_use }.into_status(group));
    }
    match copy.apply(LogPosition { index: copy.applied_index() + 1, term: 0 }, &command, &mut Vec::new()).0 {
        Outcome::Done(_) => Ok(()),
        Outcome::Refused(refusal) => Err(refusal_status(&refusal)),
    }
}

#[async_trait]
impl StacksService for Stacks {
    async fn check_stack(&self, request: Request<v1::CheckStackRequest>) -> Reply<v1::CheckStackReply> {
        check(&self.0.linearized().await?, request.into_inner())?;
        Ok(Response::new(v1::CheckStackReply {}))
    }

    async fn record_volume(&self, request: Request<v1::RecordVolumeRequest>) -> Reply<v1::RecordVolumeReply> {
        let v1::RecordVolumeRequest { request_id, name, node_id } = request.into_inner();
        if !is_volume_name(&name) {
            return Err(Status::invalid_argument(format!("name: \"{name:.80}\" is not the name of a volume")));
        }
        let node = convert::parse("node_id", &node_id)?;
        let found = vec![FoundVolume { name, creator: Some(node), ..Default::default() }];
        propose(&self.0.joined()?, &request_id, Action::ReportVolumes { node, found }).await?;
        Ok(Response::new(v1::RecordVolumeReply {}))
    }
}
