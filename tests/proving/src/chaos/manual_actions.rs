//! Manual changes to containers: what users do with the docker CLI on one worker.

use goat_testcluster::cluster::leftovers::containers_of;
use goat_testcluster::cluster::runtime::docker_of;
use goat_testcluster::drill::manual_docker::{ManualAction, perform};

use super::causes::CauseKind;
use super::deployments;
use super::environment::Environment;
use super::services::CRASHING;

/// Performs the action on one of the worker's containers.
///
/// # Errors
/// If the worker has no suitable container. The action itself may fail.
pub(super) async fn change_container(
    env: &Environment<'_>,
    nth: usize,
    worker: &str,
    action: ManualAction,
) -> anyhow::Result<()> {
    let layout = env.cluster.layout();
    let member = layout.find(worker)?;
    let running = containers_of(layout, member, false).await?;
    let mut candidates = if action.is_for_exited() {
        let mut all = containers_of(layout, member, true).await?;
        all.retain(|(id, _)| !running.iter().any(|(other, _)| other == id));
        all
    } else {
        running
    };
    // The restarts of the failing service are counted, so nobody else may end its tasks.
    candidates.retain(|(_, labels)| labels.get("io.goat.service").is_some_and(|service| service != CRASHING));
    candidates.retain(|(_, labels)| !labels.get("io.goat.service").is_some_and(|name| deployments::contains(name)));
    candidates.sort_by_key(|(id, labels)| (labels.get("io.goat.service").cloned(), id.clone()));
    let count = candidates.len();
    let Some((id, labels)) = candidates.into_iter().nth(nth % count.max(1)) else {
        anyhow::bail!("{worker} has no container for {}", action.command());
    };
    let cause = env.causes.begin(CauseKind::ManualAction, worker);
    let result = perform(&docker_of(layout, member)?, action, &id, nth, &mut Vec::new()).await;
    env.causes.end(cause);
    let result = result.err().map_or_else(String::new, |error| format!(": {error}"));
    let label = |name: &str| labels.get(name).cloned().unwrap_or_default();
    let (service, slot) = (label("io.goat.service"), label("io.goat.slot"));
    env.record(format!("#{nth} {} on {id:.12} of {service}.{slot}{result}", action.command()));
    Ok(())
}
