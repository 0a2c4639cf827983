//! The cluster's clock, whose time each command carries.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_system::clock::{boot_ms, now_ms};

/// Returns a warning if the cluster's clock is ahead of this manager's wall clock.
pub fn warning(cluster_ms: u64, wall_ms: u64) -> Option<String> {
    /// Clocks of managers may differ by this much without consequences.
    const TOLERANCE_MS: u64 = 60_000;
    let ahead_ms = cluster_ms.saturating_sub(wall_ms);
    (ahead_ms > TOLERANCE_MS).then(|| {
        let ahead = humantime::format_duration(Duration::from_secs(ahead_ms / 1_000));
        format!(
            "the cluster's clock is {ahead} ahead of this manager's, since the clock of a manager was or is wrong: recorded \
             times are that much too late. Check the clocks of all managers; the cluster's clock then slows down until it is right"
        )
    })
}

/// The replicated clock between two commands.
///
/// Each command advances the clock of the state to the command's time, but never sets it back. After a leader whose
/// wall clock was fast, the state's clock is ahead of all wall clocks. Commands with a wall clock's time would then
/// leave it unchanged for as long, and all waits and deadlines in the state would stop. Therefore commands carry the
/// time of this clock, which continues from the state's clock.
///
/// While it is ahead of the wall clock, it is 1 % slower than the monotonic clock. A lead of two hours ends after eight
/// days.
#[derive(Debug, Default)]
pub struct ReplicatedClock {
    /// The difference between the replicated clock and [`slowed`] monotonic time. It only grows.
    offset_ms: AtomicU64,
}

/// Monotonic time at 99 % of its rate.
const fn slowed(boot_ms: u64) -> u64 {
    boot_ms - boot_ms / 100
}

impl ReplicatedClock {
    /// Records the state's clock after a command.
    pub fn observe(&self, clock_ms: u64) {
        self.observe_at(clock_ms, boot_ms());
    }

    /// The present replicated time (Unix ms): the wall clock, or the continued clock of the state if that is ahead.
    pub fn now_ms(&self) -> u64 {
        self.time_at(now_ms(), boot_ms())
    }

    fn observe_at(&self, clock_ms: u64, boot_ms: u64) {
        self.offset_ms.fetch_max(clock_ms.saturating_sub(slowed(boot_ms)), Ordering::Relaxed);
    }

    fn time_at(&self, wall_ms: u64, boot_ms: u64) -> u64 {
        wall_ms.max(slowed(boot_ms) + self.offset_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_cluster_clock_that_is_ahead_is_reported() {
        assert_eq!(warning(STARTED_MS + 60_000, STARTED_MS), None);
        assert_eq!(warning(STARTED_MS, STARTED_MS + HOUR_MS), None);
        let text = warning(STARTED_MS + 2 * HOUR_MS, STARTED_MS).expect("it is ahead");
        assert!(text.starts_with("the cluster's clock is 2h ahead of this manager's"), "{text}");
    }

    /// The wall clock when the machine was started.
    const STARTED_MS: u64 = 1_700_000_000_000;

    /// The present replicated time after `boot_ms` on a manager with a correct wall clock.
    fn time_at(clock: &ReplicatedClock, boot_ms: u64) -> u64 {
        clock.time_at(STARTED_MS + boot_ms, boot_ms)
    }

    #[test]
    fn a_clock_that_is_ahead_continues_until_the_wall_clock_has_caught_up() {
        let clock = ReplicatedClock::default();
        clock.observe_at(STARTED_MS + HOUR_MS + 2 * HOUR_MS, HOUR_MS);
        let corrected_at = time_at(&clock, HOUR_MS);
        assert_eq!(corrected_at, STARTED_MS + 3 * HOUR_MS);
        let ten_minutes = time_at(&clock, HOUR_MS + 600_000) - corrected_at;
        assert_eq!(ten_minutes, 594_000);
        assert_eq!(time_at(&clock, 250 * HOUR_MS), STARTED_MS + 250 * HOUR_MS);
    }

    #[test]
    fn commands_in_quick_succession_do_not_delay_the_clock() {
        let clock = ReplicatedClock::default();
        clock.observe_at(STARTED_MS + 2 * HOUR_MS, 0);
        // Each command is applied 300 ms after it got its time, and the next one follows immediately.
        for number in 0..100 {
            let proposed = time_at(&clock, number * 300);
            clock.observe_at(proposed, (number + 1) * 300);
        }
        assert_eq!(time_at(&clock, 30_000), STARTED_MS + 2 * HOUR_MS + 29_700);
    }
}
