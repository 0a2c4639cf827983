//! Takes back the renames of a failed rollout. The managers cannot: they see a removal and an unrelated new service.
//!
//! A rename goes back only if its own heir was seen to fail. A service that may be healthy is never removed.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::file::RETURN_LABEL;
use goat_core::model::text::list;
use goat_core::model::{FailureAction, ServiceId, ServiceSpec, volume};
use goat_core::scheduler::NO_NODE_FITS;
use goat_core::service_restore::CurrentService;

use super::backups::BackupChanges;
use super::mounts::{has_same_program, shares_address};
use super::renames::takes_from;
use super::rollout::{ATTEMPTS, Progress, roll_out};
use super::{Additions, check, rename_nodes};
use crate::cli::ApplyArgs;
use crate::cmd::changed_mounts::is_writing;
use crate::cmd::confirmation;
use crate::cmd::restore::current_services;
use crate::command_context::CommandContext;
use crate::compose::DependencyCondition;
use crate::compose::archive_at;
use crate::compose::plan::{Effect, PlannedService, current_spec};
use crate::exit::{Exit, Failure, print_stderr};

/// Specs by the names that their services have now.
type Specs<'a> = BTreeMap<&'a String, &'a ServiceSpec>;

/// A running service that a plan removes in favour of new ones.
struct Rename<'a> {
    old: &'a CurrentService,
    heirs: Vec<&'a PlannedService>,
    /// The heirs, their steps, and their migrations that write the data. They must be gone before the old service returns.
    in_the_way: BTreeSet<String>,
}

impl<'a> Rename<'a> {
    fn of(old: &'a CurrentService, removed: &[&CurrentService], planned: &'a [PlannedService]) -> Option<Self> {
        let created = || planned.iter().filter(|new| new.effect == Effect::Created);
        let candidates = || created().filter(|new| !planned.iter().any(|owner| prepares(new, owner)));
        let mut heirs: Vec<_> = candidates().filter(|new| takes_over(new, old)).collect();
        let best = heirs.iter().map(|new| likeness(new, old, removed)).max();
        heirs.retain(|new| Some(likeness(new, old, removed)) == best);
        if heirs.is_empty() {
            // The program alone counts only if neither service has another match.
            heirs.extend(candidates().filter(|new| runs_the_same(new, old)));
            let [heir] = heirs.as_slice() else { return None };
            if removed.iter().any(|other| other.id != old.id && (takes_over(heir, other) || runs_the_same(heir, other)))
            {
                return None;
            }
        }

        let mut in_the_way = BTreeSet::new();
        for heir in &heirs {
            let own =
                created().filter(|new| heir.after.contains(&new.name) || (prepares(new, heir) && takes_over(new, old)));
            in_the_way.extend(own.map(|new| new.name.clone()));
            in_the_way.insert(heir.name.clone());
        }
        Some(Self { old, heirs, in_the_way })
    }

    async fn take_back_backups(&self, context: &CommandContext, backups: &BackupChanges) {
        let heirs: Vec<&str> = self.heirs.iter().map(|heir| heir.name.as_str()).collect();
        backups.take_back(&context.client, &self.old.spec, &heirs).await;
    }

    /// Whether an heir has failed, and no other one may be running.
    fn has_failed(&self, failed: &BTreeSet<String>, progress: &Progress) -> bool {
        let is_lost = |heir: &PlannedService| failed.contains(&heir.name) && !may_fail(heir);
        self.heirs.iter().copied().any(is_lost)
            && self.heirs.iter().all(|heir| is_lost(heir) || !progress.applied.contains(&heir.name))
    }
}

fn may_fail(heir: &PlannedService) -> bool {
    heir.new_spec().is_some_and(|spec| spec.update.failure_action == FailureAction::Continue)
}

/// Whether `owner` waits for a service to complete, as for a step or a migration.
fn prepares(service: &PlannedService, owner: &PlannedService) -> bool {
    let completion = (&service.name, DependencyCondition::Completed);
    owner.after.contains(&service.name) || owner.conditions().any(|own| own == completion)
}

/// Returns the signs that a service is the new name of `old`, the strongest first.
fn likeness(new: &PlannedService, old: &CurrentService, removed: &[&CurrentService]) -> [bool; 5] {
    let Some(spec) = new.new_spec() else { return [false; 5] };
    let is_like_another = removed
        .iter()
        .any(|other| other.id != old.id && (runs_the_same(new, other) || shares_address(spec, &other.spec)));
    [
        shares_address(spec, &old.spec),
        spec.may_run_once() == old.spec.may_run_once(),
        has_same_program(spec, &old.spec),
        spec.command == old.spec.command && spec.args == old.spec.args,
        !is_like_another,
    ]
}

