//! Problems that the replicated state does not contain. Each manager keeps the ones that it has noticed. `goatctl status`
//! collects them from all managers.

use std::collections::BTreeMap;

use goat_system::clock;
use parking_lot::Mutex;

/// Time for which a problem is shown after it was last noticed: three searches of a worker for containers of other
/// nodes. A refused agent tries again every second.
const SHOWN_FOR_MS: u64 = 30_000;
/// Maximum number of problems that one manager keeps. Further ones are only logged.
const MAX_PROBLEMS: usize = 16;

/// The beginning of the problem of a node's HTTP proxy.
pub const PROXY_PROBLEM: &str = "the HTTP proxy of ";

/// The problems that this manager has noticed.
#[derive(Debug, Default)]
pub struct Problems {
    pub workers: WorkerProblems,
    /// Why the last periodic backup failed; `None` if it succeeded.
    pub backup: Mutex<Option<String>>,
}

/// Refused copies of agents, containers without an agent and blocked tunnels, with the time at which each was last noticed.
#[derive(Debug, Default)]
pub struct WorkerProblems(Mutex<BTreeMap<String, u64>>);

impl WorkerProblems {
    /// Records that a problem exists. Its text must stay the same while the problem persists.
    pub fn record(&self, text: String) {
        self.record_at(clock::boot_ms(), text);
    }

    /// Records a problem that many workers may have at once. Such problems leave room for others.
    pub fn record_frequent(&self, text: String) {
        let current = self.current();
        if current.len() < MAX_PROBLEMS / 2 || current.contains(&text) {
            self.record(text);
        }
    }

    /// Removes the problems whose text has this beginning, since they are known to be solved.
    pub fn forget(&self, beginning: &str) {
        self.0.lock().retain(|text, _| !text.starts_with(beginning));
    }

    /// Returns the texts of the current problems.
    pub fn current(&self) -> Vec<String> {
        self.current_at(clock::boot_ms())
    }

    fn record_at(&self, now_ms: u64, text: String) {
        let mut problems = self.0.lock();
        problems.retain(|_, noticed_ms| is_current(*noticed_ms, now_ms));
        if problems.len() < MAX_PROBLEMS || problems.contains_key(&text) {
            problems.insert(text, now_ms);
        }
    }

    fn current_at(&self, now_ms: u64) -> Vec<String> {
        let problems = self.0.lock();
        problems
            .iter()
            .filter(|(_, noticed_ms)| is_current(**noticed_ms, now_ms))
            .map(|(text, _)| text.clone())
            .collect()
    }
}

const fn is_current(noticed_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(noticed_ms) < SHOWN_FOR_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_shown_until_it_was_not_noticed_for_a_while() {
        let problems = WorkerProblems::default();
        problems.record_at(0, "a".into());
        problems.record_at(20_000, "a".into());
        problems.record_at(20_000, "b".into());
        problems.record_at(40_000, "b".into());
        assert_eq!(problems.current_at(49_999), ["a", "b"]);
        assert_eq!(problems.current_at(50_000), ["b"]);
    }

    #[test]
    fn the_number_of_problems_is_limited() {
        let problems = WorkerProblems::default();
        (0..100).for_each(|number| problems.record_at(0, format!("{number:03}")));
        problems.record_at(10_000, "000".into());
        assert_eq!(problems.current_at(29_999).len(), MAX_PROBLEMS);
        assert_eq!(problems.current_at(30_000), ["000"]);
    }
}
