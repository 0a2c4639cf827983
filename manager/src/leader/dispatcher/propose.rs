//! Proposes for the leader's sessions and leases: only in their own term, with retries.

use std::time::Duration;

use goat_core::model::NodeId;
use goat_core::state::command::{Action, encoded_bytes};
use goat_system::backoff::Backoff;
use tokio::time::Instant;

use super::LeaderSessions;
use crate::raft::proposer::{Applied, Error};

/// Time that a new leader may need until it can propose.
const LEADER_READY_TIMEOUT: Duration = Duration::from_secs(2);
const LEADER_READY_POLL: Duration = Duration::from_millis(20);
/// Delays between two proposals of the same command.
const BACKOFF: Backoff = Backoff::new(20, 2_000);
/// Timeout of the first proposal of a worker's data. It doubles with each retry, up to [`MAX_COMMIT_TIMEOUT`]. It is
/// far longer than a commit takes on the slowest supported disk and link (two round trips of 300 ms, three syncs of 200
/// ms), since each retry adds an entry to a log that is slow already.
const MIN_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_COMMIT_TIMEOUT: Duration = Duration::from_secs(60);

impl LeaderSessions {
    /// Proposes as this term's leader, never through another manager: the new leader must not apply decisions that it
    /// knows nothing of.
    pub(super) async fn propose(&self, action: Action) -> Result<Applied, Error> {
        let deadline = Instant::now() + LEADER_READY_TIMEOUT;
        loop {
            match self.group.propose_locally(action.clone()).await {
                Err(Error::NotLeader) if self.is_leading() && Instant::now() < deadline => {
                    tokio::time::sleep(LEADER_READY_POLL).await;
                }
                result => return result,
            }
        }
    }

    /// Proposes a worker's data until the outcome is known, for as long as this manager leads: a slow commit must not
    /// end the session, since the next session would send all of it again. Only for commands that may take effect
    /// twice: reports move a task only forward, and the last inventory or registration counts. One session has few
    /// proposals without an outcome in the log: one per [`MIN_COMMIT_TIMEOUT`], and fewer over time.
    ///
    /// Waits first if the worker has filled the log too fast. The future is large: callers box it, or a future that contains it, so
    /// that idle sessions do not have memory for it.
    pub(super) async fn propose_until_decided(&self, worker: NodeId, action: Action) -> Result<Applied, Error> {
        self.log_budgets.spend(worker, encoded_bytes(&action)).await;
        let propose = |timeout| self.group.propose_locally_within(None, action.clone(), timeout);
        retry_until_decided(propose, || self.is_leading()).await
    }
}

/// Calls `propose` with a growing timeout until the outcome is known or `is_leading` returns `false`.
async fn retry_until_decided<T, F>(propose: impl Fn(Duration) -> F, is_leading: impl Fn() -> bool) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let (mut timeout, mut backoff) = (MIN_COMMIT_TIMEOUT, BACKOFF);
    loop {
        let result = propose(timeout).await;
        match result {
            Err(Error::NotLeader | Error::NoQuorum) if is_leading() => {}
            result => return result,
        }
        if matches!(result, Err(Error::NoQuorum)) {
            timeout = (timeout * 2).min(MAX_COMMIT_TIMEOUT);
        }
        backoff.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_times_out_is_retried_with_a_longer_timeout() {
        let timeouts_s = RefCell::new(Vec::new());
        let propose = |timeout: Duration| {
            timeouts_s.borrow_mut().push(timeout.as_secs());
            let is_decided = timeouts_s.borrow().len() == 5;
            async move { if is_decided { Ok(()) } else { Err(Error::NoQuorum) } }
        };
        retry_until_decided(propose, || true).await.expect("the fifth attempt is decided");
        assert_eq!(*timeouts_s.borrow(), [10, 20, 40, 60, 60]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_manager_that_no_longer_leads_does_not_retry() {
        let outcome = retry_until_decided(|_| async { Err::<(), _>(Error::NotLeader) }, || false).await;
        assert!(matches!(outcome, Err(Error::NotLeader)), "{outcome:?}");
    }
}
