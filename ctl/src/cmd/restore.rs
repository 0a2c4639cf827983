//! `operator snapshot restore`: restores services from a snapshot. `goat_core` plans the changes; this module shows
//! them, asks for confirmation and requests them.

mod contents;
mod dependencies;
mod risks;
mod warnings;

use std::collections::BTreeSet;
use std::path::Path;

use goat_core::archive::SnapshotHeader;
use goat_core::model::{ServiceSpec, Version};
use goat_core::service_restore::{CurrentService, RestoreOptions, RestoreOutcome, RestorePlan, ServiceRestore, plan};
use goat_core::state::State;
use goat_core::state::command::{MAX_REQUEST_ITEMS_BYTES, ServiceChange as Change, split_into_parts};
use goat_proto::convert;
use goat_proto::known_fields::declare;
use goat_proto::v1::{RestoreServicesRequest, Service, ServiceChange, ServiceSpec as WireSpec};
use serde_json::json;
use tonic::Code;

use super::changed_mounts::KnownData;
use super::confirmation;
use super::snapshot::load;
use crate::cli::RestoreSnapshotArgs;
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::local_time;
use crate::rows::name_of;
use crate::wait::is_run_in_progress;
use contents::{Source, Versions};
use dependencies::Dependencies;
use risks::{ClusterView, completed_services, has_only_other_copies, outdated_volumes, risks, volume_names};

const ATTEMPTS: usize = 5;

pub async fn restore(context: &CommandContext, restore: RestoreSnapshotArgs) -> Result<(), Failure> {
    let (head, _, saved) = load(&restore.file)?;
    let cluster_id = context.client.get_status().await?.cluster_id;
    if cluster_id != head.cluster_id && !restore.from_other_cluster {
        let file = restore.file.display();
        let text = format!("{file} is a snapshot of cluster {}, but this is cluster {cluster_id}", head.cluster_id);
        return Err(Failure::failed(text).with_hint("use --from-other-cluster to restore its services anyway"));
    }
    let wish = RestoreOptions { delete_extra: restore.exact, names: restore.only };
    let plan_by_names = |current: &[CurrentService]| {
        plan(&saved, current, &wish).map_err(|unknown| Failure::failed(unknown.to_string()))
    };
    let saved_volumes = volume_names(&saved);
    let cluster = view_cluster(context, &saved, !saved_volumes.is_empty()).await?;
    let unlock_key_file = restore.unlock_key_file.as_deref();
    let source = Source { saved: &saved, unlock_key_file, is_other_cluster: cluster_id != head.cluster_id };
    let versions = Versions::find(context, &source, &plan_by_names(&cluster.services)?).await?;
    let plan_for = |current: &[CurrentService]| -> Result<RestorePlan, Failure> {
        let mut undo = plan_by_names(current)?;
        versions.insert_into(&mut undo, &saved, current);
        Ok(undo)
    };
    let undo = plan_for(&cluster.services)?;
    let changes = undo.changes();
    let specs: Vec<_> = changes.iter().filter_map(|change| change.spec.as_deref()).collect();
    let mut dependencies = Dependencies::find(context, &saved, &specs, unlock_key_file).await?;
    dependencies.files.extend(versions.missing.iter().cloned());
    let mut risks = risks(&undo, &saved_volumes, &cluster);
    for change in &changes {
        let now = cluster.services.iter().find(|now| now.id == change.id && !now.removed);
        if let Some((now, saved)) = now.zip(change.spec.as_deref()) {
            risks.extend(super::image_data::image_data_risks(&context.client, &now.spec, saved).await?);
        }
    }
    let proposal = Proposal { risks, undo, dependencies };
    if !context.out.is_json() {
        show(context, &restore.file, &head, &proposal)?;
        versions.lines().try_for_each(|line| context.out.line(format_args!("  {line}")))?;
    }
    if changes.is_empty() {
        return finish(context, &proposal, None);
    }
    warnings::print(&context.client, &changes, &cluster).await;
    let consent = accept_risks(&proposal.risks, restore.force)
        .and_then(|()| if restore.yes { Ok(()) } else { confirm(changes.len()) });
    if let Err(refused) = consent {
        if context.out.is_json() {
            finish(context, &proposal, None)?;
        }
        return Err(refused);
    }
    proposal.dependencies.create(context).await?;
    let index = apply_plan(context, &proposal.undo, async || plan_for(&current_services(context).await?)).await?;
    finish(context, &proposal, Some(index))
}

