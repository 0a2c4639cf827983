//! Deciding when a worker follows the [policy](crate::model::task_lease) of an assignment, and when it confirms it.

use super::plan::LeaseStatus;
use crate::model::OnDisconnect;

/// Whether a task that has begun to start may change from the policy `current` to `assigned` now.
///
/// Assignments arrive before the first grant of a session. A stricter policy waits for that grant, or it would stop the
/// task at once; and it waits for the watchdog, because the leader relies on the confirmation.
pub const fn may_change_policy(
    current: OnDisconnect,
    assigned: OnDisconnect,
    lease: LeaseStatus,
    has_watchdog: bool,
) -> bool {
    !assigned.is_stricter_than(current) || (lease.is_leased && has_watchdog)
}
