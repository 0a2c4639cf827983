//! Takes back the services that share sent files with one that was rolled back. A directory has the files of only one revision,
//! and the managers judge each service alone.

use std::path::Path;

use goat_core::model::{Mount, ServiceFile, ServiceSpec, UpdateState};
use goat_core::service_restore::CurrentService;
use goat_proto::v1::{ListRevisionsRequest, RollBackServiceRequest};

use super::rollout::Progress;
use crate::cli::ApplyArgs;
use crate::client::{Control, new_request_id};
use crate::cmd::changed_mounts::is_writing;
use crate::cmd::restore::current_services;
use crate::cmd::rollback_data;
use crate::cmd::service::wait_for_convergence;
use crate::command_context::CommandContext;
use crate::compose::archive_at;
use crate::compose::plan::{PlannedService, current_spec};
use crate::exit::{Failure, print_stderr};
use crate::rows::spec_of;
use crate::wait::{Change, ChangeKind, ConvergenceWait, WaitOutcome};

const REMEDY: &str = "apply a corrected project, or the earlier one, so that all services have the same files";

/// Returns the mounts into which `spec` sends files that `other` does not send.
fn differing_mounts<'a>(spec: &'a ServiceSpec, other: Option<&ServiceSpec>) -> Vec<&'a Mount> {
    let differs = |file: &ServiceFile| other.is_none_or(|other| !other.files.contains(file));
    spec.mounts.iter().filter(|mount| archive_at(spec, &mount.target).is_some_and(differs)).collect()
}

fn overlap(a: &Mount, b: &Mount) -> bool {
    let (first, second) = (Path::new(&a.subpath), Path::new(&b.subpath));
    a.source == b.source && (first.starts_with(second) || second.starts_with(first))
}

/// Rolls back the services that this command has given files which a failed service has taken back. Returns the failure, with
/// what became of them.
pub(super) async fn follow(
    context: &CommandContext,
    mut failure: Failure,
    planned: &[PlannedService],
    before: &[CurrentService],
    progress: &Progress,
    args: &ApplyArgs,
) -> Failure {
    let applied = planned.iter().filter(|it| progress.applied.contains(&it.name));
    let mut senders: Vec<&ServiceSpec> = applied.filter_map(PlannedService::new_spec).collect();
    senders.retain(|new| match current_spec(before, &new.name) {
        Some(old) => !differing_mounts(new, Some(old)).is_empty(),
        // A renamed service may only bring the files of its old name.
        None => before.iter().all(|old| !differing_mounts(new, Some(&old.spec)).is_empty()),
    });
    let failed: Vec<&ServiceSpec> = senders.iter().copied().filter(|new| progress.failed.contains(&new.name)).collect();
    if failed.is_empty() || senders.len() == 1 {
        return failure;
    }
    let Ok(now) = current_services(context).await else {
        return failure.with_detail("\nthe services that share sent files could not be checked").with_hint(REMEDY);
    };
    let mut taken_back: Vec<&Mount> =
        failed.iter().copied().flat_map(|new| differing_mounts(new, current_spec(&now, &new.name))).collect();
    senders.retain(|new| current_spec(&now, &new.name).is_some_and(|spec| spec.files == new.files));

    while let Some(at) = senders.iter().position(|new| sends_into(new, current_spec(before, &new.name), &taken_back)) {
        let new = senders.remove(at);
        let name = &new.name;
        // A rollback would repeat the work of a step or a migration.
        let runs_once = new.job.as_ref().is_some_and(|job| job.schedule.is_none());
        if runs_once || matches!(is_writing(&context.client, new).await, Ok(false)) {
            continue;
        }
        let detail = match roll_back(context, new, before, &failed, args).await {
            Ok(WaitOutcome::Reached) => {
                // Its other directories have gone back with it.
                taken_back.extend(differing_mounts(new, current_spec(before, name)));
                format!("\n{name} was rolled back, too, since it shares the sent files")
            }
            Ok(WaitOutcome::Detached) => {
                return failure.with_detail(&format!("\nthe rollback of {name} goes on")).with_hint(REMEDY);
            }
            Err(second) => format!("\n{name} shares the sent files, and may not match them now: {}", second.message),
        };
        failure = failure.with_detail(&detail).with_hint(REMEDY);
    }
    failure
}

/// Whether the change from `old` to `new` sends files into the directory of one of the mounts.
fn sends_into(new: &ServiceSpec, old: Option<&ServiceSpec>, mounts: &[&Mount]) -> bool {
    differing_mounts(new, old).iter().any(|own| mounts.iter().any(|other| overlap(own, other)))
}

/// Whether a service writes data that none of the `failed` services mounts.
fn has_own_data(spec: &ServiceSpec, failed: &[&ServiceSpec]) -> bool {
    let is_shared = |own: &Mount| failed.iter().flat_map(|other| &other.mounts).any(|other| overlap(own, other));
    spec.mounts.iter().any(|mount| !mount.read_only && !mount.source.is_empty() && !is_shared(mount))
}

/// Restores the last revision that a service had completed before this command, and waits for it.
async fn roll_back(
    context: &CommandContext,
    new: &ServiceSpec,
    before: &[CurrentService],
    failed: &[&ServiceSpec],
    args: &ApplyArgs,
) -> Result<WaitOutcome, Failure> {
    let (client, name) = (&context.client, &new.name);
    let none = || Failure::failed("it has no completed revision to go back to");
    let old = before.iter().find(|old| old.spec.name == *name && !old.removed).ok_or_else(none)?;
    let id = old.id.to_string();
    let request = ListRevisionsRequest { read: None, reference: id.clone() };
    let revisions = client.unary(request, Control::list_revisions).await?.revisions;
    let target = revisions.iter().rfind(|it| it.version <= old.version.0 && it.state() == Some(UpdateState::Completed));
    let target = target.ok_or_else(none)?;
    let earlier = spec_of(target.spec.as_ref())?;
    if (earlier.image != new.image || earlier.image_digest != new.image_digest) && has_own_data(new, failed) {
        return Err(Failure::failed("it was not rolled back, since its new image may have converted its data"));
    }
    let revision = Some(target.number);
    rollback_data::check(client, &id, revision, false).await?;

    print_stderr(&format!("rolling back {name}, which shares the sent files"));
    let message = "a service that shares its sent files was rolled back".to_owned();
    let request = RollBackServiceRequest { request_id: new_request_id(), reference: id.clone(), revision, message };
    let reply = client.unary(request, Control::roll_back_service).await?;
    let change =
        Change { index: reply.index, version: reply.version, kind: ChangeKind::Rollback, monitor: args.wait.monitor };
    let condition = ConvergenceWait::new(&id, name, change);
    Ok(wait_for_convergence(context, condition, reply.index, &args.wait).await?.0)
}