/// All that a restore would do.
struct Proposal {
    undo: RestorePlan,
    dependencies: Dependencies,
    risks: Vec<String>,
}

async fn view_cluster(context: &CommandContext, saved: &State, with_volumes: bool) -> Result<ClusterView, Failure> {
    let services = context.client.list_services(None).await?.services;
    let running = services.iter().filter(|service| is_run_in_progress(service));
    let running_jobs = running.map(|service| name_of(service).to_owned()).collect();
    let has_mounts = services.iter().flat_map(|service| &service.spec).any(|spec| !spec.mounts.is_empty());
    let present = if with_volumes || has_mounts { KnownData::list(&context.client).await? } else { Vec::new() };
    let volumes = KnownData::of(&present);
    let mut kept_volumes = volumes.0.clone();
    if with_volumes {
        kept_volumes
            .retain(|name| !has_only_other_copies(&Vec::from_iter(saved.volumes().copies(name.clone())), &present));
    }
    let is_saved = |name: &&str| saved.service_by_name(name).is_some_and(|service| !service.removed);
    let later_services = services.iter().map(name_of).filter(|name| !is_saved(name)).map(str::to_owned).collect();
    Ok(ClusterView {
        services: read_services(services)?,
        running_jobs,
        volumes,
        kept_volumes,
        later_services,
        completed_services: completed_services(saved),
        outdated_volumes: outdated_volumes(saved, &present),
        copies: present,
        nodes: context.client.list_nodes(None).await?.nodes,
    })
}

fn accept_risks(risks: &[String], force: bool) -> Result<(), Failure> {
    if risks.is_empty() || force {
        risks.iter().for_each(|risk| print_stderr(&format!("warning: {risk}")));
        return Ok(());
    }
    let message = format!("nothing was changed, since data or work is at stake:\n  {}", risks.join("\n  "));
    Err(Failure::failed(message).with_hint("name only the other services, or accept this with --force"))
}

/// Requests the confirmed changes, in parts that each fit into one command and are applied atomically. If a service has
/// changed in the meantime, for example because its removal has completed, plans again and continues as long as the
/// plan means the same to the user.
async fn apply_plan(
    context: &CommandContext,
    shown: &RestorePlan,
    look: impl AsyncFn() -> Result<RestorePlan, Failure>,
) -> Result<u64, Failure> {
    let all = shown.changes().len();
    let mut done = BTreeSet::new();
    let mut changes = remaining_changes(shown, &done);
    for _ in 0..ATTEMPTS {
        match propose_parts(context, changes, &mut done, "").await {
            Ok(Some(index)) => return Ok(index),
            Ok(None) => {}
            Err(failure) if done.is_empty() => return Err(failure),
            Err(failure) => {
                return Err(
                    failure.with_hint(format!("{} of {all} services were restored: repeat the command", done.len()))
                );
            }
        }
        let now = look().await?;
        if !remaining_outcomes(shown, &done).eq(remaining_outcomes(&now, &done)) {
            break;
        }
        changes = remaining_changes(&now, &done);
    }
    let outcome = match done.len() {
        0 => "nothing was restored".to_owned(),
        count => format!("{count} of {all} services were restored"),
    };
    let text = format!("a service was changed concurrently; {outcome}");
    Err(Failure::failed(text).with_hint("repeat the command and check the new changes"))
}

/// The name of a service, and its change.
pub(super) type Named = (String, Change);

fn remaining_changes(undo: &RestorePlan, done: &BTreeSet<String>) -> Vec<Named> {
    let left = undo.services.iter().filter(|decision| !done.contains(&decision.name));
    left.filter_map(|decision| Some((decision.name.clone(), decision.change.clone()?))).collect()
}

/// Returns the log index of the last part; `None` if a service has changed since it was read. Adds the services of all
/// applied parts to `done`.
pub(super) async fn propose_parts(
    context: &CommandContext,
    changes: Vec<Named>,
    done: &mut BTreeSet<String>,
    message: &str,
) -> Result<Option<u64>, Failure> {
    let mut last = None;
    for part in split_into_parts(changes, MAX_REQUEST_ITEMS_BYTES) {
        let (names, part): (Vec<_>, Vec<_>) = part.into_iter().unzip();
        last = propose(context, part, message).await?;
        if last.is_none() {
            break;
        }
        done.extend(names);
    }
    Ok(last)
}

