//! Passes the runtime's reports of volumes, and those of their transfers, to the leader.

use std::time::Duration;

use goat_core::model::Driver;
use goat_proto::v1::{self, worker_message};
use tokio::sync::{mpsc, watch};

use super::{LoopResult, SessionDeps, SessionEnd, send};

/// Time for which an agent that has just started waits for its first listing.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time between two reports that differ only in their progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

fn reports(deps: &SessionDeps) -> Option<watch::Receiver<Option<v1::VolumeReport>>> {
    deps.runtimes.get(Driver::Docker)?.volume_reports()
}

/// Returns the report for the hello. Managers that were restored from a snapshot need it before they place tasks.
pub(super) async fn current_report(deps: &SessionDeps) -> Option<v1::VolumeReport> {
    let mut reports = reports(deps)?;
    // A worker with a lease must not lose time.
    let timeout = if deps.lease.status().borrow().is_leased { Duration::ZERO } else { FIRST_REPORT_TIMEOUT };
    tokio::time::timeout(timeout, reports.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
}

/// Sends each new report. The first one is sent, too, since the one in the hello may be outdated by now.
pub(super) async fn send_reports(deps: &SessionDeps, to_leader: &mpsc::Sender<v1::WorkerMessage>) -> LoopResult {
    let Some(mut reports) = reports(deps) else { return std::future::pending().await };
    loop {
        let report = reports.borrow_and_update().clone();
        if let Some(report) = report {
            send(to_leader, worker_message::Message::Volumes(report)).await?;
        }
        reports.changed().await.map_err(|_| SessionEnd::Stopping)?;
    }
}

/// Sends the results of phases at once, and the progress at intervals.
pub(super) async fn send_transfer_reports(
    deps: &SessionDeps,
    to_leader: &mpsc::Sender<v1::WorkerMessage>,
) -> LoopResult {
    let result_of = |report: &v1::TransferReport| v1::TransferReport { progress: None, ..report.clone() };
    let mut changes = deps.signals.transfers.reports();
    let mut sent = Vec::new();
    loop {
        let reports: Vec<v1::TransferReport> = changes.borrow_and_update().values().cloned().collect();
        if reports != sent {
            sent.clone_from(&reports);
            send(to_leader, worker_message::Message::Transfers(v1::TransferReports { reports })).await?;
            let has_result = changes.wait_for(|now| now.values().map(result_of).ne(sent.iter().map(result_of)));
            let _ = tokio::time::timeout(PROGRESS_INTERVAL, has_result).await;
        } else {
            changes.changed().await.map_err(|_| SessionEnd::Stopping)?;
        }
    }
}
