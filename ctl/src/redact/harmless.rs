//! The texts that the debug bundle may show. Any other text is replaced, so a new field stays hidden until it is listed here.
//! Container options declare their own sensitivity. Numbers, flags and the keys of maps are always shown.

use std::collections::HashMap;
use std::sync::LazyLock;

use goat_core::model::MANAGER_LABEL;
use goat_core::model::container::{CONTAINER_OPTIONS, Sensitivity};

/// The treatment of a text that is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// A name, an id, a time or a word of a vocabulary.
    Plain,
    /// A message of GOAT or Docker, which may quote a hidden value.
    Message,
}

/// Paths of fields by file, separated by spaces. Lists do not appear in a path.
const PLAIN: &[(&str, &str)] = &[
    ("services", "id name image update_state created_at updated_at"),
    (
        "services.spec",
        "name driver image image_digest pull mode on_disconnect restart.condition \
         job.schedule.cron job.schedule.time_zone job.schedule.overlap ports.protocol ports.host_ip \
         routing.endpoint_mode routing.ingress_ports.protocol routing.ingress_ports.host_ip \
         routing.routes.host \
         mounts.source mounts.target mounts.propagation mounts.volume.driver mounts.volume.options.type \
         files.kind files.name files.target health.probe health.probe.grpc.service health.request.method \
         update.failure_action update.order rollback.failure_action rollback.order labels.com.docker.stack.namespace",
    ),
    (
        "services.spec.placement",
        "strategy spread_over constraints.label constraints.value constraints.comparison \
         affinities.label affinities.value affinities.comparison after near_volumes",
    ),
    ("status", "cluster_id leader version"),
    ("peers", "name address role standing version"),
    (
        "nodes",
        "id name state availability drain_until address problems registered_at state_since inventory.drivers \
         inventory.images.reference inventory.agent_version inventory.conditions inventory.agent_address",
    ),
    (
        "tasks",
        "id service node image state desired created_at started_at finished_at next_attempt_at container_id cause reason",
    ),
    ("events", "at kind id name node from to cause"),
];

const MESSAGES: &[(&str, &str)] =
    &[("services", "update_error"), ("status", "warnings"), ("peers", "problem"), ("tasks", "error waits_for")];

/// Both tables by the whole path. A large cluster has millions of texts to look up.
static LISTED: LazyLock<HashMap<String, Visibility>> = LazyLock::new(|| {
    let mut listed = HashMap::new();
    for (table, visibility) in [(PLAIN, Visibility::Plain), (MESSAGES, Visibility::Message)] {
        for (prefix, fields) in table {
            listed.extend(fields.split_whitespace().map(|field| (format!("{prefix}.{field}"), visibility)));
        }
    }
    listed
});

/// Prefixes of the labels of nodes that GOAT itself sets or reads.
const OWN_NODE_LABELS: &[&str] = &["node.", "network.", MANAGER_LABEL];

/// The options of a manager that `options.txt` shows with their values.
pub const MANAGER_OPTIONS: &str = "listen http_listen docker_listen docker_names docker_socket data_dir plaintext bind_source \
    heartbeat_interval_ms election_timeout_min_ms election_timeout_max_ms worker_heartbeat_ms lease_ttl_ms \
    snapshot_entries snapshot_mib backup log_level log_format";

/// Returns `None` if the text at a path must be hidden. The path begins with the name of the file.
pub fn visibility(path: &[&str]) -> Option<Visibility> {
    if let ["services", "spec", "container", field, parts @ ..] = path {
        let is_harmless = match CONTAINER_OPTIONS.iter().find(|option| option.field == *field)?.sensitivity {
            Sensitivity::Secret => false,
            Sensitivity::Harmless => parts.is_empty(),
            Sensitivity::HarmlessParts(names) => matches!(parts, [part] if names.contains(part)),
        };
        return is_harmless.then_some(Visibility::Plain);
    }
    let (last, parents) = path.split_last()?;
    let is_own_label = parents == ["nodes", "labels"] && OWN_NODE_LABELS.iter().any(|prefix| last.starts_with(prefix));
    if is_own_label { Some(Visibility::Plain) } else { LISTED.get(&path.join(".")).copied() }
}
