//! Writes to the log what a worker's newest report of volumes adds to the state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::volume::{FoundVolume, split_path_record};
use goat_core::state::command::{Action, split_by_size};
use goat_core::state::is_new_volume;
use goat_proto::v1;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

use super::Session;
use crate::leader::dispatcher::limits;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};

/// Minimum time between two entries of one node.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which volumes without a row are examined again: their former node may have been removed since.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The volumes and paths that the worker of a session has reported.
#[derive(Debug, Default)]
pub(super) struct ReportedVolumes {
    latest: Mutex<Arc<Vec<FoundVolume>>>,
    /// The entries of `latest` that were proposed or are recorded. A user may delete their rows, and this session does not
    /// undo that.
    settled: Mutex<BTreeSet<FoundVolume>>,
    has_changed: Notify,
}

/// Replaces the session's report.
pub(super) fn receive(session: &Session<'_>, wire: v1::VolumeReport) -> Result<(), Status> {
    let group = &session.active.group;
    *session.volumes.latest.lock() = limits::volumes(wire, group.cluster_id())?.into();
    session.volumes.has_changed.notify_one();
    Ok(())
}

/// Proposes the news of each report.
pub(super) async fn update_volumes(session: &Session<'_>) -> UntilEnd {
    let mut has_open = false;
    loop {
        tokio::select! {
            () = session.volumes.has_changed.notified() => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if has_open => {}
        }
        has_open = Box::pin(propose_news(session)).await?;
        tokio::time::sleep(UPDATE_INTERVAL).await;
    }
}

/// Proposes the entries that change the state. Returns whether others may do so later.
pub(super) async fn propose_news(session: &Session<'_>) -> Result<bool, SessionEnd> {
    let node = session.entry.node;
    let latest = session.volumes.latest.lock().clone();
    let settled_before = std::mem::take(&mut *session.volumes.settled.lock());
    let mut news = Vec::new();
    let mut settled = BTreeSet::new();
    let mut has_open = false;
    {
        let state = session.active.group.view().read();
        for whole in latest.iter() {
            // The rest becomes news when the cluster has the format for it.
            let part = (state.format() < LIVES_FORMAT && whole.has_records()).then(|| whole.without_records());
            has_open |= part.is_some();
            let found = part.as_ref().unwrap_or(whole);
            let awaits_row = state.has_former_row(node, found);
            has_open |= awaits_row;
            let is_settled = !awaits_row && settled_before.contains(found);
            let is_empty_path = found.is_empty && split_path_record(&found.name).is_some();
            if !is_settled && is_new_volume(&state, node, found) {
                news.push(found.clone());
            } else if !is_settled && !is_empty_path && state.volumes().get(&found.name, node).is_none() {
                has_open = true;
                continue;
            }
            settled.insert(found.clone());
        }
    }
    *session.volumes.settled.lock() = settled;
    for found in split_by_size(news) {
        session.active.propose_until_decided(node, Action::ReportVolumes { node, found }).await?;
    }
    Ok(has_open)
}
