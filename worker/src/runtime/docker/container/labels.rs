//! Stores a task's description in container labels and reads it back.

use std::collections::HashMap;

use bollard::models::{ContainerUpdateBody, HostConfig};
use goat_core::model::volume::is_anonymous_name;
use goat_core::model::{ClusterId, Driver, NodeId, OnDisconnect, TaskId};
use goat_proto::convert::{self, WireEnum};
use serde::{Deserialize, Serialize};

use crate::task::{StartRequest, TaskMeta};

pub(crate) const PREFIX: &str = "io.goat.";
pub(crate) const NODE: &str = "io.goat.node";
pub(crate) const TASK: &str = "io.goat.task";
const SERVICE: &str = "io.goat.service";
const SERVICE_ID: &str = "io.goat.service-id";
pub(crate) const CLUSTER: &str = "io.goat.cluster";
/// Of volumes: the transfer that has created one, and the transfer whose files a staging volume has.
pub(crate) const TRANSFER: &str = "io.goat.transfer";
pub(crate) const STAGING: &str = "io.goat.staging";
/// Of volumes: the life with which one was created.
pub(crate) const LIFE: &str = "io.goat.life";
/// The reference of the service, on a container that was created with an id in its place.
pub(crate) const IMAGE: &str = "io.goat.image";
const SLOT: &str = "io.goat.slot";
const ATTEMPT: &str = "io.goat.attempt";
const FENCING_TOKEN: &str = "io.goat.fencing-token";
const SPEC_VERSION: &str = "io.goat.spec-version";
const ON_DISCONNECT: &str = "io.goat.on-disconnect";
const STOP_GRACE_MS: &str = "io.goat.stop-grace-ms";
const STOP_DELAY_MS: &str = "io.goat.stop-delay-ms";
/// JSON; only present if the task has a health check.
const HEALTH: &str = "io.goat.health";
/// JSON. Earlier versions did not write this label.
const LIMITS: &str = "io.goat.limits";
/// The volumes that the spec mounts by a name which Docker has chosen, with commas between them. Only present if there are any.
const NAMED_VOLUMES: &str = "io.goat.named-volumes";

/// Filter for the containers of a node.
pub(crate) fn node_filter(node: NodeId) -> String {
    format!("{NODE}={node}")
}

/// Filter for the containers of a cluster.
pub(crate) fn cluster_filter(cluster: ClusterId) -> String {
    format!("{CLUSTER}={cluster}")
}

/// Filter for the containers of a service.
pub(crate) fn service_filter(name: &str) -> String {
    format!("{SERVICE}={name}")
}

/// Filter for the containers of a task.
pub(crate) fn task_filter(task: TaskId) -> String {
    format!("{TASK}={task}")
}

/// The labels of a task's container: those of the service, overridden by GOAT's own and by those of Swarm.
pub(crate) fn write(request: &StartRequest, node: NodeId) -> HashMap<String, String> {
    let meta = &request.meta;
    let mut labels: HashMap<String, String> =
        request.spec.labels.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    labels.retain(|key, _| !key.starts_with(PREFIX));
    let mut set = |key: &str, value: String| labels.insert(key.to_owned(), value);
    set(NODE, node.to_string());
    set(TASK, meta.task.to_string());
    set(SERVICE, meta.service.clone());
    set(SERVICE_ID, meta.service_id.to_string());
    set(SLOT, meta.slot.to_string());
    set(ATTEMPT, meta.attempt.to_string());
    set(FENCING_TOKEN, meta.fencing_token.to_string());
    set(SPEC_VERSION, meta.spec_version.to_string());
    set(ON_DISCONNECT, meta.on_disconnect.wire_name().to_owned());
    set(STOP_GRACE_MS, meta.stop_grace_ms.to_string());
    set(STOP_DELAY_MS, meta.stop_delay_ms.to_string());
    for (key, value) in request.names().swarm_labels(&request.swarm_name()) {
        set(&key, value);
    }
    if let Some(health) = &meta.health {
        set(HEALTH, serde_json::to_string(health).expect("a health check is valid JSON"));
    }
    if let Some(cluster) = request.cluster {
        set(CLUSTER, cluster.to_string());
    }
    if let Some(image) = &request.replaced_image {
        set(IMAGE, image.clone());
    }
    let sources = request.spec.mounts.iter().map(|mount| mount.source.as_str());
    let named = Vec::from_iter(sources.filter(|source| is_anonymous_name(source)));
    if !named.is_empty() {
        set(NAMED_VOLUMES, named.join(","));
    }
    labels
}

/// Whether a volume of the container with these labels ends with it. One that was anonymous before a spec named it does not.
pub(crate) fn is_anonymous(labels: Option<&HashMap<String, String>>, volume: &str) -> bool {
    let named = labels.and_then(|labels| labels.get(NAMED_VOLUMES));
    is_anonymous_name(volume) && !named.is_some_and(|names| names.split(',').any(|name| name == volume))
}

