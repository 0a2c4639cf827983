//! The leader's lease state with its proposals and probes in flight. Never awaits; [`super::leases`] calls it, and
//! explains why its grants are safe.
//!
//! Applies an announced outage (`goatctl cluster freeze`) to the leader's leases.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::StreamExt;
use goat_core::lease::LeaderLeases;
use goat_core::model::{NodeId, NodeState};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::Refusal;
use goat_core::state::{Freeze, State};
use goat_proto::v1::{self, manager_message};
use goat_system::clock;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tracing::{info, warn};

use super::LeaderSessions;
use super::heartbeats::Heartbeat;
use super::in_flight::InFlightProposals;
use super::indirect_probe::{ProbeHandle, ProbeResult, ProbeTargets};
use super::proposal_queue::{Proposal, ProposalKey, ProposalOutcome, ProposalResult};

/// If a turn starts later than this, the process was stalled, and each worker gets its full time again.
const STALL_THRESHOLD_MS: u64 = 1_000;
/// Heartbeats handled while the state is locked once.
const GRANTS_PER_LOCK: usize = 256;
/// Time for which a probe of a node counts, from its start. Longer than the 2 s until a result plus the next probe, so
/// that a node that is probed continuously always has a result that counts.
const PROBE_VALID_MS: u64 = 4_500;

/// Longest wait between two turns.
pub(super) const MAX_WAIT_MS: u64 = 250;

fn new_leases(active: &LeaderSessions) -> LeaderLeases {
    let state = active.group.view().read();
    LeaderLeases::new(active.policy, clock::boot_ms(), state.nodes().map(|node| (node.id, node.state)))
}

/// Whether the node has a task that must be fenced before its slot may be given to another node.
fn is_leased(state: &State, node: NodeId) -> bool {
    state
        .tasks_of_node(node)
        .filter(|task| !task.state.is_terminal())
        .any(|task| state.spec_of(task).is_some_and(|spec| spec.on_disconnect().is_leased()))
}

/// The decision about one heartbeat.
enum GrantDecision {
    Grant,
    /// A `Ready` is proposed first; the next heartbeat tries again.
    Defer,
    /// The worker must register again.
    EndSession,
}

/// The lease state of all nodes.
pub(super) struct LeaseTracker<'a> {
    active: &'a LeaderSessions,
    leases: LeaderLeases,
    freeze_window: FreezeWindow,
    /// When the current turn began.
    turn_started_ms: u64,
    in_flight: InFlightProposals,
    /// The last probe of each silent node.
    probes: HashMap<NodeId, ProbeResult>,
    is_mass_failure: bool,
}

impl<'a> LeaseTracker<'a> {
    pub(super) fn new(active: &'a LeaderSessions) -> Self {
        Self {
            active,
            leases: new_leases(active),
            freeze_window: FreezeWindow::default(),
            turn_started_ms: clock::boot_ms(),
            in_flight: InFlightProposals::default(),
            probes: HashMap::new(),
            is_mass_failure: false,
        }
    }

    pub(super) fn wait_ms(&self, now_ms: u64, check_at_ms: u64) -> u64 {
        let due_ms = self.leases.next_deadline_ms(now_ms).unwrap_or(u64::MAX);
        let check_ms = if check_at_ms > now_ms { check_at_ms } else { u64::MAX };
        due_ms.min(check_ms).saturating_sub(now_ms).min(MAX_WAIT_MS)
    }

    /// Gives every worker its full time from now on.
    pub(super) fn reset(&mut self) {
        self.leases = new_leases(self.active);
        self.probes.clear();
    }

