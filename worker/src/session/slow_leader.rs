//! Looks for a newer leader while the session with a slow one stays open.
//!
//! A leader that answers pings and grants nothing is either slow or cut off from the other managers, and the worker cannot
//! know which. A new session with a slow leader would take longer than the late grant. So the worker waits for both: the
//! grant, and the welcome of a newer leader.
//!
//! ```text
//! Timely ── only pongs for the silence limit ──► Slow ── a newer leader, or no pong ──► Ended
//!    ▲────────────── any other message ───────────┘
//! ```

use std::time::Duration;

use tokio::sync::watch;
use tracing::info;

use super::connect::{ConnectError, Dialer};
use super::{OpenSession, SessionDeps, spread_reconnects};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Phase {
    #[default]
    Timely,
    Slow,
    Ended,
}

/// The phase of one session, which the session and the search share.
#[derive(Debug, Default)]
pub(super) struct SharedPhase(watch::Sender<Phase>);

impl SharedPhase {
    /// Has no effect after [`Phase::Ended`].
    pub(super) fn set(&self, next: Phase) {
        self.0.send_if_modified(|phase| *phase != Phase::Ended && std::mem::replace(phase, next) != next);
    }

    pub(super) async fn wait_for(&self, wanted: &[Phase]) -> Phase {
        let mut phases = self.0.subscribe();
        *phases.wait_for(|phase| wanted.contains(phase)).await.expect("the sender is borrowed")
    }
}

/// Searches whenever the session with `address` is slow, and ends that session when it has a result. Returns `None` if the
/// session ends between searches. A search outlasts the session, since a leader may already be registering this worker.
pub(super) async fn find_newer(
    dialer: &mut Dialer,
    address: &str,
    heartbeat_interval: Duration,
    phase: &SharedPhase,
    deps: &SessionDeps,
) -> Option<Result<OpenSession, ConnectError>> {
    while phase.wait_for(&[Phase::Slow, Phase::Ended]).await == Phase::Slow {
        info!(address, "the leader's grant is late: looking for a newer leader meanwhile");
        dialer.mark_lost(address);
        let search = async {
            spread_reconnects(&deps.lease, heartbeat_interval).await;
            dialer.connect(deps).await
        };
        tokio::select! {
            biased;
            found = search => {
                phase.set(Phase::Ended);
                return Some(found);
            }
            _ = phase.wait_for(&[Phase::Timely]) => {}
        }
        dialer.mark_reachable(address);
    }
    None
}
