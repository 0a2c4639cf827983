//! `apply`: makes the services of a stack match its Compose file. All changes are one replicated command, so that all or
//! none of them take effect, unless services must wait for others (`depends_on` with a condition).
//!
//! A dry run ends after the checks, which come before all builds and changes.

mod addresses;
mod backups;
mod build_order;
mod builds;
mod check;
pub(super) mod data;
mod default_network;
mod empty_starts;
mod ended_servers;
mod fill_order;
mod findings;
mod global_readers;
mod image_volumes;
mod init_scripts;
mod left_copies;
mod lfs_pointers;
mod lost_files;
mod mounts;
mod project;
mod rename_nodes;
mod rename_rollback;
mod renames;
mod rollout;
mod second_servers;
pub(super) mod sent_files;
mod shared_rollback;
mod shared_routes;
mod split_paths;
pub(super) mod versions;
mod volume_drivers;
mod writers;

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::ServiceId;
use goat_core::service_restore::CurrentService;
use goat_proto::v1::CreateNetworkRequest;
use serde_json::json;

use super::changed_mounts::KnownData;
use super::images::{ImageResolver, note_moved_tags, pin_stack};
use super::network;
use super::restore::current_services;
use super::what_if::Preview;
use crate::cli::{ApplyArgs, ResolveImages};
use crate::cmd::unfinished_updates;
use crate::cmd::volume::transfer;
use crate::command_context::CommandContext;
use crate::compose::plan::{Effect, PlannedService, plan};
use crate::compose::{Stack, StackService, archive_at};
use crate::exit::Failure;
use builds::Builds;
use findings::Findings;
use rollout::{ATTEMPTS, Progress};

/// Addresses of a service that are shown as text.
const MAX_SHOWN_ADDRESSES: usize = 12;

/// The objects that the services need, and the cluster lacks.
struct Additions {
    networks: Vec<CreateNetworkRequest>,
    files: Vec<versions::NewFile>,
    volumes: Vec<data::Found>,
    backups: backups::BackupChanges,
    arrivals: empty_starts::Arrivals,
    sent: sent_files::SentFiles,
    /// Only of a dry run.
    preview: Preview,
}

impl Additions {
    /// Names the risks to data that show only after the rollout.
    async fn after_success(
        &self,
        context: &CommandContext,
        stack: &Stack,
        planned: &[PlannedService],
        before: &[CurrentService],
        findings: &mut Findings,
    ) -> Result<(), Failure> {
        split_paths::warn(&context.client, stack).await;
        ended_servers::warn(&context.client, stack).await;
        init_scripts::warn(&context.client, stack).await;
        self.arrivals.warn_of_failed(&context.client).await?;
        self.sent.report_conflicts(&context.client).await;
        sent_files::report_first_starts(&context.client, planned, before).await;
        unfinished_updates::name_paused(&context.client, &Vec::from_iter(planned.iter().map(|it| &it.name))).await?;
        image_volumes::check_pulled(&context.client, planned, before, findings).await
    }

    /// Takes back or names what a failed rollout has left of them.
    async fn after_failure(
        &self,
        context: &CommandContext,
        stack: &Stack,
        planned: &[PlannedService],
        before: &[CurrentService],
    ) {
        init_scripts::warn(&context.client, stack).await;
        self.backups.take_back_commands(context, planned, before).await;
        self.sent.report_after_failure(&context.client, before).await;
        // The failure of the rollout is the result.
        drop(self.arrivals.warn_of_failed(&context.client).await);
    }
}

