//! Describes commands for the audit log, before they are applied. Names and numbers only: a value may be secret.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use crate::model::audit::{AuditRecord, words};
use crate::model::certificate::CertificateChange;
use crate::model::network::NetworkChange;
use crate::model::notice::WebhookChange;
use crate::model::text::list;
use crate::model::transfer::TransferChange;
use crate::model::{ImageChange, NodeId, ServiceId, ServiceSpec, TaskId};
use crate::spec_diff::changed_fields;
use crate::state::command::{AccessChange, FileChange};
use crate::state::{SettingsChange, State};

/// Returns the record of an action that no RPC proposes for a client.
pub fn unrequested() -> AuditRecord {
    AuditRecord::new("cluster change", "")
}

fn with_spec(action: &str, spec: &ServiceSpec) -> AuditRecord {
    AuditRecord { stack: spec.stack().unwrap_or_default().into(), ..AuditRecord::new(action, &spec.name) }
}

pub fn of_service(state: &State, action: &str, id: ServiceId) -> AuditRecord {
    state.service(id).map_or_else(|| AuditRecord::new(action, id.to_string()), |row| with_spec(action, &row.spec))
}

pub fn of_task(state: &State, action: &str, id: TaskId) -> AuditRecord {
    let Some(task) = state.task(id) else { return AuditRecord::new(action, id.to_string()) };
    let record = of_service(state, action, task.service);
    AuditRecord { target: format!("{}.{}", record.target, task.slot), ..record }
}

pub fn of_spec(state: &State, id: ServiceId, spec: Option<&ServiceSpec>) -> AuditRecord {
    match (state.service(id), spec) {
        (_, None) => of_service(state, "service rm", id),
        (None, Some(spec)) => with_spec("service create", spec).with_detail(&spec.image),
        (Some(row), Some(spec)) => {
            let describe =
                |field: &str| if field == "image" { format!("image {}", spec.image) } else { field.to_owned() };
            let fields = changed_fields(&row.spec, spec).into_iter().map(describe);
            of_service(state, "service update", id).with_detail(list(fields))
        }
    }
}

pub fn of_update(state: &State, id: ServiceId, spec: &ServiceSpec, force: bool) -> AuditRecord {
    let is_restart = force && state.service(id).is_some_and(|row| *row.spec == *spec);
    if is_restart { of_service(state, "service restart", id) } else { of_spec(state, id, Some(spec)) }
}

pub fn of_scale(state: &State, id: ServiceId, replicas: u32) -> AuditRecord {
    let before = state.service(id).map_or(0, |row| row.spec.replicas());
    of_service(state, "service scale", id).with_detail(format_args!("from {before} to {replicas}"))
}

pub fn of_rollback(state: &State, id: ServiceId, to: Option<u32>) -> AuditRecord {
    let detail = to.map(|number| format!("to revision {number}"));
    of_service(state, "service rollback", id).with_detail(detail.unwrap_or_default())
}

fn node_name(state: &State, id: NodeId) -> String {
    state.node(id).map_or_else(|| id.to_string(), |node| node.name.clone())
}

pub fn of_node(state: &State, action: &str, id: NodeId) -> AuditRecord {
    AuditRecord::new(action, node_name(state, id))
}

pub fn of_manager(state: &State, action: &str, id: u64) -> AuditRecord {
    AuditRecord::new(action, state.manager(id).map_or_else(|| id.to_string(), |row| row.name.clone()))
}

pub fn of_volumes(state: &State, action: &str, names: impl Into<String>, node: NodeId) -> AuditRecord {
    AuditRecord::new(action, names).with_detail(format_args!("on {}", node_name(state, node)))
}

pub fn of_networks(change: &NetworkChange) -> AuditRecord {
    match change {
        NetworkChange::Create(new) => AuditRecord::new("network create", &new.name),
        NetworkChange::Remove { name } => AuditRecord::new("network rm", name),
    }
}

pub fn of_access(change: &AccessChange) -> AuditRecord {
    match change {
        AccessChange::IssueClient { name, grant, .. } => {
            AuditRecord::new("cluster issue-client", name).with_detail(grant)
        }
        AccessChange::SetGrant { name, grant } => AuditRecord::new("cluster client set-role", name).with_detail(grant),
        AccessChange::Record(_) => unrequested(),
    }
}

