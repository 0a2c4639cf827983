//! The audit log. An entry is written by the command that it describes, so that no failover can separate the two.
//!
//! Requests that were carried out and refused ones have a limit each, so refusals displace no change. A client that has half of
//! either part displaces only its own entries.

pub(super) mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::State;
use super::apply::Apply;
use super::keys::Key;
use crate::model::access::Requester;
use crate::model::audit::{AuditEntry, AuditOutcome, AuditRecord, MAX_DONE_ENTRIES, MAX_REFUSED_ENTRIES};

/// The table, with its indexes.
#[derive(Debug, Clone, Default)]
pub struct AuditLog {
    entries: BTreeMap<u64, Arc<AuditEntry>>,
    done: Part,
    refused: Part,
}

/// The numbers of the entries that share a limit.
#[derive(Debug, Clone, Default)]
struct Part {
    all: BTreeSet<u64>,
    by_client: BTreeMap<String, BTreeSet<u64>>,
}

impl AuditLog {
    /// Returns the entries after a number, oldest first.
    pub fn after(&self, number: u64) -> impl DoubleEndedIterator<Item = &AuditEntry> {
        self.entries.range(number.saturating_add(1)..).map(|(_, entry)| &**entry)
    }

    /// Returns the number of the newest entry; 0 if there is none.
    pub fn newest(&self) -> u64 {
        self.entries.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the part for an outcome, and its limit.
    const fn part(&mut self, outcome: AuditOutcome) -> (&mut Part, usize) {
        match outcome {
            AuditOutcome::Done => (&mut self.done, MAX_DONE_ENTRIES),
            AuditOutcome::Failed | AuditOutcome::Denied => (&mut self.refused, MAX_REFUSED_ENTRIES),
        }
    }

    pub(super) fn insert(&mut self, entry: AuditEntry) {
        let (part, _) = self.part(entry.record.outcome);
        part.all.insert(entry.number);
        part.by_client.entry(entry.by.name.clone()).or_default().insert(entry.number);
        self.entries.insert(entry.number, Arc::new(entry));
    }

    /// Removes an entry if a further one of this client would be over the limit, and returns its number.
    fn make_room(&mut self, client: &str, outcome: AuditOutcome) -> Option<u64> {
        let (part, limit) = self.part(outcome);
        if part.all.len() < limit {
            return None;
        }
        // A client that has half of the entries loses its own oldest one. Otherwise the oldest of all is dropped.
        let candidates = match part.by_client.get(client) {
            Some(own) if own.len() >= limit / 2 => own,
            Some(_) | None => &part.all,
        };
        let oldest = *candidates.first()?;
        self.remove(oldest);
        Some(oldest)
    }

    /// Removes an entry from the table and from the indexes.
    fn remove(&mut self, number: u64) {
        let Some(entry) = self.entries.remove(&number) else { return };
        let (part, _) = self.part(entry.record.outcome);
        part.all.remove(&number);
        let Some(of_owner) = part.by_client.get_mut(&entry.by.name) else { return };
        of_owner.remove(&number);
        if of_owner.is_empty() {
            part.by_client.remove(&entry.by.name);
        }
    }
}

impl State {
    /// Returns the audit log. A clone of the pointer can be read without a lock of the state.
    pub const fn audit(&self) -> &Arc<AuditLog> {
        &self.audit
    }
}

pub(super) fn append(apply: &mut Apply<'_>, by: &Requester, record: AuditRecord) {
    let number = apply.state.audit.newest() + 1;
    let entry = AuditEntry { number, at_ms: apply.now_ms, by: by.clone(), record: record.shortened() };
    apply.write(Key::Audit(number), &entry);
    let log = Arc::make_mut(&mut apply.state.audit);
    let dropped = log.make_room(&by.name, entry.record.outcome);
    log.insert(entry);
    if let Some(number) = dropped {
        apply.delete(Key::Audit(number));
    }
}
