//! Tracks the workers' heartbeats at the leader, and acts on silence (`goat_core::lease` has the arithmetic).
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
//!
//! # Grants and a `Down` that may still commit
//! A node may be granted a lease only if no `Down` of it can commit afterwards, other than one that is proposed `L_m`
//! after this grant. A `Down` takes effect only if the node's row still has the version that the leader saw when it
//! decided, and:
//! - Proposals of earlier leaders are decided. A grant needs a session that registered with this leader. The
//!   registration was committed in this term, so everything before it in the log has been applied, and it has changed
//!   the row's version.
//! - For this leader's own proposals, `in_flight` keeps the seen version of each `Down` whose result is unknown. One
//!   that timed out stays there: it may be in the log.
//! - If the row has another version, the `Down` has taken effect already (then the row shows it) or never will.
//! - Otherwise the heartbeat is not granted. `Ready` is proposed with the same seen version: whichever of the two comes
//!   first in the log changes the version and invalidates the other. The next heartbeat finds either `down`, or a new
//!   version and is granted.
//!
//! A node that is `disconnected` without such a `Down` is granted at once; its `Ready` is proposed in the meantime.
//!
//! # Probes before a `Down`
//! A node is declared down only if other members probed it ([`super::indirect_probe`]) less than `PROBE_VALID_MS` ago. If
//! one of them reached it, it gets the policy's additional time. A node whose time is over and that was not probed is
//! probed first.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use goat_core::state::change::ChangeSet;
use goat_system::clock;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tracing::debug;

use super::LeaderSessions;
use super::heartbeats::Heartbeat;
use super::indirect_probe::{ProbeHandle, ProbeResult};
use super::lease_tracker::LeaseTracker;
use super::proposal_queue::ProposalResult;
use crate::inject;
use crate::raft::confirm;
use crate::raft::proposer::Error;

/// Quorum checks in flight at the same time. A further one begins [`CHECK_INTERVAL_MS`] after the last: on a link with
/// a round trip of 300 ms a heartbeat then waits for one round trip, not for two.
const MAX_CHECKS: usize = 4;
const CHECK_INTERVAL_MS: u64 = 100;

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
    let mut tracker = LeaseTracker::new(&active);
    let mut checks: FuturesUnordered<BoxFuture<'_, CompletedCheck>> = FuturesUnordered::new();
    let mut checked_at_ms = 0;
    loop {
        let now_ms = clock::boot_ms();
        let check_at_ms = if checks.is_empty() { now_ms } else { checked_at_ms + CHECK_INTERVAL_MS };
        let may_check = checks.len() < MAX_CHECKS && check_at_ms <= now_ms;
        let wakeup = tokio::select! {
            () = active.heartbeats.arrived(), if may_check => Wakeup::Heartbeats,
            Some(checked) = checks.next() => Wakeup::Checked(checked),
            received = changes.recv() => Wakeup::Change(received),
            Some(result) = probes.results.recv() => Wakeup::Probe(result),
            Some(result) = proposal_results.recv() => Wakeup::Proposal(result),
            () = tokio::time::sleep(Duration::from_millis(tracker.wait_ms(now_ms, check_at_ms))) => Wakeup::Timeout,
        };
        tracker.start_turn(clock::boot_ms());
        match wakeup {
            Wakeup::Heartbeats => {
                checked_at_ms = clock::boot_ms();
                let (arrived, group) = (active.heartbeats.take(), &active.group);
                checks.push(Box::pin(async move { (arrived, confirm::confirm_leadership(group).await) }));
            }
            Wakeup::Checked((arrived, Ok(_))) => tracker.grant(&arrived),
            Wakeup::Checked((_, Err(error))) => {
                // The workers are not silent: this manager cannot confirm that it leads. Once it can, their timeouts
                // start again.
                debug!(%error, "cannot grant heartbeats");
                tracker.reset();
            }
            Wakeup::Change(received) => {
                if tracker.observe(received, &mut changes).is_none() {
                    return;
                }
            }
            Wakeup::Probe(result) => tracker.record_probe(result),
            Wakeup::Proposal(result) => tracker.record_result(result),
            Wakeup::Timeout => {}
        }
        inject::stall_leases();
        tracker.evaluate(&probes);
    }
}
