//! Paginates lists: no reply exceeds the size of a message, and the state is not locked for long. Independent of the
//! row types.

use std::ops::Bound;

use prost::Message;
use tonic::Status;

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

/// A page that is filled in several steps, so that the state need not be locked for the whole page.
#[derive(Debug)]
pub(super) struct Page<M> {
    rows: Vec<M>,
    bytes: usize,
    /// The position after the last row that was examined.
    token: String,
    is_at_end: bool,
}

impl<M: Message> Page<M> {
    /// Starts an empty page at the position of `token`.
    pub(super) const fn after(token: String) -> Self {
        Self { rows: Vec::new(), bytes: 0, token, is_at_end: false }
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }

    pub(super) fn push(&mut self, row: M) {
        self.bytes += row.encoded_len();
        self.rows.push(row);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES
    }

    /// Records that there are more rows to examine, from `token` on.
    pub(super) fn pause(&mut self, token: String) {
        self.token = token;
    }

    /// Records that all rows have been examined.
    pub(super) const fn end(&mut self) {
        self.is_at_end = true;
    }

    pub(super) const fn wants_more(&self) -> bool {
        !self.is_at_end && !self.is_full()
    }

    /// The rows, and the token of the next page; empty after the last page.
    pub(super) fn finish(self) -> (Vec<M>, String) {
        let next = if self.is_at_end { String::new() } else { self.token };
        (self.rows, next)
    }
}

/// As many rows as fit on a page, and the token of the next page; empty after the last page.
pub(super) fn page<R: Copy, M: Message>(
    rows: impl Iterator<Item = R>,
    to_wire: impl Fn(R) -> M,
    token: impl Fn(R) -> String,
) -> (Vec<M>, String) {
    let (mut shown, mut bytes) = (Vec::new(), 0);
    let mut rows = rows.peekable();
    while let Some(row) = rows.next() {
        let message = to_wire(row);
        bytes += message.encoded_len();
        shown.push(message);
        if bytes >= PAGE_BYTES && rows.peek().is_some() {
            return (shown, token(row));
        }
    }
    (shown, String::new())
}

/// The range after a page whose token is the id of its last row; an empty token selects everything.
pub(super) fn range_after<I: std::str::FromStr>(token: &str) -> Result<(Bound<I>, Bound<I>), Status> {
    let from = match token {
        "" => Bound::Unbounded,
        id => Bound::Excluded(id.parse().map_err(|_| invalid_token(token))?),
    };
    Ok((from, Bound::Unbounded))
}

/// The token of a page of slots: the slot and the attempt of its last task.
pub(super) fn slot_token((slot, attempt): (u32, u32)) -> String {
    format!("{slot}.{attempt}")
}

/// Parses a token of [`slot_token`]; an empty token selects the beginning.
pub(super) fn parse_slot(token: &str) -> Result<(u32, u32), Status> {
    if token.is_empty() {
        return Ok((0, 0));
    }
    let parts = token.split_once('.').and_then(|(slot, attempt)| Some((slot.parse().ok()?, attempt.parse().ok()?)));
    parts.ok_or_else(|| invalid_token(token))
}

pub(super) fn invalid_token(token: &str) -> Status {
    let shown: String = token.chars().take(40).collect();
    Status::invalid_argument(format!(
        "page: {shown:?} is not a valid page token of this list; start again without a token"
    ))
}

#[cfg(test)]
mod tests {
    use goat_proto::v1;

    use super::*;

    fn row(number: usize) -> v1::Task {
        v1::Task { slot: number as u32, error: "x".repeat(1_000), ..v1::Task::default() }
    }

    #[test]
    fn pages_are_small_and_together_contain_all_rows() {
        let (mut from, mut seen) = (0, Vec::new());
        loop {
            let (shown, next) = page(from..5_000, row, |number| number.to_string());
            assert!(shown.iter().map(Message::encoded_len).sum::<usize>() < PAGE_BYTES + 2_000);
            seen.extend(shown.iter().map(|task| task.slot));
            if next.is_empty() {
                break;
            }
            from = next.parse::<usize>().expect("the token is valid") + 1;
        }
        assert!(seen.iter().copied().eq(0..5_000));
        assert!(page(0..0, row, |number| number.to_string()).1.is_empty());
    }

    #[test]
    fn page_tokens_round_trip_and_invalid_ones_are_refused() {
        assert_eq!(parse_slot(&slot_token((7, 3))).expect("the token round-trips"), (7, 3));
        assert_eq!(parse_slot("").expect("the token is valid"), (0, 0));
        for wrong in ["7", "7.x", "-1.1", "0123456789ab"] {
            parse_slot(wrong).expect_err("the token is invalid");
        }
        range_after::<goat_core::model::TaskId>("7.3").expect_err("the token is invalid");
    }
}
