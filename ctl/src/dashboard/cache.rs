//! The answers of managers that open pages show. All pages and tabs share them, and only those that a page asks for are loaded.
//!
//! After a load, the next one waits several times as long. So a dashboard takes a bounded share of a manager, whatever the size of
//! the cluster and its rate of changes.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::exit::{Exit, Failure};

/// The pause after a load, in multiples of its duration, and its limit.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Time after which an answer that no page has asked for is dropped.
const UNUSED_FOR: Duration = Duration::from_secs(5);

/// The times at which an answer is loaded again.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// The shortest pause between two loads.
    pub min_pause: Duration,
    /// The age at which it is outdated although the cluster's state has not changed.
    pub max_age: Duration,
}

/// The last answer, and the error of the last load. An answer stays while the managers are only unreachable.
#[derive(Debug)]
pub struct Loaded<T> {
    pub value: Option<Rc<T>>,
    pub error: Option<String>,
    /// Whether a load has ended since the last action or change of the leader.
    pub is_settled: bool,
}

#[derive(Debug)]
struct Entry {
    value: Option<Rc<dyn Any>>,
    error: Option<String>,
    /// The cache's counts at the start of the last load that has ended.
    seen: Option<Counts>,
    is_loading: bool,
    loaded_at: Instant,
    took: Duration,
    used_at: Instant,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Counts {
    changes: u64,
    restarts: u64,
}

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Cache(Rc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    entries: RefCell<HashMap<String, Entry>>,
    counts: Cell<Counts>,
    changed: watch::Sender<()>,
    restarted: watch::Sender<()>,
}

impl Cache {
    /// Notified whenever a page may look different.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    /// Lets the open pages render again.
    pub fn notify(&self) {
        self.0.changed.send_replace(());
    }

    /// Marks all answers as outdated.
    pub fn outdate(&self) {
        let counts = self.0.counts.get();
        self.0.counts.set(Counts { changes: counts.changes + 1, ..counts });
        self.notify();
    }

    /// Also cancels all loads and pauses: they may wait for a manager that is gone.
    pub fn restart_loads(&self) {
        let counts = self.0.counts.get();
        self.0.counts.set(Counts { restarts: counts.restarts + 1, ..counts });
        self.0.restarted.send_replace(());
        self.notify();
    }

    /// Returns the last answer without loading one.
    pub fn peek<T: 'static>(&self, key: &str) -> Option<Rc<T>> {
        self.0.entries.borrow().get(key)?.value.clone()?.downcast().ok()
    }

    /// Returns the present answer, and starts `load` if that is outdated.
    pub fn get<T: 'static>(
        &self,
        key: String,
        pace: Pace,
        load: impl Future<Output = Result<T, Failure>> + 'static,
    ) -> Loaded<T> {
        let now = Instant::now();
        let counts = self.0.counts.get();
        let mut entries = self.0.entries.borrow_mut();
        entries.retain(|_, entry| entry.is_loading || now - entry.used_at < UNUSED_FOR);
        let new = || Entry {
            value: None,
            error: None,
            seen: None,
            is_loading: false,
            loaded_at: now,
            took: Duration::ZERO,
            used_at: now,
        };
        let entry = entries.entry(key.clone()).or_insert_with(new);
        entry.used_at = now;
        let is_settled = entry.seen.is_some_and(|seen| seen.restarts == counts.restarts);
        let max_age = if entry.error.is_some() { RETRY_AFTER } else { pace.max_age };
        if !entry.is_loading && (entry.seen != Some(counts) || now - entry.loaded_at >= max_age) {
            entry.is_loading = true;
            let pause = match entry.error {
                // A denial is written to the audit log, which is a change.
                Some(_) => RETRY_AFTER,
                None => (entry.took * PAUSE_FACTOR).max(pace.min_pause).min(MAX_PAUSE),
            };
            // All dashboards of a cluster learn of a change at once.
            let spread = pace.min_pause.min(MAX_PAUSE).mul_f64(rand::random::<f64>() / 10.0);
            let begin_at = if is_settled { now.max(entry.loaded_at + pause) + spread } else { now };
            tokio::task::spawn_local(self.clone().load(key, begin_at, self.0.restarted.subscribe(), load));
        }
        Loaded {
            value: entry.value.clone().and_then(|value| value.downcast().ok()),
            error: entry.error.clone(),
            is_settled,
        }
    }

    async fn load<T: 'static>(
        self,
        key: String,
        begin_at: Instant,
        mut restarted: watch::Receiver<()>,
        load: impl Future<Output = Result<T, Failure>>,
    ) {
        let timed = async {
            tokio::time::sleep_until(begin_at).await;
            (self.0.counts.get(), Instant::now(), load.await)
        };
        let ended = tokio::select! {
            ended = timed => Some(ended),
            _ = restarted.changed() => None,
        };
        self.notify();
        let mut entries = self.0.entries.borrow_mut();
        let Some(entry) = entries.get_mut(&key) else { return };
        (entry.is_loading, entry.used_at) = (false, Instant::now());
        let Some((counts, began, result)) = ended else { return };
        entry.seen = Some(counts);
        entry.loaded_at = Instant::now();
        entry.took = began.elapsed();
        entry.error = result.as_ref().err().map(|failure| failure.message.clone());
        match result {
            Ok(value) => entry.value = Some(Rc::new(value)),
            Err(failure) if matches!(failure.exit, Exit::Unreachable | Exit::TimedOut) => {}
            Err(_) => entry.value = None,
        }
    }
}
