//! Proposes a command of the next format as soon as the cluster allows it. Only in managers that act as a later version.

use std::time::Duration;

use goat_core::state::command::Action;
use tracing::{info, warn};

use crate::raft::Group;
use crate::raft::proposer::Error;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(group: Group) {
    let mut is_logged = false;
    loop {
        let action = Action::ProbeFormat { text: "a command of the next version".into() };
        match group.propose_locally(action).await {
            Ok(applied) if !is_logged => {
                info!(raft_index = applied.index, "wrote a command of the next format");
                is_logged = true;
            }
            // Refused until the cluster is upgraded.
            Ok(_) | Err(Error::Format { .. } | Error::NotLeader) => {}
            Err(error) => warn!(%error, "cannot write a command of the next format"),
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}
