//! Counts of what the runs exercised, which reveal a run that exercises nothing.

use std::collections::BTreeMap;
use std::fmt;

/// Counts by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

/// Counters that a few hundred seeds raise many times over. If one of them stays at zero, the simulator or the
/// simulated code has lost a behaviour.
pub const EXPECTED: &[&str] = &[
    "addresses reused",
    "agents restarted",
    "assignment gaps detected",
    "assignments sent in full",
    "authority rotations finished",
    "clocks set",
    "commands refused",
    "commands",
    "complete runs compared with processes",
    "deposed leaders that continued",
    "elections",
    "endpoints of fenced tasks removed",
    "endpoints of readopted tasks restored",
    "false reports",
    "freezes ended",
    "freezes stopped",
    "grants refused without a quorum",
    "grants",
    "leases confirmed",
    "leases extended by peers",
    "managers added",
    "managers removed",
    "managers restarted from disk",
    "nodes disconnected",
    "nodes down",
    "nodes removed",
    "plan steps",
    "plans on an outdated state",
    "proposals committed by the next leader",
    "relayed sessions",
    "reports without effect",
    "requests acknowledged",
    "retries answered from the cache",
    "routed tasks with an earlier port",
    "runs finished",
    "scheduled runs started",
    "secrets removed",
    "sent files rolled back",
    "sent files updated",
    "services restored",
    "sessions",
    "slices released",
    "addresses in further slices",
    "starting tasks drained at once",
    "successors that started first",
    "tasks adopted",
    "tasks awaited",
    "tasks created",
    "tasks drained",
    "tasks exempted",
    "tasks failed",
    "tasks fenced",
    "tasks held",
    "tasks killed by the watchdog",
    "tasks lost",
    "tasks moved",
    "tasks readopted",
    "tasks replaced by an update",
    "unleased tasks given up",
    "updates completed",
    "updates failed",
    "tasks refused for missing data",
    "tasks started with data",
    "volumes deleted by hand",
    "volumes moved",
    "volumes reported",
    "volumes restored",
    "volumes saved",
    "backups deleted",
    "small backups",
    "dumps loaded",
    "loads broken off",
    "owners updated next to a follower's volume",
    "tasks placed after their step",
    "tasks placed with sent files",
    "tasks started after a rename",
    "tasks started after a transfer",
    "updates past their deadline",
    "tasks stopped by the agent at lease end",
];

impl Coverage {
    pub fn count(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    pub fn add(&mut self, what: &'static str, times: u64) {
        if times > 0 {
            *self.counts.entry(what).or_default() += times;
        }
    }

    pub fn get(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        for (what, times) in &other.counts {
            self.add(what, *times);
        }
    }

    /// The expected counters that are still zero.
    pub fn missing(&self) -> Vec<&'static str> {
        EXPECTED.iter().copied().filter(|what| self.get(what) == 0).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.counts.keys().map(|what| what.len()).max().unwrap_or(0);
        for (what, times) in &self.counts {
            writeln!(f, "  {what:width$}  {times}")?;
        }
        Ok(())
    }
}
