//! Tracks the workers' heartbeats at the leader, and acts on silence ([`goat_core::lease::tracker`] decides).
//!
//! A heartbeat is granted only after a quorum has confirmed this leader in a check that began after the heartbeat
//! arrived. All heartbeats that have arrived by then share the check. Node states change only through the log, so that
//! a deposed leader cannot declare a node down.
//!
//! ```text
//! heartbeats ─► quorum check ─► tracker ─► grants             the loop awaits only its next event: no commit, no
//! probe results, changes ─────► tracker ─► proposals          other node and no probe delays a renewal
//!             results ◄── proposal_queue ◄──┘
//! ```

pub(super) mod heartbeats;
pub(super) mod indirect_probe;
pub(super) mod proposal_queue;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use goat_core::lease::proposals::{ProposalKey, ProposalOutcome, ProposalResult};
use goat_core::lease::tracker::{GrantDecision, LeaseTracker, MAX_WAIT_MS, ProbeResult, STALL_AFTER_MS};
use goat_core::model::{NodeId, NodeState};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::Refusal;
use goat_proto::v1::{self, manager_message};
use goat_system::clock;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc};
use tracing::{debug, info, warn};

use super::LeaderSessions;
use crate::raft::overrides::confirm;
use crate::raft::proposer::Error;
use crate::{inject, metric_names};
use heartbeats::Heartbeat;
use indirect_probe::{ProbeHandle, ProbeTargets};

/// Quorum checks in flight at the same time. A further one begins [`CHECK_INTERVAL_MS`] after the last: on a link with
/// a round trip of 300 ms a heartbeat then waits for one round trip, not for two.
const MAX_CHECKS: usize = 4;
const CHECK_INTERVAL_MS: u64 = 100;

/// Heartbeats handled while the state is locked once.
const GRANTS_PER_LOCK: usize = 256;

/// A pass over all nodes and a quorum check each happen at most once in 1 ms per this number of nodes, so that their share
/// of the processor does not grow with the cluster.
const NODES_PER_PAUSE_MS: u64 = 64;

/// A finished quorum check, with the heartbeats that had arrived before it began.
type CompletedCheck = (Vec<Heartbeat>, Result<(), Error>);

/// The event that ended a wait.
enum Wakeup {
    Heartbeats,
    Checked(CompletedCheck),
    Change(Result<Arc<ChangeSet>, RecvError>),
    Probe(ProbeResult),
    Proposal(ProposalResult),
    Timeout,
}