fn runs_the_same(new: &PlannedService, old: &CurrentService) -> bool {
    let old = &old.spec;
    new.new_spec().is_some_and(|new| new.image == old.image && new.command == old.command && new.args == old.args)
}

fn takes_over(new: &PlannedService, old: &CurrentService) -> bool {
    new.new_spec().is_some_and(|spec| takes_from(None, spec, &old.spec))
}

/// Returns the services that were seen to fail, and those that cannot start because of them.
fn failed_or_blocked(planned: &[PlannedService], progress: &Progress) -> BTreeSet<String> {
    let is_next = |service: &PlannedService, names: &BTreeSet<String>| {
        let is_blocked = if progress.applied.contains(&service.name) {
            !progress.reached.contains(&service.name) && service.after.iter().any(|name| names.contains(name))
        } else {
            service.change.is_some() && service.dependencies().any(|name| names.contains(name))
        };
        is_blocked && !names.contains(&service.name)
    };
    let mut names = progress.failed.clone();
    while let Some(next) = planned.iter().find(|service| is_next(service, &names)) {
        names.insert(next.name.clone());
    }
    names
}

/// The renames of a plan, and the services from which it was made.
pub(super) struct Renames<'a> {
    found: Vec<Rename<'a>>,
    planned: &'a [PlannedService],
    before: &'a [CurrentService],
}

impl<'a> Renames<'a> {
    /// Fails if an heir fits nowhere. Warns if the command will not stay to see them fail, or an old service could not return.
    pub(super) async fn find(
        context: &CommandContext,
        planned: &'a [PlannedService],
        before: &'a [CurrentService],
        additions: &Additions,
        args: &ApplyArgs,
    ) -> Result<Self, Failure> {
        let mut removed: Vec<&CurrentService> = before.iter().collect();
        removed.retain(|old| planned.iter().any(|it| it.name == old.spec.name && it.effect == Effect::Removed));
        let mut found = Vec::new();
        for &old in &removed {
            // Created again, such a job, or a service that has ended, would repeat its work.
            let runs_once = old.spec.job.as_ref().is_some_and(|job| job.schedule.is_none());
            if !runs_once
                && let Some(rename) = Rename::of(old, &removed, planned)
                && is_writing(&context.client, &old.spec).await?
            {
                found.push(rename);
            }
        }
        // A dry run and a detached one have always ended with 0 here.
        let may_refuse = !args.force && !args.dry_run && !args.wait.wait.detach;
        if !found.is_empty() && may_refuse {
            // This comes first, since a node can be declared down meanwhile.
            for Rename { old, heirs, .. } in &found {
                let heirs = Vec::from_iter(heirs.iter().filter_map(|heir| heir.new_spec()));
                rename_nodes::check(&context.client, &old.spec, &heirs).await?;
            }
            check_placement(context, &found, planned, additions).await?;
        }
        check_unlocked(context, &found, planned, may_refuse).await?;
        if args.wait.wait.detach && !found.is_empty() {
            let names = old_names(&found);
            print_stderr(&format!(
                "warning: with --detach, the removal of {names} is not rolled back if a new service fails"
            ));
            found.clear();
        }
        for rename in found.iter().filter(|rename| !rename.heirs.iter().copied().all(may_fail)) {
            check_right_to_return(context, rename.old, args).await?;
        }
        Ok(Self { found, planned, before })
    }

