//! Starts scheduled backups, and gives up transfers whose nodes stay away. `goat_core::volumes::transfers` decides.

use std::time::Duration;

use goat_core::model::TransferId;
use goat_core::state::command::Action;
use goat_core::volumes::transfers::plan_timed;
use tracing::warn;

use crate::raft::Group;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is cancelled.
pub(super) async fn run(group: Group) {
    loop {
        let change = plan_timed(&group.view().read(), group.view().now_ms(), TransferId::from_bits(rand::random()));
        if let Some(change) = change {
            match group.propose_locally(Action::ChangeTransfers(change)).await {
                Ok(_) => continue,
                Err(error) => warn!(%error, "cannot start or end a transfer, retrying"),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
