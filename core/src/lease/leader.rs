//! The leader's tracking of its workers' leases: which nodes respond, are disconnected or are down.

mod entry;

use std::collections::BTreeMap;

use entry::{Entry, Reconnects};

use super::LeasePolicy;
use crate::model::{NodeId, NodeState};

/// Time after which a connected worker knows that all other nodes were removed: managers check for removals every two
/// seconds, and the worker ends a session on which it receives nothing.
const LONE_NODE_AFTER_MS: u64 = 5_000;

/// The leases of all nodes. All times are in ms by a monotonic clock of the leader.
#[derive(Debug, Clone)]
pub struct LeaderLeases {
    policy: LeasePolicy,
    /// The duration of new grants. Longer than the policy's during a freeze.
    lease_ttl_ms: u64,
    nodes: BTreeMap<NodeId, Entry>,
    last_down_ms: Option<u64>,
    /// Nodes that were marked as down since the last pause of `mass_failure_interval_ms`.
    recent_downs: usize,
    /// Since when `nodes` is known to be complete: creation of this tracker, or the last removal of a node.
    known_since_ms: u64,
    reconnects: Reconnects,
}

impl LeaderLeases {
    /// Creates the tracker of a new leader: every node has its full time from now on. Nodes that are down stay down
    /// until they register. `lease_ttl_ms` in the policy is the longest grant of an earlier leader and the duration of
    /// new grants.
    pub fn new(
        policy: LeasePolicy,
        leader_since_ms: u64,
        nodes: impl IntoIterator<Item = (NodeId, NodeState)>,
    ) -> Self {
        let entry = |reported_state| Entry::new(leader_since_ms, policy.lease_ttl_ms, reported_state);
        let nodes: BTreeMap<_, _> = nodes.into_iter().map(|(node, state)| (node, entry(state))).collect();
        Self {
            policy,
            lease_ttl_ms: policy.lease_ttl_ms,
            reconnects: Reconnects::new(nodes.keys().copied()),
            nodes,
            last_down_ms: None,
            recent_downs: 0,
            known_since_ms: leader_since_ms,
        }
    }

    /// Changes the timing. Every node may already hold a lease of the new duration from an earlier leader.
    pub(super) fn set_policy(&mut self, policy: LeasePolicy) {
        let extended_ms = self.extended_ttl_ms().unwrap_or(0);
        self.policy = policy;
        self.extend(extended_ms);
    }

    /// Returns the duration of new grants if a freeze makes it longer than the policy's.
    pub(super) fn extended_ttl_ms(&self) -> Option<u64> {
        (self.lease_ttl_ms > self.policy.lease_ttl_ms).then_some(self.lease_ttl_ms)
    }

    /// Extends grants to `lease_ttl_ms`. Every node may already hold such a grant from an earlier leader.
    pub fn extend(&mut self, lease_ttl_ms: u64) {
        self.lease_ttl_ms = lease_ttl_ms.max(self.policy.lease_ttl_ms);
        for entry in self.nodes.values_mut() {
            entry.ttl_ms = entry.ttl_ms.max(self.lease_ttl_ms);
            if self.lease_ttl_ms > self.policy.lease_ttl_ms {
                (entry.short_since, entry.is_short) = (None, false);
            }
        }
    }

    /// Shortens grants to the policy's duration. Every node may still hold a lease of `lease_ttl_ms`, unless it has
    /// confirmed a shorter one.
    pub fn shorten_from(&mut self, lease_ttl_ms: u64) {
        self.shorten();
        for entry in self.nodes.values_mut().filter(|entry| !entry.is_short) {
            entry.ttl_ms = entry.ttl_ms.max(lease_ttl_ms);
        }
    }

    /// Records that a grant of the current duration was sent for a heartbeat. `sequence` numbers the heartbeats of a
    /// session. A session begins when grants of the previous one can no longer arrive.
    pub fn record_grant_sent(&mut self, node: NodeId, sequence: u64) {
        let is_short = self.lease_ttl_ms <= self.policy.lease_ttl_ms;
        if let Some(entry) = self.nodes.get_mut(&node).filter(|_| is_short) {
            entry.short_since = Some(entry.short_since.map_or(sequence, |since| since.min(sequence)));
        }
    }

