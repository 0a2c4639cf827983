//! Limits how often all sessions together do something. While a session waits for its turn, its changes accumulate, so the
//! messages of a busy cluster become larger instead of more. A quiet cluster does not wait.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Time between two turns.
const INTERVAL: Duration = Duration::from_micros(2_500);
/// The 1,000 turns of this time can be taken at once.
const BURST: Duration = Duration::from_millis(2_500);

/// The time at which all turns that were given out would have been taken without a burst.
#[derive(Debug, Default)]
pub(crate) struct Pacer(Mutex<Option<Instant>>);

impl Pacer {
    /// Waits for a turn. Callers get their turns in the order of their calls.
    pub(crate) async fn wait(&self) {
        let now = Instant::now();
        let turn = {
            let mut last = self.0.lock();
            let turn = last.map_or(now, |last| last.max(now)) + INTERVAL;
            *last.insert(turn)
        };
        if turn > now + BURST {
            sleep_until(turn - BURST).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    async fn time_for(pacer: &Pacer, turns: u32) -> Duration {
        let began = Instant::now();
        join_all((0..turns).map(|_| pacer.wait())).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn turns_beyond_a_burst_wait() {
        let pacer = Pacer::default();
        assert_eq!(time_for(&pacer, 1_000).await, Duration::ZERO);
        assert_eq!(time_for(&pacer, 3_000).await, 3_000 * INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_pause_allows_only_one_burst() {
        let pacer = Pacer::default();
        pacer.wait().await;
        tokio::time::advance(100 * BURST).await;
        assert_eq!(time_for(&pacer, 1_500).await, 500 * INTERVAL);
    }
}
