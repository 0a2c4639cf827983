//! Chooses the node for a move, a restore or an import. `--force` is about the data that a user knows of, so a node that the leader
//! has chosen keeps any other.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::groups::{binding_names, linked_volumes, slots_mounting};
use super::node_data::stands_for;
use super::transfers::{MoveRequest, check_restore, check_target, ready_copy_of_writers, tied_use, volumes_to_move};
use crate::codec::LIVES_FORMAT;
use crate::model::transfer::{BackupReference, Transfer, TransferChange, TransferWork};
use crate::model::{Availability, Node, NodeId, NodeState, TransferId, Volume, text, volume};
use crate::state::{Service, State, allows_node};

/// Nodes that are tried for a transfer without a target, the best first.
const MAX_TRIED_TARGETS: usize = 32;

/// Returns why the services of some volumes could get no task on a node, whether or not they want one now.
pub fn unfit_reason(state: &State, volumes: &[String], node: &Node) -> Option<String> {
    if node.availability == Availability::Drain {
        return Some(format!("node {} is drained", node.name));
    }
    if let Some(name) = volumes.iter().find(|name| is_named_for_other_node(state, name, node)) {
        return Some(format!("{name} has another node than {} in its name", node.name));
    }
    let mut services = volumes.iter().flat_map(|name| state.services_mounting(name));
    let excluded = services.find(|service| !service.removed && !allows_node(&service.spec, node))?;
    Some(format!("the constraints of {} exclude node {}", excluded.spec.name, node.name))
}

/// Whether services mount a volume, but only on another node, as with `data-{{.Node.Hostname}}`.
fn is_named_for_other_node(state: &State, name: &str, node: &Node) -> bool {
    let is_mounted_on = |node| {
        let mut specs = state.services_mounting(name).map(|service| &*service.spec);
        specs.any(|spec| spec.mounts.iter().any(|mount| volume::may_be_named_on(mount, spec, name, node)))
    };
    is_mounted_on(None) && !is_mounted_on(Some((node.id, node.name.as_str())))
}

/// Whether a volume may be the one that a mount with `{{.Node.Hostname}}` has on a node. Its service may not exist yet.
fn has_name_of(volume: &str, node: &Node) -> bool {
    volume.match_indices(&node.name).any(|(at, found)| {
        let (before, after) = (&volume[..at], &volume[at + found.len()..]);
        !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
    })
}

/// Returns the volumes that a transfer must not replace if its node has them: those of other programs and clusters.
pub fn spared_volumes(state: &State, row: &Transfer) -> Vec<String> {
    if row.is_confirmed || state.format() < LIVES_FORMAT {
        return Vec::new();
    }
    row.volumes.iter().filter(|name| state.volumes().get(name, row.node).is_none()).cloned().collect()
}

/// `is_named`: a user has named the node.
fn start(
    state: &State,
    id: TransferId,
    volumes: Vec<String>,
    node: NodeId,
    work: TransferWork,
    is_named: bool,
) -> TransferChange {
    let overwrites = match work {
        TransferWork::Move { overwrites, .. }
        | TransferWork::Restore { overwrites, .. }
        | TransferWork::Import { overwrites } => overwrites,
        TransferWork::Backup(_) | TransferWork::Load { .. } => false,
    };
    // Scripts of 0.2.0 restore over a volume that was made by hand. With one node and no known copy, `--force` can mean no other.
    let is_unknown = volumes.iter().all(|name| state.volumes().nodes_with(name).next().is_none());
    let is_implied = matches!(work, TransferWork::Restore { .. }) && state.nodes().len() == 1 && is_unknown;
    let is_chosen_by_user = is_named || is_implied;
    let is_confirmed = overwrites && is_chosen_by_user && state.format() >= LIVES_FORMAT;
    TransferChange::Start { id, volumes, node, work, is_confirmed }
}

