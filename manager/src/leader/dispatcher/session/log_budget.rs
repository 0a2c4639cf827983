//! Limits how fast each worker's data fills the log, which every manager stores. A worker that has used up its budget
//! waits; its heartbeats do not.

use std::collections::HashMap;
use std::time::Duration;

use goat_core::model::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Sustained rate of a node. 5,000 tasks that restart every 10 s, with three reports of 170 bytes each, need this much.
const BYTES_PER_SECOND: u64 = 256 << 10;
/// Bytes that a node may write without a delay: two registrations with a hello of the largest size.
const BURST_BYTES: u64 = 16 << 20;
/// The least that a command costs: the log is synced in whole pages.
const MIN_COMMAND_BYTES: u64 = 4 << 10;

fn duration_of(bytes: u64) -> Duration {
    Duration::from_micros(bytes * 1_000_000 / BYTES_PER_SECOND)
}

/// For each node that has written recently: when its budget will be complete again.
#[derive(Debug, Default)]
pub(crate) struct LogBudgets(Mutex<HashMap<NodeId, Instant>>);

impl LogBudgets {
    /// Takes the size of a command from the node's budget. Waits while the budget is exhausted.
    pub(crate) async fn spend(&self, node: NodeId, bytes: usize) {
        while let Err(available_at) = self.try_spend(node, bytes) {
            tokio::time::sleep_until(available_at).await;
        }
    }

    /// Returns when the budget will be available if it is exhausted. A command may exceed the budget once, so that a
    /// command of any size gets through.
    fn try_spend(&self, node: NodeId, bytes: usize) -> Result<(), Instant> {
        let (now, burst) = (Instant::now(), duration_of(BURST_BYTES));
        let mut complete_at = self.0.lock();
        // Only before the table grows, so that a command does not cost a pass over all nodes.
        if complete_at.len() == complete_at.capacity() {
            complete_at.retain(|_, at| *at > now);
        }
        let at = complete_at.entry(node).or_insert(now);
        *at = now.max(*at);
        if at.duration_since(now) > burst {
            return Err(*at - burst);
        }
        *at += duration_of((bytes as u64).max(MIN_COMMAND_BYTES));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND_BYTES: usize = 512 << 10;

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_fills_the_log_is_slowed_down_and_others_are_not() {
        let budgets = LogBudgets::default();
        let (hostile, honest) = (NodeId::from_bits(1), NodeId::from_bits(2));
        let begun = Instant::now();
        for _ in 0..BURST_BYTES / COMMAND_BYTES as u64 {
            budgets.spend(hostile, COMMAND_BYTES).await;
        }
        assert_eq!(begun.elapsed(), Duration::ZERO, "the burst is not delayed");
        for _ in 0..20 {
            budgets.spend(hostile, COMMAND_BYTES).await;
        }
        let expected = duration_of(20 * COMMAND_BYTES as u64);
        assert!(begun.elapsed() + duration_of(COMMAND_BYTES as u64) >= expected, "{:?}", begun.elapsed());
        let begun = Instant::now();
        budgets.spend(honest, COMMAND_BYTES).await;
        assert_eq!(begun.elapsed(), Duration::ZERO, "each node has its own budget");
    }

    #[tokio::test(start_paused = true)]
    async fn many_small_commands_are_limited_too() {
        let budgets = LogBudgets::default();
        let node = NodeId::from_bits(1);
        for _ in 0..=BURST_BYTES / MIN_COMMAND_BYTES {
            budgets.try_spend(node, 1).expect("the burst is not delayed");
        }
        budgets.try_spend(node, 1).expect_err("the budget is exhausted");
        tokio::time::advance(duration_of(BURST_BYTES)).await;
        budgets.try_spend(node, 1).expect("the budget has recovered");
    }
}
