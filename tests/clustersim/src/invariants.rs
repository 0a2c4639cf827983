//! Invariants of the cluster, checked with every write to a disk and every answer to a client:
//!
//! - Managers apply the same entry at an index, and have the same state after it.
//! - An applied entry is never replaced by another one.
//! - The index of an acknowledged change is higher than all indexes acknowledged before its request.
//! - Without a fault, no term begins and no worker's lease expires.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use goat_core::codec;
use goat_core::state::Table;
use goat_raft_store::TypeConfig;
use goat_raft_store::engine::{Batch, Change, Family};
use openraft::alias::{LogIdOf, VoteOf};
use parking_lot::{Mutex, MutexGuard};

use crate::kernel::HostId;
use crate::promises::Promises;
use crate::trace::{Trace, format_time};

/// Number of recent indexes to compare.
const COMPARED_INDEXES: u64 = 200_000;

#[derive(Debug, Default)]
struct Inner {
    /// Digest of the first entry applied at each index.
    entries: BTreeMap<u64, u64>,
    /// Digest of the state after each index, with the first host that reached it.
    states: BTreeMap<u64, (HostId, u64)>,
    applied: BTreeMap<HostId, u64>,
    highest_applied: u64,
    highest_term: u64,
    /// The term of the newest applied entry, and the host that applied an entry of this term first.
    last_leader: (u64, HostId),
    /// The highest index in an answer to a client.
    acknowledged: u64,
    violations: Vec<String>,
    /// Workers whose lease has expired without a fault.
    expired_leases: BTreeSet<HostId>,
    is_steady: bool,
}

impl Inner {
    /// Compares a host's applied entries and state with other hosts'. Returns the differences.
    fn compare(
        &mut self,
        host: HostId,
        index: u64,
        state: u64,
        entries: impl Iterator<Item = (u64, u64)>,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        self.highest_applied = self.highest_applied.max(index);
        for (at, digest) in entries {
            if *self.entries.entry(at).or_insert(digest) != digest {
                problems.push(format!("host {host} applies a different entry at index {at} than another manager"));
            }
        }
        let (other, expected) = *self.states.entry(index).or_insert((host, state));
        if expected != state {
            problems.push(format!("after index {index} the states of hosts {host} and {other} differ"));
        }
        let oldest = index.saturating_sub(COMPARED_INDEXES);
        while self.entries.first_key_value().is_some_and(|(at, _)| *at < oldest) {
            self.entries.pop_first();
        }
        while self.states.first_key_value().is_some_and(|(at, _)| *at < oldest) {
            self.states.pop_first();
        }
        problems
    }
}

pub(crate) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The checks of one run. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct InvariantChecker {
    inner: Arc<Mutex<Inner>>,
    promises: Arc<Mutex<Promises>>,
    trace: Trace,
}

impl InvariantChecker {
    pub fn new(trace: Trace) -> Self {
        Self { inner: Arc::default(), promises: Arc::default(), trace }
    }

