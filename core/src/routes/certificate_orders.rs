//! Decides which certificates the leader orders, which rows it removes, and how long it waits after a failure.

use std::collections::BTreeSet;

use crate::model::certificate::{Certificate, CertificateChange, MAX_ACME_TEXT_BYTES, OrderFailure};
use crate::routes::sites::{CertificateIndex, secure_hosts};
use crate::state::State;

/// The first delay after a refusal. It is doubled each time, so that no hour has more than the five failed validations that
/// Let's Encrypt allows.
const REFUSED_DELAY_MS: u64 = 120_000;
const MAX_REFUSED_DELAY_MS: u64 = 6 * 3_600_000;
/// The first delay if the authority did not answer.
const UNANSWERED_DELAY_MS: u64 = 2_000;
const MAX_UNANSWERED_DELAY_MS: u64 = 600_000;
/// The longest delay that an authority can demand.
const MAX_DEMANDED_DELAY_MS: u64 = 7 * 24 * 3_600_000;
/// Time for which an order or a failure of a host without a route is kept.
const UNUSED_FOR_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct OrderPlan {
    /// The hosts whose orders must be begun or continued now, those without a certificate first.
    pub due: Vec<String>,
    /// Removals of expired certificates that no route needs.
    pub removals: Vec<CertificateChange>,
}

pub fn plan_orders(state: &State, now_ms: u64) -> OrderPlan {
    let acme = &state.route_settings().acme;
    let index = CertificateIndex::new(state);
    let wanted: BTreeSet<&str> = secure_hosts(state)
        .filter(|host| acme.is_enabled() && !index.of(host).is_some_and(Certificate::is_uploaded))
        .collect();
    let is_due = |row: &Certificate| {
        let is_fresh = row.issued.as_ref().is_some_and(|issued| {
            now_ms < issued.renew_at_ms() && issued.directory.as_deref() == Some(acme.directory())
        });
        let is_delayed = row.version > acme.version && row.failure.as_ref().is_some_and(|it| now_ms < it.retry_at_ms);
        !is_fresh && !is_delayed
    };
    let mut due: Vec<_> = wanted.iter().filter(|host| state.certificate(host).is_none_or(is_due)).collect();
    due.sort_by_key(|host| state.certificate(host).and_then(|row| row.issued.as_ref()).map(|it| it.not_after_ms));
    let is_unused = |row: &&Certificate| {
        !row.is_uploaded()
            && !wanted.contains(row.name.as_str())
            && row.issued.as_ref().is_none_or(|issued| issued.not_after_ms < now_ms)
            && row.changed_at_ms.saturating_add(UNUSED_FOR_MS) < now_ms
    };
    let remove =
        |row: &Certificate| CertificateChange::Remove { name: row.name.clone(), seen_version: Some(row.version) };
    OrderPlan {
        due: due.into_iter().map(|host| (*host).to_owned()).collect(),
        removals: state.certificates().filter(is_unused).map(remove).collect(),
    }
}

/// The kind of a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    Unanswered,
    /// With the delay that the authority has demanded; 0 for none.
    Refused {
        retry_after_ms: u64,
    },
}

/// Returns the record of a failure that follows `previous`.
pub fn next_failure(previous: Option<&OrderFailure>, kind: FailureKind, error: &str, now_ms: u64) -> OrderFailure {
    let earlier = previous.map_or(0, |failure| failure.count);
    let doubled = |first_ms: u64| first_ms << earlier.min(20);
    let delay_ms = match kind {
        FailureKind::Unanswered => doubled(UNANSWERED_DELAY_MS).min(MAX_UNANSWERED_DELAY_MS),
        FailureKind::Refused { retry_after_ms } => {
            doubled(REFUSED_DELAY_MS).min(MAX_REFUSED_DELAY_MS).max(retry_after_ms.min(MAX_DEMANDED_DELAY_MS))
        }
    };
    let fits = |(at, character): &(usize, char)| at + character.len_utf8() <= MAX_ACME_TEXT_BYTES;
    OrderFailure {
        error: error.char_indices().take_while(fits).map(|(_, character)| character).collect(),
        count: earlier.saturating_add(1),
        retry_at_ms: now_ms.saturating_add(delay_ms),
    }
}
