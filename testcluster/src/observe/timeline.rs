//! A log of events with relative times, optionally printed as they happen: `+0.412 m3 leads, term 5`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_system::clock::now_ms;
use serde::Serialize;
use tokio::time::Instant;

/// One event.
#[derive(Debug, Clone, Serialize)]
pub struct TimelineEntry {
    pub at_ms: f64,
    pub text: String,
}

impl std::fmt::Display for TimelineEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "+{:.3} {}", self.at_ms / 1e3, self.text)
    }
}

/// A timeline. Clones share their entries.
#[derive(Debug, Clone)]
pub struct Timeline {
    started_at: Instant,
    start_unix_ms: u64,
    entries: Arc<Mutex<Vec<TimelineEntry>>>,
    is_printed: bool,
}

impl Timeline {
    /// Starts a timeline now. If `is_printed` is set, each entry is printed to standard output immediately.
    pub fn begin(is_printed: bool) -> Self {
        Self { started_at: Instant::now(), start_unix_ms: now_ms(), entries: Arc::default(), is_printed }
    }

    /// The start of the timeline, `+0.000`.
    pub const fn started_at(&self) -> Instant {
        self.started_at
    }

    /// The start as Unix time, which the runtimes report.
    pub const fn start_unix_ms(&self) -> u64 {
        self.start_unix_ms
    }

    /// Records an event at the given Unix time.
    pub fn record_unix_ms(&self, at_unix_ms: u64, text: impl Into<String>) {
        self.record_at(self.started_at + Duration::from_millis(at_unix_ms.saturating_sub(self.start_unix_ms)), text);
    }

    /// Records an event that happens now.
    pub fn record(&self, text: impl Into<String>) {
        self.record_at(Instant::now(), text);
    }

    /// Records an event at the given time.
    pub fn record_at(&self, at: Instant, text: impl Into<String>) {
        let entry = TimelineEntry {
            at_ms: at.saturating_duration_since(self.started_at).as_secs_f64() * 1e3,
            text: text.into(),
        };
        if self.is_printed {
            println!("{entry}");
        }
        self.entries.lock().expect("no panic holds it").push(entry);
    }

    /// Returns all entries in the order of their times.
    pub fn entries(&self) -> Vec<TimelineEntry> {
        let mut entries = self.entries.lock().expect("no panic holds it").clone();
        entries.sort_by(|a, b| a.at_ms.total_cmp(&b.at_ms));
        entries
    }
}
