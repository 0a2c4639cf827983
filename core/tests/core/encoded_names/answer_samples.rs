//! One sample of each answer and refusal.

use goat_core::model::{ClusterId, NodeState, Version};
use goat_core::state::command::{Answer, Refusal, ReportCounts};

use super::samples::{NODE, SERVICE, text};

pub fn answers() -> Vec<Answer> {
    vec![
        Answer::Nothing,
        Answer::Cluster { id: ClusterId::from_bits(1) },
        Answer::Service { id: SERVICE, version: Version(1) },
        Answer::Node { id: NODE, version: Version(1) },
        Answer::Manager { id: 1, version: Version(1) },
        Answer::Counted { applied: 1, stale: 2 },
        Answer::Reported(ReportCounts { applied: 1, stale: 2, unknown: 3, wrong_node: 4, backwards: 5, malformed: 6 }),
    ]
}

pub fn refusals() -> Vec<Refusal> {
    let name = || text("a");
    vec![
        Refusal::ClusterExists { id: ClusterId::from_bits(1) },
        Refusal::NameTaken { name: name() },
        Refusal::NameInRemoval { name: name() },
        Refusal::NoSuchService { id: SERVICE },
        Refusal::ServiceRemoved { name: name() },
        Refusal::NoSuchNode { id: NODE },
        Refusal::NodeRemoved { id: NODE },
        Refusal::NodeNotDown { name: name(), state: NodeState::Ready },
        Refusal::NodeNameTaken { name: name() },
        Refusal::NoSuchManager { id: 1 },
        Refusal::ManagerNameTaken { name: name(), id: 1 },
        Refusal::ManagerAddressTaken { address: text("h:1"), name: name() },
        Refusal::ManagerRemoved { name: name() },
        Refusal::LastManager { name: name() },
        Refusal::Stale { seen: Version(1), found: Version(2) },
        Refusal::Invalid { field: text("name"), problem: text("wrong") },
        Refusal::Impossible { what: text("no") },
        Refusal::Denied { client: name(), reason: text("no") },
    ]
}
