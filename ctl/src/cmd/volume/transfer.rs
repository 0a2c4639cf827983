//! `volume move`, `transfers` and `cancel`, and the wait that all transfers share.

use goat_core::model::backup::shrunk_text;
use goat_core::model::transfer::TransferKind;
use goat_proto::convert::parse_enum;
use goat_proto::v1::{
    CancelTransferRequest, GetServiceStatusRequest, ListTransfersRequest, MoveVolumesRequest, SlotStatus,
    StopTaskRequest, Transfer, Volume, WhatIfRequest,
};
use serde_json::json;

use super::{host_names, host_ports, set_aside, steps};
use crate::cli::{ConvergeFlags, MoveArgs};
use crate::client::{Client, Control, TransfersClient, new_request_id};
use crate::cmd::apply::sent_files;
use crate::cmd::changed_mounts::is_lasting;
use crate::cmd::restore::current_services;
use crate::cmd::service::wait_for_convergence;
use crate::cmd::volume_sizes;
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::{age, or_dash, rfc3339};
use crate::rows::{name_of, non_empty};
use crate::wait::{Change, ChangeKind, ConvergenceWait, TransferWait, WaitOutcome, transfer_detail, wait};

fn to_json(transfer: &Transfer) -> serde_json::Value {
    let progress = transfer.progress.clone().unwrap_or_default();
    json!({
        "id": transfer.id,
        "kind": transfer.kind,
        "volumes": transfer.volumes,
        "node": transfer.node,
        "from_node": non_empty(&transfer.from_node),
        "phase": transfer.phase,
        "done_bytes": progress.done_bytes,
        "total_bytes": progress.total_bytes,
        "note": non_empty(&progress.note),
        "backup": non_empty(&progress.snapshot),
        "output": non_empty(&progress.output),
        "warning": non_empty(&progress.warning),
        "small": progress.earlier_bytes > 0,
        "waits_for": non_empty(&transfer.waits_for),
        "error": non_empty(&transfer.error),
        "started_at": rfc3339(transfer.started_at_ms),
        "phase_since": rfc3339(transfer.phase_since_ms),
    })
}

fn result_text(transfer: &Transfer) -> String {
    // A newer manager may have further kinds.
    let kind = parse_enum::<TransferKind>("kind", &transfer.kind).ok();
    let Some(kind) = kind.filter(|_| transfer.phase == "done") else {
        return format!("{} {}", transfer.kind, transfer.phase);
    };
    let snapshot = transfer.progress.as_ref().map_or("", |progress| &progress.snapshot);
    kind.properties()
        .result
        .replace("{node}", &transfer.node)
        .replace("{from}", &transfer.from_node)
        .replace("{backup}", &format!("{snapshot:.8}"))
        .replace("{detail}", &transfer_detail(transfer))
}

/// Waits for a transfer, and then until the services that it has stopped run again.
pub(super) async fn follow(
    context: &CommandContext,
    started: Transfer,
    flags: &ConvergeFlags,
) -> Result<(WaitOutcome, Transfer), Failure> {
    let client = &context.client;
    if is_placing(&started) {
        host_ports::warn(context, &started).await;
    }
    let mut condition = TransferWait(started);
    if flags.wait.detach {
        return Ok((WaitOutcome::Detached, condition.0));
    }
    let outcome = wait(client, &mut condition, flags.wait.wait_timeout, u64::MAX, flags.wait.quiet).await;
    let transfer = condition.0;
    print_remarks(context, &transfer).await;
    if outcome? == WaitOutcome::Detached {
        return Ok((WaitOutcome::Detached, transfer));
    }
    let done = format!("{} was {}", transfer.volumes.join(", "), result_text(&transfer));
    if replaces_data(&transfer) {
        steps::name_overtaken(context, &transfer).await.map_err(|failure| failure.with_hint(&done))?;
    }
    let services = services_with_data(context, &transfer).await?;
    // They may wait for another service, whose volume the user restores next.
    if transfer.kind == TransferKind::Restore.as_str() && !services.is_empty() && !flags.wait.quiet {
        print_stderr(&format!("{done}; waiting for {}, which Ctrl-C does not affect", services.join(", ")));
    }
    let has_new_files = [TransferKind::Restore, TransferKind::Import].iter().any(|kind| transfer.kind == kind.as_str());
    if has_new_files {
        restart_given_up(context, &services).await.map_err(|failure| failure.with_hint(&done))?;
    }
    let running = wait_for_services(context, &services, flags).await;
    if has_new_files {
        sent_files::report_displaced(client, &transfer.volumes[0]).await;
    }
    let with_result = |failure: Failure| {
        let remedy = failure.hint.clone().filter(|_| failure.exit == Exit::TasksFail);
        failure.with_hint(Vec::from_iter([Some(done), remedy, way_back(&transfer)].into_iter().flatten()).join("; "))
    };
    Ok((running.map_err(with_result)?, transfer))
}

