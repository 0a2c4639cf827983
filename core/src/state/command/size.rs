//! The size limit of commands, and splitting items to stay below it.

use std::io;

use serde::Serialize;

/// Maximum size of an encoded command. A manager rejects a larger one before it reaches the log, because every entry
/// must be sent to the other managers in one message. Logs of earlier versions may contain larger ones, which are still
/// replicated.
pub const MAX_COMMAND_BYTES: usize = 1 << 20;

/// Maximum size of the items of a user's request in one part. The rest of the command has the remaining space.
pub const MAX_REQUEST_ITEMS_BYTES: usize = MAX_COMMAND_BYTES / 2;

/// Maximum size of the items that managers and workers put into one command. A manager sends each entry in one piece. At
/// 1 Mbit/s, this one takes half a second, which delays no heartbeat long enough for an election.
pub const MAX_BACKGROUND_ITEMS_BYTES: usize = 64 << 10;

/// A writer that only counts bytes.
struct Counter(usize);

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the size of an encoded item.
pub fn encoded_bytes<T: Serialize>(item: &T) -> usize {
    let mut counter = Counter(0);
    rmp_serde::encode::write_named(&mut counter, item).expect("derived serializers do not fail");
    counter.0
}

/// Splits the items of a plan or a report, in order, into parts of at most [`MAX_BACKGROUND_ITEMS_BYTES`]. Without items
/// there are no parts.
pub fn split_by_size<T: Serialize>(items: Vec<T>) -> Vec<Vec<T>> {
    split_into_parts(items, MAX_BACKGROUND_ITEMS_BYTES)
}

/// Splits items, in order, into parts of at most `max_bytes`. An item that is larger becomes a part of its own, which is
/// rejected when it is proposed if it does not fit into a command.
pub fn split_into_parts<T: Serialize>(items: Vec<T>, max_bytes: usize) -> Vec<Vec<T>> {
    let mut parts: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        let item_bytes = encoded_bytes(&item);
        match parts.last_mut().filter(|_| bytes + item_bytes <= max_bytes) {
            Some(part) => part.push(item),
            None => {
                bytes = 0;
                parts.push(vec![item]);
            }
        }
        bytes += item_bytes;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::model::TaskId;
    use crate::model::Version;
    use crate::state::command::{Action, Command, Step};

    fn explain(number: u64, bytes: usize) -> Step {
        Step::SetPendingReason {
            task: TaskId::from_bits(number),
            seen_version: Version(u64::MAX),
            error: "x".repeat(bytes),
        }
    }

    #[test]
    fn parts_fit_into_commands_and_contain_all_items_in_order() {
        let steps: Vec<Step> = (0..500).map(|number| explain(number, 20_000)).collect();
        for (max_bytes, max_parts) in [(MAX_REQUEST_ITEMS_BYTES, 30), (MAX_BACKGROUND_ITEMS_BYTES, 200)] {
            let parts = split_into_parts(steps.clone(), max_bytes);
            for part in &parts {
                let action = Action::Plan { steps: part.clone() };
                let bytes = codec::encode(&Command { now_ms: u64::MAX, request: None, action }).len();
                assert!(bytes <= max_bytes + 1_024, "{bytes}");
            }
            assert!(parts.len() < max_parts, "{} parts", parts.len());
            assert_eq!(parts.concat(), steps);
        }
        assert_eq!(split_by_size(steps.clone()), split_into_parts(steps, MAX_BACKGROUND_ITEMS_BYTES));
    }

    #[test]
    fn small_items_share_a_part_and_no_items_yield_no_parts() {
        assert_eq!(split_by_size((0..500).map(|number| explain(number, 50)).collect()).len(), 1);
        assert!(split_by_size(Vec::<Step>::new()).is_empty());
        let parts = split_by_size(vec![explain(1, 10), explain(2, MAX_COMMAND_BYTES), explain(3, 10)]);
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 1]);
    }
}
