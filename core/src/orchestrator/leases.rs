//! Planning the [leases of single tasks](crate::model::task_lease): a task is leased while a rival is possible.
//!
//! Safety does not depend on how soon these steps follow a change. A task that is lost before is awaited.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::plan_builder::{Policy, SLOTS_PER_EVALUATION};
use crate::codec::SAFETY_FORMAT;
use crate::model::{Cause, Node, NodeId, NodeState, ServiceId, Task};
use crate::state::State;
use crate::state::change::ChangeSet;
use crate::state::command::Step;

/// The services whose leases may need a change.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaseQueue {
    /// The format for which the other fields were filled.
    format: u8,
    /// Services to examine, each with its next slot.
    due: BTreeMap<ServiceId, u32>,
    /// Services that have or had leased tasks. No change matters for the others.
    leased: BTreeSet<ServiceId>,
    /// The [`digest`] of each node.
    nodes: HashMap<NodeId, u64>,
    /// Whether all of `leased` are due.
    have_nodes_changed: bool,
}

impl LeaseQueue {
    /// Creates a queue that examines all services once.
    pub(super) fn new(state: &State) -> Self {
        let format = state.format();
        if format < SAFETY_FORMAT {
            return Self { format, ..Self::default() };
        }
        let leased = state.services().filter(|service| service.spec.on_disconnect().is_leased());
        Self {
            format,
            due: state.services().map(|service| (service.id, 0)).collect(),
            leased: leased.map(|service| service.id).collect(),
            nodes: state.nodes().map(|node| (node.id, digest(node))).collect(),
            have_nodes_changed: false,
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.have_nodes_changed || !self.due.is_empty()
    }

    pub(super) fn observe(&mut self, state: &State, changes: &ChangeSet) {
        if self.format != state.format() {
            *self = Self::new(state);
        }
        if self.format < SAFETY_FORMAT {
            return;
        }
        let returned = changes.tasks.iter().filter(|change| change.cause == Cause::NodeBack);
        for id in changes.services.iter().copied().chain(returned.map(|change| change.service)) {
            match state.service(id) {
                None => drop(self.leased.remove(&id)),
                Some(service) if service.spec.on_disconnect().is_leased() => drop(self.leased.insert(id)),
                Some(_) => {}
            }
            // The state may be newer than the changes, so that only an earlier spec is leased.
            if self.leased.contains(&id) || state.revisions(id).len() > 1 {
                self.due.insert(id, 0);
            }
        }
        for change in &changes.nodes {
            let now = state.node(change.node).map(digest);
            let before = match now {
                Some(now) => self.nodes.insert(change.node, now),
                None => self.nodes.remove(&change.node),
            };
            self.have_nodes_changed |= before != now && !self.leased.is_empty();
        }
    }

    /// Appends steps to a plan that is otherwise complete. Returns the services whose slots may have stopped or begun to wait
    /// for a lost task.
    pub(super) fn plan(&mut self, state: &State, policy: Policy, steps: &mut Vec<Step>) -> BTreeSet<ServiceId> {
        if std::mem::take(&mut self.have_nodes_changed) {
            self.due.extend(self.leased.iter().map(|id| (*id, 0)));
        }
        let mut waiting = BTreeSet::new();
        let mut slots_left = policy.max_evaluations.saturating_mul(SLOTS_PER_EVALUATION);
        while let Some((service, from)) = self.due.pop_first() {
            for (slot, ids) in state.slots_in(service, from..) {
                if slots_left == 0 || steps.len() >= policy.max_steps {
                    self.due.insert(service, slot);
                    return waiting;
                }
                slots_left -= 1;
                for task in ids.iter().filter_map(|id| state.task(*id)) {
                    if task.lease.is_awaited {
                        waiting.insert(service);
                    }
                    if task.lease != Default::default() || state.promised_policy(task).is_leased() {
                        self.leased.insert(service);
                        steps.extend(lease_step(state, task));
                    }
                }
            }
        }
        waiting
    }
}

fn lease_step(state: &State, task: &Task) -> Option<Step> {
    let node = state.node(task.node.filter(|_| task.holds_resources())?)?;
    let policy = state.wanted_policy(task, node);
    // A silent worker would not learn of its exemption, and its slot would wait for nothing.
    let is_unheard = node.state != NodeState::Ready && state.promised_policy(task).is_stricter_than(policy);
    (policy != task.lease.policy && !is_unheard).then_some(Step::SetLease { task: task.id, policy })
}

/// Returns a hash of the parts of a node's row that decide where rivals are possible. Most changes are of other parts.
fn digest(node: &Node) -> u64 {
    let mut hasher = DefaultHasher::new();
    (node.state, node.availability, &node.name, &node.labels, &node.inventory.drivers, node.inventory.total)
        .hash(&mut hasher);
    hasher.finish()
}