pub async fn apply(context: &CommandContext, args: ApplyArgs) -> Result<(), Failure> {
    let mut stack = project::load(context, &args).await?;
    let (mut current, mut resolver) = (current_services(context).await?, ImageResolver::new(&context.client));
    let builds = Builds::plan(context, &mut stack, &current, &args).await?;
    let files = choose_files(context, &mut stack, args.force).await?;
    let mut findings = Findings::default();
    let mut planned = make_plan(&stack, &current, &args, &mut resolver, &mut findings).await?;
    writers::check(context, &planned, &current).await?;
    shared_routes::warn(&stack, &planned, &current);
    resolver.report();
    if args.resolve_image == ResolveImages::Changed {
        note_moved_tags(&context.client, &stack, &current).await;
    }
    let specs: Vec<_> = planned.iter().filter_map(|service| service.change.as_ref()?.spec.as_deref()).collect();
    let networks: Vec<_> = network::missing(context, &stack.networks).await?.into_iter().cloned().collect();
    let volumes = data::find(context, &stack, &specs, &mut findings).await?;
    data::check_global(&context.client, &specs, &mut findings).await?;
    let backups = backups::BackupChanges::plan(context, &stack, &files).await?;
    let arrivals = empty_starts::warn(&context.client, &specs, &volumes, backups.saved()).await?;
    // The managers do not know the volumes that were just found, so they would predict other nodes.
    let with_preview = args.dry_run && volumes.is_empty();
    let preview = check::check(&context.client, &planned, &networks, &files, with_preview).await?;
    check_data(context, &stack, &planned, &current, &volumes, &mut findings).await?;
    lfs_pointers::check(&context.client, &stack, &files, &mut findings).await;
    findings.report(args.force)?;
    let sent = sent_files::SentFiles::plan(&context.client, &stack, &current, args.dry_run).await?;
    lost_files::warn(&context.client, &stack, &current).await;
    let additions = Additions { networks, files, volumes, backups, arrivals, sent, preview };
    let (is_quiet, mut progress) = (args.wait.wait.quiet, Progress::default());
    let unbuilt: Vec<&String> = builds.names().filter(|_| args.dry_run).collect();
    if !args.dry_run && builds.names().next().is_some() {
        builds.run(context, &mut stack, is_quiet).await?;
        current = current_services(context).await?;
        planned = make_plan(&stack, &current, &args, &mut resolver, &mut findings).await?;
        // The images have changed, and other clients may have changed services meanwhile.
        check_data(context, &stack, &planned, &current, &additions.volumes, &mut findings).await?;
        findings.report(args.force)?;
    }
    print_plan(context, &stack, &planned, &additions, &unbuilt, is_quiet).await?;
    let renames = rename_rollback::Renames::find(context, &planned, &current, &additions, &args).await?;
    if args.dry_run {
        return finish(context, &stack, (&planned, &progress.applied), &additions, &unbuilt, &args).await;
    }
    add(context, &stack, &additions).await?;
    let mut remaining = planned.clone();
    for _ in 0..ATTEMPTS {
        let is_done = match rollout::roll_out(context, &remaining, &args, &mut progress).await {
            Ok(is_done) => is_done,
            Err(failure) => {
                let mut failure = renames.after_failure(context, failure, &progress, &additions.backups, &args).await;
                if !progress.is_interrupted {
                    failure = shared_rollback::follow(context, failure, &planned, &current, &progress, &args).await;
                    additions.after_failure(context, &stack, &planned, &current).await;
                }
                return Err(failure);
            }
        };
        if is_done {
            versions::collect(context, &stack).await?;
            if !args.wait.wait.detach {
                additions.after_success(context, &stack, &planned, &current, &mut findings).await?;
            }
            return finish(context, &stack, (&planned, &progress.applied), &additions, &unbuilt, &args).await;
        }
        // Services that are applied already are unchanged now.
        let current = current_services(context).await?;
        remaining = make_plan(&stack, &current, &args, &mut resolver, &mut findings).await?;
        check_data(context, &stack, &remaining, &current, &additions.volumes, &mut findings).await?;
        findings.report(args.force).map_err(|refusal| after_conflict(refusal, &progress.applied))?;
    }
    let hint = format!("{} services were changed; repeat the command", progress.applied.len());
    Err(Failure::failed("the services are being changed continuously by other clients").with_hint(hint))
}