/// Returns the remedy for tasks that do not run on the target of a move.
fn way_back(transfer: &Transfer) -> Option<String> {
    let Transfer { kind, volumes, node, from_node, .. } = transfer;
    (kind == TransferKind::Move.as_str()).then(|| {
        format!(
            "if the tasks cannot run on {node}, go back with `goatctl volume move {} --to {from_node}`, which needs --force",
            volumes.join(" ")
        )
    })
}

fn replaces_data(transfer: &Transfer) -> bool {
    [TransferKind::Restore, TransferKind::Load, TransferKind::Import].iter().any(|kind| transfer.kind == kind.as_str())
}

/// Names the transfers that will replace what the steps of an `apply` write. `services` are those of its stack.
pub async fn warn_before_steps(context: &CommandContext, services: &[&String]) {
    let is_of_stack = |transfer: &Transfer| transfer.services.iter().any(|name| services.contains(&name));
    let transfers = list(&context.client).await.unwrap_or_default();
    for transfer in transfers.iter().filter(|it| is_active(it) && replaces_data(it) && is_of_stack(it)) {
        print_stderr(&format!(
            "warning: the {} of {} has not ended, and can undo a migration that runs now; if it does, repeat the migration with \
             `goatctl service restart NAME`",
            transfer.kind,
            transfer.volumes.join(", ")
        ));
    }
}

/// Names the loads that may run in one of the `removed` services. A removal does not wait for them, not even that of a rename.
pub async fn warn_before_removals(context: &CommandContext, removed: &[&String]) {
    if removed.is_empty() {
        return;
    }
    let transfers = list(&context.client).await.unwrap_or_default();
    for load in transfers.iter().filter(|it| is_active(it) && it.kind == TransferKind::Load.as_str()) {
        if let Some(service) = load.services.iter().find(|name| removed.contains(name)) {
            print_stderr(&format!(
                "warning: the load of {} has not ended, and the removal of {service} can break it off; check `goatctl volume \
                 transfers`, and repeat the restore if it has failed",
                load.volumes.join(", ")
            ));
        }
    }
}

/// Replaces the tasks of servers that have used up their attempts with the earlier files. Any other service stays as it is:
/// it may be the migration that has damaged them.
async fn restart_given_up(context: &CommandContext, names: &[String]) -> Result<(), Failure> {
    let mut services = current_services(context).await?;
    services.retain(|it| {
        !it.removed && names.contains(&it.spec.name) && it.spec.is_evidently_server() && !it.spec.runs_once()
    });
    for service in services {
        let request = GetServiceStatusRequest { reference: service.id.to_string(), since_index: 0 };
        let slots = context.client.unary(request, Control::get_service_status).await?.slots;
        for task in slots.into_iter().filter(|slot| slot.status() == SlotStatus::Failed).filter_map(|slot| slot.task) {
            print_stderr(&format!("restarting {}.{}, which its restart policy has given up", task.service, task.slot));
            let request =
                StopTaskRequest { request_id: new_request_id(), reference: task.id, moved: true, restart: true };
            context.client.unary(request, Control::stop_task).await?;
        }
    }
    Ok(())
}

