//! Finds out when a relayed session can give way to a direct one. A relay adds its delay to each grant, and ends the
//! session when it fails.

use std::time::Duration;

use goat_system::backoff::Backoff;
use tokio::time::Instant;

use super::SessionDeps;

const PROBE_INTERVAL_MS: u64 = 2_000;
/// The longest wait of a relayed session before its first probe.
const MAX_FIRST_WAIT_MS: u64 = 300_000;
const FIRST_WAITS: Backoff = Backoff::new(PROBE_INTERVAL_MS, MAX_FIRST_WAIT_MS);
/// A worker that is relayed again this soon has found a route that carries a probe, but no session.
const TRIAL: Duration = Duration::from_secs(5);
/// The longest time for a probe, and for a grant. Between two sessions the lease is not renewed, so a worker leaves a
/// relay only if the next session will be open quickly.
pub(super) const QUICK: Duration = Duration::from_millis(300);

/// Lets each attempt to leave a relay wait longer than a failed one before it.
#[derive(Debug)]
pub(super) struct Attempts {
    first_waits: Backoff,
    latest: Option<Instant>,
}

/// The route from this worker to the leader of a relayed session.
#[derive(Debug)]
pub(super) struct DirectRoute {
    pub leader: String,
    next_wait: Duration,
}

impl Attempts {
    pub(super) const fn new() -> Self {
        Self { first_waits: FIRST_WAITS, latest: None }
    }

    /// Records that this worker leaves a relay.
    pub(super) const fn record(&mut self, now: Instant) {
        self.latest = Some(now);
    }

    /// Returns the route to probe for a session that begins `now`.
    pub(super) fn route_to(&mut self, leader: String, lease_scale: u32, now: Instant) -> DirectRoute {
        if self.latest.take().is_none_or(|at| now - at > TRIAL * lease_scale) {
            self.first_waits = FIRST_WAITS;
        }
        DirectRoute { leader, next_wait: self.first_waits.next_delay() }
    }
}

impl DirectRoute {
    /// Waits until the leader completes a handshake in time.
    pub(super) async fn wait_until_open(&mut self, deps: &SessionDeps) {
        loop {
            tokio::time::sleep(self.next_wait * deps.lease.scale()).await;
            self.next_wait = Duration::from_millis(PROBE_INTERVAL_MS);
            if let Ok(Ok(_)) = tokio::time::timeout(QUICK, deps.connector.open_for_session(&self.leader)).await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_that_carries_no_session_is_tried_ever_more_rarely_until_it_does() {
        let mut attempts = Attempts::new();
        let now = Instant::now();
        let mut wait_s_after = |direct_for: Duration| {
            attempts.record(now);
            attempts.route_to("m1".into(), 1, now + direct_for).next_wait.as_secs()
        };
        for limit_s in [2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            let wait_s = wait_s_after(Duration::from_secs(1));
            assert!((limit_s / 2..=limit_s).contains(&wait_s), "{wait_s} s with a limit of {limit_s} s");
        }
        assert!(wait_s_after(Duration::from_secs(6)) <= 2);
    }
}