pub fn of_images(change: &ImageChange) -> AuditRecord {
    match change {
        ImageChange::Add { image } => {
            AuditRecord::new("image push", &image.name).with_detail(format_args!("{:.12}", image.digest))
        }
        ImageChange::Remove { reference } => AuditRecord::new("image rm", reference),
        ImageChange::SetKeepers { .. } | ImageChange::Report { .. } | ImageChange::Collect { .. } => unrequested(),
    }
}

pub fn of_transfers(state: &State, change: &TransferChange) -> AuditRecord {
    match change {
        TransferChange::Start { volumes, node, work, .. } => {
            of_volumes(state, work.kind().properties().audit_words, list(volumes), *node)
        }
        TransferChange::Cancel { id } => {
            let volumes = state.transfer(*id).map_or_else(|| id.to_string(), |row| list(&row.volumes));
            AuditRecord::new("volume cancel", volumes)
        }
        TransferChange::SetBackups { volume, settings } => {
            let detail = if settings.is_some() { "settings stored" } else { "settings removed" };
            AuditRecord::new("volume backup", volume).with_detail(detail)
        }
        TransferChange::StartScheduled { .. }
        | TransferChange::Report { .. }
        | TransferChange::Complete { .. }
        | TransferChange::Proceed { .. }
        | TransferChange::Fail { .. } => unrequested(),
    }
}

pub fn of_certificates(change: &CertificateChange) -> AuditRecord {
    match change {
        CertificateChange::Upload { name, .. } => AuditRecord::new("route certificate add", name),
        CertificateChange::Remove { name, .. } => AuditRecord::new("route certificate rm", name),
        CertificateChange::Retry { host } => AuditRecord::new("route certificate retry", host),
        CertificateChange::SetAccountKey { .. }
        | CertificateChange::BeginOrder { .. }
        | CertificateChange::CompleteOrder { .. }
        | CertificateChange::Fail { .. } => unrequested(),
    }
}

pub fn of_webhook(change: &WebhookChange) -> AuditRecord {
    match change {
        WebhookChange::Set { origin, .. } => AuditRecord::new("cluster webhook set", origin),
        WebhookChange::Remove => AuditRecord::new("cluster webhook rm", ""),
        WebhookChange::Test => AuditRecord::new("cluster webhook test", ""),
        WebhookChange::SetLeader { .. }
        | WebhookChange::Announce { .. }
        | WebhookChange::Withdraw { .. }
        | WebhookChange::Delivered { .. }
        | WebhookChange::Failed { .. } => unrequested(),
    }
}

pub fn of_files(change: &FileChange) -> AuditRecord {
    match change {
        FileChange::Create { file } => AuditRecord::new(words::of_file_creation(file.kind), &file.name),
        FileChange::Remove { kind, name, .. } => AuditRecord::new(words::of_file_removal(*kind), name),
        FileChange::SetLabels { kind, name, .. } => AuditRecord::new(words::of_file_labels(*kind), name),
        FileChange::RotateKey { keys } => AuditRecord::new("cluster rotate-key", "").with_detail(if keys.autolock {
            "autolock on"
        } else {
            "autolock off"
        }),
        FileChange::SetKey { .. } | FileChange::Reencrypt { .. } => AuditRecord::new("cluster rotate-key", ""),
    }
}

pub fn of_settings(change: &SettingsChange) -> AuditRecord {
    let SettingsChange { auto_rebalance, allow_privileged, share_docker_api, is_docker_api_read_only, routes } = change;
    let switches = [
        ("auto-rebalance", auto_rebalance),
        ("allow-privileged", allow_privileged),
        ("share-docker-api", share_docker_api),
    ];
    let switches = switches.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)));
    let role = is_docker_api_read_only.map(|is_viewer| if is_viewer { "viewer" } else { "admin" });
    AuditRecord::new("cluster settings", "").with_detail(list(
        switches
            .chain(role.map(|role| format!("docker-api-role={role}")))
            .chain(routes.as_ref().map(|_| "routes".into())),
    ))
}