/// Returns the services of a transfer, without those that still wait for another volume of a lost node.
async fn services_with_data(context: &CommandContext, transfer: &Transfer) -> Result<Vec<String>, Failure> {
    let mut services = transfer.services.clone();
    if transfer.kind != TransferKind::Restore.as_str() {
        return Ok(services);
    }
    for lost in context.client.list_volumes().await?.iter().filter(|it| is_lost(it) && !it.is_per_node) {
        for service in services.extract_if(.., |service| lost.services.contains(service)) {
            let Volume { name, node, .. } = lost;
            print_stderr(&format!(
                "warning: {service} also needs {name}, which is on the lost node {node}; run `goatctl volume restore {name}`, which needs --force; if it has no backup, give up that copy with `goatctl volume rm {name} --node {node} --forget`"
            ));
        }
    }
    Ok(services)
}

/// Whether tasks wait for this copy, and its node is down or removed.
pub(super) fn is_lost(volume: &Volume) -> bool {
    !volume.is_spare && !volume.services.is_empty() && matches!(volume.node_state.as_str(), "down" | "")
}

/// Waits until the services with these names run.
pub(super) async fn wait_for_services(
    context: &CommandContext,
    names: &[String],
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    let all = context.client.list_services(None).await?;
    let index = all.read.unwrap_or_default().index;
    for service in all.services.iter().filter(|service| names.iter().any(|name| name == name_of(service))) {
        let change = Change { index, version: service.version + 1, kind: ChangeKind::Transfer, monitor: flags.monitor };
        let condition = ConvergenceWait::new(&service.id, name_of(service), change);
        if wait_for_convergence(context, condition, index, flags).await?.0 == WaitOutcome::Detached {
            return Ok(WaitOutcome::Detached);
        }
    }
    Ok(WaitOutcome::Reached)
}

/// Prints the error output of the user's command, and what a success does not tell.
async fn print_remarks(context: &CommandContext, transfer: &Transfer) {
    let progress = transfer.progress.clone().unwrap_or_default();
    if !progress.output.is_empty() {
        print_stderr("the end of the command's error output:");
        progress.output.lines().for_each(|line| print_stderr(&format!("  {line}")));
    }
    if let Some(volume) = transfer.volumes.first().filter(|_| progress.earlier_bytes > 0) {
        // After a dump with another command, the small backup is an earlier one.
        let rows = context.client.list_backup_settings().await.map(|reply| reply.volumes).unwrap_or_default();
        let small = rows.iter().find(|row| row.volume == *volume && row.earlier_bytes > 0);
        if let Some(row) = small.filter(|row| row.last_at_ms < transfer.started_at_ms) {
            print_stderr(&format!("warning: {}", shrunk_text(volume, row.last_size_bytes, row.earlier_bytes)));
            print_stderr("note: a dump with another command neither replaces nor confirms that backup");
        } else {
            print_stderr(&format!("warning: {}", shrunk_text(volume, progress.total_bytes, progress.earlier_bytes)));
        }
    }
    if !progress.warning.is_empty() {
        print_stderr(&format!("warning: {}", progress.warning));
    }
}

/// Waits for a transfer, and prints its result.
pub(super) async fn finish(context: &CommandContext, started: Transfer, flags: &ConvergeFlags) -> Result<(), Failure> {
    if flags.wait.quiet {
        context.out.line(&started.id)?;
    }
    let (outcome, transfer) = follow(context, started, flags).await?;
    // The next command of a script may rely on the data.
    if outcome == WaitOutcome::Detached && !flags.wait.detach && is_active(&transfer) {
        return Err(Failure::failed(format!("interrupted before the {} was complete", transfer.kind)));
    }
    if flags.wait.quiet {
        return Ok(());
    }
    if context.out.is_json() {
        context.out.json(&to_json(&transfer))
    } else {
        lines(&transfer).try_for_each(|line| context.out.line(line))
    }
}

fn lines(transfer: &Transfer) -> impl Iterator<Item = String> {
    transfer.volumes.iter().map(|name| match &transfer.from_node {
        from if transfer.phase == "done" && !from.is_empty() => {
            format!(
                "{name}  {}; the old copy stays until `goatctl volume rm {name} --node {from}`",
                result_text(transfer)
            )
        }
        _ => format!("{name}  {}", result_text(transfer)),
    })
}