    /// Brings back the old services whose heirs have failed. Returns the failure, with what became of the renames.
    pub(super) async fn after_failure(
        self,
        context: &CommandContext,
        mut failure: Failure,
        progress: &Progress,
        backups: &BackupChanges,
        args: &ApplyArgs,
    ) -> Failure {
        let failed = failed_or_blocked(self.planned, progress);
        // An heir that stays may share what it has shared under its old name.
        let mut before: Specs<'_> = self.before.iter().map(|it| (&it.spec.name, &it.spec)).collect();
        let (begun, unbegun): (Vec<_>, Vec<_>) =
            self.found.into_iter().partition(|rename| progress.applied.contains(&rename.old.spec.name));
        for rename in &begun {
            let old = rename.old;
            before.extend(rename.heirs.iter().copied().map(|heir| (&heir.name, &old.spec)));
        }
        for rename in &unbegun {
            rename.take_back_backups(context, backups).await;
        }
        let (mut undone, mut open): (Vec<_>, Vec<_>) =
            begun.into_iter().partition(|rename| !progress.is_interrupted && rename.has_failed(&failed, progress));
        for Rename { old, in_the_way, .. } in &mut undone {
            let lost = self.planned.iter().filter(|new| failed.contains(&new.name) && !before.contains_key(&new.name));
            in_the_way.extend(lost.filter(|new| takes_over(new, old)).map(|new| new.name.clone()));
        }
        open.retain(|rename| rename.heirs.iter().any(|heir| !progress.reached.contains(&heir.name)));
        if !open.is_empty() {
            let names = old_names(&open);
            failure = failure
                .with_detail(&format!("\nthe rename of {names} was not rolled back; the earlier file does that"));
        }
        if undone.is_empty() {
            return failure;
        }

        let names = old_names(&undone);
        print_stderr(&format!("the rename has failed; rolling back to {names}"));
        if let Err(second) = roll_back(context, &undone, &before, args).await {
            return failure
                .with_detail(&format!("\nthe rollback to {names} has failed, too: {}", second.message))
                .with_hint("apply a corrected file, or the earlier one, with --prune");
        }
        for rename in &undone {
            rename.take_back_backups(context, backups).await;
        }
        warn_about_dependents(&undone, self.planned, progress);
        failure
            .with_detail(&format!("\nthe rename was rolled back to {names}"))
            .with_hint("changes of other services stay; correct the file, and repeat the command")
    }
}

