//! The cluster as a whole: status, peers, leadership transfer, freeze, upgrade.

use std::collections::HashMap;
use std::time::Duration;

use goat_core::codec;
use goat_core::model::RequestId;
use goat_core::model::access::ClientRole;
use goat_core::model::audit::AuditRecord;
use goat_core::state::SettingsChange;
use goat_core::state::command::Action;
use goat_proto::{convert, v1};
use goat_system::clock;
use goat_tls::server_certificate::read_certificates;
use tonic::Status;

use super::peers::{membership_warnings, peers, slow_managers, version_warning};
use super::{Control, lookup, node_warnings, read_info, service_warnings};
use crate::raft::failover::leader_transfer;
use crate::raft::machine::replicated_clock;
use crate::raft::reads;
use crate::raft::transport::peers::fetch_progress;
use crate::security::requester::{self, RequestContext};

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds up the counts of each name, and those of all names as `total`.
fn count_by_name<'a>(items: impl Iterator<Item = (&'a str, u32)>) -> HashMap<String, u32> {
    let mut counts = HashMap::from([("total".to_owned(), 0)]);
    for (name, count) in items {
        *counts.entry(name.to_owned()).or_default() += count;
        *counts.entry("total".to_owned()).or_default() += count;
    }
    counts
}

pub(super) async fn status(control: &Control, request: v1::GetStatusRequest) -> Result<v1::Status, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let peers = peers(control, &group).await;
    let (leader, term) = (group.leader(), group.with_metrics(|metrics| metrics.current_term));
    let missing: Vec<_> = peers.iter().filter(|peer| !peer.reachable).map(|peer| peer.name.as_str()).collect();
    let mut warnings = Vec::new();
    if !missing.is_empty() {
        warnings.push(format!("unreachable managers: {}", missing.join(", ")));
    }
    let not_taking_part = peers.iter().filter(|peer| !peer.problem.is_empty());
    warnings.extend(not_taking_part.map(|peer| format!("{} {}", peer.name, peer.problem)));
    warnings.extend(slow_managers(&peers));
    warnings.extend(version_warning(&peers, group.view().read().format()));
    warnings.extend(membership_warnings(&peers));
    warnings.extend(super::files::keys::lock_warning(&peers));
    warnings.extend(replicated_clock::warning(group.view().now_ms(), clock::now_ms()));
    let unsaved = peers.iter().filter(|peer| !peer.backup_problem.is_empty());
    warnings.extend(unsaved.map(|peer| format!("{} cannot save backups: {}", peer.name, peer.backup_problem)));
    let locked = peers.iter().filter(|peer| peer.reachable && peer.is_locked).count() as u32;
    let managers = v1::Managers { total: peers.len() as u32, reachable: (peers.len() - missing.len()) as u32, locked };
    let of_services = service_warnings::warnings(&group).await;
    let state = group.view().read();
    warnings.extend(node_warnings::warnings(&state, group.view().now_ms(), &peers));
    warnings.extend(state.pending_restore().map(|restored| {
        let reported = state.nodes().filter(|node| node.reconciled_version > restored.version).count();
        let all = state.nodes().len();
        format!("restored from a snapshot: {reported} of {all} workers have reported their tasks; no task is started until all have reported or timed out")
    }));
    warnings.extend(super::images::copy_warning(&state, group.view().now_ms()));
    warnings.extend(super::routes::certificate_warning(&state, group.view().now_ms()));
    let of_backups = goat_core::problems::backups::backup_warnings(&state, group.view().now_ms()).into_iter();
    let is_admin = crate::security::requester::grant().is_ok_and(|grant| grant.has_stack(None));
    warnings.extend(of_backups.map(|text| if is_admin { text } else { super::transfers::without_output(&text) }));
    warnings.extend(goat_core::problems::copies::copy_warnings(&state));
    let routed = state.ingress_services().filter(|service| !service.removed).map(|service| &*service.spec);
    warnings.extend(goat_core::problems::routes::split_data_warnings(routed));
    warnings.extend(super::webhooks::webhook_warning(&state));
    warnings.extend(of_services);
    let live = state.tasks_by_state().iter().filter(|(of, _)| !of.is_terminal());
    Ok(v1::Status {
        cluster_id: state.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        leader: leader.as_ref().map(|leader| leader.name.clone()).unwrap_or_default(),
        term,
        managers: Some(managers),
        nodes: count_by_name(state.nodes().map(|node| (node.state.as_str(), 1))),
        services: state.services().len() as u32,
        tasks: count_by_name(live.map(|(of, count)| (of.as_str(), *count as u32))),
        read: Some(read_info(read, &state)),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        warnings,
        format: state.format().into(),
        is_frozen: state.freeze().is_some_and(|freeze| !freeze.stopped),
    })
}

