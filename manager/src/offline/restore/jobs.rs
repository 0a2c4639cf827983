//! The jobs that lost managers may have run after a snapshot, for the summary of a restore.

use std::fmt;

use goat_core::codec::SAFETY_FORMAT;
use goat_core::state::{Service, State};

/// Maximum number of jobs that a summary names.
const MAX_NAMED_JOBS: usize = 50;

/// The jobs whose runs are uncertain after a restore.
#[derive(Debug)]
pub(super) struct AffectedJobs {
    lines: Vec<String>,
    /// Whether the snapshot's format can record that such runs must not be repeated.
    are_protected: bool,
}

impl AffectedJobs {
    /// Examines the state of a snapshot. `now_ms` is the wall clock.
    pub(super) fn of(state: &State, now_ms: u64) -> Self {
        let describe = |service: &Service| {
            let active = state.active_runs(service.id).map(|run| format!("run {} was in progress", run.number));
            let was_due = state.next_run_ms(service).is_some_and(|due_at_ms| due_at_ms <= now_ms);
            let due = was_due.then(|| "its schedule was due since".to_owned());
            let facts: Vec<String> = active.chain(due).collect();
            (!facts.is_empty()).then(|| format!("{}: {}", service.spec.name, facts.join(", ")))
        };
        let mut lines: Vec<String> = state.services().filter(|service| !service.removed).filter_map(describe).collect();
        lines.sort();
        Self { lines, are_protected: state.format() >= SAFETY_FORMAT }
    }
}

impl fmt::Display for AffectedJobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lines.is_empty() {
            return Ok(());
        }
        writeln!(f, "jobs:         these may have done their work after the snapshot:")?;
        for line in self.lines.iter().take(MAX_NAMED_JOBS) {
            writeln!(f, "                {line}")?;
        }
        if self.lines.len() > MAX_NAMED_JOBS {
            writeln!(f, "                and {} more", self.lines.len() - MAX_NAMED_JOBS)?;
        }
        let consequence = match self.are_protected {
            true => "that work is not repeated. Check it, and start what is missing with `goatctl job run NAME`",
            false => {
                "the snapshot has an older format, so that work MAY BE REPEATED. To prevent that, run `goatctl job stop NAME` \
                 before workers can reach the manager"
            }
        };
        writeln!(f, "              {consequence}")
    }
}