async fn start_move(context: &CommandContext, request: MoveVolumesRequest) -> Result<Transfer, Failure> {
    let request = MoveVolumesRequest { request_id: new_request_id(), ..request };
    let services = current_services(context).await?;
    let specs: Vec<_> = services.iter().filter(|it| !it.removed).map(|it| &it.spec).collect();
    let volumes = if request.all { context.client.list_volumes().await? } else { Vec::new() };
    let linked = set_aside::with_linked(&volumes, &specs, &request.volumes);
    host_names::check_move(&specs, if request.all { &linked } else { &request.volumes })?;
    let started = context.client.unary(request, TransfersClient::move_volumes).await?;
    // The managers know only the data of paths that tasks write.
    for spec in services.iter().map(|it| &it.spec).filter(|spec| started.services.contains(&spec.name)) {
        let paths =
            spec.mounts.iter().filter(|mount| mount.read_only && !mount.is_shared && mount.source.starts_with('/'));
        for mount in paths.filter(|mount| is_lasting(mount, spec)) {
            print_stderr(&format!(
                "warning: the path {:?} does not move, so {} reads that of {} at {}",
                mount.source, spec.name, started.node, mount.target
            ));
        }
    }
    Ok(started)
}

pub async fn move_volumes(context: &CommandContext, args: MoveArgs) -> Result<(), Failure> {
    let MoveArgs { names, to, all, force, wait } = args;
    let node = to.unwrap_or_default();
    // A repeated command continues with what the first one has begun or done.
    let is_target = |name: &str| node.is_empty() || node == name;
    let is_same = |other: &Transfer| {
        other.kind == TransferKind::Move.as_str()
            && is_target(&other.node)
            && names.iter().all(|name| other.volumes.contains(name))
    };
    let transfers = list(&context.client).await?;
    if let Some(running) = transfers.iter().find(|other| is_active(other) && is_same(other)) {
        return finish(context, running.clone(), &wait).await;
    }
    let volumes = context.client.list_volumes().await?;
    let left: Vec<String> = names.iter().filter(|name| !stays_on(name, &node, &volumes, &transfers)).cloned().collect();
    let staying = |copy: &&Volume| !copy.is_spare && names.contains(&copy.name) && !left.contains(&copy.name);
    check_are_there(&context.client, &Vec::from_iter(volumes.iter().filter(staying).cloned())).await?;
    if left.is_empty() {
        return crate::cmd::file::report(context, &names.join(", "), &format!("is on {node} already"));
    }
    if force {
        let moved = if all {
            let services = current_services(context).await?;
            let specs: Vec<_> = services.iter().filter(|it| !it.removed).map(|it| &it.spec).collect();
            set_aside::with_linked(&volumes, &specs, &left)
        } else {
            left.clone()
        };
        set_aside::confirm_replacement(&volumes, &moved, &node)?;
        super::last_copy::confirm_move(context, &volumes, &moved, &node).await?;
    }
    let started =
        start_move(context, MoveVolumesRequest { volumes: left, node, force, all, ..Default::default() }).await?;
    finish(context, started, &wait).await
}

/// Fails for a copy that only the managers' record has.
async fn check_are_there(client: &Client, copies: &[Volume]) -> Result<(), Failure> {
    let sizes = volume_sizes::measure(client, copies).await;
    let Some(Volume { name, node, .. }) = copies.iter().find(|copy| sizes.is_missing(copy)) else { return Ok(()) };
    Err(Failure::failed(format!("the volume {name} should be on {node}, but has been deleted there"))
        .with_hint(format!("`goatctl volume restore {name} --force` brings a backup back")))
}

/// Whether a node of the cluster has the only copy in use, and no transfer is taking the volume to another one.
fn stays_on(name: &str, node: &str, volumes: &[Volume], transfers: &[Transfer]) -> bool {
    let used: Vec<&Volume> = volumes.iter().filter(|it| it.name == name && !it.is_spare).collect();
    let [copy] = used[..] else { return false };
    let is_removed = copy.node_state.is_empty();
    let is_leaving =
        transfers.iter().any(|it| is_placing(it) && it.volumes.contains(&copy.name) && it.node != copy.node);
    (copy.node == node || copy.node_id == node) && !is_removed && !is_leaving
}

/// Whether a transfer is in progress, and will leave its volumes on its node.
pub fn is_placing(transfer: &Transfer) -> bool {
    is_active(transfer)
        && parse_enum::<TransferKind>("kind", &transfer.kind).is_ok_and(|kind| kind.properties().places_volumes)
}

