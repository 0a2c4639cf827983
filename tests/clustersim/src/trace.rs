//! All events of a run in order, with their simulated times: a digest for comparing runs, and lines for people.

use std::collections::hash_map::DefaultHasher;
use std::fmt::Arguments;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::kernel::{HostId, SECOND, US};

/// The trace of one run. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Trace(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    digest: DefaultHasher,
    events: u64,
    is_shown: bool,
    shows_arrivals: bool,
    now: u64,
}

impl Trace {
    /// `is_shown`: prints events to standard error; `shows_arrivals`: also arrivals of segments.
    pub fn new(is_shown: bool, shows_arrivals: bool) -> Self {
        Self(Arc::new(Mutex::new(Inner { is_shown, shows_arrivals, ..Inner::default() })))
    }

    /// Records the arrival of a segment.
    pub(crate) fn arrival(&self, now: u64, from: HostId, to: HostId, connection: u64, segment: &(&'static str, u64)) {
        let mut inner = self.0.lock();
        (now, from, to, connection, segment).hash(&mut inner.digest);
        inner.events += 1;
        if inner.shows_arrivals {
            eprintln!("{} {from} -> {to} #{connection} {} {:x}", format_time(now), segment.0, segment.1);
        }
    }

    /// Records an event at the current time.
    pub fn event(&self, event: Arguments<'_>) {
        let mut inner = self.0.lock();
        let text = event.to_string();
        (inner.now, &text).hash(&mut inner.digest);
        inner.events += 1;
        if inner.is_shown {
            eprintln!("{} {text}", format_time(inner.now));
        }
    }

    /// Sets the current time, for callers that cannot access the kernel.
    pub(crate) fn set_now(&self, now: u64) {
        self.0.lock().now = now;
    }

    pub(crate) fn now(&self) -> u64 {
        self.0.lock().now
    }

    /// Returns the digest of all events so far, and their number.
    pub fn digest(&self) -> (u64, u64) {
        let inner = self.0.lock();
        (inner.digest.finish(), inner.events)
    }
}

/// Formats a simulated time as seconds.
pub fn format_time(now: u64) -> String {
    format!("{:>10}.{:06}", now / SECOND, now % SECOND / US)
}
