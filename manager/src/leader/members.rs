//! Adjusts Raft's membership to the managers' rows, one change at a time.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use goat_core::membership::{self, RaftMembers};
use goat_core::state::command::{Action, Outcome};
use goat_system::backoff::Backoff;
use tracing::{info, warn};

use crate::raft::Group;
use crate::raft::machine::wait_for_change;
use crate::raft::own_address::{self, AddressCheck};

/// No change set reports that a learner has caught up or that a peer is reachable again, so both are polled.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The same while no change waits for either.
const SETTLED_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Doubles after each attempt.
const BACKOFF: Backoff = Backoff::new(500, 30_000);

/// Applies membership changes until it is cancelled.
pub async fn adjust_members(group: Group) {
    let mut changes = group.view().changes();
    loop {
        // The two locks must not be held together.
        let members = crate::raft::membership::raft_members(&group);
        let step = membership::next_change(group.view().read().managers(), &members);
        if let Some(step) = step {
            match crate::raft::membership::apply_change(&group, step).await {
                Ok(()) => info!(?step, "changed the Raft membership"),
                Err(error) => {
                    warn!(%error, ?step, "cannot change the Raft membership, retrying");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
            continue;
        }
        let all: BTreeSet<u64> = members.addresses.keys().copied().collect();
        let at_best = RaftMembers { reachable: all.clone(), caught_up: all, ..members };
        let is_settled = membership::next_change(group.view().read().managers(), &at_best).is_none();
        tokio::select! {
            () = tokio::time::sleep(if is_settled { SETTLED_INTERVAL } else { CHECK_INTERVAL }) => {}
            change = wait_for_change(&mut changes, |change| !change.managers.is_empty()) => {
                if change.is_none() { return }
            }
        }
    }
}

/// Corrects a new leader's own address: the manager may have restarted at another address and been elected before anybody
/// recorded that address.
pub async fn correct_own_address(group: Group, listen: SocketAddr) {
    let (mut backoff, mut has_warned) = (BACKOFF, false);
    loop {
        match own_address::check_own_address(&group, listen).await {
            AddressCheck::Recorded => return,
            AddressCheck::Moved(address) => record(&group, address).await,
            AddressCheck::Unreachable if !std::mem::replace(&mut has_warned, true) => warn!(
                "this manager leads, but the others reach it neither at its recorded address nor at its listen address: \
                 set its address with `goatctl manager set-address`"
            ),
            AddressCheck::Unreachable | AddressCheck::NoReply => {}
        }
        backoff.wait().await;
    }
}

async fn record(group: &Group, address: String) {
    let action = Action::SetManagerAddress { id: group.id(), address: address.clone() };
    let error = match group.propose_locally(action).await.map(|applied| applied.outcome) {
        Ok(Outcome::Done(_)) => return info!(address, "recorded this manager's new address"),
        Ok(Outcome::Refused(refusal)) => refusal.to_string(),
        Err(error) => error.to_string(),
    };
    warn!(address, error, "cannot record this manager's new address, trying again");
}
