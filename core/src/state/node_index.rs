//! Indexes of nodes for the scheduler: by load, and by image.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::model::{Availability, Node, NodeId, NodeState, Resources};

/// The mean reserved share of a node's resources, and its number of tasks.
type Load = (u64, u32);

#[derive(Debug, Clone, Default)]
pub(super) struct NodeIndex {
    /// The nodes that are ready and active.
    by_load: BTreeSet<(Load, NodeId)>,
    /// The resources and the load of the same nodes.
    loads: HashMap<NodeId, (Resources, Load)>,
    /// For each reference, the number of nodes that report each size.
    images: HashMap<String, BTreeMap<u64, u32>>,
}

impl NodeIndex {
    /// Adds a node without a load.
    pub fn add(&mut self, node: &Node) {
        if node.state == NodeState::Ready && node.availability == Availability::Active {
            self.loads.insert(node.id, (node.inventory.total, Load::default()));
            self.by_load.insert((Load::default(), node.id));
        }
        for image in &node.inventory.images {
            *self.images.entry(image.reference.clone()).or_default().entry(image.size_bytes).or_default() += 1;
        }
    }

    pub fn remove(&mut self, node: &Node) {
        if let Some((_, load)) = self.loads.remove(&node.id) {
            self.by_load.remove(&(load, node.id));
        }
        for image in &node.inventory.images {
            let Some(sizes) = self.images.get_mut(&image.reference) else { continue };
            if let Some(nodes @ 2..) = sizes.remove(&image.size_bytes) {
                sizes.insert(image.size_bytes, nodes - 1);
            }
            if sizes.is_empty() {
                self.images.remove(&image.reference);
            }
        }
    }

    pub fn set_load(&mut self, node: NodeId, reserved: Resources, tasks: u32) {
        let Some((total, load)) = self.loads.get_mut(&node) else { return };
        self.by_load.remove(&(*load, node));
        *load = (reserved.mean_share_of(*total), tasks);
        self.by_load.insert((*load, node));
    }

    pub fn by_load(&self) -> impl DoubleEndedIterator<Item = NodeId> {
        self.by_load.iter().map(|(_, node)| *node)
    }

    /// Returns the smallest reported size, so that one node's false report cannot keep tasks away from the others.
    pub fn image_bytes(&self, reference: &str) -> Option<u64> {
        self.images.get(reference)?.keys().next().copied()
    }
}
