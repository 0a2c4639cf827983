//! The gRPC service for pushed images, on any manager. Their bytes pass managers only in the streams of [`super::exec`].

use std::collections::{BTreeMap, BTreeSet};

use goat_core::codec::SAFETY_FORMAT;
use goat_core::image_copies::{plan_keepers, ranked_nodes, ready_holders, storing_nodes, wanted_copies};
use goat_core::model::image::listed_reference;
use goat_core::model::node::ARCHITECTURE_LABEL;
use goat_core::model::pushed_image::MAX_HOLDERS;
use goat_core::model::{ImageChange, Node, NodeState, PushedImage};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_proto::v1;
use goat_proto::v1::images_server::Images as ImagesService;
use tonic::{Request, Response, Status, async_trait};

use super::{Reply, propose};
use crate::raft::group_cell::GroupCell;

const MAX_SHOWN_SERVICES: usize = 20;
/// Time after a push during which missing copies are no reason for a warning.
const COPY_TIME_MS: u64 = 60_000;

/// The service.
#[derive(Debug, Clone)]
pub struct Images(pub GroupCell);

fn plan_push(
    state: &State,
    v1::PlanPushRequest { name, architecture }: v1::PlanPushRequest,
) -> Result<Vec<String>, Status> {
    if state.format() < SAFETY_FORMAT {
        let problem = "images without a registry need a newer data format: run `goatctl cluster upgrade`";
        return Err(Status::failed_precondition(problem));
    }
    let known: BTreeSet<&str> =
        storing_nodes(state).filter_map(|node| node.labels.get(ARCHITECTURE_LABEL)).map(String::as_str).collect();
    if let Some(own) = known.first().filter(|_| !storing_nodes(state).any(|node| node.runs_architecture(&architecture)))
    {
        return Err(Status::failed_precondition(format!(
            "the image {name} is for {architecture}, and the nodes are {}; build it with --platform linux/{own}",
            Vec::from_iter(known.iter().copied()).join(" and ")
        )));
    }
    let ranked = ranked_nodes(state, &PushedImage { name: listed_reference(&name), ..PushedImage::default() });
    let ready = ranked.into_iter().filter(|node| node.state == NodeState::Ready).take(MAX_HOLDERS);
    let nodes: Vec<String> = ready.map(|node| node.name.clone()).collect();
    if nodes.is_empty() {
        let problem = "no node can store the image; it must be ready, have Docker, and run the agent of this version";
        return Err(Status::failed_precondition(problem));
    }
    Ok(nodes)
}

fn describe(state: &State) -> Vec<v1::PushedImage> {
    let mut users: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
    for (digest, spec) in state.all_specs().filter_map(|spec| Some((spec.pushed_digest()?, spec))) {
        users.entry(digest).or_default().insert(&spec.name);
    }
    let name = |node: &Node| node.name.clone();
    let image = |row: &PushedImage| v1::PushedImage {
        digest: row.digest.clone(),
        name: row.name.clone(),
        tags: row.tags.iter().cloned().collect(),
        source_id: row.source_id.clone(),
        architecture: row.architecture.clone(),
        size_bytes: row.size_bytes,
        pushed_at_ms: row.pushed_at_ms,
        nodes: ready_holders(state, row).map(name).collect(),
        copying_nodes: row.keepers.difference(&row.holders).filter_map(|id| state.node(*id)).map(name).collect(),
        services: users.get(&*row.digest).into_iter().flatten().take(MAX_SHOWN_SERVICES).copied().cloned().collect(),
    };
    state.pushed_images().map(image).collect()
}

/// Returns the warning of `goatctl status` about images that have too few copies.
pub(super) fn copy_warning(state: &State, now_ms: u64) -> Option<String> {
    state.pushed_images().next()?;
    let (wanted, unused) = (wanted_copies(state), state.unused_images(u64::MAX));
    let is_due = |image: &&PushedImage| now_ms.saturating_sub(image.pushed_at_ms) > COPY_TIME_MS;
    let needed = state.pushed_images().filter(is_due).filter(|image| !unused.contains(&image.digest.as_str()));
    let counted = needed.map(|image| (ready_holders(state, image).count(), &image.name));
    let (copies, name) = counted.filter(|(copies, _)| *copies < wanted).min()?;
    Some(format!("the image {name} is on {copies} of {wanted} nodes; see `goatctl image ls`, or push it again"))
}

#[async_trait]
impl ImagesService for Images {
    async fn plan_push(&self, request: Request<v1::PlanPushRequest>) -> Reply<v1::PlanPushReply> {
        let group = self.0.linearized().await?;
        let nodes = plan_push(&group.view().read(), request.into_inner())?;
        Ok(Response::new(v1::PlanPushReply { nodes }))
    }

    async fn add_image(&self, request: Request<v1::AddImageRequest>) -> Reply<v1::AddImageReply> {
        let v1::AddImageRequest { request_id, digest, name, is_tagged, source_id, architecture, size_bytes } =
            request.into_inner();
        let tags = is_tagged.then(|| name.clone()).into_iter().collect();
        let image = PushedImage {
            digest: digest.clone(),
            name,
            tags,
            source_id,
            architecture,
            size_bytes,
            ..Default::default()
        };
        let add = ImageChange::Add { image: Box::new(image) };
        propose(&self.0.joined()?, &request_id, Action::ChangeImages(add)).await?;
        // The leader would do this too, but later.
        let group = self.0.linearized().await?;
        let keepers = {
            let state = group.view().read();
            state.pushed_image(&digest).and_then(|image| plan_keepers(&state, image))
        };
        if let Some(change) = keepers {
            group.propose(None, Action::ChangeImages(change)).await.map_err(|error| error.into_status(&group))?;
        }
        Ok(Response::new(v1::AddImageReply {}))
    }

    async fn list_images(&self, _: Request<v1::ListImagesRequest>) -> Reply<v1::ListImagesReply> {
        let group = self.0.linearized().await?;
        let state = group.view().read();
        Ok(Response::new(v1::ListImagesReply { images: describe(&state), wanted_copies: wanted_copies(&state) as u32 }))
    }

    async fn remove_image(&self, request: Request<v1::RemoveImageRequest>) -> Reply<v1::RemoveImageReply> {
        let v1::RemoveImageRequest { request_id, reference } = request.into_inner();
        let remove = Action::ChangeImages(ImageChange::Remove { reference });
        propose(&self.0.joined()?, &request_id, remove).await?;
        Ok(Response::new(v1::RemoveImageReply {}))
    }

    /// Answers from this manager's own state: an outdated list only costs another attempt.
    async fn find_image(&self, request: Request<v1::FindImageRequest>) -> Reply<v1::FindImageReply> {
        let group = self.0.joined()?;
        let state = group.view().read();
        let holders = state.pushed_image(&request.get_ref().digest).into_iter().flat_map(|image| &image.holders);
        let mut nodes: Vec<&Node> = holders.filter_map(|id| state.node(*id)).collect();
        nodes.sort_by_cached_key(|node| (node.state != NodeState::Ready, rand::random::<u32>()));
        let addresses = nodes.iter().map(|node| node.inventory.agent_address.clone());
        Ok(Response::new(v1::FindImageReply { addresses: addresses.filter(|address| !address.is_empty()).collect() }))
    }
}