/// Fails if no task of an heir would get a node. In the preview, the old services have given up their ports and their room.
async fn check_placement(
    context: &CommandContext,
    renames: &[Rename<'_>],
    planned: &[PlannedService],
    additions: &Additions,
) -> Result<(), Failure> {
    let preview = check::check(&context.client, planned, &additions.networks, &additions.files, true).await?;
    // A preview need not complete steps, so it can only judge what waits for none.
    for new in planned.iter().filter(|new| new.after.is_empty()) {
        let Some(rename) = renames.iter().find(|rename| rename.in_the_way.contains(&new.name)) else { continue };
        let Some(placement) = preview.placements().find(|it| it.service == new.name) else { continue };
        let reason = &placement.reason;
        // Only a node knows for sure whether it has an image or a path.
        if reason.starts_with(NO_NODE_FITS) && placement.nodes.is_empty() {
            let old = &rename.old.spec.name;
            let message = format!("nothing was changed, since {} cannot run in place of {old}: {reason}", new.name);
            let hint = format!("correct the file, or make a node available; --force removes {old} anyway");
            return Err(Failure::new(Exit::CannotBePlaced, message).with_hint(hint));
        }
    }
    Ok(())
}

/// Fails or warns if the managers are locked, and an heir needs files of them. The old service could not return either.
async fn check_unlocked(
    context: &CommandContext,
    renames: &[Rename<'_>],
    planned: &[PlannedService],
    may_refuse: bool,
) -> Result<(), Failure> {
    let mut with_files = planned.iter().filter(|new| new.new_spec().is_some_and(|spec| !spec.files.is_empty()));
    let Some(new) = with_files.find(|new| renames.iter().any(|rename| rename.in_the_way.contains(&new.name))) else {
        return Ok(());
    };
    let managers = context.client.get_status().await?.managers.unwrap_or_default();
    if managers.locked == 0 || managers.locked < managers.reachable {
        return Ok(());
    }
    let problem = format!("{} cannot start while the managers are locked", new.name);
    if may_refuse {
        return Err(
            Failure::failed(format!("nothing was changed, since {problem}")).with_hint("run `goatctl cluster unlock`")
        );
    }
    print_stderr(&format!("warning: {problem}; run `goatctl cluster unlock`"));
    Ok(())
}

/// Warns if the client could not create a service again, and asks on a terminal. A deployer may keep what an admin has added,
/// but not give it to a new service.
async fn check_right_to_return(
    context: &CommandContext,
    old: &CurrentService,
    args: &ApplyArgs,
) -> Result<(), Failure> {
    // The name is still taken in this trial, but the managers check rights first.
    let creation = PlannedService::creation(ServiceId::from_bits(rand::random()), old.spec.clone());
    let trial = [PlannedService::removal(old), creation];
    let Some(denial) = check::find_denial(&context.client, &trial).await? else { return Ok(()) };
    let name = &old.spec.name;
    print_stderr(&format!("warning: {name} could not return if its rename fails: {denial}"));
    if args.force || args.dry_run || !confirmation::declines("Rename it anyway?")? {
        return Ok(());
    }
    Err(confirmation::refusal().with_hint("let an admin apply the file"))
}

fn old_names(renames: &[Rename<'_>]) -> String {
    list(renames.iter().map(|rename| &rename.old.spec.name))
}

fn warn_about_dependents(undone: &[Rename<'_>], planned: &[PlannedService], progress: &Progress) {
    let gone: BTreeSet<String> = undone.iter().flat_map(|rename| rename.in_the_way.iter().cloned()).collect();
    let changed = planned.iter().filter(|it| it.new_spec().is_some() && progress.applied.contains(&it.name));
    for service in changed.filter(|it| !gone.contains(&it.name)) {
        for name in service.dependencies().filter(|name| gone.contains(*name)) {
            print_stderr(&format!("warning: {} depends on {name}, which the rollback has removed", service.name));
        }
    }
    let is_new = |name: &&String| {
        !gone.contains(*name) && planned.iter().any(|it| it.name == **name && it.effect == Effect::Created)
    };
    for Rename { old, heirs, .. } in undone {
        for name in heirs.iter().flat_map(|heir| heir.dependencies()).filter(is_new) {
            print_stderr(&format!(
                "warning: {name} stays; if it was renamed too, {} still uses its old name",
                old.spec.name
            ));
        }
    }
}

async fn roll_back(
    context: &CommandContext,
    renames: &[Rename<'_>],
    before: &Specs<'_>,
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
            creations.push(plan_return(context, rename, before, &staying).await?);
        }
        for creation in &creations {
            if let Some(denial) = check::find_denial(&context.client, std::slice::from_ref(creation)).await? {
                return Err(Failure::failed(denial));
            }
        }
        // They return only when the tasks of the new ones have ended.
        let removals: Vec<_> = going.iter().map(PlannedService::removal).collect();
        let mut progress = Progress::default();
        if !roll_out(context, &removals, args, &mut progress).await? {
            continue;
        }
        for (creation, rename) in creations.iter_mut().zip(renames) {
            follow_moved_data(context, creation, rename).await;
        }
        if roll_out(context, &creations, args, &mut progress).await? {
            return Ok(());
        }
    }
    Err(Failure::failed("other clients have changed the services"))
}

/// Gives a returning service the constraints of an heir if it fits nowhere with its own, as after a move of its volume.
async fn follow_moved_data(context: &CommandContext, creation: &mut PlannedService, rename: &Rename<'_>) {
    // Without a preview, the service returns as it was.
    let fits_nowhere = async |service: &PlannedService| {
        let preview = check::check(&context.client, std::slice::from_ref(service), &[], &[], true).await.ok()?;
        let placement = preview.placements().find(|it| it.service == service.name)?;
        Some(placement.nodes.is_empty())
    };
    let Some(own) = creation.new_spec().cloned() else { return };
    for heir in rename.heirs.iter().filter_map(|heir| heir.new_spec()) {
        let mut spec = own.clone();
        spec.placement.constraints.clone_from(&heir.placement.constraints);
        let moved = PlannedService::creation(ServiceId::from_bits(rand::random()), spec);
        if heir.placement.constraints != own.placement.constraints
            && volume::binding_mounts(&own).next().is_some()
            && fits_nowhere(creation).await == Some(true)
            && fits_nowhere(&moved).await == Some(false)
        {
            print_stderr(&format!(
                "warning: {} returns with the constraints of {}, since its own allow no node with its data",
                own.name, heir.name
            ));
            *creation = moved;
            return;
        }
    }
}

async fn plan_return(
    context: &CommandContext,
    rename: &Rename<'_>,
    before: &Specs<'_>,
    staying: &[CurrentService],
) -> Result<PlannedService, Failure> {
    let old = rename.old;
    for CurrentService { spec, .. } in staying {
        if takes_from(before.get(&spec.name).copied(), spec, &old.spec)
            && (shares_address(spec, &old.spec) || is_writing(&context.client, spec).await?)
        {
            return Err(Failure::failed(format!("{} now has data or an address of {}", spec.name, old.spec.name)));
        }
    }
    // Its steps were removed with it. They have done their work, and might fail on data that newer ones have changed.
    let mut spec = old.spec.clone();
    spec.placement.after.retain(|step| current_spec(staying, step).is_some());
    if spec.mounts.iter().any(|mount| archive_at(&spec, &mount.target).is_some()) {
        spec.labels.insert(RETURN_LABEL.into(), Vec::from_iter(rename.in_the_way.iter().map(String::as_str)).join(","));
    }
    // Under its old id, a node would see a restart, and keep the files that were sent for the heir.
    Ok(PlannedService::creation(ServiceId::from_bits(rand::random()), spec))
}
