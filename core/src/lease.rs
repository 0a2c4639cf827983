//! Leases: how long a worker may run its leased tasks, and when managers may reassign them.
//!
//! A worker's lease lasts `L_w` ms from the moment it *sent* the heartbeat that the leader granted, by a clock that
//! includes suspend. The leader waits `L_m >= (1+rho) * (L_w/(1-rho) + K)` from the moment it *granted* the last
//! heartbeat:
//!
//! ```text
//! worker   sent ──────────── L_w by its clock ───────────► stops leased tasks, within K
//! leader        └► granted ───────────── L_m by its clock ──────────────────► down: slots are reassigned
//! ```
//! A heartbeat is sent before it is granted. So the leader's wait ends after the worker has stopped its tasks, whatever
//! the network delays are, provided that
//! - the rate error of each clock is at most rho,
//! - the worker, its watchdog or the end of its machine stops leased tasks within K after the lease has expired,
//! - a heartbeat is granted only after a quorum has confirmed the leader *after* the heartbeat arrived,
//! - a new leader waits a full `L_m` for every node before it marks the node as down.
//!
//! Gray and Cheriton, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File Cache Consistency" (1989).
//! Nodes without leased tasks need no fencing. They are down after `down_after_ms`, which is shorter. The unleased tasks of
//! other nodes are given up at the same time.
//!
//! Four conditions delay marking a silent node as down although its time has expired:
//! 1. A peer reaches the node. Then the fault is between the node and the leader, and moving its tasks would do harm.
//! 2. At least half of all nodes are silent at once. The leader then suspects its own network and marks nodes as down
//!    one after the other.
//! 3. No other node responds. Then there is nowhere to move tasks, and an isolated worker may still have its lease
//!    extended by peers that see a manager ([`crate::isolation`]). The waiting time therefore restarts when the leader
//!    first grants a heartbeat of another node.
//! 4. The cluster has a lease scale above 1, the node has not reached this leader yet, and other nodes are still reconnecting.

mod leader;
pub mod proposals;
pub mod scale;
pub mod tracker;

use crate::model::validate::Invalid;

pub use leader::LeaderLeases;

/// Time that a running agent gives tasks to exit after their lease has expired.
pub const STOP_GRACE_MS: u64 = 500;
/// Time after the lease's expiry at which the watchdog kills remaining tasks: later than the agent, well within
/// [`LeasePolicy::kill_ms`].
pub const WATCHDOG_AFTER_MS: u64 = 800;
/// Nodes that went down within this time count as part of a mass failure.
pub const MASS_FAILURE_WINDOW_MS: u64 = 60_000;

/// The lease timing, which is the same for the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeasePolicy {
    /// Interval of a worker's heartbeats.
    pub heartbeat_ms: u64,
    /// `L_w`: the duration of a grant by the worker's clock.
    pub lease_ttl_ms: u64,
    /// `K`: maximum time from the lease's expiry until the last leased task has stopped.
    pub kill_ms: u64,
    /// `rho`: maximum rate error of a clock, in millionths.
    pub rate_error_ppm: u64,
    /// A node without heartbeats for this long is `disconnected`: no new task is placed on it.
    pub disconnected_after_ms: u64,
    /// A node without heartbeats for this long is `down` if it has no leased tasks.
    pub down_after_ms: u64,
    /// Additional wait before a node is marked as down while peers reach it.
    pub peer_contact_extension_ms: u64,
    /// The same for a node with leased tasks. It is short because those tasks have already stopped, and waiting does
    /// not bring them back.
    pub leased_extension_ms: u64,
    /// During a mass failure, one in a hundred nodes, but at least one, is marked as down in this time.
    pub mass_failure_interval_ms: u64,
    /// The factor by which [`Self::scaled`] has multiplied the configured times.
    pub scale: u64,
}

impl Default for LeasePolicy {
    fn default() -> Self {
        Self {
            heartbeat_ms: 500,
            lease_ttl_ms: 2_500,
            kill_ms: 1_500,
            rate_error_ppm: 1_000,
            disconnected_after_ms: 1_500,
            down_after_ms: 2_500,
            peer_contact_extension_ms: 15_000,
            leased_extension_ms: 2_000,
            mass_failure_interval_ms: 5_000,
            scale: 1,
        }
    }
}

impl LeasePolicy {
    /// Returns `L_m`, rounded up.
    pub const fn manager_wait_ms(&self) -> u64 {
        self.manager_wait_for_ms(self.lease_ttl_ms)
    }

