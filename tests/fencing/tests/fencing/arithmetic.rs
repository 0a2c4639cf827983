//! The times of `goat_core::lease` in ticks of real time. They are computed by the crate's own lease types, not copied.
//!
//! A clock advances by a whole number of ms per tick, between 1 - rho and 1 + rho times the true rate. With rho = 1/4
//! the three rates are whole numbers, and a few ticks are enough to show the effect of drift:
//!
//! ```text
//! ticks               0    1    2    3    4
//! slowest worker      sent           expired   the lease of 9 ms ends after 3 ticks of 3 ms
//!                                    │ K   │   and remaining tasks are killed one tick later
//! fastest leader      granted             down: it waits 20 ms, which are 4 ticks of 5 ms
//! ```
//! There is no margin between the two: the check must detect a wait that is one tick shorter.

use goat_core::lease::{LeaderLeases, LeasePolicy, WorkerLease};
use goat_core::model::{NodeId, NodeState};

pub const SLOW: u8 = 3;
pub const TRUE: u8 = 4;
pub const FAST: u8 = 5;
/// `K` in ticks.
pub const KILL_TICKS: u64 = 1;
/// Number of ticks of the slowest clock for which evidence is valid, and for which a grant is fresh. Heartbeats are
/// sent every tick, so a grant stays fresh between two of them.
pub const EVIDENCE_TICKS: u8 = 1;
pub const FRESH_TICKS: u8 = 2;
const DISCONNECTED_AFTER_MS: u64 = 6;

pub fn policy() -> LeasePolicy {
    let policy = LeasePolicy {
        heartbeat_ms: 3,
        lease_ttl_ms: 9,
        kill_ms: KILL_TICKS * u64::from(TRUE),
        rate_error_ppm: 250_000,
        disconnected_after_ms: DISCONNECTED_AFTER_MS,
        down_after_ms: 9,
        ..LeasePolicy::default()
    };
    assert_eq!(policy.validate(), Ok(()));
    assert_eq!((u64::from(SLOW), u64::from(FAST)), (drifted(-1, &policy), drifted(1, &policy)));
    policy
}

fn drifted(sign: i64, policy: &LeasePolicy) -> u64 {
    let tick_ms = i64::from(TRUE) * 1_000_000;
    ((tick_ms + sign * i64::from(TRUE) * policy.rate_error_ppm as i64) / 1_000_000) as u64
}

/// Whether a lease whose heartbeat was sent `ticks` ago has expired by a clock with this rate.
pub fn is_expired(policy: &LeasePolicy, ticks: u8, pace: u8) -> bool {
    let lease = WorkerLease { sent_ms: 0, ttl_ms: policy.lease_ttl_ms };
    lease.is_expired(u64::from(ticks) * u64::from(pace))
}

/// Returns the age of a lease after a heartbeat with age `heartbeat_age` was granted.
pub fn renewed(age: u8, heartbeat_age: u8) -> u8 {
    let mut lease = WorkerLease { sent_ms: u64::from(u8::MAX - age), ttl_ms: 0 };
    lease.renew(WorkerLease { sent_ms: u64::from(u8::MAX - heartbeat_age), ..lease });
    u8::MAX - u8::try_from(lease.sent_ms).expect("the age is a u8")
}

/// Whether a leader with this clock rate marks a node as down `ticks` after its last grant or the leader's election,
/// while another node responds.
pub fn is_down(policy: &LeasePolicy, ticks: u8, pace: u8) -> bool {
    let (node, responsive) = (NodeId::from_bits(1), NodeId::from_bits(2));
    let now_ms = u64::from(ticks) * u64::from(pace);
    let mut leases = LeaderLeases::new(*policy, 0, [node, responsive].map(|node| (node, NodeState::Ready)));
    (0..=now_ms).for_each(|at_ms| leases.record_grant(responsive, at_ms));
    leases.state_changes(now_ms, |_| true).contains(&(node, NodeState::Down))
}

/// Whether a leader with this clock rate considers a node silent `ticks` after its last grant.
pub fn is_silent(ticks: u8, pace: u8) -> bool {
    u64::from(ticks) * u64::from(pace) >= DISCONNECTED_AFTER_MS
}

/// Returns the first tick for which `holds` returns `true`.
pub fn first_tick(holds: impl Fn(u8) -> bool) -> u8 {
    (0..=u8::MAX).find(|ticks| holds(*ticks)).expect("the condition holds at some tick")
}
