//! Saves the whole state as a file from any manager, and restores services from such a file.

use std::time::Duration;

use futures::StreamExt;
use goat_core::model::audit::AuditRecord;
use goat_core::model::{ServiceSpec, Version};
use goat_core::service_restore::command_bytes;
use goat_core::state::command::{Action, MAX_COMMAND_BYTES, ServiceChange};
use goat_proto::{convert, v1};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;

use super::{Control, ReplyStream, services};
use crate::backup;
use crate::rpc::streams::{self, StreamEnd, until_stopped};
use crate::security::requester;

/// Chunks queued for a slow client. When the queue is full, reading pauses and keeps its view of the database.
const CHUNK_QUEUE: usize = 8;
/// Concurrent snapshots. Each holds a view of the database and a thread for as long as its client reads.
pub(super) const MAX_SNAPSHOTS: usize = 4;

/// Timeout for a client to accept a chunk. After that the snapshot ends with an error and releases its view of the
/// database.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn save(control: &Control) -> Result<ReplyStream<v1::SnapshotPiece>, Status> {
    let (group, _) = control.group_for_read(None).await?;
    let permit = control.snapshot_permits.clone().try_acquire_owned().map_err(|_| {
        Status::resource_exhausted(format!(
            "this manager is saving {MAX_SNAPSHOTS} snapshots already, which is the limit: wait for one of them"
        ))
    })?;
    requester::record_for_admin(&group, AuditRecord::new("operator snapshot save", "")).await?;
    let (sender, pieces) = mpsc::channel(CHUNK_QUEUE);
    let end = StreamEnd::new(Status::internal("the snapshot is incomplete"));
    let (ending, runtime) = (end.clone(), Handle::current());
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut is_stalled = false;
        let mut emit = |piece: backup::Chunk| {
            let backup::Chunk { data, rows_done, rows } = piece;
            let piece = v1::SnapshotPiece { data: data.into(), rows_done, rows };
            let taken = send_within(&runtime, &sender, piece, CHUNK_TIMEOUT);
            is_stalled |= taken == SendOutcome::Stalled;
            taken == SendOutcome::Sent
        };
        let written = backup::write(&group, &mut emit);
        match written {
            _ if is_stalled => end.fail(stalled()),
            Ok(_) => end.complete(),
            Err(error) => end.fail(Status::internal(format!("the state could not be read: {error}"))),
        }
    });
    Ok(until_stopped(streams::ending(pieces, ending), control.stopping.clone()).boxed())
}

/// The result of sending a chunk to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    Sent,
    /// The client has disconnected.
    Disconnected,
    /// The client is connected but reads nothing.
    Stalled,
}

/// Sends a chunk. Blocks until there is space for it, but at most for `within`.
fn send_within<T>(runtime: &Handle, sender: &mpsc::Sender<T>, piece: T, within: Duration) -> SendOutcome {
    match runtime.block_on(async { tokio::time::timeout(within, sender.send(piece)).await }) {
        Ok(Ok(())) => SendOutcome::Sent,
        Ok(Err(_)) => SendOutcome::Disconnected,
        Err(_) => SendOutcome::Stalled,
    }
}

fn stalled() -> Status {
    Status::deadline_exceeded(format!(
        "the client has read nothing for {} s, and the manager does not keep the snapshot open any longer: save it \
         again",
        CHUNK_TIMEOUT.as_secs()
    ))
}

pub(super) fn parse_change(wire: v1::ServiceChange) -> Result<ServiceChange, Status> {
    let spec = wire.spec.map(ServiceSpec::try_from).transpose()?.map(Box::new);
    Ok(ServiceChange { id: convert::parse("id", &wire.id)?, seen_version: Version(wire.seen_version), spec })
}

pub(super) async fn restore_services(
    control: &Control,
    request: v1::RestoreServicesRequest,
    author: String,
) -> Result<v1::RestoreServicesReply, Status> {
    let group = control.group()?;
    let mut changes: Vec<_> = request.changes.into_iter().map(parse_change).collect::<Result<_, _>>()?;
    services::choose_ports(&group, changes.iter_mut().filter_map(|change| change.spec.as_deref_mut()));
    let bytes = command_bytes(&changes);
    if bytes > MAX_COMMAND_BYTES {
        return Err(Status::resource_exhausted(format!(
            "changes: {bytes} bytes are over the limit of {MAX_COMMAND_BYTES} for one request; restore services in \
             parts, by name, or use the goatctl of this version, which does that by itself"
        )));
    }
    let replicas = |parse_change: &ServiceChange| {
        (parse_change.id, parse_change.spec.as_ref().map_or(0, |spec| spec.concurrent_replicas()))
    };
    let wanted: Vec<_> = changes.iter().map(replicas).collect();
    services::check_capacity(control, &group, &request.request_id, &wanted).await?;
    let note = services::note(&group, author, request.message)?;
    let action = Action::RestoreServices { changes, note };
    let (_, index) = control.mutate(&group, &request.request_id, action).await?;
    Ok(v1::RestoreServicesReply { index })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn sending_to_a_stalled_client_times_out() {
        let (sender, pieces) = mpsc::channel(1);
        let runtime = Handle::current();
        let taken = tokio::task::spawn_blocking(move || {
            let mut taken: Vec<SendOutcome> =
                (0..2).map(|piece| send_within(&runtime, &sender, piece, Duration::from_millis(50))).collect();
            drop(pieces);
            taken.push(send_within(&runtime, &sender, 3, CHUNK_TIMEOUT));
            taken
        });
        assert_eq!(
            taken.await.expect("the task ends"),
            [SendOutcome::Sent, SendOutcome::Stalled, SendOutcome::Disconnected]
        );
    }
}