/// Keeps the leases until it is cancelled. Awaits only the next event.
pub(super) async fn run(
    active: Arc<LeaderSessions>,
    mut probes: ProbeHandle,
    mut proposal_results: mpsc::Receiver<ProposalResult>,
) {
    let mut changes = active.group.view().changes();
    let mut leases = LeaseLoop::new(&active);
    let mut checks: FuturesUnordered<BoxFuture<'_, CompletedCheck>> = FuturesUnordered::new();
    let mut checked_at_ms = 0;
    loop {
        let now_ms = clock::boot_ms();
        let check_at_ms = checked_at_ms + leases.pause_ms.max(if checks.is_empty() { 0 } else { CHECK_INTERVAL_MS });
        let may_check = checks.len() < MAX_CHECKS && check_at_ms <= now_ms;
        let wakeup = tokio::select! {
            () = active.heartbeats.arrived(), if may_check => Wakeup::Heartbeats,
            Some(checked) = checks.next() => Wakeup::Checked(checked),
            received = changes.recv() => Wakeup::Change(received),
            Some(result) = probes.results.recv() => Wakeup::Probe(result),
            Some(result) = proposal_results.recv() => Wakeup::Proposal(result),
            () = tokio::time::sleep(Duration::from_millis(leases.wait_ms(now_ms, check_at_ms))) => Wakeup::Timeout,
        };
        leases.start_turn(clock::boot_ms());
        match wakeup {
            Wakeup::Heartbeats => {
                checked_at_ms = clock::boot_ms();
                let (arrived, group) = (active.heartbeats.take(), &active.group);
                checks.push(Box::pin(async move { (arrived, confirm::confirm_leadership(group).await) }));
            }
            Wakeup::Checked((arrived, Ok(_))) => leases.grant(&arrived),
            Wakeup::Checked((_, Err(error))) => {
                // The workers are not silent: this manager cannot confirm that it leads. Once it can, their timeouts
                // start again.
                debug!(%error, "cannot grant heartbeats");
                leases.reset();
            }
            Wakeup::Change(received) => {
                if leases.observe(received, &mut changes).is_none() {
                    return;
                }
            }
            Wakeup::Probe(result) => leases.tracker.record_probe(result, clock::boot_ms()),
            Wakeup::Proposal(result) => leases.record_result(result),
            Wakeup::Timeout => {}
        }
        inject::stall_leases();
        leases.evaluate(&probes);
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
fn send_grant(active: &LeaderSessions, heartbeat: &Heartbeat, ttl_ms: u32, lease_scale: u32) {
    let grant = v1::LeaseGrant { heartbeat_sequence: heartbeat.sequence, ttl_ms, lease_scale };
    let _ = heartbeat.entry.to_worker.try_send(Ok(active.message(manager_message::Message::Lease(grant))));
    active.meters.grants.inc();
}

/// Connects the tracker to the clock, the state and the sessions. Never awaits.
struct LeaseLoop<'a> {
    active: &'a LeaderSessions,
    tracker: LeaseTracker,
    /// When the current turn began.
    turn_started_ms: u64,
    is_mass_failure: bool,
    /// See [`NODES_PER_PAUSE_MS`].
    pause_ms: u64,
    evaluated_at_ms: u64,
    /// When the next evaluation is due without another event.
    due_ms: u64,
}

impl<'a> LeaseLoop<'a> {
    fn new(active: &'a LeaderSessions) -> Self {
        let tracker = LeaseTracker::new(active.policy, &active.group.view().read(), clock::boot_ms());
        Self {
            active,
            tracker,
            turn_started_ms: clock::boot_ms(),
            is_mass_failure: false,
            pause_ms: 0,
            evaluated_at_ms: 0,
            due_ms: 0,
        }
    }

    fn wait_ms(&self, now_ms: u64, check_at_ms: u64) -> u64 {
        let check_ms = if check_at_ms > now_ms { check_at_ms } else { u64::MAX };
        self.due_ms.min(check_ms).saturating_sub(now_ms).min(MAX_WAIT_MS)
    }

    fn reset(&mut self) {
        self.tracker.reset(&self.active.group.view().read(), clock::boot_ms());
    }

    /// Starts a turn. Turns follow each other within [`MAX_WAIT_MS`], since nothing is awaited in between. If one
    /// starts late, the process was stalled, wherever that happened.
    fn start_turn(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.turn_started_ms, now_ms));
        if elapsed_ms > STALL_AFTER_MS {
            warn!(stalled_ms = elapsed_ms, "this manager was stalled, restarting the timeouts of all workers");
            self.reset();
        }
    }

    /// Submits and requests everything that was due when the turn began. A stall since then is noticed only at the start
    /// of the next turn, and must not count as silence of the workers.
    fn evaluate(&mut self, probes: &ProbeHandle) {
        let now_ms = self.turn_started_ms;
        self.due_ms = self.evaluated_at_ms + self.pause_ms;
        if now_ms < self.due_ms {
            return;
        }
        let name_claims = std::mem::take(&mut *self.active.name_claims.lock());
        name_claims.into_iter().for_each(|node| self.tracker.leases.record_name_claim(node, now_ms));
        let queries = std::mem::take(&mut *self.active.lease_queries.lock());
        queries.into_iter().for_each(|query| query.answer(&self.tracker.leases, now_ms));
        let state = self.active.group.view().read();
        let urgent = self.active.proposals.update(|queue| {
            self.tracker.follow_freeze(&state, clock::boot_ms(), queue);
            self.tracker.submit_due(&state, now_ms, queue)
        });
        self.pause_ms = (state.nodes().len() as u64 / NODES_PER_PAUSE_MS).min(MAX_WAIT_MS);
        drop(state);
        (self.evaluated_at_ms, self.due_ms) = (now_ms, self.tracker.next_deadline_ms(now_ms).unwrap_or(u64::MAX));
        let is_mass_failure = self.tracker.leases.is_mass_failure(now_ms);
        if is_mass_failure && !self.is_mass_failure {
            warn!("half of the workers fell silent at once: marking them down gradually");
        }
        self.is_mass_failure = is_mass_failure;
        let targets = ProbeTargets { urgent, suspects: self.tracker.leases.suspects(now_ms) };
        probes.targets.send_if_modified(|asked| std::mem::replace(asked, targets) != *asked);
    }

    fn grant(&mut self, arrived: &[Heartbeat]) {
        let (active, now_ms) = (self.active, clock::boot_ms());
        for some in arrived.chunks(GRANTS_PER_LOCK) {
            let state = active.group.view().read();
            // A session that was replaced or has ended gets no renewal.
            for heartbeat in some.iter().filter(|heartbeat| !heartbeat.entry.end.is_cancelled()) {
                let (node, sequences) = (heartbeat.entry.node, (heartbeat.sequence, heartbeat.lease_sequence));
                match active.proposals.update(|queue| self.tracker.decide_grant(&state, node, sequences, now_ms, queue))
                {
                    GrantDecision::Grant { ttl_ms } => {
                        send_grant(active, heartbeat, ttl_ms as u32, self.tracker.granted_policy().scale as u32)
                    }
                    GrantDecision::Defer => {}
                    GrantDecision::EndSession => heartbeat.entry.end.cancel(),
                }
            }
        }
    }

    fn record_result(&mut self, result: ProposalResult) {
        let down = self.tracker.record_result(&self.active.group.view().read(), result, clock::boot_ms());
        if let Some(session) = down.and_then(|node| self.active.session_of(node)) {
            session.end.cancel();
        }
        match (result.key, result.proposal.state) {
            _ if result.outcome != ProposalOutcome::Done => {}
            (ProposalKey::Node(node), NodeState::Ready) => info!(node_id = %node, "a worker is responding again"),
            (ProposalKey::Node(node), state) => {
                warn!(node_id = %node, state_to = state.as_str(), "a worker is silent");
                self.active.meters.silences.get_or_create(&metric_names::SILENCES.label([state.as_str()])).inc();
            }
            (ProposalKey::GiveUpUnleased(node), _) => {
                warn!(node_id = %node, "replacing a silent worker's unleased tasks")
            }
            (ProposalKey::SettleLeaseScale, _) => info!("the longer leases of the larger cluster have ended"),
            (ProposalKey::EndFreeze, _) => info!("the freeze has ended"),
            (ProposalKey::FinishRestore, _) => info!("every worker has reported its tasks: the restore is finished"),
        }
    }

    /// `None` if there will be no more changes.
    fn observe(
        &mut self,
        received: Result<Arc<ChangeSet>, RecvError>,
        changes: &mut broadcast::Receiver<Arc<ChangeSet>>,
    ) -> Option<()> {
        let mut received = Some(received);
        while let Some(result) = received.take().or_else(|| changes.try_recv().ok().map(Ok)) {
            match result {
                Ok(change) => change.nodes.iter().for_each(|node| self.tracker.observe(node, clock::boot_ms())),
                Err(RecvError::Lagged(_)) => self.reset(),
                Err(RecvError::Closed) => return None,
            }
        }
        Some(())
    }
}