/// Returns the start of a move, or why it is refused.
pub fn plan_move(state: &State, id: TransferId, request: &MoveRequest) -> Result<TransferChange, String> {
    let volumes = volumes_to_move(state, request)?;
    let first = volumes.first().ok_or("no volume is named")?;
    let from = state.only_copy(first).map_err(|refusal| refusal.to_string())?.node;
    let work = TransferWork::Move { from, overwrites: request.overwrites };
    let is_candidate = |node: &&Node| request.to.map_or(node.id != from, |to| node.id == to);
    let mut targets: Vec<&Node> = state.nodes().filter(is_candidate).collect();
    targets.sort_by_key(|node| {
        // A refusal proposes to replace the copies of the first node. `None`, for no copy, sorts first.
        let copies = volumes.iter().filter_map(|name| state.volumes().get(name, node.id));
        let worst_loss = copies.map(|copy| (copy.has_own_data(), copy.is_diverged)).max();
        let is_active = node.availability == Availability::Active;
        (node.state != NodeState::Ready, !is_active, worst_loss, Reverse(node.inventory.disk_free_bytes))
    });
    let check = |node: &Node| {
        state.check_transfer(&volumes, node.id, &work).map_err(|refusal| refusal.to_string())?;
        check_target(state, &volumes, node)?;
        // The backups of the node's volumes have gone on into the earlier copy.
        for name in volumes.iter().filter(|name| state.volumes().get(name, node.id).is_some()) {
            let mut inside = state.all_backups().filter(|row| row.settings.store.is_inside(name));
            if inside.any(|row| state.volumes().nodes_with(&row.volume).any(|home| home == node.id)) {
                state.check_has_no_store(name, None).map_err(|refusal| refusal.to_string())?;
            }
        }
        // A user may move the volume of a stopped service first, and change its constraints afterwards.
        if request.to.is_some() {
            return Ok(());
        }
        let mut copies = volumes.iter().filter_map(|name| state.volumes().get(name, node.id));
        if let Some(copy) = copies.find(|copy| copy.has_own_data()) {
            if volumes.len() > 1 {
                return Err(state.earlier_copies_text(&volumes, node.id, &node.name));
            }
            return Err(own_data_text(copy, "may have data that the volume lacks"));
        }
        unfit_reason(state, &volumes, node).map_or(Ok(()), Err)
    };
    let mut first_problem = None;
    for node in targets.into_iter().take(MAX_TRIED_TARGETS) {
        match check(node) {
            Ok(()) => return Ok(start(state, id, volumes, node.id, work, request.to.is_some())),
            Err(problem) => drop(first_problem.get_or_insert(problem)),
        }
    }
    Err(first_problem.unwrap_or_else(|| format!("no other node can take the volume {first}")))
}

fn own_data_text(Volume { name, node_name: on, .. }: &Volume, risk: &str) -> String {
    format!(
        "no node but {on} fits {name}, and its earlier copy {risk}; save that with \
         `goatctl volume export {name} {name}-{on}.tar --node {on}`, or replace it with `--to {on} --force`"
    )
}

/// Returns the start of a restore of files or of an import, or why it is refused. `to` is `None` if the leader chooses.
pub fn plan_replacement(
    state: &State,
    id: TransferId,
    name: String,
    to: Option<NodeId>,
    work: TransferWork,
) -> Result<TransferChange, String> {
    // The files would go into a local volume of that name, on a node that has not mounted it yet.
    if let Some(service) = state.services_mounting(&name).find(|service| mounts_from_server(state, service, &name)) {
        return Err(format!(
            "{} mounts {name} from a server or with a driver, whose files GOAT does not replace; copy them in with `goatctl cp`",
            service.spec.name
        ));
    }
    let node = to.map_or_else(|| restore_target(state, &name, work.wanted_backup()), Ok)?;
    // In place, the worker sees whether the volume has a device. It may be older than that option of the mount.
    if state.volumes().nodes_with(&name).all(|home| home != node) {
        check_has_no_device(state, &name)?;
    }
    if state.volumes().get(&name, node).is_some() {
        state.check_has_no_store(&name, work.store()).map_err(|refusal| refusal.to_string())?;
    }
    let volumes = vec![name];
    state.check_transfer(&volumes, node, &work).map_err(|refusal| refusal.to_string())?;
    if let Some(target) = state.node(node) {
        check_restore(state, &volumes, target)?;
    }
    Ok(start(state, id, volumes, node, work, to.is_some()))
}

/// Whether a service has a volume of this name that is not local.
fn mounts_from_server(state: &State, service: &Service, name: &str) -> bool {
    let spec = &*service.spec;
    let lasting = spec.mounts.iter().filter(|mount| !volume::is_of_one_task(mount));
    lasting
        .filter(|mount| volume::local_mounts(spec).all(|local| local != *mount))
        .any(|mount| stands_for(state, service, mount, name))
}

/// Returns a service that mounts the volume from a device or a path. No transfer copies such files.
pub(crate) fn user_with_device<'a>(state: &'a State, name: &str) -> Option<&'a Service> {
    let names_device = |service: &Service| {
        let mut mounts = service.spec.mounts.iter().filter(|mount| stands_for(state, service, mount, name));
        mounts.any(|mount| mount.volume.as_ref().is_some_and(|it| it.options.contains_key("device")))
    };
    state.services_mounting(name).find(|service| !service.removed && names_device(service))
}

