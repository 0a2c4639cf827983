//! One row for each action. The compiler demands a row for each variant of [`Action`], and each column of it.
//!
//! | column | value |
//! | --- | --- |
//! | `format` | the oldest format that can hold the action; a default would send a new one to managers that cannot read it |
//! | `deployer` | whether a deployer may cause it; an admin may cause all, and a viewer none |
//! | `audit` | its record in the audit log, or one for each object, before it is applied; no value that may be secret |
//! | `apply` | its effect |
//!
//! The actions that only managers and workers cause have no right and no record.

use super::access::{self, Denial, RequestRules, Scope, deployer, only_admins};
use super::apply::{Apply, ApplyResult};
use super::audit::summary;
use super::command::Action;
use super::routes::certificates;
use super::{
    State, clients, cluster, files, formats, images, managers, networks, nodes, notices, plan_steps, readopt, reports,
    restore, restore_services, revisions, runs, security, services, task_leases, updates, volumes,
};
use crate::codec::{FIRST_FORMAT, SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned};
use crate::model::Availability;
use crate::model::audit::{AuditRecord, words};
use crate::model::text::{list, rough_duration};

/// Defines one function for each column. The first line names their parameters, so that the rows can use them.
/// A row names exactly one variant, so none can be a default for later ones.
macro_rules! actions {
    (
        |$scope:ident, $state:ident, $apply:ident|
        of_clients {$(
            Action::$asked:ident $({ $($fields:tt)* })? $(($value:ident))? => {
                format: $format:expr, deployer: $right:expr, audit: $audit:expr, apply: $effect:expr,
            }
        )+}
        of_members {$(
            $(#[$cfg:meta])? Action::$own:ident $own_fields:tt => { format: $own_format:expr, apply: $own_effect:expr, }
        )+}
    ) => {
        #[allow(unused_variables, reason = "a row names the fields that any column uses")]
        impl Versioned for Action {
            fn format(&self) -> u8 {
                match self {
                    $(Action::$asked $({ $($fields)* })? $(($value))? => $format,)+
                    $($(#[$cfg])? Action::$own $own_fields => $own_format,)+
                }
            }
        }

        #[allow(unused_variables, reason = "a row names the fields that any column uses")]
        fn authorize_deployer($scope: &Scope<'_>, action: &Action) -> Result<(), Denial> {
            match action {
                $(Action::$asked $({ $($fields)* })? $(($value))? => $right,)+
                $($(#[$cfg])? Action::$own $own_fields => only_admins(),)+
            }
        }

        #[allow(unused_variables, reason = "a row names the fields that any column uses")]
        fn summarize($state: &State, action: &Action) -> Vec<AuditRecord> {
            match action {
                $(Action::$asked $({ $($fields)* })? $(($value))? => $audit.into(),)+
                $($(#[$cfg])? Action::$own $own_fields => summary::unrequested().into(),)+
            }
        }

        pub(super) fn execute($apply: &mut Apply<'_>, action: &Action) -> ApplyResult {
            match action {
                $(Action::$asked $({ $($fields)* })? $(($value))? => $effect,)+
                $($(#[$cfg])? Action::$own $own_fields => $own_effect,)+
            }
        }
    };
}

impl From<AuditRecord> for Vec<AuditRecord> {
    fn from(record: AuditRecord) -> Self {
        vec![record]
    }
}

actions! {
    |scope, state, apply|
    of_clients {
        // Services and their tasks.
        Action::CreateService { id, spec, note } => {
            format: spec.format().max(note.format()),
            deployer: deployer::check_spec(scope, *id, spec),
            audit: summary::of_spec(state, *id, Some(spec)),
            apply: services::create_service(apply, *id, spec, note),
        }
        Action::UpdateService { id, seen_version, spec, force, note } => {
            format: spec.format().max(if *force { SECOND_RELEASE_FORMAT } else { note.format() }),
            deployer: deployer::check_spec(scope, *id, spec),
            audit: summary::of_update(state, *id, spec, *force),
            apply: services::update_service(apply, *id, *seen_version, spec, (*force, note)),
        }
        Action::RestoreServices { changes, note } => {
            format: changes.iter().flat_map(|it| &it.spec).map(|spec| spec.format()).fold(note.format(), u8::max),
            deployer: changes.iter().try_for_each(|change| deployer::check_change(scope, change)),
            audit: Vec::from_iter(changes.iter().map(|it| summary::of_spec(state, it.id, it.spec.as_deref()))),
            apply: restore_services::restore_services(apply, changes, note),
        }
        Action::RollBackService { id, to, note } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: deployer::check_rollback(scope, *id, *to),
            audit: summary::of_rollback(state, *id, *to),
            apply: revisions::roll_back_service(apply, *id, *to, note),
        }
        Action::SetUpdatePaused { id, paused } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: deployer::check_service(scope, *id),
            audit: summary::of_service(state, words::of_pause(*paused), *id),
            apply: updates::set_update_paused(apply, *id, *paused),
        }
        Action::ScaleService { id, replicas } => {
            format: FIRST_FORMAT,
            deployer: deployer::check_service(scope, *id),
            audit: summary::of_scale(state, *id, *replicas),
            apply: services::scale_service(apply, *id, *replicas),
        }
        Action::RemoveService { id } => {
            format: FIRST_FORMAT,
            deployer: deployer::check_service(scope, *id),
            audit: summary::of_spec(state, *id, None),
            apply: services::remove_service(apply, *id),
        }
        Action::StartRun { id, note } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: deployer::check_service(scope, *id),
            audit: summary::of_service(state, "job run", *id),
            apply: runs::start_run(apply, *id, note),
        }
        Action::StopRun { id } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: deployer::check_service(scope, *id),
            audit: summary::of_service(state, "job stop", *id),
            apply: runs::stop_run(apply, *id),
        }
        Action::StopTask { id, is_moved } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: deployer::check_task(scope, *id),
            audit: summary::of_task(state, "task stop", *id),
            apply: services::stop_task(apply, *id, *is_moved),
        }
        Action::RestartTask { id } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: deployer::check_task(scope, *id),
            audit: summary::of_task(state, "task restart", *id),
            apply: services::restart_task(apply, *id),
        }

        // Secrets, configs, networks, images, volumes and certificates.
        Action::ChangeFiles(change) => {
            format: change.format(),
            deployer: deployer::check_files(scope, change),
            audit: summary::of_files(change),
            apply: files::change_files(apply, change),
        }
        Action::ChangeNetworks(change) => {
            format: change.format(),
            deployer: deployer::check_networks(scope, change),
            audit: summary::of_networks(change),
            apply: networks::change_networks(apply, change),
        }
        Action::ChangeImages(change) => {
            format: change.format(),
            deployer: deployer::check_images(scope, change),
            audit: summary::of_images(change),
            apply: images::change_images(apply, change),
        }
        Action::ReportVolumes { node, found } => {
            format: formats::of_found_volumes(found),
            deployer: found.iter().try_for_each(|volume| scope.check_volume(&volume.name)),
            audit: summary::of_volumes(state, "volume record", list(found.iter().map(|it| &it.name)), *node),
            apply: volumes::reports::report_volumes(apply, *node, found),
        }
        Action::RemoveVolume { name, node } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: scope.check_volume(name),
            audit: summary::of_volumes(state, "volume rm", name, *node),
            apply: services::remove_volume(apply, name, *node),
        }
        Action::ChangeTransfers(change) => {
            format: change.format(),
            deployer: only_admins(),
            audit: summary::of_transfers(state, change),
            apply: volumes::transfers::change_transfers(apply, change),
        }
        Action::ChangeCertificates(change) => {
            format: change.format(),
            deployer: only_admins(),
            audit: summary::of_certificates(change),
            apply: certificates::change_certificates(apply, change),
        }

        // Nodes and managers.
        Action::SetAvailability { node, availability } => {
            format: availability.format(),
            deployer: only_admins(),
            audit: summary::of_node(state, words::of_availability(*availability), *node),
            apply: nodes::set_availability(apply, *node, *availability),
        }
        Action::DrainNode { node, within_ms } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: summary::of_node(state, words::of_availability(Availability::Drain), *node),
            apply: nodes::drain_node(apply, *node, *within_ms),
        }
        Action::SetNodeLabels { node, set, remove } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: only_admins(),
            audit: summary::of_node(state, "node label", *node).with_detail(list(set.keys().chain(remove))),
            apply: nodes::set_node_labels(apply, *node, set, remove),
        }
        Action::SetNodeState { node, seen_version, state: new } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: summary::of_node(state, "node rm", *node).with_detail("declared as powered off"),
            apply: nodes::set_node_state(apply, *node, *seen_version, *new),
        }
        Action::RevokeNode { node } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: only_admins(),
            audit: summary::of_node(state, "node rm", *node).with_detail("its certificate is revoked"),
            apply: nodes::revoke_node(apply, *node),
        }
        Action::RemoveNode { node } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: summary::of_node(state, "node rm", *node),
            apply: nodes::remove_node(apply, *node),
        }
        Action::AddManager { name, address } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("manager join", name).with_detail(address),
            apply: managers::add_manager(apply, name, address),
        }
        Action::SetManager { id, role } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: summary::of_manager(state, words::of_manager_role(*role), *id),
            apply: managers::set_manager(apply, *id, *role),
        }
        Action::SetManagerAddress { id, address } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: summary::of_manager(state, "manager set-address", *id).with_detail(address),
            apply: managers::set_manager_address(apply, *id, address),
        }

        // The cluster and its clients.
        Action::ChangeSettings(change) => {
            format: change.format(),
            deployer: only_admins(),
            audit: summary::of_settings(change),
            apply: cluster::change_settings(apply, change),
        }
        Action::ChangeWebhook(change) => {
            format: change.format(),
            deployer: only_admins(),
            audit: summary::of_webhook(change),
            apply: notices::change_webhook(apply, change),
        }
        Action::Freeze { duration_ms } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("cluster freeze", "").with_detail(rough_duration(*duration_ms)),
            apply: cluster::freeze(apply, *duration_ms),
        }
        Action::StopFreeze => {
            format: SECOND_RELEASE_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("cluster freeze", "").with_detail("stopped"),
            apply: cluster::stop_freeze(apply),
        }
        Action::SetFormat { format } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("cluster upgrade", "").with_detail(format_args!("format {format}")),
            apply: cluster::set_format(apply, *format),
        }
        Action::RotateJoinSecret { role, secret } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("cluster join-token", format!("{role:?}").to_lowercase()).with_detail("replaced"),
            apply: security::rotate_secret(apply, *role, secret),
        }
        Action::AnnounceAuthority { authority } => {
            format: FIRST_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("cluster ca rotate", ""),
            apply: security::announce_authority(apply, authority),
        }
        Action::IssueClient { name, expires_at_ms } => {
            format: SECOND_RELEASE_FORMAT,
            // A client's own renewal needs no right.
            deployer: only_admins(),
            audit: AuditRecord::new("context renew", name),
            apply: clients::issue_client(apply, name, *expires_at_ms),
        }
        Action::RevokeClient { name } => {
            format: SECOND_RELEASE_FORMAT,
            deployer: only_admins(),
            audit: AuditRecord::new("cluster client revoke", name),
            apply: clients::revoke_client(apply, name),
        }
        Action::ChangeAccess(change) => {
            format: change.format(),
            deployer: only_admins(),
            audit: summary::of_access(change),
            apply: clients::change_access(apply, change),
        }
    }
    of_members {
        Action::Requested { by, action } => {
            format: action.format().max(SAFETY_FORMAT),
            apply: access::apply_request(apply, by, action, RequestRules { authorize_deployer, summarize, execute }),
        }

        // Proposed by the dispatcher for a worker.
        Action::RegisterNode { node, name, address, labels, inventory, running, unverified } => {
            format: inventory.format(),
            apply: readopt::register_with_tasks(apply, *node, (name, address, labels, inventory), running, unverified),
        }
        Action::ReconcileWorker { node, known } => {
            format: FIRST_FORMAT,
            apply: restore::reconcile_worker(apply, *node, known),
        }
        Action::UpdateInventory { node, inventory } => {
            format: inventory.format(),
            apply: nodes::update_inventory(apply, *node, inventory),
        }
        Action::UpdateFreeDisk { node, bytes } => {
            format: SECOND_RELEASE_FORMAT,
            apply: nodes::update_free_disk(apply, *node, *bytes),
        }
        Action::ReportTasks { node, reports } => {
            format: FIRST_FORMAT,
            apply: Ok(reports::report_tasks(apply, *node, reports)),
        }
        Action::ConfirmLeases { node, confirmations } => {
            format: SAFETY_FORMAT,
            apply: task_leases::confirm(apply, *node, confirmations),
        }

        // Proposed by the leader.
        Action::InitCluster { id } => {
            format: FIRST_FORMAT,
            apply: cluster::init_cluster(apply, *id),
        }
        Action::InitSecurity { authority, secrets } => {
            format: FIRST_FORMAT,
            apply: security::init_security(apply, authority, secrets),
        }
        Action::AdvanceRotation { seen_version } => {
            format: FIRST_FORMAT,
            apply: security::advance_rotation(apply, *seen_version),
        }
        Action::GiveUpUnleased { node, seen_version } => {
            format: SAFETY_FORMAT,
            apply: nodes::give_up_unleased(apply, *node, *seen_version),
        }
        Action::EndFreeze { seen_version } => {
            format: FIRST_FORMAT,
            apply: cluster::end_freeze(apply, *seen_version),
        }
        Action::SettleLeaseScale { seen_version } => {
            format: SECOND_RELEASE_FORMAT,
            apply: cluster::settle_lease_scale(apply, *seen_version),
        }
        Action::FinishRestore { seen_version } => {
            format: FIRST_FORMAT,
            apply: restore::finish_restore(apply, *seen_version),
        }
        Action::Plan { steps } => {
            format: steps.iter().map(Versioned::format).max().unwrap_or(FIRST_FORMAT),
            apply: Ok(plan_steps::apply_plan(apply, steps)),
        }
        #[cfg(debug_assertions)]
        Action::ProbeFormat { .. } => {
            format: crate::codec::NEXT_FORMAT,
            apply: Ok(super::command::Answer::Nothing),
        }

        // Written into a manager's log offline.
        Action::Recover { survivor, address, skip_versions } => {
            format: FIRST_FORMAT,
            apply: managers::recover(apply, *survivor, address.as_deref(), *skip_versions),
        }
        Action::BootstrapFromSnapshot { id, name, address, skip_versions } => {
            format: FIRST_FORMAT,
            apply: restore::bootstrap_from_snapshot(apply, *id, name, address, *skip_versions),
        }
    }
}
