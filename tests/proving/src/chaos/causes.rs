//! Records which member was affected by what, and when. The checks accept some effects only if there was such a cause.

use std::sync::{Arc, Mutex};

use goat_system::clock::now_ms;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CauseKind {
    /// A manager was killed, frozen or removed.
    Manager,
    /// A worker's agent was killed or frozen, or its disk was full.
    Agent,
    /// A worker's machine failed together with all its processes.
    Machine,
    /// A worker's Docker daemon ended, and its containers end with it, at once or when it starts again.
    DaemonAndContainers,
    /// A worker's Docker daemon ended, hung or had a full disk, but its containers keep running.
    DaemonOnly,
    /// A link between the member and others was cut or slow.
    Links,
    /// A member's disk was full or failing.
    Disk,
    /// The worker was drained.
    Drain,
    /// A user changed one of the worker's containers with the docker CLI.
    ManualAction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    pub kind: CauseKind,
    /// Name of the member.
    pub member: String,
    /// Unix time.
    pub from_ms: u64,
    /// `None` while the cause lasts.
    pub until_ms: Option<u64>,
}

impl Cause {
    /// Whether the cause overlaps the period, or ended at most `after_ms` before it.
    pub fn affects(&self, (from_ms, to_ms): (u64, u64), after_ms: u64) -> bool {
        self.from_ms <= to_ms && self.until_ms.is_none_or(|until_ms| until_ms + after_ms >= from_ms)
    }
}

/// Clones share the record.
#[derive(Debug, Clone, Default)]
pub struct Causes(Arc<Mutex<Vec<Cause>>>);

impl Causes {
    /// Records that a cause begins now. The returned number identifies it for [`Causes::end`].
    pub fn begin(&self, kind: CauseKind, member: &str) -> usize {
        let mut all = self.0.lock().expect("no panic holds it");
        all.push(Cause { kind, member: member.to_owned(), from_ms: now_ms(), until_ms: None });
        all.len() - 1
    }

    /// Records that a cause ends now.
    pub fn end(&self, which: usize) {
        if let Some(cause) = self.0.lock().expect("no panic holds it").get_mut(which) {
            cause.until_ms = Some(now_ms());
        }
    }

    /// Ends all causes that still last, because everything has been healed.
    pub fn end_all(&self) {
        let now = Some(now_ms());
        self.0.lock().expect("no panic holds it").iter_mut().for_each(|cause| cause.until_ms = cause.until_ms.or(now));
    }

    pub fn all(&self) -> Vec<Cause> {
        self.0.lock().expect("no panic holds it").clone()
    }
}
