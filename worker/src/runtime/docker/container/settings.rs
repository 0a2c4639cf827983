//! Restores settings of containers that somebody changed with `docker update`: the restart policy, since Docker would
//! start the container next to its replacement, and the limits of the service, which are stored in a label. Docker
//! cannot remove a limit that the service does not have.

use bollard::models::{ContainerInspectResponse, ContainerUpdateBody, RestartPolicyNameEnum};
use tracing::warn;

use super::fence::{self, NO_RESTARTS};
use super::inspect;
use super::labels::{self, Limits};
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::timeouts::{self, call_if_exists};

/// The change that restores the container's settings.
fn restored(inspected: &ContainerInspectResponse) -> ContainerUpdateBody {
    let Some(config) = &inspected.host_config else { return ContainerUpdateBody::default() };
    // A container that does not run may be sealed by its CPU limit.
    let is_running = inspected.state.as_ref().and_then(|state| state.running) == Some(true);
    let labels = inspected.config.as_ref().and_then(|config| config.labels.as_ref()).filter(|_| is_running);
    let limits = labels.and_then(labels::read_limits).unwrap_or_default();
    let policy = config.restart_policy.as_ref().and_then(|policy| policy.name);
    let has_restarts =
        policy.is_some_and(|name| !matches!(name, RestartPolicyNameEnum::NO | RestartPolicyNameEnum::EMPTY));
    ContainerUpdateBody {
        restart_policy: has_restarts.then_some(NO_RESTARTS),
        ..limits.restored_from(Limits::of(config))
    }
}

/// Restores the settings of an updated container.
pub(crate) async fn restore_settings(runtime: &DockerRuntime, id: &str) -> Result<(), Error> {
    let Some(inspected) = inspect::inspect_raw(runtime, id).await? else { return Ok(()) };
    let change = restored(&inspected);
    if change == ContainerUpdateBody::default() {
        return Ok(());
    }
    let (limits, policy) = (inspected.host_config.as_ref().map(Limits::of), &change.restart_policy);
    warn!(
        container_id = id,
        changed_limits = ?limits,
        resets_restart_policy = policy.is_some(),
        "restored the settings of a task's container, which were changed outside GOAT (docker update): change the \
         service instead"
    );
    let has_cpu_limit = change.nano_cpus.is_some();
    if call_if_exists(timeouts::KILL, runtime.client()?.update_container(id, change)).await?.is_none() {
        return Ok(());
    }
    // If the container ended in the meantime, this has removed its seal.
    match inspect::inspect_by_name(runtime, id).await? {
        Some(found) if has_cpu_limit && !found.is_running() && found.meta.on_disconnect.is_leased() => {
            fence::seal_container(runtime, id).await.map(drop)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::{ContainerConfig, ContainerState, HostConfig, RestartPolicy};

    use super::*;

    fn inspected(own: &HostConfig, current: HostConfig, is_running: bool) -> ContainerInspectResponse {
        let mut labels = HashMap::new();
        labels::write_limits(&mut labels, Limits::of(own));
        ContainerInspectResponse {
            config: Some(ContainerConfig { labels: Some(labels), ..ContainerConfig::default() }),
            state: Some(ContainerState { running: Some(is_running), ..ContainerState::default() }),
            host_config: Some(current),
            ..ContainerInspectResponse::default()
        }
    }

    #[test]
    fn only_limits_of_the_service_are_restored_and_only_while_the_container_runs() {
        let own = HostConfig { memory: Some(64 << 20), pids_limit: Some(100), ..HostConfig::default() };
        let unchanged = HostConfig { nano_cpus: Some(0), ..own.clone() };
        assert_eq!(restored(&inspected(&own, unchanged, true)), ContainerUpdateBody::default());
        let changed = HostConfig { memory: Some(32 << 20), nano_cpus: Some(1_000_000_000), ..own.clone() };
        let memory = Some(64 << 20);
        let expected = ContainerUpdateBody { memory, memory_swap: memory, ..ContainerUpdateBody::default() };
        assert_eq!(restored(&inspected(&own, changed.clone(), true)), expected);
        assert_eq!(restored(&inspected(&own, changed, false)), ContainerUpdateBody::default());
        let unsupported = HostConfig { memory: Some(0), ..own.clone() };
        assert_eq!(restored(&inspected(&own, unsupported, true)), ContainerUpdateBody::default());
        let always = RestartPolicy { name: Some(RestartPolicyNameEnum::ALWAYS), maximum_retry_count: None };
        let restarts = HostConfig { restart_policy: Some(always), ..own.clone() };
        assert_eq!(restored(&inspected(&own, restarts, false)).restart_policy, Some(NO_RESTARTS));
    }
}