pub(super) async fn freeze(control: &Control, request: v1::FreezeRequest) -> Result<v1::FreezeReply, Status> {
    let group = control.group()?;
    let action = if request.stop { Action::StopFreeze } else { Action::Freeze { duration_ms: request.for_ms } };
    let (_, index) = control.mutate(&group, &request.request_id, action).await?;
    reads::linearize(&group).await.map_err(|error| error.into_status(&group))?;
    let freeze = group.view().read().freeze();
    Ok(v1::FreezeReply {
        index,
        until_ms: freeze.map_or(0, |freeze| freeze.began_at_ms.saturating_add(freeze.duration_ms)),
    })
}

pub(super) async fn upgrade(
    control: &Control,
    request: v1::UpgradeClusterRequest,
) -> Result<v1::UpgradeClusterReply, Status> {
    let group = control.group()?;
    // Checked even if there turns out to be nothing to propose.
    convert::parse::<RequestId>("request_id", &request.request_id)?;
    reads::linearize(&group).await.map_err(|error| error.into_status(&group))?;
    let before = group.view().read().format();
    let peers = peers(control, &group).await;
    let missing: Vec<_> = peers.iter().filter(|peer| !peer.reachable).map(|peer| peer.name.as_str()).collect();
    if !missing.is_empty() {
        return Err(Status::failed_precondition(format!(
            "unreachable managers: {}; their versions are not known, and an older one could not read the new format: \
             bring them back, or remove them",
            missing.join(", ")
        )));
    }
    let oldest = peers.iter().min_by_key(|peer| peer.format);
    let format = oldest.and_then(|peer| u8::try_from(peer.format).ok());
    // This manager would stop at a format that it cannot apply.
    let format = format.filter(|format| codec::check_released(*format).is_ok()).unwrap_or(before);
    if format > before {
        control.mutate(&group, &request.request_id, Action::SetFormat { format }).await?;
    }
    Ok(v1::UpgradeClusterReply { before: before.into(), format: format.max(before).into() })
}

pub(super) async fn list_peers(control: &Control) -> Result<v1::ListPeersReply, Status> {
    Ok(v1::ListPeersReply { peers: peers(control, &control.group()?).await })
}

pub(super) async fn transfer_leader(
    control: &Control,
    request: v1::TransferLeaderRequest,
) -> Result<v1::TransferLeaderReply, Status> {
    let group = control.group()?;
    lookup::check_length("to", &request.to)?;
    let leader = group.leader().ok_or_else(|| crate::raft::proposer::Error::NoLeader.into_status(&group))?;
    // Recorded first: afterwards this manager may have no leader for a moment.
    let record = AuditRecord::new("operator raft transfer-leader", &request.to);
    requester::record_for_admin(&group, record.with_detail(format!("from {}", leader.name))).await?;
    if !leader.is_self {
        let mut client = group.peers().control(&leader.address)?;
        let call = tokio::time::timeout(TRANSFER_TIMEOUT, client.transfer_leader(requester::forwarded(request)));
        let reply = call.await.map_err(|_| {
            Status::deadline_exceeded("the leader does not answer; check `goatctl status` and try again")
        })?;
        return Ok(reply?.into_inner());
    }
    let to = match request.to.as_str() {
        "" => leader_transfer::best_successor(&group)
            .ok_or_else(|| Status::failed_precondition("no other manager can take over"))?,
        name => {
            let member =
                group.members().into_iter().find(|member| member.name == name || member.id.to_string() == name);
            let member = member.ok_or_else(|| Status::not_found(format!("no manager {name:?}")))?;
            if !member.is_voter {
                return Err(Status::failed_precondition(format!("{} is a learner and cannot lead", member.name)));
            }
            // The attempt would cost an election. The manager may have ended since its last heartbeat.
            let is_missed = group.unreachable_peers().iter().any(|peer| peer.id == member.id);
            let is_other = member.id != group.id();
            if is_missed || (is_other && fetch_progress(group.peers(), group.id(), &member.address).await.is_none()) {
                return Err(Status::unavailable(format!("{} does not answer and cannot lead", member.name)));
            }
            member.id
        }
    };
    let leader = leader_transfer::transfer_leadership(&group, to, TRANSFER_TIMEOUT)
        .await
        .map_err(|error| error.into_status(&group))?;
    Ok(v1::TransferLeaderReply { leader: leader.name, term: leader.term })
}

pub(super) async fn change_settings(
    control: &Control,
    request: v1::ChangeSettingsRequest,
) -> Result<v1::Settings, Status> {
    convert::parse::<RequestId>("request_id", &request.request_id)?;
    let given = request.settings.unwrap_or_default();
    if !given.acme_ca().is_empty() {
        read_certificates(given.acme_ca()).map_err(|error| Status::invalid_argument(format!("acme_ca: {error}")))?;
    }
    let change = SettingsChange::try_from(given)?;
    if change != SettingsChange::default() {
        let context = RequestContext::current()?;
        context.describe(AuditRecord::new("cluster settings", ""), true);
        context.require(ClientRole::Admin)?;
        control.mutate(&control.group()?, &request.request_id, Action::ChangeSettings(change)).await?;
    }
    let (group, _) = control.group_for_read(None).await?;
    Ok(convert::settings(&group.view().read()))
}
