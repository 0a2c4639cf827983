//! The Docker daemon itself: its API version, properties, errors, time limits, outages and restarts, and what it fails to report.

pub(super) mod api_version;
pub(super) mod daemon_info;
pub(super) mod error;
pub(super) mod oom_kills;
pub(super) mod outage;
pub(super) mod proc_scan;
pub(super) mod timeouts;
pub(super) mod unseen_restart;

use std::collections::HashMap;

use bollard::models::ContainerSummary;
use bollard::query_parameters as query;
use goat_system::clock;

use super::{DockerRuntime, pauses};
use crate::runtime::Error;
use timeouts::call_daemon;

/// The containers that have all these labels, the newest first.
pub(super) async fn list_containers(
    runtime: &DockerRuntime,
    labels: Vec<String>,
    with_ended: bool,
) -> Result<Vec<ContainerSummary>, Error> {
    let filters = HashMap::from([("label", labels)]);
    let options = query::ListContainersOptionsBuilder::default().all(with_ended).filters(&filters).build();
    let mut listed = call_daemon(timeouts::LIST, runtime.client()?.list_containers(Some(options))).await?;
    pauses::correct_states(&mut listed).await;
    Ok(listed)
}

/// Limits the time at which a container ended to the agent's present time. Starts have the agent's time: if the daemon's
/// clock is ahead, a crash would look like a long run.
pub(super) fn clamp_end_ms(end_ms: u64) -> u64 {
    end_ms.min(clock::now_ms())
}
