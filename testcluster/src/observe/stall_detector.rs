//! Detects pauses of this process. All connections between members pass through it, so a pause has the effect of a cut
//! of all links that the drill did not intend. Pauses occur on machines that are short of CPU or memory and may explain
//! a failed drill.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_system::clock::now_ms;
use goat_system::task_set::TaskSet;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const STOP_GRACE: Duration = Duration::from_secs(1);
/// Shorter stalls are not logged.
const MIN_LOGGED_MS: u64 = 100;

/// A period during which this process did not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stall {
    /// Unix time of the end of the stall.
    pub at_ms: u64,
    pub ms: u64,
}

#[derive(Debug, Default)]
struct StallLog {
    worst_ms: u64,
    stalls: Vec<Stall>,
}

/// Measures the delay of a periodic timer until it is stopped.
#[derive(Debug)]
pub struct StallDetector {
    log: Arc<Mutex<StallLog>>,
    tasks: TaskSet,
}

impl StallDetector {
    pub fn start() -> Self {
        let (log, tasks) = (Arc::<Mutex<StallLog>>::default(), TaskSet::new("stall-detector"));
        let shared_log = log.clone();
        tasks.spawn("stall detector", async move {
            loop {
                let due = Instant::now() + CHECK_INTERVAL;
                tokio::time::sleep_until(due).await;
                let ms = due.elapsed().as_millis() as u64;
                let mut log = shared_log.lock().expect("no panic holds it");
                log.worst_ms = log.worst_ms.max(ms);
                if ms >= MIN_LOGGED_MS {
                    log.stalls.push(Stall { at_ms: now_ms(), ms });
                }
            }
        });
        Self { log, tasks }
    }

    /// Returns the duration of the longest stall.
    pub fn worst_ms(&self) -> u64 {
        self.log.lock().expect("no panic holds it").worst_ms
    }

    /// Returns the logged stalls in order.
    pub fn stalls(&self) -> Vec<Stall> {
        self.log.lock().expect("no panic holds it").stalls.clone()
    }

    pub async fn stop(&self) {
        self.tasks.stop(STOP_GRACE).await;
    }
}