/// The planned outcome of each remaining service, without differences that do not matter to the user who confirmed it.
fn remaining_outcomes(undo: &RestorePlan, done: &BTreeSet<String>) -> impl Iterator<Item = (String, RestoreOutcome)> {
    let left = undo.services.iter().filter(|decision| !done.contains(&decision.name));
    left.map(|decision| match &decision.outcome {
        RestoreOutcome::Undeleted => (decision.name.clone(), RestoreOutcome::Recreated),
        fate => (decision.name.clone(), fate.clone()),
    })
}

pub(super) async fn current_services(context: &CommandContext) -> Result<Vec<CurrentService>, Failure> {
    read_services(context.client.list_services(None).await?.services)
}

fn read_services(services: Vec<Service>) -> Result<Vec<CurrentService>, Failure> {
    let read = |service: Service| -> Result<CurrentService, convert::Error> {
        let spec = service.spec.unwrap_or_default();
        Ok(CurrentService {
            id: convert::parse("id", &service.id)?,
            spec: ServiceSpec::try_from(spec)?,
            removed: service.removed,
            version: Version(service.version),
        })
    };
    let present: Result<Vec<_>, _> = services.into_iter().map(read).collect();
    present.map_err(|error| {
        Failure::failed(format!("cannot read an existing service: {error}"))
            .with_hint("the managers may be newer than this goatctl: use the same version")
    })
}

fn show(context: &CommandContext, file: &Path, head: &SnapshotHeader, proposal: &Proposal) -> Result<(), Failure> {
    let Proposal { undo, dependencies, .. } = proposal;
    let out = context.out;
    let (made, index) = (local_time(head.created_at_ms), head.index);
    out.line(format_args!("{}: saved {made} by manager {}, index {index}", file.display(), head.created_by))?;
    for (kind, name) in dependencies.names() {
        out.line(format_args!("  {kind} {name} is created again: a restored service needs it"))?;
    }
    let is_untouched = |decision: &&ServiceRestore| {
        matches!(decision.outcome, RestoreOutcome::Unchanged | RestoreOutcome::NotInSnapshot)
    };
    let (untouched, changed): (Vec<_>, Vec<_>) = undo.services.iter().partition(is_untouched);
    changed.iter().chain(&untouched).try_for_each(|decision| out.line(format_args!("  {decision}")))
}

/// Asks for confirmation on the terminal. Fails unless the user agrees, so that scripts do not assume that the services
/// were restored.
fn confirm(changes: usize) -> Result<(), Failure> {
    if !confirmation::can_ask() {
        let hint = "use --yes to apply the changes without confirmation";
        return Err(Failure::usage("nothing was changed: no terminal to ask for confirmation").with_hint(hint));
    }
    if confirmation::agrees(&format!("Change {changes} services?"))? {
        return Ok(());
    }
    Err(confirmation::refusal())
}

pub(super) fn wire_change(change: Change) -> ServiceChange {
    ServiceChange {
        id: change.id.to_string(),
        seen_version: change.seen_version.0,
        spec: change.spec.as_deref().map(WireSpec::from),
    }
}

/// Returns the log index; `None` if a service has changed since it was read.
async fn propose(context: &CommandContext, changes: Vec<Change>, message: &str) -> Result<Option<u64>, Failure> {
    let request = RestoreServicesRequest {
        request_id: new_request_id(),
        changes: changes.into_iter().map(wire_change).collect(),
        message: message.to_owned(),
    };
    let call = async |control: &mut Control, request| control.restore_services(declare(request)).await;
    Ok(context.client.unary_unless(&[Code::Aborted], request, call).await?.map(|reply| reply.index))
}

fn finish(context: &CommandContext, proposal: &Proposal, index: Option<u64>) -> Result<(), Failure> {
    let Proposal { undo, dependencies, risks } = proposal;
    let changes = undo.changes().len();
    if context.out.is_json() {
        let decisions = undo.services.iter().map(|decision| {
            let fields = if let RestoreOutcome::Reverted(fields) = &decision.outcome { fields.as_slice() } else { &[] };
            json!({ "service": decision.name, "fate": decision.outcome.as_str(), "fields": fields })
        });
        let decisions: Vec<_> = decisions.collect();
        let created: Vec<_> = dependencies.names().map(|(kind, name)| json!({ "kind": kind, "name": name })).collect();
        return context
            .out
            .json(&json!({ "decisions": decisions, "index": index, "created": created, "risks": risks }));
    }
    match index {
        Some(index) => context.out.line(format_args!("restored: {changes} services changed, index {index}")),
        None => context.out.line(format_args!("nothing to do: all services match the snapshot")),
    }
}
