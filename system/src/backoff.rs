//! Delays between the attempts of an operation.

use std::time::Duration;

/// Exponential backoff with jitter. A constant of this type is a retry policy, and each use of the constant starts again.
#[derive(Debug, Clone)]
pub struct Backoff {
    next_ms: u64,
    max_ms: u64,
}

impl Backoff {
    /// The limit of a delay starts at `first_ms` and doubles up to `max_ms`.
    pub const fn new(first_ms: u64, max_ms: u64) -> Self {
        Self { next_ms: first_ms, max_ms }
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = jittered(self.next_ms);
        self.next_ms = self.next_ms.saturating_mul(2).min(self.max_ms);
        delay
    }

    /// Waits until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }
}

/// Returns a delay between half the limit and the limit, so that peers that failed together do not retry together.
pub fn jittered(limit_ms: u64) -> Duration {
    Duration::from_millis(rand::random_range(limit_ms / 2..=limit_ms))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn delays_double_up_to_their_maximum() {
        let mut backoff = Backoff::new(100, 1_000);
        for limit_ms in [100, 200, 400, 800].into_iter().chain([1_000; 100]) {
            let delay_ms = backoff.next_delay().as_millis();
            assert!((limit_ms / 2..=limit_ms).contains(&delay_ms), "{delay_ms} ms with a limit of {limit_ms} ms");
        }
    }

    #[test]
    fn peers_get_different_delays() {
        let delays: BTreeSet<_> = (0..100).map(|_| Backoff::new(1_000, 1_000).next_delay()).collect();
        assert!(delays.len() > 10, "{delays:?}");
    }
}
