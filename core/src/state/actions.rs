//! Maps each action to the function that applies it.

use super::apply::{Apply, ApplyResult};
use super::command::Action;
use super::{
    clients, cluster, files, managers, networks, nodes, plan_steps, readopt, reports, restore, restore_services,
    revisions, runs, security, services, updates,
};

pub(super) fn execute(apply: &mut Apply<'_>, action: &Action) -> ApplyResult {
    match action {
        Action::InitCluster { id } => cluster::init_cluster(apply, *id),
        Action::CreateService { id, spec, note } => services::create_service(apply, *id, spec, note),
        Action::UpdateService { id, seen_version, spec, force, note } => {
            services::update_service(apply, *id, *seen_version, spec, (*force, note))
        }
        Action::RollBackService { id, to, note } => revisions::roll_back_service(apply, *id, *to, note),
        Action::SetUpdatePaused { id, paused } => updates::set_update_paused(apply, *id, *paused),
        Action::StartRun { id, note } => runs::start_run(apply, *id, note),
        Action::StopRun { id } => runs::stop_run(apply, *id),
        Action::StopTask { id, is_moved } => services::stop_task(apply, *id, *is_moved),
        Action::ScaleService { id, replicas } => services::scale_service(apply, *id, *replicas),
        Action::RemoveService { id } => services::remove_service(apply, *id),
        Action::RestoreServices { changes, note } => restore_services::restore_services(apply, changes, note),
        Action::DrainNode { node, within_ms } => nodes::drain_node(apply, *node, *within_ms),
        Action::SetAvailability { node, availability } => nodes::set_availability(apply, *node, *availability),
        Action::SetNodeLabels { node, set, remove } => nodes::set_node_labels(apply, *node, set, remove),
        Action::RevokeNode { node } => nodes::revoke_node(apply, *node),
        Action::RemoveNode { node } => nodes::remove_node(apply, *node),
        Action::AddManager { name, address } => managers::add_manager(apply, name, address),
        Action::Recover { survivor, address, skip_versions } => {
            managers::recover(apply, *survivor, address.as_deref(), *skip_versions)
        }
        Action::BootstrapFromSnapshot { id, name, address, skip_versions } => {
            restore::bootstrap_from_snapshot(apply, *id, name, address, *skip_versions)
        }
        Action::FinishRestore { seen_version } => restore::finish_restore(apply, *seen_version),
        Action::ReconcileWorker { node, known } => restore::reconcile_worker(apply, *node, known),
        Action::SetManagerAddress { id, address } => managers::set_manager_address(apply, *id, address),
        Action::SetManager { id, role } => managers::set_manager(apply, *id, *role),
        Action::RegisterNode { node, name, address, labels, inventory, running, unverified } => {
            readopt::register_with_tasks(apply, *node, (name, address, labels, inventory), running, unverified)
        }
        Action::ReportVolumes { node, found } => super::volumes::reports::report_volumes(apply, *node, found),
        Action::UpdateInventory { node, inventory } => nodes::update_inventory(apply, *node, inventory),
        Action::UpdateFreeDisk { node, bytes } => nodes::update_free_disk(apply, *node, *bytes),
        Action::ReportTasks { node, reports } => Ok(reports::report_tasks(apply, *node, reports)),
        Action::ConfirmLeases { node, confirmations } => super::task_leases::confirm(apply, *node, confirmations),
        Action::SetNodeState { node, seen_version, state } => {
            nodes::set_node_state(apply, *node, *seen_version, *state)
        }
        Action::GiveUpUnleased { node, seen_version } => nodes::give_up_unleased(apply, *node, *seen_version),
        Action::Freeze { duration_ms } => cluster::freeze(apply, *duration_ms),
        Action::SettleLeaseScale { seen_version } => cluster::settle_lease_scale(apply, *seen_version),
        Action::StopFreeze => cluster::stop_freeze(apply),
        Action::EndFreeze { seen_version } => cluster::end_freeze(apply, *seen_version),
        Action::SetFormat { format } => cluster::set_format(apply, *format),
        Action::InitSecurity { authority, secrets } => security::init_security(apply, authority, secrets),
        Action::RotateJoinSecret { role, secret } => security::rotate_secret(apply, *role, secret),
        Action::AnnounceAuthority { authority } => security::announce_authority(apply, authority),
        Action::IssueClient { name, expires_at_ms } => clients::issue_client(apply, name, *expires_at_ms),
        Action::RevokeClient { name } => clients::revoke_client(apply, name),
        Action::ChangeAccess(change) => clients::change_access(apply, change),
        Action::Requested { by, action } => super::access::apply_request(apply, by, action, execute),
        Action::ChangeFiles(change) => files::change_files(apply, change),
        Action::ChangeNetworks(change) => networks::change_networks(apply, change),
        Action::ChangeImages(change) => super::images::change_images(apply, change),
        Action::ChangeSettings(change) => cluster::change_settings(apply, change),
        Action::ChangeCertificates(change) => super::routes::certificates::change_certificates(apply, change),
        Action::ChangeTransfers(change) => super::volumes::transfers::change_transfers(apply, change),
        Action::ChangeWebhook(change) => super::notices::change_webhook(apply, change),
        Action::RestartTask { id } => services::restart_task(apply, *id),
        Action::RemoveVolume { name, node } => services::remove_volume(apply, name, *node),
        Action::AdvanceRotation { seen_version } => security::advance_rotation(apply, *seen_version),
        #[cfg(debug_assertions)]
        Action::ProbeFormat { .. } => Ok(super::command::Answer::Nothing),
        Action::Plan { steps } => Ok(plan_steps::apply_plan(apply, steps)),
    }
}