/// Refuses to create a plain volume with which no task would start, since its mount names a device.
fn check_has_no_device(state: &State, name: &str) -> Result<(), String> {
    let Some(service) = user_with_device(state, name) else { return Ok(()) };
    Err(format!(
        "{} mounts {name} from a device or a path, whose files GOAT does not replace; put them there yourself; if \
         the volume's node is lost, then run `goatctl volume rm {name} --forget`",
        service.spec.name
    ))
}

/// Returns the node for a restore without a target: the volume's own if that is ready, otherwise one on which its tasks fit,
/// if possible with their other volumes, and without an earlier copy.
pub fn restore_target(state: &State, name: &str, wanted: Option<&BackupReference>) -> Result<NodeId, String> {
    if let Some(home) = ready_copy_of_writers(state, name) {
        return Ok(home.node);
    }
    let used: Vec<&Volume> = state.volumes().copies(name.to_owned()).filter(|copy| !copy.is_spare).collect();
    if used.len() > 1 {
        let nodes = text::list(used.iter().map(|copy| &copy.node_name));
        let is_only_tied = used.iter().filter(|copy| !copy.is_untied).count() == 1;
        let tied = tied_use(state, name).filter(|_| is_only_tied);
        let hint =
            tied.map(|(service, home)| format!("; {service} uses that on {}", home.node_name)).unwrap_or_default();
        return Err(format!("{nodes} have a volume {name} each; name the one that gets the files with --to{hint}"));
    }
    let volumes = [name.to_owned()];
    let slots = slots_mounting(state, &volumes);
    let names = slots.iter().flat_map(|(task, spec)| binding_names(task, spec));
    let homes: BTreeSet<NodeId> = names.flat_map(|name| Vec::from_iter(state.volumes().nodes_with(&name))).collect();
    // The volumes of a lost node come back one by one, and the first decides the node of all.
    let linked = linked_volumes(state, name);
    let has_linked = |node: &Node| {
        linked.iter().any(|other| {
            state.volumes().nodes_with(other).any(|home| home == node.id)
                || state.transfer_of(other).is_some_and(|row| row.node == node.id)
        })
    };
    let mut nodes: Vec<&Node> = state.nodes().filter(|node| node.state == NodeState::Ready).collect();
    nodes.sort_by_cached_key(|node| {
        let copy = state.volumes().get(name, node.id);
        let is_own = copy.is_some_and(|row| !row.is_spare);
        let is_unfit = node.availability != Availability::Active || unfit_reason(state, &volumes, node).is_some();
        let blocks_later = (unfit_reason(state, &linked, node).is_some(), !has_linked(node));
        (
            !is_own,
            !homes.contains(&node.id),
            is_unfit,
            blocks_later,
            !has_name_of(name, node),
            copy.is_some(),
            Reverse(node.inventory.disk_free_bytes),
        )
    });

    // A pause ends soon, and a node that is ready is not left for one that some of the services cannot use.
    if let Some(home) = nodes.first().copied().filter(|node| used.iter().any(|copy| copy.node == node.id)) {
        let may_leave = home.availability != Availability::Pause;
        nodes.retain(|node| node.id == home.id || (may_leave && unfit_reason(state, &volumes, node).is_none()));
    }

    // `--force` is about the copy in use. Only `--to` names another one that may have unsaved data.
    let newer = state.copies_newer_than_backup(name, wanted).map(|copy| (copy, "may be newer than the backup"));
    let diverged =
        nodes.iter().filter_map(|node| state.volumes().get(name, node.id)).filter(|copy| copy.has_own_data());
    let kept: Vec<(&Volume, &str)> =
        newer.chain(diverged.map(|copy| (copy, "may have data that no backup has"))).collect();
    nodes.retain(|node| kept.iter().all(|(copy, _)| copy.node != node.id));

    let fitting = kept
        .iter()
        .find(|(copy, _)| state.node(copy.node).is_some_and(|node| check_restore(state, &volumes, node).is_ok()));
    let mut first_problem = fitting.or(kept.first()).map(|(copy, risk)| own_data_text(copy, risk));
    for node in nodes.into_iter().take(MAX_TRIED_TARGETS) {
        match check_restore(state, &volumes, node) {
            Ok(()) => return Ok(node.id),
            Err(problem) => drop(first_problem.get_or_insert(problem)),
        }
    }
    Err(first_problem.unwrap_or_else(|| "no node is ready".into()))
}