    /// Records that the node's lease, as its agent and watchdog know it, is based on the grant for this heartbeat. A
    /// later grant replaces earlier ones, so an earlier, longer lease does not have to be waited for.
    pub fn record_grant_confirmed(&mut self, node: NodeId, sequence: u64) {
        let Some(entry) = self.nodes.get_mut(&node) else { return };
        if entry.short_since.is_some_and(|since| sequence >= since) {
            (entry.is_short, entry.ttl_ms) = (true, self.policy.lease_ttl_ms);
        }
    }

    /// Whether every node has confirmed a lease of the policy's duration. One that is down may return with a longer one.
    pub(super) fn are_all_short(&self) -> bool {
        self.nodes.values().all(|entry| entry.is_short)
    }

    /// Shortens grants to the policy's duration. Earlier grants are waited for until a new one replaces them.
    pub const fn shorten(&mut self) {
        self.lease_ttl_ms = self.policy.lease_ttl_ms;
    }

    /// Records a registration with this leader or an earlier one. The node is ready and has its full time again.
    pub fn record_registration(&mut self, node: NodeId, now_ms: u64) {
        let ttl_ms = self.lease_ttl_ms;
        let entry = self.nodes.entry(node).or_insert(Entry::new(now_ms, ttl_ms, NodeState::Ready));
        entry.renew(now_ms, ttl_ms, &self.policy);
    }

