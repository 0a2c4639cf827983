//! Tells the containers that a daemon has stopped when it came back from those that have ended later. Their events look alike.

use std::collections::BTreeSet;

use parking_lot::Mutex;

pub(super) struct RestartStops {
    /// When the agent has found the daemon back (Unix ms); `None` if that has stopped no container.
    until_ms: Option<u64>,
    /// The containers that have started since. Their times prove nothing, since the clock is often set back just after a boot.
    started: Mutex<BTreeSet<String>>,
}

impl RestartStops {
    pub(super) fn until(until_ms: Option<u64>) -> Self {
        Self { until_ms, started: Mutex::default() }
    }

    pub(super) fn record_start(&self, container_id: &str) {
        self.started.lock().insert(container_id.to_owned());
    }

    /// Forgets a container that has ended, and returns whether the restart was the cause.
    pub(super) fn take_end(&self, container_id: &str, at_ms: u64) -> bool {
        !self.started.lock().remove(container_id) && self.until_ms.is_some_and(|until_ms| at_ms <= until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_has_started_since_ends_by_itself_although_the_clock_was_set_back() {
        let stops = RestartStops::until(Some(3_600_000));
        stops.record_start("migration");
        assert!(!stops.take_end("migration", 5_000));
        assert!(stops.take_end("earlier", 3_599_000));
        assert!(!stops.take_end("survivor", 3_601_000));
        assert!(!RestartStops::until(None).take_end("earlier", 5_000));
    }
}
