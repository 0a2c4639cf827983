//! Takes back the renames of a failed rollout. The managers cannot: they see a removal and an unrelated new service.
//!
//! All renames of a command go back together, since the old services know each other by their old names.

use std::collections::BTreeSet;

use goat_core::model::text::list;
use goat_core::model::{FailureAction, ServiceSpec};
use goat_core::service_restore::CurrentService;

use super::renames::{is_heir, shares_address};
use super::rollout::{ATTEMPTS, Progress, roll_out};
use crate::cli::ApplyArgs;
use crate::cmd::changed_mounts::is_writing;
use crate::cmd::restore::current_services;
use crate::cmd::second_writers::Rivals;
use crate::command_context::CommandContext;
use crate::compose::DependencyCondition;
use crate::compose::plan::{Effect, PlannedService, current_spec};
use crate::exit::{Exit, Failure, print_stderr};

/// A running service that a plan removes in favour of new ones.
pub(super) struct Rename {
    old: CurrentService,
    /// The new services whose failure takes the rename back.
    needed: BTreeSet<String>,
    /// The new services that must be gone before the old one returns.
    in_the_way: BTreeSet<String>,
}

impl Rename {
    fn of(old: &CurrentService, planned: &[PlannedService]) -> Option<Self> {
        let created: Vec<&PlannedService> = planned.iter().filter(|it| it.effect == Effect::Created).collect();
        let takes_over = |new: &PlannedService| new.new_spec().is_some_and(|spec| takes_from(None, spec, &old.spec));
        // Data and addresses say more than the image, which may be mistyped, or common to many services.
        let likeness = |new: &PlannedService| (takes_over(new), is_heir(new, &old.spec));
        let mut heirs = created.clone();
        heirs.retain(|new| !is_preparation(&new.name, planned));
        let best = heirs.iter().copied().map(likeness).max().filter(|best| *best != (false, false))?;
        heirs.retain(|new| likeness(new) == best);

        let mut rename = Self { old: old.clone(), needed: BTreeSet::new(), in_the_way: BTreeSet::new() };
        for new in created {
            let may_fail = new.new_spec().is_some_and(|spec| spec.update.failure_action == FailureAction::Continue);
            if heirs.contains(&new) && !may_fail {
                rename.needed.insert(new.name.clone());
            }
            if takes_over(new) || heirs.iter().any(|heir| heir.name == new.name || heir.after.contains(&new.name)) {
                rename.in_the_way.insert(new.name.clone());
            }
        }
        Some(rename)
    }
}

/// Whether another service waits for this one to complete, as for a step or a migration.
fn is_preparation(name: &String, planned: &[PlannedService]) -> bool {
    let completion = (name, DependencyCondition::Completed);
    planned.iter().any(|owner| owner.after.contains(name) || owner.conditions().any(|own| own == completion))
}

/// Whether a service has data, a port or a route of `old` that it did not have `before`.
fn takes_from(before: Option<&ServiceSpec>, spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let had_address = before.is_some_and(|before| shares_address(before, old));
    Rivals::between(before, spec, old).is_some() || (shares_address(spec, old) && !had_address)
}

/// Returns the renames of a plan, and warns if the command will not stay to see them fail.
pub(super) async fn find(
    context: &CommandContext,
    planned: &[PlannedService],
    current: &[CurrentService],
    args: &ApplyArgs,
) -> Result<Vec<Rename>, Failure> {
    let mut renames = Vec::new();
    for old in current {
        let is_removed = planned.iter().any(|it| it.name == old.spec.name && it.effect == Effect::Removed);
        // Created again, such a job, or a service that has ended, would repeat its work.
        let runs_once = old.spec.job.as_ref().is_some_and(|job| job.schedule.is_none());
        if is_removed
            && !runs_once
            && let Some(rename) = Rename::of(old, planned)
            && is_writing(&context.client, &old.spec).await?
        {
            renames.push(rename);
        }
    }
    if args.wait.wait.detach && !renames.is_empty() {
        let names = old_names(&renames);
        print_stderr(&format!(
            "warning: with --detach, the removal of {names} is not rolled back if a new service fails"
        ));
    }
    Ok(renames)
}

fn old_names(renames: &[Rename]) -> String {
    list(renames.iter().map(|rename| &rename.old.spec.name))
}

/// Brings the old services back unless the new ones were seen to work. Returns the failure, with what became of the renames.
pub(super) async fn after_failure(
    context: &CommandContext,
    failure: Failure,
    mut renames: Vec<Rename>,
    before: &[CurrentService],
    progress: &Progress,
    args: &ApplyArgs,
) -> Failure {
    renames.retain(|rename| progress.applied.contains(&rename.old.spec.name));
    if args.wait.wait.detach || renames.iter().all(|rename| rename.needed.is_subset(&progress.reached)) {
        return failure;
    }
    let names = old_names(&renames);
    // After a timeout or Ctrl-C the new service may still start, as an update would go on.
    if !matches!(failure.exit, Exit::TasksFail | Exit::CannotBePlaced) {
        return failure.with_detail(&format!("\nthe rename was not rolled back; the earlier file brings back {names}"));
    }
    print_stderr(&format!("the rename has failed; rolling back to {names}"));
    match roll_back(context, &renames, before, args).await {
        Ok(()) => failure
            .with_detail(&format!("\nthe rename was rolled back to {names}"))
            .with_hint("changes of other services stay; correct the file, and repeat the command"),
        Err(second) => failure
            .with_detail(&format!("\nthe rollback to {names} has failed, too: {}", second.message))
            .with_hint("apply a corrected file, or the earlier one, with --prune"),
    }
}

async fn roll_back(
    context: &CommandContext,
    renames: &[Rename],
    before: &[CurrentService],
    args: &ApplyArgs,
) -> Result<(), Failure> {
    // An old service may still be ending.
    let must_go = |now: &CurrentService| {
        renames.iter().any(|it| it.in_the_way.contains(&now.spec.name) || (now.removed && now.id == it.old.id))
    };
    for _ in 0..ATTEMPTS {
        let (going, staying): (Vec<_>, Vec<_>) = current_services(context).await?.into_iter().partition(must_go);
        // Nothing is removed unless the old services can return.
        let mut creations = Vec::new();
        for rename in renames {
            creations.push(plan_return(&rename.old, before, &staying)?);
        }
        // They return only when the tasks of the new ones have ended.
        let removals: Vec<_> = going.iter().map(PlannedService::removal).collect();
        let mut progress = Progress::default();
        if roll_out(context, &removals, args, &mut progress).await?
            && roll_out(context, &creations, args, &mut progress).await?
        {
            return Ok(());
        }
    }
    Err(Failure::failed("other clients have changed the services"))
}

fn plan_return(
    old: &CurrentService,
    before: &[CurrentService],
    staying: &[CurrentService],
) -> Result<PlannedService, Failure> {
    for CurrentService { spec, .. } in staying {
        if takes_from(current_spec(before, &spec.name), spec, &old.spec) {
            return Err(Failure::failed(format!("{} now has data or an address of {}", spec.name, old.spec.name)));
        }
    }
    // Its steps were removed with it. They have done their work, and might fail on data that newer ones have changed.
    let mut spec = old.spec.clone();
    spec.placement.after.retain(|step| current_spec(staying, step).is_some());
    Ok(PlannedService::creation(old.id, spec))
}
