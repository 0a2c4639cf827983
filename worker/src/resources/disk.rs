//! Determines whether the disk is under pressure. Free space is measured, but a task that failed because the disk was
//! full takes precedence.
//!
//! ```text
//! clear -- free < below, or a task failed because the disk was full --> under pressure
//! clear <-- free >= 1.5 * below, and after a failure: space was freed or a minute has passed -- under pressure
//! ```
//! The gap prevents the state from changing with every file when the free space is near the threshold. A failure only
//! proves that there is no space for one image, which may be large, so its effect is limited in time.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;

/// Default threshold in percent of the file system.
const DEFAULT_PERCENT: u64 = 5;
/// Maximum of the default threshold.
const DEFAULT_MAX_BYTES: u64 = 1 << 30;
/// Threshold of free inodes in percent of all inodes.
const INODES_PERCENT: u64 = 1;
const FAILURE_HOLD: Duration = Duration::from_secs(60);

/// Space and inodes of a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Zero if the file system does not count inodes.
    pub total_inodes: u64,
    pub free_inodes: u64,
}

impl DiskSpace {
    /// Measures the file system that contains `path`.
    pub fn measure(path: &Path) -> Option<Self> {
        let stat = statvfs(path).ok()?;
        let block_bytes = stat.fragment_size();
        Some(Self {
            total_bytes: stat.blocks() * block_bytes,
            free_bytes: stat.blocks_available() * block_bytes,
            total_inodes: stat.files(),
            free_inodes: stat.files_available(),
        })
    }
}

/// A task failed because the disk was full.
#[derive(Debug, Clone, Copy)]
struct Failure {
    at: Instant,
    /// Free space right after the failure.
    free_bytes: u64,
}

/// Tracks the disk pressure.
#[derive(Debug, Default)]
pub struct DiskMonitor {
    /// `None` uses the default, which depends on the size of the file system.
    below_bytes: Option<u64>,
    is_under_pressure: bool,
    failures_seen: u64,
    failure: Option<Failure>,
}

impl DiskMonitor {
    /// `below_bytes` is the threshold of free space. With zero, only failures cause pressure.
    pub fn new(below_bytes: Option<u64>) -> Self {
        Self { below_bytes, ..Self::default() }
    }

    /// The last result of [`Self::observe`].
    pub const fn is_under_pressure(&self) -> bool {
        self.is_under_pressure
    }

    /// Returns whether there is pressure. `failures` is the total number of tasks that have failed because the disk was
    /// full.
    pub fn observe(&mut self, space: &DiskSpace, failures: u64, now: Instant) -> bool {
        if std::mem::replace(&mut self.failures_seen, failures) != failures {
            self.failure = Some(Failure { at: now, free_bytes: space.free_bytes });
        }
        let below = self.below_bytes.unwrap_or((space.total_bytes / 100 * DEFAULT_PERCENT).min(DEFAULT_MAX_BYTES));
        let inodes_below = if below == 0 { 0 } else { space.total_inodes / 100 * INODES_PERCENT };
        let has_less_than = |halves: u64| {
            space.free_bytes < below.saturating_mul(halves) / 2 || space.free_inodes < inodes_below * halves / 2
        };
        let is_over = |failure: &Failure| {
            let was_made = space.free_bytes >= failure.free_bytes.saturating_add(below.max(1));
            was_made || now.saturating_duration_since(failure.at) >= FAILURE_HOLD
        };
        let is_short = has_less_than(if self.is_under_pressure { 3 } else { 2 });
        self.failure = self.failure.filter(|failure| !is_over(failure));
        self.is_under_pressure = is_short || self.failure.is_some();
        self.is_under_pressure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn space(free_mib: u64) -> DiskSpace {
        DiskSpace { total_bytes: 1_000 * MIB, free_bytes: free_mib * MIB, total_inodes: 1_000, free_inodes: 900 }
    }

    #[test]
    fn pressure_comes_at_the_threshold_and_goes_at_half_as_much_again() {
        let mut monitor = DiskMonitor::new(Some(100 * MIB));
        let now = Instant::now();
        let readings: Vec<bool> =
            [150, 100, 99, 100, 149, 150, 100].iter().map(|free| monitor.observe(&space(*free), 0, now)).collect();
        assert_eq!(readings, [false, false, true, true, true, false, false]);
    }

    #[test]
    fn the_default_is_a_share_of_the_disk_up_to_a_limit_and_zero_is_none() {
        let now = Instant::now();
        let pressed = |below, space: DiskSpace| DiskMonitor::new(below).observe(&space, 0, now);
        assert!(pressed(None, space(49)) && !pressed(None, space(50)));
        let large = |free_bytes| DiskSpace { total_bytes: 1 << 40, free_bytes, ..space(0) };
        assert!(pressed(None, large((1 << 30) - 1)) && !pressed(None, large(1 << 30)));
        assert!(!pressed(Some(0), space(0)));
        assert!(pressed(None, DiskSpace { free_inodes: 9, ..space(500) }));
        assert!(!pressed(None, DiskSpace { free_inodes: 0, total_inodes: 0, ..space(500) }));
    }

    #[test]
    fn a_failure_counts_until_space_was_freed_or_for_a_minute() {
        let (mut monitor, begun) = (DiskMonitor::new(Some(100 * MIB)), Instant::now());
        let after = |s| begun + Duration::from_secs(s);
        assert!(monitor.observe(&space(400), 1, begun));
        assert!(monitor.observe(&space(499), 1, after(59)));
        assert!(!monitor.observe(&space(500), 1, after(59)), "space was freed");
        assert!(monitor.observe(&space(400), 2, after(100)), "another failure");
        assert!(!monitor.observe(&space(400), 2, after(160)), "a minute has passed");
        assert!(monitor.observe(&space(20), 3, after(200)));
        assert!(monitor.observe(&space(20), 3, after(900)), "there is too little space anyway");
    }
}