    /// Starts a turn. Turns follow each other within [`MAX_WAIT_MS`], since nothing is awaited in between. If one
    /// starts late, the process was stalled, wherever that happened.
    pub(super) fn start_turn(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.turn_started_ms, now_ms));
        if elapsed_ms > MAX_WAIT_MS + STALL_THRESHOLD_MS {
            warn!(stalled_ms = elapsed_ms, "this manager was stalled, restarting the timeouts of all workers");
            self.reset();
        }
    }

    /// Submits and requests everything that was due when the turn began. A stall since then is noticed only at the start
    /// of the next turn, and must not count as silence of the workers.
    pub(super) fn evaluate(&mut self, probes: &ProbeHandle) {
        let now_ms = self.turn_started_ms;
        let name_claims = std::mem::take(&mut *self.active.name_claims.lock());
        name_claims.into_iter().for_each(|node| self.leases.record_name_claim(node, now_ms));
        let queries = std::mem::take(&mut *self.active.lease_queries.lock());
        queries.into_iter().for_each(|query| query.answer(&self.leases, now_ms));
        self.freeze_window.update(self.active, &mut self.leases, &mut self.in_flight);
        self.finish_restore_when_due(now_ms);
        let urgent = self.submit_silent_nodes(now_ms);
        let is_mass_failure = self.leases.is_mass_failure(now_ms);
        if is_mass_failure && !std::mem::replace(&mut self.is_mass_failure, is_mass_failure) {
            warn!("half of the workers fell silent at once: marking them down one at a time");
        }
        self.is_mass_failure = is_mass_failure;
        let targets = ProbeTargets { urgent, suspects: self.leases.suspects(now_ms) };
        probes.targets.send_if_modified(|asked| {
            let is_news = *asked != targets;
            *asked = targets;
            is_news
        });
    }

    /// Proposes the end of a restore once every worker has reported or timed out.
    fn finish_restore_when_due(&mut self, now_ms: u64) {
        let Some(restored) = self.active.group.view().read().pending_restore() else { return };
        if self.leases.are_all_nodes_accounted_for(now_ms) {
            let proposal = Proposal::for_cluster(restored.version);
            self.in_flight.submit(&self.active.proposals, ProposalKey::FinishRestore, proposal);
        }
    }

    pub(super) fn grant(&mut self, arrived: &[Heartbeat]) {
        let now_ms = clock::boot_ms();
        for some in arrived.chunks(GRANTS_PER_LOCK) {
            let decisions: Vec<GrantDecision> = {
                let state = self.active.group.view().read();
                some.iter().map(|heartbeat| self.decide_grant(&state, heartbeat.entry.node)).collect()
            };
            for (heartbeat, decision) in some.iter().zip(decisions) {
                // The next silence needs a probe of its own.
                self.probes.remove(&heartbeat.entry.node);
                match decision {
                    // A session that was replaced or has ended gets no renewal.
                    _ if heartbeat.entry.end.is_cancelled() => {}
                    GrantDecision::Grant => {
                        let node = heartbeat.entry.node;
                        self.leases.record_grant_confirmed(node, heartbeat.lease_sequence);
                        self.leases.record_grant(node, now_ms);
                        send_grant(self.active, heartbeat, self.leases.lease_ttl_ms() as u32);
                        self.leases.record_grant_sent(node, heartbeat.sequence);
                    }
                    // The worker's silence until then must have no consequences.
                    GrantDecision::Defer => self.leases.record_registration(heartbeat.entry.node, now_ms),
                    GrantDecision::EndSession => heartbeat.entry.end.cancel(),
                }
            }
        }
    }

    /// See [`super::leases`] about proposals that may still commit.
    fn decide_grant(&mut self, state: &State, id: NodeId) -> GrantDecision {
        let Some(node) = state.node(id).filter(|node| node.state != NodeState::Down) else {
            // The node is down: its tasks may run elsewhere.
            return GrantDecision::EndSession;
        };
        if self.in_flight.may_still_go_down(node) || node.state == NodeState::Disconnected {
            self.in_flight.submit_node_state(&self.active.proposals, node, NodeState::Ready);
        }
        // The proposal of `Ready` may have replaced the one of `Down`.
        if self.in_flight.may_still_go_down(node) { GrantDecision::Defer } else { GrantDecision::Grant }
    }

    /// Submits the state changes that silence has made due. Returns the nodes that have to be probed first.
    fn submit_silent_nodes(&mut self, now_ms: u64) -> BTreeSet<NodeId> {
        let mut urgent = BTreeSet::new();
        self.probes.retain(|_, probe| now_ms.saturating_sub(probe.started_ms) < PROBE_VALID_MS);
        let active = self.active;
        let state = active.group.view().read();
        let probes = &self.probes;
        let may_be_down = |node: NodeId, is_extension_over: bool| match probes.get(&node) {
            Some(probe) => !probe.is_reached || is_extension_over,
            None => {
                urgent.insert(node);
                false
            }
        };
        let due = self.leases.state_changes_if(now_ms, |node| is_leased(&state, node), may_be_down);
        for (id, to) in due {
            match state.node(id) {
                Some(node) => self.in_flight.submit_node_state(&active.proposals, node, to),
                None => self.leases.remove_node(id, now_ms),
            }
        }
        urgent
    }

    pub(super) fn record_probe(&mut self, probe: ProbeResult) {
        // The node may have responded in the meantime.
        if !self.leases.suspects(clock::boot_ms()).contains(&probe.node) {
            return;
        }
        if probe.is_reached {
            self.leases.record_peer_contact(probe.node, probe.started_ms);
        }
        self.probes.insert(probe.node, probe);
    }

    pub(super) fn record_result(&mut self, result: ProposalResult) {
        self.in_flight.record_result(result);
        let ProposalResult { key, proposal, outcome } = result;
        match key {
            ProposalKey::Node(node) => self.record_node_result(node, proposal, outcome),
            ProposalKey::EndFreeze if outcome == ProposalOutcome::Done => info!("the freeze has ended"),
            ProposalKey::FinishRestore if outcome == ProposalOutcome::Done => {
                info!("every worker has reported its tasks: the restore is finished");
            }
            ProposalKey::EndFreeze | ProposalKey::FinishRestore => {}
        }
        // Without a quorum, the cause of the silence may be this manager itself.
        if outcome == (ProposalOutcome::Unknown { has_quorum: false }) {
            self.reset();
        }
    }

    fn record_node_result(&mut self, node: NodeId, proposal: Proposal, outcome: ProposalOutcome) {
        match (proposal.state, outcome == ProposalOutcome::Done) {
            (NodeState::Ready, true) => info!(node_id = %node, "a worker is responding again"),
            // The next heartbeat tries again.
            (NodeState::Ready, false) => {}
            (state, true) => {
                warn!(node_id = %node, state_to = state.as_str(), "a worker is silent");
                self.active.meters.silences.add(state.as_str(), 1);
                if state == NodeState::Down
                    && let Some(session) = self.active.session_of(node)
                {
                    session.end.cancel();
                }
            }
            // The state change becomes due again, unless the worker has responded in the meantime.
            (state, false) => self.leases.revert_reported_state_if(node, state, proposal.previous_state),
        }
    }

    /// `None` if there will be no more changes.
    pub(super) fn observe(
        &mut self,
        received: Result<Arc<ChangeSet>, RecvError>,
        changes: &mut broadcast::Receiver<Arc<ChangeSet>>,
    ) -> Option<()> {
        let mut received = Some(received);
        while let Some(result) = received.take().or_else(|| changes.try_recv().ok().map(Ok)) {
            match result {
                Ok(change) => {
                    for node in &change.nodes {
                        match node.to {
                            None => {
                                self.leases.remove_node(node.node, clock::boot_ms());
                                self.in_flight.forget(node.node);
                            }
                            // Also applies to a registration with an earlier leader: more time than necessary does no
                            // harm.
                            Some(NodeState::Ready) if node.from != Some(NodeState::Ready) => {
                                self.leases.record_registration(node.node, clock::boot_ms());
                            }
                            Some(_) => {}
                        }
                    }
                }
                Err(RecvError::Lagged(_)) => self.reset(),
                Err(RecvError::Closed) => return None,
            }
        }
        Some(())
    }
}