/// Adds the limits with which the container is created.
pub(crate) fn write_limits(labels: &mut HashMap<String, String>, limits: Limits) {
    labels.insert(LIMITS.to_owned(), serde_json::to_string(&limits).expect("numbers are valid JSON"));
}

pub(crate) fn read_limits(labels: &HashMap<String, String>) -> Option<Limits> {
    serde_json::from_str(labels.get(LIMITS)?).ok()
}

/// The task that the labels describe; `None` if they were written or changed from outside GOAT.
pub(crate) fn read(labels: &HashMap<String, String>) -> Option<TaskMeta> {
    let get = |key: &str| labels.get(key);
    Some(TaskMeta {
        task: get(TASK)?.parse().ok()?,
        service_id: get(SERVICE_ID)?.parse().ok()?,
        service: get(SERVICE)?.clone(),
        slot: get(SLOT)?.parse().ok()?,
        attempt: get(ATTEMPT)?.parse().ok()?,
        fencing_token: get(FENCING_TOKEN)?.parse().ok()?,
        // Earlier versions did not write this label.
        spec_version: get(SPEC_VERSION).and_then(|text| text.parse().ok()).unwrap_or(0),
        driver: Driver::Docker,
        on_disconnect: convert::parse_enum::<OnDisconnect>(ON_DISCONNECT, get(ON_DISCONNECT)?).ok()?,
        stop_grace_ms: get(STOP_GRACE_MS)?.parse().ok()?,
        stop_delay_ms: get(STOP_DELAY_MS).and_then(|text| text.parse().ok()).unwrap_or(0),
        // An unreadable health check of a later version must not make the container unknown.
        health: get(HEALTH).and_then(|text| serde_json::from_str(text).ok()),
    })
}

/// The node that the container belongs to; `None` if the label is missing or invalid.
pub(crate) fn read_node(labels: &HashMap<String, String>) -> Option<NodeId> {
    labels.get(NODE)?.parse().ok()
}

/// The cluster that a container or a volume belongs to; `None` if the label is missing or invalid.
pub(crate) fn read_cluster(labels: &HashMap<String, String>) -> Option<ClusterId> {
    labels.get(CLUSTER)?.parse().ok()
}

/// Only the task's id, as an event's attributes contain it.
pub(crate) fn read_task(labels: &HashMap<String, String>) -> Option<goat_core::model::TaskId> {
    labels.get(TASK)?.parse().ok()
}

/// The limits of a container; `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    memory_bytes: Option<i64>,
    nano_cpus: Option<i64>,
    pids: Option<i64>,
    /// Memory and swap together, if swap is allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    swap_bytes: Option<i64>,
}

impl Limits {
    pub(crate) fn of(config: &HostConfig) -> Self {
        let limit = |value: Option<i64>| value.filter(|value| *value != 0);
        Self {
            memory_bytes: limit(config.memory),
            nano_cpus: limit(config.nano_cpus),
            pids: limit(config.pids_limit),
            swap_bytes: limit(config.memory_swap).filter(|_| config.memory_swap != config.memory),
        }
    }

    /// The change that restores these limits; it is empty if the container still has them.
    pub(crate) fn restored_from(self, current: Self) -> ContainerUpdateBody {
        // If the kernel does not support a limit, Docker discards it each time.
        let changed = |own: Option<i64>, current: Option<i64>| own.filter(|_| current.is_some() && own != current);
        let memory = changed(self.memory_bytes, current.memory_bytes);
        ContainerUpdateBody {
            memory,
            memory_swap: memory.and(self.swap_bytes).or(memory),
            nano_cpus: changed(self.nano_cpus, current.nano_cpus),
            pids_limit: changed(self.pids, current.pids),
            ..ContainerUpdateBody::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::{HealthProbe, ServiceSpec};

    use super::*;
    use crate::task::samples::{health_check, meta, request};

    #[test]
    fn a_task_is_read_back_from_its_labels() {
        let labels = [(TASK.to_owned(), "mine".to_owned()), ("team".to_owned(), "a".to_owned())];
        let spec = ServiceSpec { labels: labels.into(), ..ServiceSpec::default() };
        let probe = HealthProbe::Command { argv: vec!["/check".into(), "a \"b\"".into()] };
        let health = Some(health_check(probe));
        let request = StartRequest {
            meta: TaskMeta { on_disconnect: OnDisconnect::Stop, health, ..meta(5) },
            ..request(5, spec)
        };
        let written = write(&request, NodeId::from_bits(9));
        assert_eq!(read(&written), Some(request.meta.clone()));
        let mut unreadable = written.clone();
        unreadable.insert(HEALTH.into(), "{}".into());
        assert_eq!(read(&unreadable), Some(TaskMeta { health: None, ..request.meta }));
        assert_eq!(written["team"], "a");
        assert_eq!(read(&HashMap::new()), None);
    }
}
