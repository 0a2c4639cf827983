//! Describes commands for the audit log, before they are applied. Names and numbers only: a value may be secret.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use crate::model::audit::{AuditRecord, words};
use crate::model::certificate::CertificateChange;
use crate::model::network::NetworkChange;
use crate::model::notice::WebhookChange;
use crate::model::text::{list, rough_duration};
use crate::model::transfer::TransferChange;
use crate::model::{Availability, ImageChange, NodeId, ServiceId, ServiceSpec, TaskId};
use crate::spec_diff::changed_fields;
use crate::state::command::{AccessChange, Action, FileChange, member_action};
use crate::state::{SettingsChange, State};

/// Returns a record for each object that the action changes.
#[allow(clippy::too_many_lines, reason = "a table")]
pub(in crate::state) fn summarize(state: &State, action: &Action) -> Vec<AuditRecord> {
    let is_same = |id, spec: &ServiceSpec| state.service(id).is_some_and(|row| *row.spec == *spec);
    let node = |action: &str, id: &NodeId| AuditRecord::new(action, node_name(state, *id));
    let manager = |action: &str, id: &u64| {
        AuditRecord::new(action, state.manager(*id).map_or_else(|| id.to_string(), |row| row.name.clone()))
    };
    let record = match action {
        Action::RestoreServices { changes, .. } => {
            return changes.iter().map(|change| of_spec(state, change.id, change.spec.as_deref())).collect();
        }
        Action::UpdateService { id, spec, force: true, .. } if is_same(*id, spec) => {
            service(state, "service restart", *id)
        }
        Action::CreateService { id, spec, .. } | Action::UpdateService { id, spec, .. } => {
            of_spec(state, *id, Some(spec))
        }
        Action::RemoveService { id } => of_spec(state, *id, None),
        Action::ScaleService { id, replicas } => {
            let before = state.service(*id).map_or(0, |row| row.spec.replicas());
            service(state, "service scale", *id).with_detail(format_args!("from {before} to {replicas}"))
        }
        Action::RollBackService { id, to, .. } => service(state, "service rollback", *id)
            .with_detail(to.map(|number| format!("to revision {number}")).unwrap_or_default()),
        Action::SetUpdatePaused { id, paused } => service(state, words::of_pause(*paused), *id),
        Action::StartRun { id, .. } => service(state, "job run", *id),
        Action::StopRun { id } => service(state, "job stop", *id),
        Action::StopTask { id, .. } => task(state, "task stop", *id),
        Action::RestartTask { id } => task(state, "task restart", *id),

        Action::SetAvailability { node: id, availability } => node(words::of_availability(*availability), id),
        Action::DrainNode { node: id, .. } => node(words::of_availability(Availability::Drain), id),
        Action::SetNodeLabels { node: id, set, remove } => {
            node("node label", id).with_detail(list(set.keys().chain(remove)))
        }
        Action::RemoveNode { node: id } => node("node rm", id),
        Action::RevokeNode { node: id } => node("node rm", id).with_detail("its certificate is revoked"),
        Action::SetNodeState { node: id, .. } => node("node rm", id).with_detail("declared as powered off"),
        Action::AddManager { name, address } => AuditRecord::new("manager join", name).with_detail(address),
        Action::SetManager { id, role } => manager(words::of_manager_role(*role), id),
        Action::SetManagerAddress { id, address } => manager("manager set-address", id).with_detail(address),

        Action::ChangeFiles(change) => of_files(change),
        Action::ChangeNetworks(NetworkChange::Create(new)) => AuditRecord::new("network create", &new.name),
        Action::ChangeNetworks(NetworkChange::Remove { name }) => AuditRecord::new("network rm", name),
        Action::ChangeImages(change) => of_images(change),
        Action::RemoveVolume { name, node } => AuditRecord::new("volume rm", name).with_detail(on_node(state, *node)),
        Action::ReportVolumes { node, found } => {
            AuditRecord::new("volume record", list(found.iter().map(|it| &it.name))).with_detail(on_node(state, *node))
        }
        Action::ChangeTransfers(change) => of_transfers(state, change),
        Action::ChangeCertificates(change) => of_certificates(change),
        Action::ChangeWebhook(change) => of_webhook(change),

        Action::ChangeSettings(change) => AuditRecord::new("cluster settings", "").with_detail(settings(change)),
        Action::Freeze { duration_ms } => {
            AuditRecord::new("cluster freeze", "").with_detail(rough_duration(*duration_ms))
        }
        Action::StopFreeze => AuditRecord::new("cluster freeze", "").with_detail("stopped"),
        Action::SetFormat { format } => {
            AuditRecord::new("cluster upgrade", "").with_detail(format_args!("format {format}"))
        }
        Action::RotateJoinSecret { role, .. } => {
            AuditRecord::new("cluster join-token", format!("{role:?}").to_lowercase()).with_detail("replaced")
        }
        Action::AnnounceAuthority { .. } => AuditRecord::new("cluster ca rotate", ""),
        Action::IssueClient { name, .. } => AuditRecord::new("context renew", name),
        Action::RevokeClient { name } => AuditRecord::new("cluster client revoke", name),
        Action::ChangeAccess(AccessChange::IssueClient { name, grant, .. }) => {
            AuditRecord::new("cluster issue-client", name).with_detail(grant)
        }
        Action::ChangeAccess(AccessChange::SetGrant { name, grant }) => {
            AuditRecord::new("cluster client set-role", name).with_detail(grant)
        }

        member_action!() | Action::Requested { .. } | Action::ChangeAccess(AccessChange::Record(_)) => unrequested(),
        #[cfg(debug_assertions)]
        Action::ProbeFormat { .. } => unrequested(),
    };
    vec![record]
}

