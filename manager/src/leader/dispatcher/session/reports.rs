//! Writes a worker's reports about its tasks to the log, except those that would change nothing.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use goat_core::model::Version;
use goat_core::state::command::{Action, Answer, LeaseConfirmation, Outcome, ReportCounts, TaskReport, split_by_size};
use goat_core::state::{confirmed_task, is_new_report};
use goat_proto::v1::{self, manager_message};
use tokio::sync::mpsc;
use tonic::Status;
use tracing::warn;

use super::Session;
use crate::leader::dispatcher::limits;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};

/// Reports checked while the state is locked once.
const REPORTS_PER_LOCK: usize = 1_000;

/// A batch of reports to propose, in the order of their arrival.
pub(super) struct ReportBatch {
    pub sequence: u64,
    pub reports: Vec<TaskReport>,
    confirmations: Vec<LeaseConfirmation>,
}

impl ReportBatch {
    pub(super) fn read(wire: v1::TaskReports) -> Result<Self, Status> {
        let mut batch = Self { sequence: wire.sequence, reports: Vec::new(), confirmations: Vec::new() };
        for report in wire.reports {
            let seen_version = Version(report.confirmed_version);
            let report = TaskReport::try_from(report)?;
            if seen_version > Version(0) {
                batch.confirmations.push(LeaseConfirmation { task: report.task, seen_version });
            }
            batch.reports.push(report);
        }
        Ok(batch)
    }
}

/// Proposes the confirmations that are about current assignments. After a change of a task's row, its worker is asked again.
async fn propose_confirmations(session: &Session<'_>, mut all: Vec<LeaseConfirmation>) -> Result<(), SessionEnd> {
    let node = session.entry.node;
    all.retain(|confirmation| confirmed_task(&session.active.group.view().read(), node, *confirmation).is_some());
    for confirmations in split_by_size(all) {
        session.active.propose_until_decided(node, Action::ConfirmLeases { node, confirmations }).await?;
    }
    Ok(())
}

/// Removes the reports that would change nothing: after each reconnect a worker repeats the states of all its
/// tasks, and a faulty worker may repeat false reports permanently.
///
/// Such a report would be rejected when it is applied as well: the tasks of a node change only forward, except when
/// the node registers or its tasks are reconciled, and the session waits for the results of both.
fn remove_rejected(session: &Session<'_>, reports: Vec<TaskReport>) -> (Vec<TaskReport>, ReportCounts) {
    let (mut new, mut rejected) = (Vec::new(), ReportCounts::default());
    // Later reports of these tasks will be compared with the result of the earlier ones.
    let mut changed = HashSet::new();
    let now_ms = session.active.group.view().now_ms();
    let mut reports = reports.into_iter().peekable();
    while reports.peek().is_some() {
        let state = session.active.group.view().read();
        for report in reports.by_ref().take(REPORTS_PER_LOCK) {
            let is_new = changed.contains(&report.task)
                || is_new_report(&state, session.entry.node, &report, now_ms, &mut rejected);
            if is_new {
                changed.insert(report.task);
                new.push(report);
            }
        }
    }
    (new, rejected)
}

/// Proposes a worker's reports. Logs at most one warning per session about reports that were rejected.
pub(super) async fn propose_reports(
    session: &Session<'_>,
    reports: Vec<TaskReport>,
    count_rejected: fn(&ReportCounts) -> u32,
) -> Result<(), SessionEnd> {
    session.active.meters.reports.inc_by(reports.len() as u64);
    let node = session.entry.node;
    let (new, mut counts) = remove_rejected(session, reports);
    for reports in split_by_size(new) {
        let applied = session.active.propose_until_decided(node, Action::ReportTasks { node, reports }).await?;
        if let Outcome::Done(Answer::Reported(applied)) = applied.outcome {
            counts += applied;
        }
    }
    if count_rejected(&counts) > 0 && !session.has_warned.swap(true, Ordering::Relaxed) {
        let ReportCounts { wrong_node, backwards, malformed, unknown, .. } = counts;
        warn!(node_id = %node, wrong_node, backwards, malformed, unknown, "ignored implausible reports of a worker");
    }
    Ok(())
}

/// Proposes the worker's reports. Reports that arrived during a proposal are proposed together, but not all at once:
/// they stay in memory while the worker waits for its budget.
pub(super) async fn propose_batches(session: &Session<'_>, mut batches: mpsc::Receiver<ReportBatch>) -> UntilEnd {
    while let Some(first) = batches.recv().await {
        session.active.report_pacer.wait().await;
        let (mut all, mut sequence) = (first.reports, first.sequence);
        let mut confirmations = first.confirmations;
        while all.len() < limits::MAX_REPORTS
            && let Ok(batch) = batches.try_recv()
        {
            all.extend(batch.reports);
            confirmations.extend(batch.confirmations);
            sequence = batch.sequence;
        }
        let written = async {
            propose_reports(session, all, |counts| counts.rejected_count() + counts.unknown).await?;
            propose_confirmations(session, confirmations).await?;
            session.send(manager_message::Message::Ack(v1::ReportsAck { sequence })).await
        };
        Box::pin(written).await?;
    }
    Err(SessionEnd::closed())
}