    /// Records that a heartbeat was granted at `now_ms`.
    pub fn record_grant(&mut self, node: NodeId, now_ms: u64) {
        self.record_registration(node, now_ms);
        self.reconnects.record(node, now_ms);
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.responsive_since_ms = entry.responsive_since_ms.or(Some(now_ms));
        }
    }

    /// Like `responsive_since_ms`, but a worker that claims the name of a silent node counts too. A single remaining node
    /// needs no peer, unless a node removed recently may still answer it, since that node may be isolated as well.
    fn peers_responsive_since_ms(&self, now_ms: u64) -> Option<u64> {
        let knows_removals = |entry: &Entry| {
            let complete_since_ms = entry.responsive_since_ms.map(|at_ms| at_ms.max(self.known_since_ms));
            complete_since_ms
                .is_some_and(|at_ms| entry.granted_ms >= at_ms.saturating_add(LONE_NODE_AFTER_MS * self.policy.scale))
        };
        if self.nodes.len() == 1 && self.nodes.values().all(knows_removals) {
            return Some(0);
        }
        let claims = self.nodes.values().filter_map(|entry| entry.claimed_since_ms(now_ms));
        claims.chain(self.responsive_since_ms(now_ms)).min()
    }

    /// Records that an unknown worker tried to register under the node's name at `now_ms`. It is refused until the node
    /// is down. The node's machine has probably been reinstalled.
    ///
    /// The attempt proves that managers are reachable. The node can therefore go down although no registered node
    /// responds, as after a reinstallation of all workers at once, and it is exempt from the interval of a mass failure.
    /// The leader still waits for its lease.
    pub fn record_name_claim(&mut self, node: NodeId, now_ms: u64) {
        let Some(entry) = self.nodes.get_mut(&node) else { return };
        entry.record_name_claim(now_ms);
    }

    /// Returns since when at least one node has responded without a gap; `None` if no node responds.
    fn responsive_since_ms(&self, now_ms: u64) -> Option<u64> {
        let is_responsive = |entry: &&Entry| entry.silent_ms(now_ms) < self.policy.disconnected_after_ms;
        self.nodes.values().filter(is_responsive).filter_map(|entry| entry.responsive_since_ms).min()
    }

    /// Whether this leader knows all leased tasks that can still run: every known node has responded or is down, and
    /// any unknown node has had its full time since managers are reachable again.
    pub fn are_all_nodes_accounted_for(&self, now_ms: u64) -> bool {
        let is_accounted_for =
            |entry: &Entry| entry.reported_state == NodeState::Down || entry.responsive_since_ms.is_some();
        let wait_ms = self.policy.manager_wait_for_ms(self.lease_ttl_ms);
        let since_ms = self.responsive_since_ms(now_ms);
        self.nodes.values().all(is_accounted_for)
            && since_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) >= wait_ms)
    }

    /// Whether a worker was lately refused for its name. It registers once that node is down, and may have the newest data.
    pub fn has_name_claim(&self, now_ms: u64) -> bool {
        self.nodes.values().any(|entry| entry.claimed_since_ms(now_ms).is_some())
    }

    /// Records that a peer reached the node with a probe that began at `probed_ms`.
    pub fn record_peer_contact(&mut self, node: NodeId, probed_ms: u64) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.peer_contact_ms = entry.peer_contact_ms.max(Some(probed_ms));
        }
    }

    /// Returns the nodes that peers should probe: silent, but not down.
    pub fn suspects(&self, now_ms: u64) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, entry)| entry.is_suspect(now_ms, &self.policy)).map(|(node, _)| *node).collect()
    }

    pub(super) fn is_suspect(&self, node: NodeId, now_ms: u64) -> bool {
        self.nodes.get(&node).is_some_and(|entry| entry.is_suspect(now_ms, &self.policy))
    }

    /// Whether at least half of the nodes, and at least two, are missing at once.
    pub fn is_mass_failure(&self, now_ms: u64) -> bool {
        let policy = &self.policy;
        let missing = self.nodes.values().filter(|entry| entry.is_missing(now_ms, policy)).count();
        let is_long_down =
            |entry: &&Entry| entry.reported_state == NodeState::Down && !entry.is_missing(now_ms, policy);
        let known = self.nodes.len() - self.nodes.values().filter(is_long_down).count();
        missing >= 2 && 2 * missing >= known
    }

    /// Whether every lease that the node's agent was granted has ended, and its leased tasks with it, unless other workers
    /// keep the agent's tasks running (`stop-if-isolated`).
    pub fn has_lease_ended(&self, node: NodeId, now_ms: u64) -> bool {
        let has_ended = |entry: &Entry| entry.silent_ms(now_ms) >= self.policy.manager_wait_for_ms(entry.ttl_ms);
        self.nodes.get(&node).is_none_or(has_ended)
    }

    /// Removes a node whose row was deleted.
    pub fn remove_node(&mut self, node: NodeId, now_ms: u64) {
        self.nodes.remove(&node);
        self.known_since_ms = now_ms;
    }

    /// Returns the nodes whose state has changed by `now_ms`, each change once. If a change cannot be replicated, call
    /// [`Self::revert_reported_state`]. `is_leased`: whether a node has tasks that must be fenced.
    pub fn state_changes(&mut self, now_ms: u64, is_leased: impl Fn(NodeId) -> bool) -> Vec<(NodeId, NodeState)> {
        self.state_changes_if(now_ms, is_leased, |_, _| true)
    }

    /// Like [`Self::state_changes`], but marks a node as down only if `may_be_down` allows it. Its second argument tells
    /// whether the additional wait for a node that peers reach is over as well.
    pub fn state_changes_if(
        &mut self,
        now_ms: u64,
        is_leased: impl Fn(NodeId) -> bool,
        mut may_be_down: impl FnMut(NodeId, bool) -> bool,
    ) -> Vec<(NodeId, NodeState)> {
        let (policy, is_mass_failure) = (self.policy, self.is_mass_failure(now_ms));
        let peers_ms = self.peers_responsive_since_ms(now_ms);
        let (max_downs, mut changes) = (self.nodes.len().div_ceil(100), Vec::new());
        for (node, entry) in &mut self.nodes {
            let (down_after_ms, extension_ms) = match entry.reported_state {
                NodeState::Down => continue,
                _ if entry.silent_ms(now_ms) < policy.disconnected_after_ms => continue,
                _ if self.reconnects.is_awaited(*node, now_ms, &policy) => continue,
                _ if is_leased(*node) => (policy.manager_wait_for_ms(entry.ttl_ms), policy.leased_extension_ms),
                _ => (policy.down_after_ms, policy.peer_contact_extension_ms),
            };
            // Nodes that fell silent together may return together, but not all at the same moment.
            let waited_ms = entry.waited_ms(now_ms, peers_ms);
            let is_extension_over = waited_ms >= down_after_ms.saturating_add(extension_ms);
            let is_reached = entry.is_reached_by_peer(now_ms) && !is_extension_over;
            let next_ms =
                self.last_down_ms.map_or(0, |last_ms| last_ms.saturating_add(policy.mass_failure_interval_ms));
            let downs = if now_ms < next_ms { self.recent_downs } else { 0 };
            let must_wait = is_mass_failure && downs >= max_downs && entry.claimed_since_ms(now_ms).is_none();
            let is_over = waited_ms >= down_after_ms && !is_reached && !must_wait;
            let is_down = is_over && may_be_down(*node, is_extension_over);
            let state = if is_down { NodeState::Down } else { NodeState::Disconnected };
            if is_down {
                (self.last_down_ms, entry.down_ms, self.recent_downs) = (Some(now_ms), Some(now_ms), downs + 1);
            }
            if state != entry.reported_state {
                entry.reported_state = state;
                changes.push((*node, state));
            }
        }
        changes
    }

    /// Returns the disconnected nodes that only their leased tasks keep from being down; none during a mass failure.
    pub(super) fn silent_beyond_down_after(&self, now_ms: u64) -> Vec<NodeId> {
        if self.is_mass_failure(now_ms) {
            return Vec::new();
        }
        let peers_ms = self.peers_responsive_since_ms(now_ms);
        let is_over = |(node, entry): &(&NodeId, &Entry)| {
            entry.reported_state == NodeState::Disconnected
                && !self.reconnects.is_awaited(**node, now_ms, &self.policy)
                && entry.waited_ms(now_ms, peers_ms) >= self.policy.down_after_ms
                && !entry.is_reached_by_peer(now_ms)
        };
        self.nodes.iter().filter(is_over).map(|(node, _)| *node).collect()
    }

    /// Reverts a state change that could not be replicated: the node's replicated state is `state`.
    pub fn revert_reported_state(&mut self, node: NodeId, state: NodeState) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            (entry.reported_state, entry.down_ms) = (state, None);
        }
        // The node's tasks were not moved, so it does not delay the next one.
        self.last_down_ms = self.nodes.values().filter_map(|entry| entry.down_ms).max();
    }

    /// Like [`Self::revert_reported_state`], but does nothing if the state has changed again.
    pub fn revert_reported_state_if(&mut self, node: NodeId, reported_state: NodeState, state: NodeState) {
        if self.nodes.get(&node).is_some_and(|entry| entry.reported_state == reported_state) {
            self.revert_reported_state(node, state);
        }
    }

    /// Returns when the next state change is due if no heartbeat arrives until then.
    pub fn next_deadline_ms(&self, now_ms: u64) -> Option<u64> {
        let policy = &self.policy;
        let next_ms = match self.suspects(now_ms).is_empty() {
            true => None,
            false => self.last_down_ms.map(|last_ms| last_ms.saturating_add(policy.mass_failure_interval_ms)),
        };
        let peers_ms = self.peers_responsive_since_ms(now_ms).unwrap_or_default();
        let deadlines =
            self.nodes.values().filter(|entry| entry.reported_state != NodeState::Down).flat_map(move |entry| {
                let wait_ms = policy.manager_wait_for_ms(entry.ttl_ms);
                let since_ms = entry.granted_ms.max(peers_ms);
                let waits = [policy.down_after_ms, wait_ms].map(|after_ms| since_ms.saturating_add(after_ms));
                waits.into_iter().chain([entry.granted_ms.saturating_add(policy.disconnected_after_ms)])
            });
        deadlines.chain(next_ms).filter(|deadline_ms| *deadline_ms > now_ms).min()
    }
}

#[cfg(test)]
mod tests;
