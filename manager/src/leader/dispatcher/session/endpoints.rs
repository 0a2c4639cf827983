//! Sends a worker its endpoint table, then the changes. A worker that has no network, and had none, gets no message.

use std::net::Ipv4Addr;

use goat_core::endpoints::{Entry, entry_at, table_of};
use goat_core::model::NodeId;
use goat_core::state::State;
use goat_proto::convert;
use goat_proto::v1::{self, manager_message};

use super::Session;
use crate::leader::dispatcher::session_handle::{PendingEndpoints, UntilEnd};

/// Entries in one message. The largest entry has about 3 KiB.
const ENTRIES_PER_MESSAGE: usize = 256;

type Entries = Vec<(Ipv4Addr, Option<Entry>)>;

/// `has_table`: the worker has entries from an earlier session.
pub(super) async fn send_endpoints(session: &Session<'_>, mut has_table: bool) -> UntilEnd {
    let handle = &session.entry.endpoints;
    handle.mark_all_changed();
    loop {
        handle.has_changes.notified().await;
        if has_table {
            session.active.endpoint_pacer.wait().await;
        }
        let pending = handle.take();
        let entries = read(&session.active.group.view().read(), session.entry.node, &pending);
        let must_clear = pending.all && has_table;
        if pending.all {
            has_table = !entries.is_empty();
        }
        if entries.is_empty() && !must_clear {
            continue;
        }
        for update in updates(entries, pending.all) {
            session.send_bulk(manager_message::Message::Endpoints(update)).await?;
        }
    }
}

fn read(state: &State, node: NodeId, pending: &PendingEndpoints) -> Entries {
    if pending.all {
        return table_of(state, node).into_iter().map(|(address, entry)| (address, Some(entry))).collect();
    }
    pending.addresses.iter().map(|address| (*address, entry_at(state, *address))).collect()
}

/// Splits entries into messages. There is at least one.
fn updates(entries: Entries, replaces: bool) -> impl Iterator<Item = v1::EndpointUpdate> {
    let count = entries.len().div_ceil(ENTRIES_PER_MESSAGE).max(1);
    let mut entries = entries.into_iter().map(|(address, entry)| convert::address_entry(address, entry));
    (1..=count).map(move |number| v1::EndpointUpdate {
        replaces,
        more: number < count,
        entries: entries.by_ref().take(ENTRIES_PER_MESSAGE).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_message_of_an_update_completes_it() {
        let shapes = |count: u32| {
            let entries = (0..count).map(|number| (Ipv4Addr::from_bits(number), None)).collect();
            updates(entries, true).map(|update| (update.entries.len(), update.more)).collect::<Vec<_>>()
        };
        assert_eq!(shapes(0), [(0, false)]);
        assert_eq!(shapes(256), [(256, false)]);
        assert_eq!(shapes(513), [(256, true), (256, true), (1, false)]);
    }
}