    /// Returns `L_m` for a grant of `lease_ttl_ms` instead of the policy's.
    pub const fn manager_wait_for_ms(&self, lease_ttl_ms: u64) -> u64 {
        const MILLION: u128 = 1_000_000;
        // `validate` limits the rate error to less than one half.
        let error = if self.rate_error_ppm < 500_000 { self.rate_error_ppm as u128 } else { 500_000 };
        let worker_at_most = (lease_ttl_ms as u128 * MILLION).div_ceil(MILLION - error);
        let wait_ms = ((worker_at_most + self.kill_ms as u128) * (MILLION + error)).div_ceil(MILLION);
        if wait_ms > u64::MAX as u128 { u64::MAX } else { wait_ms as u64 }
    }

    /// Checks that the times are consistent.
    pub fn validate(&self) -> Result<(), Invalid> {
        let invalid = |field, problem: String| Err(Invalid { field, problem });
        if self.heartbeat_ms == 0 || self.lease_ttl_ms < self.heartbeat_ms.saturating_mul(3) {
            return invalid(
                "lease_ttl_ms",
                format!("{} ms must be at least three heartbeats of {} ms", self.lease_ttl_ms, self.heartbeat_ms),
            );
        }
        if self.lease_ttl_ms < self.kill_ms {
            return invalid(
                "lease_ttl_ms",
                format!(
                    "{} ms must not be shorter than the time for killing tasks ({} ms)",
                    self.lease_ttl_ms, self.kill_ms
                ),
            );
        }
        if self.rate_error_ppm >= 500_000 || self.lease_ttl_ms > 3_600_000 || self.kill_ms > 3_600_000 {
            return invalid("lease_ttl_ms", "leases are limited to one hour and rate errors to a half".into());
        }
        if self.disconnected_after_ms < self.heartbeat_ms.saturating_mul(2)
            || self.down_after_ms < self.disconnected_after_ms
        {
            return invalid(
                "down_after_ms",
                "disconnected_after_ms must be at least two heartbeats, and down_after_ms not shorter".into(),
            );
        }
        Ok(())
    }
}

/// A lease from the worker's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkerLease {
    /// When the last granted heartbeat was sent (ms, CLOCK_BOOTTIME).
    pub sent_ms: u64,
    pub ttl_ms: u64,
}

impl WorkerLease {
    /// Replaces the lease with the grant for a newer heartbeat. Returns `false` for a late or repeated grant, which changes nothing.
    pub const fn renew(&mut self, grant: Self) -> bool {
        let is_newer = grant.sent_ms > self.sent_ms;
        if is_newer {
            *self = grant;
        }
        is_newer
    }

    /// Returns when the lease expires.
    pub const fn deadline_ms(&self) -> u64 {
        self.sent_ms.saturating_add(self.ttl_ms)
    }

    /// Whether the lease has expired, so that leased tasks have to stop.
    pub const fn is_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.deadline_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_waits_longer_than_any_worker_with_a_clock_within_the_bound() {
        for rate_error_ppm in [0, 1, 1_000, 50_000] {
            let policy = LeasePolicy { rate_error_ppm, ..LeasePolicy::default() };
            let error = rate_error_ppm as f64 / 1e6;
            // Maximum real time until a slow worker has stopped, and minimum real time that a fast leader waits.
            let worker_ms = policy.lease_ttl_ms as f64 / (1.0 - error) + policy.kill_ms as f64;
            let leader_ms = policy.manager_wait_ms() as f64 / (1.0 + error);
            assert!(leader_ms >= worker_ms, "{rate_error_ppm}: {leader_ms} < {worker_ms}");
        }
    }

    #[test]
    fn a_late_grant_does_not_shorten_the_workers_lease() {
        let mut lease = WorkerLease { sent_ms: 0, ttl_ms: 3_000 };
        assert!(lease.renew(WorkerLease { sent_ms: 2_000, ..lease }));
        assert!(!lease.renew(WorkerLease { sent_ms: 500, ..lease }));
        assert!(!lease.is_expired(4_999));
        assert!(lease.is_expired(5_000));
    }

    #[test]
    fn a_lease_shorter_than_the_kill_time_is_refused() {
        let policy = LeasePolicy { kill_ms: 4_000, ..LeasePolicy::default() };
        assert_eq!(
            policy.validate().expect_err("wrong").to_string(),
            "lease_ttl_ms: 2500 ms must not be shorter than the time for killing tasks (4000 ms)"
        );
    }
}