    pub fn promises(&self) -> MutexGuard<'_, Promises> {
        self.promises.lock()
    }

    /// Reports the violation of an invariant.
    pub fn violation(&self, problem: String) {
        self.trace.event(format_args!("VIOLATION: {problem}"));
        self.inner.lock().violations.push(format!("{} {problem}", format_time(self.trace.now())));
    }

    pub fn violations(&self) -> Vec<String> {
        self.inner.lock().violations.clone()
    }

    /// Begins or ends a steady phase, in which no term may begin and no lease may expire.
    pub fn set_steady(&self, is_steady: bool) {
        self.inner.lock().is_steady = is_steady;
    }

    /// Records that a worker's lease has expired. That is a violation in a steady phase, reported once for each worker.
    pub fn lease_expired(&self, host: HostId) {
        let is_new = {
            let mut inner = self.inner.lock();
            inner.is_steady && inner.expired_leases.insert(host)
        };
        if is_new {
            self.violation(format!("the lease of host {host} has expired without a fault"));
        }
    }

    pub fn highest_applied(&self) -> u64 {
        self.inner.lock().highest_applied
    }

    pub fn highest_term(&self) -> u64 {
        self.inner.lock().highest_term
    }

    /// Returns the term and the host of the last leader that has committed an entry.
    pub fn last_leader(&self) -> (u64, HostId) {
        self.inner.lock().last_leader
    }

    pub fn applied(&self, host: HostId) -> u64 {
        self.inner.lock().applied.get(&host).copied().unwrap_or(0)
    }

    /// The highest index acknowledged so far. Later requests must get higher ones.
    pub fn acknowledged(&self) -> u64 {
        self.inner.lock().acknowledged
    }

    /// Checks the index of an acknowledged change. `before`: value of [`Self::acknowledged`] when the request began.
    pub fn acknowledge(&self, before: u64, index: u64) {
        let highest = self.acknowledged().max(index);
        self.inner.lock().acknowledged = highest;
        if index <= before {
            self.violation(format!("a change was acknowledged at index {index}, after one at {before}"));
        }
    }

    /// Resets a host's applied index after a loss of power. `record`: the store's record of the last applied entry.
    pub(crate) fn power_lost(&self, host: HostId, record: Option<&[u8]>) {
        let applied = record.and_then(log_id).map_or(0, |id| id.index());
        self.inner.lock().applied.insert(host, applied);
    }

    /// Checks a batch that a host has written. `state`: digest of all rows; `entry`: returns the log's entry at a key.
    pub(crate) fn check_write<'a>(
        &self,
        host: HostId,
        batch: &Batch,
        state: u64,
        entry: impl Fn(&[u8]) -> Option<&'a [u8]>,
    ) {
        let has_installed = batch
            .changes()
            .iter()
            .any(|change| matches!(change, Change::Delete(Family::Meta, key) if key == b"installing"));
        for change in batch.changes() {
            if let Change::Put(Family::Rows, key, value) = change
                && Table::of(key) == Some(Table::Task)
            {
                self.check_task(value);
            }
            let Change::Put(Family::Meta, key, value) = change else { continue };
            match key.as_slice() {
                b"vote" => self.check_vote(host, value),
                b"applied" => {
                    let Some(id) = log_id(value) else { continue };
                    let term = id.committed_leader_id().term;
                    if term > self.last_leader().0 {
                        self.inner.lock().last_leader = (term, host);
                    }
                    self.check_applied(host, id.index(), state, has_installed, &entry);
                }
                _ => {}
            }
        }
    }

    fn check_task(&self, row: &[u8]) {
        let problem = match codec::decode("task", row) {
            Ok(task) => self.promises().check_task(&task),
            Err(error) => Some(error.to_string()),
        };
        problem.into_iter().for_each(|problem| self.violation(problem));
    }

    fn check_vote(&self, host: HostId, value: &[u8]) {
        let Ok(vote) = rmp_serde::from_slice::<VoteOf<TypeConfig>>(&value[1..]) else { return };
        let term = vote.leader_id.term;
        let is_violation = {
            let mut inner = self.inner.lock();
            let is_new = term > inner.highest_term;
            inner.highest_term = inner.highest_term.max(term);
            is_new && inner.is_steady
        };
        self.trace.event(format_args!("host {host} votes {vote}"));
        if is_violation {
            self.violation(format!("term {term} begins on host {host} without a fault"));
        }
    }

    fn check_applied<'a>(
        &self,
        host: HostId,
        index: u64,
        state: u64,
        has_installed: bool,
        entry: &impl Fn(&[u8]) -> Option<&'a [u8]>,
    ) {
        let first = self.inner.lock().applied.insert(host, index).map_or(0, |before| before + 1);
        // The log does not contain the entries of an installed snapshot.
        let first = if has_installed { index + 1 } else { first };
        let entries = (first..=index).filter_map(|at| Some((at, digest(entry(&at.to_be_bytes())?))));
        let problems = self.inner.lock().compare(host, index, state, entries);
        self.trace.event(format_args!("host {host} has applied {index}, state {state:016x}"));
        problems.into_iter().for_each(|problem| self.violation(problem));
    }
}

fn log_id(record: &[u8]) -> Option<LogIdOf<TypeConfig>> {
    rmp_serde::from_slice(record.get(1..)?).ok()
}
