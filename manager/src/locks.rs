//! The rule for this manager's two read-write locks, and a runtime check of it.
//!
//! The locks are the one around the replicated state ([`crate::raft::machine::View`]) and the one that openraft keeps around
//! its metrics ([`crate::raft::Group::with_metrics`]). Both are fair: a reader waits if a writer waits.
//!
//! ```text
//! one lock     thread: read ─ holds ─ read again: waits for the writer        two locks   A: metrics ─ waits for state
//!              writer:          waits for the first guard                                 B: state ── waits for metrics
//!                                                                                         and one writer waits on each
//! ```
//! Both are deadlocks that no thread can resolve. Therefore a thread that holds a guard of either lock must not take
//! either lock again. Builds with debug assertions, including tests and simulators, panic at the line that breaks the
//! rule, whether or not a writer is waiting at that moment. They also log lines that hold a guard for long.

use std::cell::Cell;
use std::marker::PhantomData;
use std::panic::Location;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::warn;

/// CPU time after which debug builds log the line that holds a guard. A manager must be able to answer within a
/// heartbeat interval (100 ms); a reader of the state may use a quarter of it.
pub const LONG_HOLD: Duration = Duration::from_millis(25);

/// The longest hold so far, in microseconds of CPU time.
static LONGEST_US: AtomicU64 = AtomicU64::new(0);
static LONGEST_AT: Mutex<Option<&'static Location<'static>>> = Mutex::new(None);

/// The longest time for which one of the two locks was held in this process, in CPU time, and the line that held it. Only
/// builds with debug assertions measure it.
pub fn longest_hold() -> (Duration, Option<&'static Location<'static>>) {
    (Duration::from_micros(LONGEST_US.load(Ordering::Relaxed)), *LONGEST_AT.lock())
}

thread_local! {
    static HELD: Cell<Option<Mark>> = const { Cell::new(None) };
}

/// A lock that this thread holds.
#[derive(Debug, Clone, Copy)]
struct Mark {
    lock: &'static str,
    at: &'static Location<'static>,
}

/// Marks a lock as held by this thread until it is dropped. Not `Send`: guards stay on their thread.
#[derive(Debug)]
pub struct HeldLock {
    is_checked: bool,
    began: Duration,
    _stays: PhantomData<*const ()>,
}

impl HeldLock {
    /// Marks the lock as held. Must be called before the lock is taken.
    ///
    /// # Panics
    /// In builds with debug assertions, if this thread already holds one of the two locks.
    #[track_caller]
    pub fn enter(lock: &'static str) -> Self {
        let is_checked = cfg!(debug_assertions);
        if is_checked {
            let new = Mark { lock, at: Location::caller() };
            if let Some(held) = HELD.get() {
                panic!(
                    "{} locks {} while this thread holds {}, locked at {}: with a writer in between this is a deadlock",
                    new.at, new.lock, held.lock, held.at
                );
            }
            HELD.set(Some(new));
        }
        Self { is_checked, began: cpu_time(), _stays: PhantomData }
    }
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        if !self.is_checked {
            return;
        }
        let held_for = cpu_time().saturating_sub(self.began);
        let held_us = u64::try_from(held_for.as_micros()).unwrap_or(u64::MAX);
        let Some(Mark { lock, at }) = HELD.take() else { return };
        if LONGEST_US.fetch_max(held_us, Ordering::Relaxed) >= held_us {
            return;
        }
        *LONGEST_AT.lock() = Some(at);
        // Only a new maximum is logged: a line that holds the lock for long does so at each call.
        if held_for > LONG_HOLD {
            warn!(lock, at = %at, held_ms = held_us / 1_000, "a lock was held for a new maximum time");
        }
    }
}

/// CPU time of this thread; zero in builds without the check. Waiting for a processor does not count as holding a lock
/// for long.
fn cpu_time() -> Duration {
    if !cfg!(debug_assertions) {
        return Duration::ZERO;
    }
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID);
    now.map_or(Duration::ZERO, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panics(break_rule: impl FnOnce() + std::panic::UnwindSafe) -> String {
        let payload = std::panic::catch_unwind(break_rule).expect_err("the second guard panics");
        *payload.downcast::<String>().expect("the panic has a message")
    }

    #[test]
    fn a_second_guard_on_one_thread_panics_and_names_both_lines() {
        let text = panics(|| {
            let _state = HeldLock::enter("the state");
            let _metrics = HeldLock::enter("Raft's metrics");
        });
        assert!(text.contains("locks Raft's metrics while this thread holds the state"), "{text}");
        assert_eq!(text.matches("locks.rs").count(), 2, "{text}");
    }

    #[test]
    fn successive_guards_and_guards_on_several_threads_are_allowed() {
        for _ in 0..2 {
            let _held = HeldLock::enter("the state");
        }
        let _here = HeldLock::enter("the state");
        let elsewhere = std::thread::spawn(|| drop(HeldLock::enter("the state")));
        elsewhere.join().expect("each thread has its own mark");
    }
}