/// Returns the record of an action that no RPC proposes for a client.
fn unrequested() -> AuditRecord {
    AuditRecord::new("cluster change", "")
}

fn with_spec(action: &str, spec: &ServiceSpec) -> AuditRecord {
    AuditRecord { stack: spec.stack().unwrap_or_default().into(), ..AuditRecord::new(action, &spec.name) }
}

fn service(state: &State, action: &str, id: ServiceId) -> AuditRecord {
    state.service(id).map_or_else(|| AuditRecord::new(action, id.to_string()), |row| with_spec(action, &row.spec))
}

fn task(state: &State, action: &str, id: TaskId) -> AuditRecord {
    let Some(task) = state.task(id) else { return AuditRecord::new(action, id.to_string()) };
    let record = service(state, action, task.service);
    AuditRecord { target: format!("{}.{}", record.target, task.slot), ..record }
}

fn of_spec(state: &State, id: ServiceId, spec: Option<&ServiceSpec>) -> AuditRecord {
    match (state.service(id), spec) {
        (_, None) => service(state, "service rm", id),
        (None, Some(spec)) => with_spec("service create", spec).with_detail(&spec.image),
        (Some(row), Some(spec)) => {
            let describe =
                |field: &str| if field == "image" { format!("image {}", spec.image) } else { field.to_owned() };
            let fields = changed_fields(&row.spec, spec).into_iter().map(describe);
            service(state, "service update", id).with_detail(list(fields))
        }
    }
}

fn node_name(state: &State, id: NodeId) -> String {
    state.node(id).map_or_else(|| id.to_string(), |node| node.name.clone())
}

fn on_node(state: &State, id: NodeId) -> String {
    format!("on {}", node_name(state, id))
}

fn of_images(change: &ImageChange) -> AuditRecord {
    match change {
        ImageChange::Add { image } => {
            AuditRecord::new("image push", &image.name).with_detail(format_args!("{:.12}", image.digest))
        }
        ImageChange::Remove { reference } => AuditRecord::new("image rm", reference),
        ImageChange::SetKeepers { .. } | ImageChange::Report { .. } | ImageChange::Collect { .. } => unrequested(),
    }
}

fn of_transfers(state: &State, change: &TransferChange) -> AuditRecord {
    match change {
        TransferChange::Start { volumes, node, work, .. } => {
            AuditRecord::new(work.kind().properties().audit_words, list(volumes)).with_detail(on_node(state, *node))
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

fn of_certificates(change: &CertificateChange) -> AuditRecord {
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

fn of_webhook(change: &WebhookChange) -> AuditRecord {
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

fn of_files(change: &FileChange) -> AuditRecord {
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

fn settings(change: &SettingsChange) -> String {
    let SettingsChange { auto_rebalance, allow_privileged, share_docker_api, is_docker_api_read_only, routes } = change;
    let switches = [
        ("auto-rebalance", auto_rebalance),
        ("allow-privileged", allow_privileged),
        ("share-docker-api", share_docker_api),
    ];
    let switches = switches.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)));
    let role = is_docker_api_read_only.map(|is_viewer| if is_viewer { "viewer" } else { "admin" });
    list(
        switches
            .chain(role.map(|role| format!("docker-api-role={role}")))
            .chain(routes.as_ref().map(|_| "routes".into())),
    )
}
