//! Writes a worker's inventory to the log: only the newest one, and only one entry per node in a few seconds.

use std::sync::Arc;
use std::time::Duration;

use goat_core::codec::SECOND_RELEASE_FORMAT;
use goat_core::model::Inventory;
use goat_core::state::command::Action;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Session;
use crate::leader::dispatcher::limits;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};

/// Time between two entries of one node: free disk space and images change all the time.
const UPDATE_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two entries if the later one affects which tasks the node can run.
const URGENT_UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// The newest inventory of a session.
#[derive(Debug)]
pub(super) struct LatestInventory {
    latest: watch::Sender<Arc<Inventory>>,
}

impl LatestInventory {
    /// Starts with the inventory of the hello.
    pub(super) fn new(first: Inventory) -> Self {
        Self { latest: watch::Sender::new(first.into()) }
    }

    /// Replaces the inventory, except the agent's address, which is checked only when a session begins.
    pub(super) fn set(&self, inventory: Inventory) {
        let agent_address = self.latest.borrow().agent_address.clone();
        self.latest.send_replace(Inventory { agent_address, ..inventory }.into());
    }

    pub(super) fn set_free_disk(&self, bytes: u64) {
        self.latest.send_modify(|latest| Arc::make_mut(latest).disk_free_bytes = bytes);
    }
}

/// Whether a change must not wait: conditions, drivers, capacity, or an image whose volumes a deploy has to warn of.
fn is_urgent(proposed: &Inventory, latest: &Inventory) -> bool {
    proposed.conditions != latest.conditions
        || proposed.drivers != latest.drivers
        || proposed.total != latest.total
        || proposed.max_tasks != latest.max_tasks
        || latest.images.iter().any(|image| !image.volumes.is_empty() && !proposed.images.contains(image))
}

/// Proposes the worker's inventory whenever it differs from the `recorded` one.
pub(super) async fn update_inventory(session: &Session<'_>, recorded: Inventory) -> UntilEnd {
    let mut latest = session.inventory.latest.subscribe();
    let (mut proposed, mut last) = (Arc::new(recorded), None::<Instant>);
    loop {
        let current = latest.borrow_and_update().clone();
        if current == proposed {
            // Keeps one copy.
            proposed = current;
            latest.changed().await.map_err(|_| SessionEnd::closed())?;
            continue;
        }
        // Another inventory may arrive during the pause and be urgent.
        while let Some(last) = last {
            let pause = if is_urgent(&proposed, &latest.borrow()) { URGENT_UPDATE_INTERVAL } else { UPDATE_INTERVAL };
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(last + pause) => break,
                _ = latest.changed() => {}
            }
        }
        let inventory = latest.borrow_and_update().clone();
        let (node, format) = (session.entry.node, session.active.group.view().directory().format());
        let update = match format >= SECOND_RELEASE_FORMAT && inventory.differs_only_in_free_disk(&proposed) {
            true => Action::UpdateFreeDisk { node, bytes: inventory.disk_free_bytes },
            false => Action::UpdateInventory { node, inventory: limits::in_format((*inventory).clone(), format) },
        };
        Box::pin(session.active.propose_until_decided(node, update)).await?;
        (proposed, last) = (inventory, Some(Instant::now()));
    }
}