/// Moves all volumes that can move off a node, also those that are on their way to it. Ends with the first one that fails.
pub async fn move_volumes_off(context: &CommandContext, node: &str, flags: &ConvergeFlags) -> Result<(), Failure> {
    // Transfers have only the names of nodes. The drain itself refuses a wrong reference.
    let found = context.client.find_node(node).await?;
    let node_name = found.filter(|it| it.id == node).map_or_else(|| node.to_owned(), |it| it.name);
    loop {
        // In this order, a volume that arrives in between is in one of the lists.
        let arriving = list(&context.client).await?.into_iter().find(|it| is_placing(it) && it.node == node_name);
        let volumes = context.client.list_volumes().await?;
        let mut here = volumes.iter().filter(|it| [&it.node, &it.node_id].iter().any(|name| *name == node));
        let next = here.find(|it| !it.is_spare && !it.is_per_node).map(|it| it.name.clone());
        let running = match &next {
            Some(name) => {
                list(&context.client).await?.into_iter().find(|other| is_active(other) && other.volumes.contains(name))
            }
            None if arriving.is_some() => arriving,
            None => return Ok(()),
        };
        let start = async {
            if let Some(running) = running {
                return Ok(running);
            }
            check_moves_off(context, node, &node_name).await?;
            let request = MoveVolumesRequest { volumes: Vec::from_iter(next), all: true, ..Default::default() };
            start_move(context, request).await
        };
        let hint = format!("{node} was not drained; once the cause is gone, repeat the command to continue");
        let options = format!("{hint}; for a move with other options, first run `goatctl volume move NAME`");
        let started = start.await.map_err(|failure| failure.with_hint(options))?;
        let (outcome, transfer) = follow(context, started, flags).await.map_err(|failure| match &failure.hint {
            Some(result) if failure.exit == Exit::TasksFail => failure.clone().with_hint(format!("{result}; {hint}")),
            _ => failure.with_hint(&hint),
        })?;
        if outcome == WaitOutcome::Detached {
            return Err(Failure::failed("interrupted before all volumes were moved").with_hint(hint));
        }
        lines(&transfer).for_each(|line| print_stderr(&line));
    }
}

/// Fails if the managers foresee that one of the volumes of a node cannot move, so that no task stops in vain.
async fn check_moves_off(context: &CommandContext, node: &str, node_name: &str) -> Result<(), Failure> {
    // The prediction refuses a volume with a transfer in progress, for which the drain waits.
    if list(&context.client)
        .await?
        .iter()
        .any(|it| is_active(it) && (it.node == node_name || it.from_node == node_name))
    {
        return Ok(());
    }
    let request =
        WhatIfRequest { drained_node: node.into(), moves_volumes: true, time_limit_ms: 1, ..Default::default() };
    match context.client.what_if(request).await {
        Err(failure) if failure.exit == Exit::Failed && !failure.is_unsupported() => Err(failure),
        // Without a prediction, each move is still checked when it starts.
        _ => Ok(()),
    }
}

pub fn is_active(transfer: &Transfer) -> bool {
    !matches!(transfer.phase.as_str(), "done" | "failed")
}

pub async fn list(client: &Client) -> Result<Vec<Transfer>, Failure> {
    Ok(client.unary(ListTransfersRequest::default(), TransfersClient::list_transfers).await?.transfers)
}

/// Names the transfers that an outage of the managers would hold up. An older manager has none.
pub async fn warn_before_outage(context: &CommandContext) {
    for transfer in list(&context.client).await.unwrap_or_default().iter().filter(|it| is_active(it)) {
        print_stderr(&format!(
            "warning: the {} of {} has not ended, and tasks that it stops do not start again without a leader; wait for its end in \
             `goatctl volume transfers` before you stop managers",
            transfer.kind,
            transfer.volumes.join(", ")
        ));
    }
}

