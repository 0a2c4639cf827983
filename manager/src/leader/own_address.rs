//! Corrects a new leader's own address: the manager may have restarted at another address and been elected before anybody
//! recorded that address.

use std::net::SocketAddr;

use goat_core::state::command::{Action, Outcome};
use goat_system::backoff::Backoff;
use tracing::{info, warn};

use crate::raft::Group;
use crate::raft::own_address::AddressCheck;

/// Doubles after each attempt.
const BACKOFF: Backoff = Backoff::new(500, 30_000);

/// Ends when another manager reaches this one at its recorded address.
pub async fn run(group: Group, listen: SocketAddr) {
    let (mut backoff, mut has_warned) = (BACKOFF, false);
    loop {
        match group.check_own_address(listen).await {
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
