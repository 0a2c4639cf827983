//! A new leader's first append to a peer: the end of its log.
//!
//! openraft bisects the whole log to find where a peer's log ends, with a round trip and 512 entries for each step. But after
//! an election, a follower lacks hardly more than the new leader's first entry. openraft's first probe is therefore replaced,
//! and sent only if the peer refuses the end of the log.

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use goat_raft_store::TypeConfig;
use openraft::alias::EntryOf;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::storage::RaftLogReader as _;

use super::Link;
use super::pipeline::{self, Appended};
use crate::raft::transport::batch;

/// The number of entries that a peer may lack.
const MAX_ENTRIES: u64 = 64;

type Request = AppendEntriesRequest<TypeConfig>;

/// Like [`pipeline::send_appends`], but the link's first append with entries may acknowledge more than was requested.
pub(super) fn send_appends<S>(link: &mut Link, mut input: S) -> BoxStream<'_, Appended>
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    if link.has_probed {
        return pipeline::send_appends(link, input);
    }
    let outcomes = async move {
        let Some(first) = input.next().await else { return stream::empty().boxed() };
        match probe(link, &first).await {
            Some(outcome) => stream::iter([outcome]).boxed(),
            None => pipeline::send_appends(link, stream::iter([first]).chain(input)),
        }
    };
    stream::once(outcomes).flatten().boxed()
}

/// Returns `None` if `planned` has to be sent.
async fn probe(link: &mut Link, planned: &Request) -> Option<Appended> {
    if planned.entries.is_empty() {
        return None;
    }
    let mut store = link.network.store.clone();
    let end = store.ends().last?.index + 1;
    // openraft meets a failure of the disk itself.
    let tail = store.try_get_log_entries(end.saturating_sub(MAX_ENTRIES + 1)..end).await.ok()?;
    let Some(request) = at_end(planned, tail) else {
        link.has_probed = true;
        return None;
    };
    let reply = link.append_batch(&request).await;
    link.has_probed = reply.is_ok();
    let last = request.entries.last().map(|entry| entry.log_id);
    match reply {
        Ok(AppendEntriesResponse::Conflict) => None,
        reply => Some(reply.map(|reply| reply.into_stream_result(request.prev_log_id, last))),
    }
}

/// Returns an append of as many of the log's last entries as fit into the smallest batch, if it skips some of `planned`.
fn at_end(planned: &Request, mut tail: Vec<EntryOf<TypeConfig>>) -> Option<Request> {
    // Another leader may have replaced entries since openraft planned its request.
    tail.last().filter(|last| last.log_id.leader_id.term == planned.vote.leader_id.term)?;
    let first = tail.len() - batch::count_fitting(tail[1..].iter().rev(), batch::MIN_BYTES);
    let entries = tail.split_off(first);
    let prev_log_id = tail.last().map(|entry| entry.log_id);
    let request = Request { vote: planned.vote, prev_log_id, entries, leader_commit: planned.leader_commit };
    (prev_log_id > planned.prev_log_id && !request.entries.is_empty()).then_some(request)
}

#[cfg(test)]
mod tests {
    use goat_raft_store::Payload;
    use openraft::EntryPayload;
    use openraft::alias::VoteOf;
    use openraft::entry::RaftEntry as _;
    use openraft::testing::log_id;

    use super::*;

    /// Returns the previous index and the number of entries of the probe of a leader in term 2. The log ends with entry 1000,
    /// which is of `last_term`, and its entries have these sizes.
    fn probe_of(planned_after: u64, last_term: u64, sizes: &[usize]) -> Option<(u64, usize)> {
        let entry = |(size, index): (&usize, u64)| {
            let id = log_id::<TypeConfig>(if index == 1_000 { last_term } else { 1 }, 1, index);
            EntryOf::<TypeConfig>::new(id, EntryPayload::Normal(Payload(vec![0; *size].into())))
        };
        let planned = Request {
            vote: VoteOf::<TypeConfig>::new_committed(2, 1),
            prev_log_id: Some(log_id::<TypeConfig>(1, 1, planned_after)),
            entries: Vec::new(),
            leader_commit: None,
        };
        let request = at_end(&planned, sizes.iter().zip(1_001 - sizes.len() as u64..).map(entry).collect())?;
        Some((request.prev_log_id?.index, request.entries.len()))
    }

    #[test]
    fn the_probe_has_the_last_entries_that_fit() {
        assert_eq!(probe_of(500, 2, &[10, 10, 10]), Some((998, 2)));
        assert_eq!(probe_of(500, 2, &[10, 10, 20_000, 10, 10]), Some((998, 2)));
        assert_eq!(probe_of(500, 2, &[10, 20_000]), None);
        assert_eq!(probe_of(500, 2, &[10]), None);
        assert_eq!(probe_of(500, 2, &[]), None);
    }

    #[test]
    fn a_request_near_the_end_is_not_replaced() {
        assert_eq!(probe_of(998, 2, &[10, 10, 10]), None);
    }

    #[test]
    fn entries_of_another_leader_are_not_sent() {
        assert_eq!(probe_of(500, 3, &[10, 10, 10]), None);
        assert_eq!(probe_of(500, 1, &[10, 10, 10]), None);
    }
}
