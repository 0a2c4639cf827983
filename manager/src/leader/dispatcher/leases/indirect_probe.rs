//! Indirect probes: before a silent worker is declared down, other members try to reach it. A broken link between the
//! leader and one worker is no reason to move its tasks (`goat_core::lease` defines how long a successful probe
//! counts).
//!
//! The other managers and two responding workers are asked to probe. The worker's agent has to answer itself: a machine
//! that accepts connections for a frozen agent does not count.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use goat_core::lease::tracker::ProbeResult;
use goat_core::model::{NodeId, NodeState};
use goat_core::scheduler::mix;
use goat_proto::v1;
use goat_system::clock;
use goat_tls::Role;
use tokio::sync::{mpsc, watch};

use crate::leader::dispatcher::LeaderSessions;
use crate::rpc::{MAX_ROUND_TRIP, PING_TIMEOUT, first_request_timeout};

/// Interval between probes of the silent nodes.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
const PROBING_WORKERS: usize = 2;
/// Number of workers from which those are drawn.
const PROBING_CANDIDATES: usize = 16;
/// Nodes probed at the same time. Further silent nodes are probed after them: none is declared down without a probe.
const MAX_PROBED_NODES: usize = 16;

/// Returns the timeout of a probe through a member at this distance: there may be no connection to the member yet, nor
/// from it to the worker.
fn probe_timeout(round_trip: Duration) -> Duration {
    first_request_timeout(round_trip) + PING_TIMEOUT
}

/// A member that is asked to probe.
struct Helper {
    role: Role,
    address: String,
    timeout: Duration,
}

/// The nodes to probe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ProbeTargets {
    /// Nodes that would be declared down now if they had been probed.
    pub urgent: BTreeSet<NodeId>,
    /// All silent nodes.
    pub suspects: Vec<NodeId>,
}

impl ProbeTargets {
    /// The next nodes to probe, at most [`MAX_PROBED_NODES`]: the urgent ones, then the others, both in turn, starting after
    /// `last`.
    fn next(&self, last: Option<NodeId>) -> Vec<NodeId> {
        let is_after = |node: &&NodeId| last.is_none_or(|last| **node > last);
        let is_before = |node: &&NodeId| !is_after(node);
        let in_turn = self.suspects.iter().filter(is_after).chain(self.suspects.iter().filter(is_before));
        let others = in_turn.filter(|node| !self.urgent.contains(node));
        let urgent = self.urgent.iter().filter(is_after).chain(self.urgent.iter().filter(is_before));
        urgent.chain(others).take(MAX_PROBED_NODES).copied().collect()
    }
}

/// The prober's end of the channels, for [`run`].
#[derive(Debug)]
pub(crate) struct Prober {
    targets: watch::Receiver<ProbeTargets>,
    results: mpsc::Sender<ProbeResult>,
}

/// The lease tracker's end of the channels.
#[derive(Debug)]
pub(crate) struct ProbeHandle {
    pub targets: watch::Sender<ProbeTargets>,
    pub results: mpsc::Receiver<ProbeResult>,
}

pub(crate) fn channel() -> (Prober, ProbeHandle) {
    let (targets_sender, targets) = watch::channel(ProbeTargets::default());
    let (results_sender, results) = mpsc::channel(64);
    (Prober { targets, results: results_sender }, ProbeHandle { targets: targets_sender, results })
}

/// Probes until it is cancelled.
pub(crate) async fn run(active: Arc<LeaderSessions>, mut prober: Prober) {
    let mut last = None;
    loop {
        if prober.targets.wait_for(|asked| !asked.suspects.is_empty()).await.is_err() {
            return;
        }
        let nodes = prober.targets.borrow().next(last);
        last = nodes.last().copied();
        let started_ms = clock::boot_ms();
        let answers = nodes.into_iter().map(|node| {
            let (active, results) = (&active, &prober.results);
            async move {
                let is_reached = is_reachable_from_others(active, node, started_ms).await;
                let _ = results.send(ProbeResult { node, started_ms, is_reached }).await;
            }
        });
        join_all(answers).await;
        let spent = Duration::from_millis(clock::boot_ms().saturating_sub(started_ms));
        tokio::time::sleep(PROBE_INTERVAL.saturating_sub(spent)).await;
    }
}

async fn is_reachable_from_others(active: &LeaderSessions, node: NodeId, seed: u64) -> bool {
    let (address, mut helpers) = probing_workers(active, node, seed);
    if address.is_empty() {
        return false;
    }
    let managers = active.group.members().into_iter().filter(|member| member.id != active.group.id());
    helpers.extend(managers.map(|member| {
        // A manager that has never answered is probably gone, and must not delay the result.
        let round_trip = Duration::from_micros(active.group.link_stats(member.id).round_trip_us);
        Helper { role: Role::Manager, address: member.address, timeout: probe_timeout(round_trip) }
    }));
    let request = v1::PingForRequest { node_id: node.to_string(), address };
    let mut asked: FuturesUnordered<_> =
        helpers.into_iter().map(|helper| probe_through(active, helper, request.clone()).boxed()).collect();
    while let Some(reached) = asked.next().await {
        if reached {
            return true;
        }
    }
    false
}

/// The address of the node's agent, and the workers that are asked to ping it: a different two each time.
fn probing_workers(active: &LeaderSessions, node: NodeId, seed: u64) -> (String, Vec<Helper>) {
    let state = active.group.view().read();
    let address = state.node(node).map(|row| row.inventory.agent_address.clone()).unwrap_or_default();
    let mut workers: Vec<_> = state
        .nodes_after(NodeId::from_bits(mix(node.bits() ^ seed)))
        .filter(|other| other.id != node && other.state == NodeState::Ready)
        .filter(|other| !other.inventory.agent_address.is_empty())
        .take(PROBING_CANDIDATES)
        .map(|other| (mix(other.id.bits() ^ seed), other.inventory.agent_address.clone()))
        .collect();
    workers.sort_unstable();
    let timeout = probe_timeout(MAX_ROUND_TRIP);
    let helper = |(_, address)| Helper { role: Role::Worker, address, timeout };
    (address, workers.into_iter().take(PROBING_WORKERS).map(helper).collect())
}

async fn probe_through(active: &LeaderSessions, helper: Helper, request: v1::PingForRequest) -> bool {
    let Ok(mut client) = active.group.peers().presence(helper.role, &helper.address) else {
        return false;
    };
    match tokio::time::timeout(helper.timeout, client.ping_for(request)).await {
        Ok(Ok(reply)) => reply.into_inner().reached,
        Ok(Err(_)) | Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_silent_nodes_are_probed_and_the_urgent_ones_first() {
        let mut suspects: Vec<_> = (1..=100).map(NodeId::from_bits).collect();
        suspects.sort_unstable();
        let urgent = BTreeSet::from([suspects[97], suspects[98]]);
        let targets = ProbeTargets { urgent: urgent.clone(), suspects: suspects.clone() };
        let (mut asked, mut last) = (BTreeSet::new(), None);
        for _ in 0..98_usize.div_ceil(MAX_PROBED_NODES - urgent.len()) {
            let nodes = targets.next(last);
            assert!(nodes.len() <= MAX_PROBED_NODES);
            assert!(urgent.iter().all(|node| nodes.contains(node)));
            last = nodes.last().copied();
            asked.extend(nodes);
        }
        assert_eq!(asked.len(), suspects.len());
    }
}
