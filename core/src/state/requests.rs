//! Cached responses. A repeated request gets the cached response and is not applied again.

use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::apply::Apply;
use super::change::RowChange;
use super::command::Outcome;
use super::keys::Key;
use crate::codec::{self, Versioned, is_default};
use crate::model::RequestId;

/// Number of responses that are cached for retries however old they are. Under the first format this is also the
/// maximum.
pub const MIN_CACHED_RESPONSES: usize = 20_000;
/// Minimum time for which a response is cached, by the replicated clock. No client retries a request for longer.
pub const CACHED_RESPONSE_TTL_MS: u64 = 5 * 60_000;
/// Maximum estimated memory of cached responses. Beyond it the oldest are dropped regardless of their number and age:
/// at 3,400 requests per second, those of the last 45 s remain.
pub const MAX_CACHED_RESPONSE_BYTES: usize = 32 << 20;
/// Estimated memory of a cached response beyond its row's bytes: the entries in the table and in the order.
const ENTRY_BYTES: usize = 160;
/// Maximum number of expired responses dropped by one command. More than one, so that the table shrinks after a busy
/// period; bounded, so that no single command pays for all.
const MAX_EXPIRED_PER_COMMAND: usize = 16;

/// A cached response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct CachedResponse {
    pub index: u64,
    pub outcome: Outcome,
    /// The replicated clock (Unix ms); 0 for a request applied under the first format.
    #[serde(default, skip_serializing_if = "is_default")]
    pub at_ms: u64,
}

impl Versioned for CachedResponse {}

/// The table of cached responses.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    by_id: HashMap<RequestId, CachedResponse>,
    /// Log position, id and size in bytes of each response, oldest first.
    order: VecDeque<(u64, RequestId, usize)>,
    bytes: usize,
}

impl Requests {
    pub fn get(&self, id: RequestId) -> Option<&Outcome> {
        self.by_id.get(&id).map(|response| &response.outcome)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&RequestId, &CachedResponse)> {
        self.by_id.iter()
    }

    /// `row_bytes`: the length of the row's value.
    pub fn insert(&mut self, id: RequestId, response: CachedResponse, row_bytes: usize) {
        let bytes = row_bytes.saturating_add(ENTRY_BYTES);
        self.order.push_back((response.index, id, bytes));
        self.bytes = self.bytes.saturating_add(bytes);
        self.by_id.insert(id, response);
    }

    /// Sorts the responses after rows were inserted in arbitrary order.
    pub fn sort(&mut self) {
        self.order.make_contiguous().sort_unstable();
    }

    fn is_full(&self) -> bool {
        self.bytes > MAX_CACHED_RESPONSE_BYTES
    }

    fn is_oldest_over(&self, now_ms: u64) -> bool {
        let oldest = self.order.front().and_then(|(_, id, _)| self.by_id.get(id));
        oldest.is_some_and(|oldest| now_ms.saturating_sub(oldest.at_ms) >= CACHED_RESPONSE_TTL_MS)
    }

    fn pop_oldest(&mut self) -> Option<RequestId> {
        let (_, id, bytes) = self.order.pop_front()?;
        self.by_id.remove(&id);
        self.bytes = self.bytes.saturating_sub(bytes);
        Some(id)
    }

    /// Removes the next response beyond the limits. `dropped` is the number that this command has already removed.
    fn pop_surplus(&mut self, is_by_time: bool, now_ms: u64, dropped: usize) -> Option<RequestId> {
        let is_surplus = self.order.len() > MIN_CACHED_RESPONSES;
        let is_over = match is_by_time {
            true => self.is_full() || (is_surplus && dropped < MAX_EXPIRED_PER_COMMAND && self.is_oldest_over(now_ms)),
            false => is_surplus,
        };
        if is_over { self.pop_oldest() } else { None }
    }
}

pub(super) fn cache_response(apply: &mut Apply<'_>, request: RequestId, outcome: Outcome) {
    let is_by_time = !apply.state.has_first_format();
    let at_ms = if is_by_time { apply.now_ms } else { 0 };
    let response = CachedResponse { index: apply.version.0, outcome, at_ms };
    let row = codec::encode(&response);
    apply.state.requests.insert(request, response, row.len());
    apply.rows.push(RowChange { key: Key::Request(request).bytes(), value: Some(row) });
    let mut dropped = 0;
    while let Some(id) = apply.state.requests.pop_surplus(is_by_time, apply.now_ms, dropped) {
        apply.delete(Key::Request(id));
        dropped += 1;
    }
}
