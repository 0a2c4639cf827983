//! Applies an announced outage (`goatctl cluster freeze`) to the leader's leases.

use goat_core::lease::LeaderLeases;
use goat_core::state::Freeze;
use goat_system::clock;

use super::LeaderSessions;
use super::in_flight::InFlightProposals;
use super::proposal_queue::{Proposal, ProposalKey};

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
