//! The machine's clocks. Pure code gets times as arguments.

use std::time::{SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// Wall clock time (Unix ms), for display, certificates and files.
pub fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// 0 for a time before 1970.
pub fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// A monotonic clock that includes suspend (CLOCK_BOOTTIME, ms), for leases.
pub fn boot_ms() -> u64 {
    // Only goatctl runs on other systems, and it has no lease.
    #[cfg(not(target_os = "linux"))]
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("POSIX has CLOCK_MONOTONIC");
    #[cfg(target_os = "linux")]
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has CLOCK_BOOTTIME");
    now.tv_sec() as u64 * 1_000 + now.tv_nsec() as u64 / 1_000_000
}

/// Identifies this boot of the machine: process ids and boot times of another boot are meaningless. Empty if the kernel
/// does not tell.
pub fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

/// Converts an RFC 3339 time, as Docker writes it, to Unix ms. `None` if the text is invalid, and for the year 1, which
/// means "never".
pub fn parse_time_ms(text: &str) -> Option<u64> {
    let time = humantime::parse_rfc3339(text).ok()?;
    time.duration_since(UNIX_EPOCH).ok().map(|since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_docker_are_read_and_never_is_none() {
        assert_eq!(parse_time_ms("1970-01-01T00:00:01.5Z"), Some(1_500));
        assert_eq!(parse_time_ms("2026-11-23T19:12:00.123456789Z"), Some(1_795_461_120_123));
        assert_eq!(parse_time_ms("0001-01-01T00:00:00Z"), None);
        assert_eq!(parse_time_ms("yesterday"), None);
    }
}
