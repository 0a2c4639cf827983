//! Health checks: probes a task repeatedly, and reports when it becomes ready and when it should be stopped.
//!
//! `tracker` decides and is pure; `probe` runs a single probe. The task's actor acts on the result and may drop the
//! prober at any moment.

mod probe;
mod tracker;

use std::sync::Arc;
use std::time::Duration;

use goat_core::model::{FailureReason, HealthCheck};
use goat_system::clock;
use tokio::time::Instant;
use tracing::debug;

use crate::runtime::Runtime;
use crate::task::TaskMeta;

pub use tracker::{HealthTracker, HealthTransition, ProbeOutcome};

/// A task that has read this much since its last failures is taken to load its data, up to this age.
const MIN_LOADED_BYTES: u64 = 1 << 20;
const MAX_LOAD_MS: u64 = 3_600_000;

/// Probes one task.
#[derive(Debug)]
pub struct HealthProber {
    target: probe::ProbeTarget,
    check: HealthCheck,
    tracker: HealthTracker,
    /// The task's age at `since`.
    age_ms: u64,
    since: Instant,
    next: Instant,
    /// The bytes that the task had read at its last failures. `None` if reading gives it no more time.
    read_bytes: Option<u64>,
}

impl HealthProber {
    /// `None` if the task has no health check. `is_ready`: the task was already found ready, by this agent or an
    /// earlier one.
    pub fn new(runtime: Arc<dyn Runtime>, meta: &TaskMeta, started_at_ms: u64, is_ready: bool) -> Option<Self> {
        let check = meta.health.clone()?;
        let mut tracker = HealthTracker::new(&check, is_ready);
        let age_ms = clock::now_ms().saturating_sub(started_at_ms);
        let wait_ms = if is_ready {
            // Spreads the probes of tasks that were adopted at the same time.
            rand::random_range(0..=check.interval_ms)
        } else {
            tracker.wait_ms(age_ms)
        };
        let since = Instant::now();
        let next = since + Duration::from_millis(wait_ms);
        Some(Self {
            target: probe::ProbeTarget::new(runtime, meta.clone()),
            check,
            tracker,
            age_ms,
            since,
            next,
            read_bytes: None,
        })
    }

    /// Lets a task that is not ready yet run on as long as it reads much. Data can outgrow the time that a check allows.
    pub const fn wait_while_reading(&mut self) {
        self.read_bytes = Some(0);
    }

    /// Whether a stop would break off work that the next task skips, or cannot complete either.
    async fn is_busy(&mut self, reason: FailureReason, age_ms: u64) -> bool {
        if let Some(before) = self.read_bytes.filter(|_| reason == FailureReason::NeverReady && age_ms < MAX_LOAD_MS) {
            let bytes = *self.read_bytes.insert(self.target.read_bytes().await);
            if bytes.saturating_sub(before) >= MIN_LOADED_BYTES {
                return true;
            }
        }
        self.target.is_initializing().await
    }

    /// Probes until the task becomes ready or has to be stopped.
    pub async fn next_transition(&mut self) -> HealthTransition {
        loop {
            tokio::time::sleep_until(self.next).await;
            let began = Instant::now();
            let was_in_transfer = self.target.is_in_transfer();
            let outcome = match self.target.probe(&self.check).await {
                ProbeOutcome::Failed(_) if was_in_transfer || self.target.is_in_transfer() => {
                    ProbeOutcome::Unknown("a backup has paused it, or a load runs in it".into())
                }
                outcome => outcome,
            };
            if outcome != ProbeOutcome::Passed {
                debug!(task_id = %self.target.meta().task, ?outcome, "a health probe did not pass");
            }
            let began_ms = self.age_ms + began.duration_since(self.since).as_millis() as u64;
            let transition = self.tracker.record(began_ms, outcome);
            self.next = began + Duration::from_millis(self.tracker.wait_ms(began_ms));
            match transition {
                Some(HealthTransition::Failed { reason, .. }) if self.is_busy(reason, began_ms).await => {
                    self.tracker.forgive()
                }
                Some(transition) => return transition,
                None => {}
            }
        }
    }
}
