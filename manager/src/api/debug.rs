//! Collects debug reports: of this manager, and through it those of all others, which users may not be able to reach.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, FuturesUnordered};
use goat_proto::v1;
use tonic::Status;

use super::peers::peers;
use super::{Control, ReplyStream};
use crate::raft::Group;

/// Timeout of another manager's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn collect(
    control: &Control,
    request: v1::GetDebugRequest,
) -> Result<ReplyStream<v1::DebugReport>, Status> {
    let (group, debug) = (control.group_cell.group(), control.debug.clone());
    let (asked, lock) = (group.clone(), debug.lock().await);
    // The lock moves into the blocking task: a caller that disconnects must not let the next report begin early.
    let own = tokio::task::spawn_blocking(move || debug.report(asked.as_ref(), &lock)).await;
    let own = own.map_err(|error| Status::internal(error.to_string()))?;
    let first = stream::iter([Ok(own)]);
    let Some(group) = group.filter(|_| !request.own_only) else { return Ok(first.boxed()) };
    let others = peers(control, &group).await.into_iter().filter(|peer| peer.id != group.id());
    let others: FuturesUnordered<_> = others.map(|peer| fetch_report(group.clone(), peer)).collect();
    Ok(first.chain(others.map(Ok)).take_until(control.stopping.clone().cancelled_owned()).boxed())
}

/// Another manager's report, or the reason why there is none.
async fn fetch_report(group: Group, peer: v1::Peer) -> v1::DebugReport {
    let v1::Peer { id, name, address, .. } = peer;
    let request_report = match peer.reachable {
        true => request_report(&group, &address).await,
        false => Err("the manager does not answer".into()),
    };
    match request_report {
        Ok(report) => v1::DebugReport { id, name, address, ..report },
        Err(error) => v1::DebugReport { id, name, address, error, ..v1::DebugReport::default() },
    }
}

async fn request_report(group: &Group, address: &str) -> Result<v1::DebugReport, String> {
    let mut client = group.peers().control(address).map_err(|error| error.to_string())?;
    let asked = async {
        let mut reports = client.get_debug(v1::GetDebugRequest { own_only: true }).await?.into_inner();
        reports.message().await
    };
    match tokio::time::timeout(REPORT_TIMEOUT, asked).await {
        Ok(Ok(Some(report))) => Ok(report),
        Ok(Ok(None)) => Err("the manager returned no report".into()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {} s", REPORT_TIMEOUT.as_secs())),
    }
}