/// Reports to the lease tracker that an unknown worker was refused because a silent node has its name.
pub(super) fn record_name_claim(active: &LeaderSessions, worker: NodeId, refusal: &Refusal) {
    let Refusal::NodeNameTaken { name } = refusal else { return };
    let state = active.group.view().read();
    let holder = state.node_by_name(name).filter(|holder| holder.state == NodeState::Disconnected);
    if let Some(holder) = holder.filter(|_| state.node(worker).is_none()) {
        active.name_claims.lock().insert(holder.id);
    }
}

/// A grant that does not fit into the queue is dropped, as on a lossy network.
fn send_grant(active: &LeaderSessions, heartbeat: &Heartbeat, ttl_ms: u32) {
    let grant = v1::LeaseGrant { heartbeat_sequence: heartbeat.sequence, ttl_ms };
    let _ = heartbeat.entry.to_worker.try_send(Ok(active.message(manager_message::Message::Lease(grant))));
    active.meters.grants.add(1);
}

/// The announced outage, timed by this leader's own clock, from when it began to lead or learned of the freeze. So no
/// grant of this leader or an earlier one lasts longer, whatever the managers' clocks say.
#[derive(Debug, Default)]
pub(super) struct FreezeWindow {
    known: Option<(Freeze, u64)>,
}

impl FreezeWindow {
    /// Extends grants during the freeze, and proposes its end when its time is over.
    pub(super) fn update(
        &mut self,
        active: &LeaderSessions,
        leases: &mut LeaderLeases,
        in_flight: &mut InFlightProposals,
    ) {
        let (now, now_ms) = (active.group.view().read().freeze(), clock::boot_ms());
        let is_news = now.map(|freeze| freeze.version) != self.known.map(|(freeze, _)| freeze.version);
        if is_news {
            self.known = now.map(|freeze| (freeze, now_ms.saturating_add(freeze.duration_ms)));
            if now.is_none() {
                leases.shorten();
            }
        }
        let Some((freeze, until_ms)) = self.known else {
            return;
        };
        let left_ms = until_ms.saturating_sub(now_ms);
        // The earlier grants are already part of each node's lease, except at the beginning of the freeze.
        // The worker's clock may have been slow during the whole freeze.
        let drift_ms = freeze.duration_ms * 2 * active.policy.rate_error_ppm / 1_000_000;
        let longest_ms = if is_news { freeze.duration_ms } else { left_ms.saturating_add(drift_ms) };
        match now.is_some_and(|freeze| freeze.stopped) {
            false => leases.extend(longest_ms),
            true => leases.shorten_from(longest_ms),
        }
        if left_ms == 0 {
            in_flight.submit(&active.proposals, ProposalKey::EndFreeze, Proposal::for_cluster(freeze.version));
        }
    }
}