/// Prints the plan, and warns if a service is about to run once on data that is being replaced, or to be removed during a load.
async fn print_plan(
    context: &CommandContext,
    stack: &Stack,
    planned: &[PlannedService],
    additions: &Additions,
    unbuilt: &[&String],
    is_quiet: bool,
) -> Result<(), Failure> {
    if !is_quiet && !context.out.is_json() {
        describe(stack, planned, additions, unbuilt).into_iter().try_for_each(|line| context.out.line(line))?;
    }
    let mut changed = planned.iter().filter_map(|service| service.change.as_ref()?.spec.as_deref());
    if changed.any(|spec| spec.runs_once()) {
        let names = Vec::from_iter(stack.services.iter().map(|service| &service.spec.name));
        transfer::warn_before_steps(context, &names).await;
    }
    let removed = planned.iter().filter(|service| service.effect == Effect::Removed);
    transfer::warn_before_removals(context, &Vec::from_iter(removed.map(|service| &service.name))).await;
    Ok(())
}

/// Gives the stack the names of its files in the cluster. Returns those that must be sent.
async fn choose_files(
    context: &CommandContext,
    stack: &mut Stack,
    is_forced: bool,
) -> Result<Vec<versions::NewFile>, Failure> {
    let overtaken = sent_files::overtaken_archives(&context.client, stack, is_forced).await;
    sent_files::keep_unchanged(context, stack, &overtaken).await?;
    versions::choose(context, stack, &overtaken).await
}

/// Corrects a refusal that has come in the middle of a rollout.
fn after_conflict(refusal: Failure, applied: &BTreeSet<String>) -> Failure {
    if applied.is_empty() {
        return refusal;
    }
    Failure::failed("another client has changed the stack, so that the remaining changes put data at stake")
        .with_hint(format!("{} services were changed; repeat the command to see the risks", applied.len()))
}

/// Adds the risks of a plan to data: mounts that get other data, and data that gets a second writer.
async fn check_data(
    context: &CommandContext,
    stack: &Stack,
    planned: &[PlannedService],
    current: &[CurrentService],
    found: &[data::Found],
    findings: &mut Findings,
) -> Result<(), Failure> {
    let mut known = KnownData::read(&context.client).await?;
    known.0.extend(found.iter().map(|volume| volume.name.clone()));
    let comparison = mounts::Comparison { stack, planned, current, known: &known };
    comparison.check(findings);
    volume_drivers::check(&comparison, findings);
    image_volumes::check(&context.client, &comparison, findings).await?;
    writers::check_other_services(context, stack, planned, current, findings).await
}

async fn add(context: &CommandContext, stack: &Stack, additions: &Additions) -> Result<(), Failure> {
    for request in &additions.networks {
        network::create(context, request).await?;
    }
    for file in &additions.files {
        versions::create(context, &stack.name, file).await?;
    }
    for found in &additions.volumes {
        data::record(context, found).await?;
    }
    additions.backups.apply(&context.client).await
}

/// Compares the stack with the present services, after its images were pinned.
async fn make_plan(
    stack: &Stack,
    current: &[CurrentService],
    args: &ApplyArgs,
    resolver: &mut ImageResolver<'_>,
    findings: &mut Findings,
) -> Result<Vec<PlannedService>, Failure> {
    let mut stack = stack.clone();
    pin_stack(resolver, &mut stack, current, args.resolve_image).await?;
    let new_id = || ServiceId::from_bits(rand::random());
    let hint = "remove it with `goatctl service rm`, or give the stack another name with --stack";
    let planned = plan(&stack, current, args.prune, new_id);
    let mut planned = planned.map_err(|problem| Failure::failed(problem).with_hint(hint))?;
    if !args.wait.wait.detach {
        let steps = renames::put_steps_first(&mut planned, current);
        writers::follow_earlier_writers(&mut planned, current, &steps);
        fill_order::follow_fillers(&mut planned, current, &stack.created_volumes, findings);
        renames::delay_removals(&mut planned, current);
        if !args.force {
            renames::follow_present_heirs(&mut planned, current);
        }
    }
    Ok(planned)
}

