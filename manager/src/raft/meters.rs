//! Counters and histograms of elections and proposals. They are read when a client requests the metrics.

use std::time::Duration;

use goat_core::state::command::Outcome;
use goat_observe::metric::{Labels, counters, duration_histogram};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::coalescer::BatchTimes;
use super::proposer::{Applied, Error};
use crate::metric_names;

/// The durations of the stages through which a batch of writes passes.
#[derive(Debug, Clone)]
pub struct WriteStages {
    pub all: Family<Labels<1>, Histogram>,
    pub append: Histogram,
    pub proposing: BatchTimes,
    pub forwarding: BatchTimes,
}

impl Default for WriteStages {
    fn default() -> Self {
        let all: Family<Labels<1>, Histogram> = Family::new_with_constructor(duration_histogram);
        let of =
            |stage: &'static str| all.get_or_create(&metric_names::RAFT_WRITE_STAGE_SECONDS.label([stage])).clone();
        Self {
            append: of("append"),
            proposing: BatchTimes { waiting: of("queue"), in_flight: of("commit") },
            forwarding: BatchTimes { waiting: of("forward-queue"), in_flight: of("forward") },
            all,
        }
    }
}

/// Metrics of elections and proposals.
#[derive(Debug)]
pub struct RaftMeters {
    /// The Raft term when this manager started.
    pub first_term: u64,
    pub leader_changes: Counter,
    pub proposals: Family<Labels<1>, Counter>,
    pub commit: Histogram,
}

impl RaftMeters {
    pub fn new(first_term: u64) -> Self {
        Self {
            first_term,
            leader_changes: Counter::default(),
            proposals: counters(
                &metric_names::RAFT_PROPOSALS,
                &["done", "refused", "not-leader", "no-quorum", "stopped", "format", "too-large", "other"],
            ),
            commit: duration_histogram(),
        }
    }

    /// Records the result of a proposal.
    pub fn record_proposal(&self, result: &Result<Applied, Error>, took: Duration) {
        let word = match result {
            Ok(applied) => {
                self.commit.observe(took.as_secs_f64());
                match applied.outcome {
                    Outcome::Done(_) => "done",
                    Outcome::Refused(_) => "refused",
                }
            }
            Err(Error::NotLeader | Error::NoLeader) => "not-leader",
            Err(Error::NoQuorum | Error::Behind { .. }) => "no-quorum",
            Err(Error::Stopped(_)) => "stopped",
            Err(Error::Format { .. }) => "format",
            Err(Error::TooLarge { .. }) => "too-large",
            Err(Error::Membership(_)) => "other",
        };
        self.proposals.get_or_create(&metric_names::RAFT_PROPOSALS.label([word])).inc();
    }
}
