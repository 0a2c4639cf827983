//! Collects debug reports: of this manager, and through it those of all others, which users may not be able to reach.

use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use goat_proto::v1;

use super::peers::peers;
use super::{Control, ReplyStream};
use crate::observability::debug::DebugReporter;
use crate::raft::Group;

/// Timeout of a report, which reads all rows.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The stream begins before any report is ready: a client would take a manager that is reading its rows for a lost one.
pub(super) async fn collect(control: &Control, request: v1::GetDebugRequest) -> ReplyStream<v1::DebugReport> {
    let group = control.group_cell.group();
    let mut reports = FuturesUnordered::new();
    reports.push(own_report(control.debug.clone(), group.clone()).boxed());
    if let Some(group) = group.filter(|_| !request.own_only) {
        let others = peers(control, &group).await.into_iter().filter(|peer| peer.id != group.id());
        reports.extend(others.map(|peer| fetch_report(group.clone(), peer).boxed()));
    }
    reports.map(Ok).take_until(control.stopping.clone().cancelled_owned()).boxed()
}

/// This manager's report, or the reason why there is none.
async fn own_report(reporter: DebugReporter, group: Option<Group>) -> v1::DebugReport {
    let header = DebugReporter::header(group.as_ref());
    let created = within_timeout(async {
        let lock = reporter.lock().await;
        // The lock moves into the blocking task: a caller that disconnects must not let the next report begin early.
        let report = tokio::task::spawn_blocking(move || reporter.report(group.as_ref(), &lock));
        report.await.map_err(|error| error.to_string())
    });
    created.await.unwrap_or_else(|error| v1::DebugReport { error, ..header })
}

/// Another manager's report, or the reason why there is none.
async fn fetch_report(group: Group, peer: v1::Peer) -> v1::DebugReport {
    let v1::Peer { id, name, address, .. } = peer;
    let request_report = match peer.reachable {
        true => within_timeout(request_report(&group, &address)).await,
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
    match asked.await {
        Ok(Some(report)) => Ok(report),
        Ok(None) => Err("the manager returned no report".into()),
        Err(status) => Err(status.message().to_owned()),
    }
}

async fn within_timeout<T>(report: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let ended = tokio::time::timeout(REPORT_TIMEOUT, report).await;
    ended.unwrap_or_else(|_| Err(format!("no answer within {} s", REPORT_TIMEOUT.as_secs())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Options;

    #[tokio::test(start_paused = true)]
    async fn the_stream_begins_at_once_and_names_a_report_that_takes_too_long() {
        let dir = tempfile::tempdir().expect("the directory is writable");
        let config = Options { data_dir: Some(dir.path().into()), ..Options::default() }.into_config().expect("valid");
        let reporter = DebugReporter::new(config, Default::default(), Default::default());
        let control = Control::new(
            Default::default(),
            Default::default(),
            Default::default(),
            reporter.clone(),
            Default::default(),
        );
        let begin = || collect(&control, v1::GetDebugRequest::default()).now_or_never().expect("it begins at once");

        let earlier_report = reporter.lock().await;
        let late = begin().next().await.expect("a report").expect("no status");
        assert_eq!(late.error, "no answer within 30 s");

        let mut reports = begin();
        drop(earlier_report);
        let report = reports.next().await.expect("a report").expect("no status");
        assert_eq!((report.error.as_str(), report.version.as_str()), ("", env!("CARGO_PKG_VERSION")));
    }
}