fn describe(stack: &Stack, planned: &[PlannedService], additions: &Additions, unbuilt: &[&String]) -> Vec<String> {
    let is_in_volume = |name: &String| {
        stack.services.iter().any(|StackService { spec, .. }| {
            spec.mounts.iter().filter_map(|mount| archive_at(spec, &mount.target)).any(|seed| seed.name == *name)
        })
    };
    let mut lines = vec![format!("stack {}", stack.name)];
    lines.extend(planned.iter().map(|service| format!("  {service}")));
    lines.extend(
        unbuilt.iter().map(|name| format!("  ? image {name}: a real run builds it, and deploys it if it has changed")),
    );
    lines.extend(additions.networks.iter().map(|network| format!("  + network {}", network.name)));
    lines.extend(additions.files.iter().map(|versions::NewFile { file, .. }| match &file.path {
        Some(path) if is_in_volume(&file.name) => {
            format!("  + files {path}: sent with the revision")
        }
        Some(path) => format!("  + files {path}: sent with the revision, and mounted read-only"),
        None => format!("  + {} {}", file.kind, file.name),
    }));
    for (name, path) in &stack.directories {
        let mut mounts = stack.services.iter().flat_map(|service| &service.spec.mounts);
        let is_written = mounts.any(|mount| mount.source == *name && !mount.read_only);
        let reason = if is_written { "is writable" } else { "does not exist" };
        lines.push(format!("  + volume {name}: {path} {reason}, so it is data on one node"));
    }
    lines.extend(additions.sent.lines());
    for data::Found { name, node } in &additions.volumes {
        lines.push(format!("    volume {name}: its data on {} is used", node.name));
    }
    lines.extend(additions.backups.lines().chain(additions.preview.lines()));
    lines
}

async fn finish(
    context: &CommandContext,
    stack: &Stack,
    (planned, applied): (&[PlannedService], &BTreeSet<String>),
    additions: &Additions,
    unbuilt: &[&String],
    args: &ApplyArgs,
) -> Result<(), Failure> {
    if args.wait.wait.quiet {
        return Ok(());
    }
    let is_running = !args.dry_run && !args.wait.wait.detach;
    let addresses = if is_running { addresses::find(&context.client, &stack.name).await? } else { Vec::new() };
    if context.out.is_json() {
        let services = planned.iter().map(|service| {
            let fields = if let Effect::Updated(fields) = &service.effect { fields.as_slice() } else { &[] };
            let is_applied = applied.contains(&service.name);
            json!({ "name": service.name, "effect": service.effect.as_str(), "fields": fields, "applied": is_applied })
        });
        let (services, addresses) = (services.collect::<Vec<_>>(), BTreeMap::from_iter(addresses));
        return context.out.json(&json!({
            "stack": stack.name,
            "services": services,
            "addresses": addresses,
            "sent_files": additions.sent.to_json(),
            "unbuilt_images": unbuilt,
            "preview": additions.preview.to_json(),
        }));
    }
    if unbuilt.is_empty() && additions.backups.is_empty() && planned.iter().all(|service| service.change.is_none()) {
        context.out.line("nothing to do: all services match the file")?;
    }
    addresses.into_iter().filter(|(_, addresses)| !addresses.is_empty()).try_for_each(|(name, mut addresses)| {
        let more = addresses.split_off(addresses.len().min(MAX_SHOWN_ADDRESSES)).len();
        addresses.extend((more > 0).then(|| format!("and {more} more")));
        context.out.line(format_args!("{name}  answers at {}", addresses.join(", ")))
    })
}
