//! Relays a session or a log stream to the leader, for a worker that reaches this manager but not the leader.
//!
//! The leader treats the worker as if it were connected directly, and redirects it when it no longer leads. The welcome
//! tells the worker that it is relayed; no other message is examined.

use std::time::Duration;

use futures::{Stream, StreamExt, TryStreamExt, stream};
use goat_proto::v1::{self, manager_message, worker_message};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status, Streaming};

use super::session_codec::{FromWorker, Messages};
use crate::raft::Group;

/// Timeout of the leader's first reply. A new connection takes three round trips of up to 300 ms, the leader's check for a
/// second agent 1.5 s, and a hello of 1 MiB at 4 Mbit/s 2 s.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Relays a session until either side ends it or this manager stops.
pub(crate) async fn relay_session(
    group: &Group,
    leader: &str,
    hello: v1::Hello,
    from_worker: FromWorker,
    stopping: &CancellationToken,
) -> Result<Messages, Status> {
    // A session is relayed only once: the leader may have changed, and two managers must not relay it to each other.
    let hello = worker_message::Message::Hello(v1::Hello { relay: false, ..hello });
    let first = v1::WorkerMessage { message: Some(hello) };
    let next = |mut from_worker: FromWorker| async move { Some((from_worker.message().await.ok()??, from_worker)) };
    let messages = stream::once(async { first }).chain(stream::unfold(from_worker, next));
    let mut client = group.peers().dispatcher(leader)?;
    let opened = tokio::time::timeout(OPEN_TIMEOUT, client.session(messages)).await;
    let from_leader = opened.map_err(|_| Status::unavailable("the leader does not answer"))??.into_inner();
    let leader = leader.to_owned();
    let name_leader = move |mut message: v1::ManagerMessage| {
        if let Some(manager_message::Message::Welcome(welcome)) = &mut message.message {
            welcome.relayed_to.clone_from(&leader);
        }
        message
    };
    Ok(from_leader.map_ok(name_leader).take_until(stopping.clone().cancelled_owned()).boxed())
}

/// Relays a log stream until its end, on a separate connection, so that a client that stops reading blocks nothing
/// else.
pub(crate) async fn relay_logs(
    group: &Group,
    leader: &str,
    from_worker: Streaming<v1::PushLogsMessage>,
) -> Result<Response<v1::PushLogsReply>, Status> {
    let mut client = group.peers().dispatcher_for_stream(leader)?;
    client.push_logs(with_error_at_break(from_worker)).await
}

/// The worker's messages. If its connection breaks, the last message is an error, so that the leader does not take the
/// output for complete.
fn with_error_at_break(from_worker: Streaming<v1::PushLogsMessage>) -> impl Stream<Item = v1::PushLogsMessage> + Send {
    let broken =
        |_| v1::PushLogsMessage { error: "the log stream from the task's worker broke".into(), ..Default::default() };
    from_worker.map(move |message| message.unwrap_or_else(broken))
}

/// The address of the leader, and those of all managers.
pub(crate) fn redirect(group: &Group) -> v1::ManagerMessage {
    let leader = group.leader();
    // Sent even if no leader is known: the term shows that the message is not outdated.
    let term = group.with_metrics(|metrics| metrics.current_term);
    v1::ManagerMessage {
        term,
        message: Some(manager_message::Message::Redirect(v1::Redirect {
            // A manager that has just stepped down may still consider itself the leader.
            leader_address: leader.filter(|leader| !leader.is_self).map(|leader| leader.address).unwrap_or_default(),
            managers: group.member_addresses(),
        })),
    }
}
