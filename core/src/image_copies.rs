//! Decides which nodes keep a [pushed image](crate::model::pushed_image), and which images are collected.

use std::collections::BTreeSet;

use crate::model::id::mix;
use crate::model::image::ImageReference;
use crate::model::pushed_image::COPIES;
use crate::model::{Availability, Driver, ImageChange, Node, NodeId, NodeState, PushedImage};
use crate::state::State;

/// Returns the nodes that can store images, unless they are down.
pub fn storing_nodes(state: &State) -> impl Iterator<Item = &Node> {
    state.nodes().filter(|node| can_store(state, node))
}

fn can_store(state: &State, node: &Node) -> bool {
    let has_store = node.has_current_agent() && node.inventory.drivers.contains(&Driver::Docker);
    has_store && node.state != NodeState::Down && !state.is_revoked(node.id)
}

/// Returns the nodes for an image, the best first. Versions of one repository share their nodes, and so most of their bytes.
pub fn ranked_nodes<'a>(state: &'a State, image: &PushedImage) -> Vec<&'a Node> {
    let repository = ImageReference::split(&image.name).name;
    let versions = state.pushed_images().filter(|other| ImageReference::split(&other.name).name == repository);
    let newest = versions.filter(|other| !other.holders.is_empty()).max_by_key(|other| other.pushed_at_ms);
    let seed = repository.bytes().fold(0, |seed, byte| mix(seed ^ u64::from(byte)));
    let mut nodes: Vec<&Node> = storing_nodes(state).collect();
    nodes.sort_by_cached_key(|node| {
        let has_it = image.holders.contains(&node.id);
        // A node without contact keeps its copy until it is down, and gets no new one.
        let is_unable = !has_it && (node.state != NodeState::Ready || !node.inventory.conditions.is_empty());
        let is_leaving = node.availability == Availability::Drain;
        let has_version = newest.is_some_and(|other| other.holders.contains(&node.id));
        (is_unable, is_leaving, !has_it, !image.keepers.contains(&node.id), !has_version, mix(seed ^ node.id.bits()))
    });
    nodes
}

/// Returns the ready nodes that have an image.
pub fn ready_holders<'a>(state: &'a State, image: &'a PushedImage) -> impl Iterator<Item = &'a Node> {
    image.holders.iter().filter_map(|id| state.node(*id)).filter(|node| node.state == NodeState::Ready)
}

/// Returns the number of ready nodes that must have an image.
pub fn wanted_copies(state: &State) -> usize {
    storing_nodes(state).filter(|node| node.state == NodeState::Ready).take(COPIES).count()
}

/// Whether a node must not delete its copy: it is a keeper, or a keeper may still need it.
pub fn must_keep(image: &PushedImage, node: NodeId) -> bool {
    let is_complete = !image.keepers.is_empty() && image.keepers.is_subset(&image.holders);
    image.keepers.contains(&node) || (image.holders.contains(&node) && !is_complete)
}

/// Returns the change that gives an image its keepers, unless it has them.
pub fn plan_keepers(state: &State, image: &PushedImage) -> Option<ImageChange> {
    let has_former_holder = image.holders.iter().any(|node| state.is_node_gone(*node));
    let is_sound = |node: &&Node| can_store(state, node) && node.availability != Availability::Drain;
    let sound = image.keepers.intersection(&image.holders).filter_map(|id| state.node(*id)).filter(is_sound).count();
    if sound == image.keepers.len() && sound == storing_nodes(state).take(COPIES).count() && !has_former_holder {
        return None;
    }
    let keepers: BTreeSet<NodeId> = ranked_nodes(state, image).iter().take(COPIES).map(|node| node.id).collect();
    (keepers != image.keepers || has_former_holder)
        .then(|| ImageChange::SetKeepers { digest: image.digest.clone(), keepers })
}

/// Returns the change that records which images a node holds, unless the state has that.
pub fn plan_report(state: &State, node: NodeId, held: &BTreeSet<String>) -> Option<ImageChange> {
    let (present, absent): (Vec<_>, Vec<_>) = state.pushed_images().partition(|image| held.contains(&image.digest));
    let digest = |image: &PushedImage| image.digest.clone();
    let gained: Vec<String> = present.into_iter().filter(|image| image.has_room_for(node)).map(digest).collect();
    let lost: Vec<String> = absent.into_iter().filter(|image| image.holders.contains(&node)).map(digest).collect();
    (!gained.is_empty() || !lost.is_empty()).then_some(ImageChange::Report { node, gained, lost })
}
