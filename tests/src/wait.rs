//! The wait of all tests with real processes: it polls a condition, with a deadline.
//!
//! A poll often starts a program, so the pauses grow. Each is a tenth of the time that has passed: a short wait still ends promptly,
//! and a long one leaves the processor to the cluster.

use std::time::{Duration, Instant};

pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Returns the pause after a poll in vain.
pub(crate) fn pause_after(waited: Duration) -> Duration {
    (waited / 10).clamp(MIN_PAUSE, MAX_PAUSE)
}

#[track_caller]
fn next_pause(condition: &str, began: Instant) -> Duration {
    let waited = began.elapsed();
    assert!(waited < WAIT_TIMEOUT, "not within {} s: {condition}", WAIT_TIMEOUT.as_secs());
    pause_after(waited)
}

/// Calls `check` until it returns a value; fails after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait_for<T>(condition: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        std::thread::sleep(next_pause(condition, began));
    }
}

/// Waits until `holds` returns `true`; fails after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn until(condition: &str, mut holds: impl FnMut() -> bool) {
    wait_for(condition, || holds().then_some(()));
}

/// Like [`wait_for`], in an asynchronous test. The time limit also ends a check that hangs.
pub async fn eventually<T>(condition: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Ok(Some(value)) = tokio::time::timeout_at((began + WAIT_TIMEOUT).into(), check()).await {
            return value;
        }
        tokio::time::sleep(next_pause(condition, began)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_with_the_wait_up_to_half_a_second() {
        let pauses_ms = [0, 1_000, 50_000].map(|waited_ms| pause_after(Duration::from_millis(waited_ms)).as_millis());
        assert_eq!(pauses_ms, [10, 100, 500]);
    }
}