/// Repeats the warnings of the last backups of these volumes. Nobody has seen those of a schedule.
pub(super) async fn print_backup_warnings(context: &CommandContext, names: &[&str]) {
    // The list of backups is of use without them.
    let mut saved = list(&context.client).await.unwrap_or_default();
    saved.retain(|it| it.kind == "backup" && it.phase == "done");
    for name in names {
        let last = saved.iter().filter(|it| it.volumes == [*name]).max_by_key(|it| it.started_at_ms);
        if let Some(progress) = last.and_then(|it| it.progress.as_ref()).filter(|it| !it.warning.is_empty()) {
            print_stderr(&format!("warning: the last backup of {name}: {}", progress.warning));
        }
    }
}

pub async fn ls(context: &CommandContext) -> Result<(), Failure> {
    let transfers = list(&context.client).await?;
    let row = |transfer: &Transfer| {
        let from = if transfer.from_node.is_empty() { String::new() } else { format!("{} -> ", transfer.from_node) };
        vec![
            transfer.id.clone(),
            transfer.kind.clone(),
            transfer.volumes.join(", "),
            from + &transfer.node,
            transfer.phase.clone(),
            age(transfer.started_at_ms),
            or_dash(&transfer_detail(transfer)),
        ]
    };
    context.out.list(&transfers, to_json, &["ID", "KIND", "VOLUMES", "NODE", "PHASE", "STARTED", "DETAIL"], row)
}

pub async fn cancel(context: &CommandContext, name: &str) -> Result<(), Failure> {
    let running = list(&context.client)
        .await?
        .into_iter()
        .find(|other| is_active(other) && other.volumes.iter().any(|it| it == name));
    let running = running.ok_or_else(|| {
        Failure::failed(format!("no transfer of {name:?} is in progress"))
            .with_hint("`goatctl volume transfers` lists them")
    })?;
    let request = CancelTransferRequest { request_id: new_request_id(), id: running.id };
    context.client.unary(request, TransfersClient::cancel_transfer).await?;
    if running.kind == TransferKind::Load.as_str() && running.phase == "copying" {
        print_stderr(&format!(
            "warning: {} kills the load command when it learns of this; check the data, since a part may be loaded",
            running.node
        ));
    }
    crate::cmd::file::report(context, name, &format!("{} cancelled", running.kind))
}

#[cfg(test)]
mod tests {
    use goat_proto::v1::TransferProgress;

    use super::*;

    #[test]
    fn a_volume_that_is_leaving_or_on_a_removed_node_is_not_there_already() {
        let stays = |node_state: &str, kind: &str, to: &str, phase: &str| {
            let copy =
                Volume { name: "data".into(), node: "w1".into(), node_state: node_state.into(), ..Default::default() };
            let transfer = Transfer {
                kind: kind.into(),
                node: to.into(),
                phase: phase.into(),
                volumes: vec!["data".into()],
                ..Default::default()
            };
            stays_on("data", "w1", &[copy], &[transfer])
        };
        for kind in ["move", "restore", "import"] {
            assert!(!stays("ready", kind, "w3", "preparing"), "{kind}");
            assert!(stays("ready", kind, "w3", "failed"), "{kind}");
        }
        assert!(stays("ready", "backup", "w1", "copying"));
        assert!(stays("ready", "restore", "w1", "copying"));
        assert!(!stays("", "move", "w1", "done"));
    }

    #[test]
    fn each_kind_has_its_own_result_and_an_unknown_one_only_its_name() {
        let text = |kind: &str, phase: &str| {
            result_text(&Transfer {
                kind: kind.into(),
                phase: phase.into(),
                node: "w2".into(),
                from_node: "w1".into(),
                progress: Some(TransferProgress { snapshot: "0123456789".into(), ..Default::default() }),
                ..Default::default()
            })
        };
        assert_eq!(text("move", "done"), "moved from w1 to w2");
        assert_eq!(text("restore", "done"), "restored on w2 from 01234567");
        assert_eq!(text("import", "done"), "imported on w2");
        assert_eq!(text("load", "done"), "loaded from 01234567");
        assert!(text("backup", "done").starts_with("saved as 01234567 ("));
        assert_eq!(text("move", "copying"), "move copying");
        assert_eq!(text("clone", "done"), "clone done");
        for kind in TransferKind::ALL {
            assert!(!text(kind.as_str(), "done").contains('{'), "{kind:?}");
        }
    }
}
