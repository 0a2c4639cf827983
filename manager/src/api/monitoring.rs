//! The gRPC service that reports this manager's progress.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use goat_proto::v1;
use goat_proto::v1::monitoring_server::Monitoring as MonitoringService;
use tonic::{Request, Status, async_trait};

use super::{Control, Reply, ReplyStream, guarded};
use crate::raft::Group;
use crate::rpc::streams::until_stopped;

/// The shortest and the longest time between two messages about this manager's progress.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The service.
#[derive(Debug, Clone)]
pub struct Monitoring(pub Control);

fn watch_progress(group: Group) -> impl Stream<Item = Result<v1::ManagerProgress, Status>> {
    stream::unfold((group, None::<u64>), |(group, last_index)| async move {
        let mut applied = group.view().applied();
        if let Some(last_index) = last_index {
            let known = group.leader();
            tokio::time::sleep(MIN_PROGRESS_INTERVAL).await;
            tokio::select! {
                () = async { drop(applied.wait_for(|index| *index != last_index).await) } => {}
                _ = group.wait_for_leader(|leader| leader != known.as_ref()) => {}
                () = tokio::time::sleep(MAX_PROGRESS_INTERVAL - MIN_PROGRESS_INTERVAL) => {}
            }
        }
        let applied_index = *applied.borrow();
        let progress = v1::ManagerProgress {
            name: group.name(),
            leader: group.live_leader().map(|leader| leader.name).unwrap_or_default(),
            term: group.with_metrics(|metrics| metrics.current_term),
            applied_index,
        };
        Some((Ok(progress), (group, Some(applied_index))))
    })
}

#[async_trait]
impl MonitoringService for Monitoring {
    type WatchManagerStream = ReplyStream<v1::ManagerProgress>;

    async fn watch_manager(&self, _: Request<v1::WatchManagerRequest>) -> Reply<Self::WatchManagerStream> {
        guarded(until_stopped(watch_progress(self.0.group()?), self.0.stopping.clone()).boxed())
    }
}
