//! The rules for choosing the nodes of tasks.

use serde::{Deserialize, Serialize};

use super::node::Node;
use crate::codec::is_default;

/// Rules for the nodes on which the service's tasks may run, and which nodes are preferred.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    pub strategy: Strategy,
    pub constraints: Vec<Constraint>,
    /// Maximum number of the service's tasks on one node; zero means unlimited.
    pub max_per_node: u32,
    /// Labels or attributes over whose values the tasks are spread evenly, such as a zone. An earlier one takes precedence
    /// over a later one, and all of them over the strategy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spread_over: Vec<String>,
    /// Whether the leader moves tasks to nodes with fewer tasks of the service, one at a time (see [`crate::rebalance`]).
    /// `None` follows the cluster's setting.
    #[serde(skip_serializing_if = "is_default")]
    pub auto_rebalance: Option<bool>,
    /// Whether a task may start on a node that does not have the data of its [volumes](super::volume).
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_empty_volumes: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// Prefers nodes with the fewest tasks of the service, then nodes with the most free resources.
    #[default]
    Spread,
    /// Prefers nodes with the least free resources.
    Binpack,
    /// Prefers the smallest increase in the cost of load: Amir et al., "An Opportunity Cost Approach for Job Assignment
    /// in a Scalable Computing Cluster" (2000).
    Epvm,
}

/// `label == value` or `label != value`. The label can also be an attribute (see [`Node::attribute`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    pub label: String,
    pub equal: bool,
    pub value: String,
}

impl Constraint {
    /// The operator between label and value, as users write it.
    pub const fn operator(&self) -> &'static str {
        if self.equal { "==" } else { "!=" }
    }

    /// Whether the node satisfies the constraint.
    pub fn holds_on(&self, node: &Node) -> bool {
        (node.attribute(&self.label).as_deref() == Some(self.value.as_str())) == self.equal
    }
}
