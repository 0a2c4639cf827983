//! `apply`: makes the services of a stack match its Compose file. All changes are one replicated command, so that all or
//! none of them take effect, unless services must wait for others (`depends_on` with a condition).

mod default_network;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read;
use std::path::{Path, PathBuf};

use goat_core::model::ServiceId;
use goat_proto::v1::ListServicesRequest;
use serde_json::json;

use super::CommandContext;
use super::images::{ImageResolver, pin_stack};
use super::restore::{current_services, propose_parts};
use super::service::{converged_text, wait_for_convergence};
use crate::cli::{ApplyArgs, ConvergeFlags};
use crate::compose::plan::{Effect, PlannedService, plan, split_by_dependencies};
use crate::compose::{self, Finding, MAX_FILE_BYTES, Source, Stack, Variables, read_variables};
use crate::exit::{Failure, print_stderr};
use crate::wait::{Change, ChangeKind, CompletionWait, ConvergenceWait, RemovalWait, WaitOutcome, observe, wait};

/// The names that a Compose file can have in a directory, in the order in which they are looked for.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];
/// Attempts if other clients change the services at the same time.
const ATTEMPTS: usize = 5;

pub async fn apply(context: &CommandContext, args: ApplyArgs) -> Result<(), Failure> {
    let source = read_source(&args.file)?;
    let variables = load_variables(&source, args.env_file.as_deref())?;
    let load = |implicit| {
        compose::load(&source, args.stack.as_deref(), &variables, implicit)
            .map_err(|errors| invalid_file(&source, &errors))
    };
    let (stack, warnings) = default_network::load_stack(context, load).await?;
    warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    let mut resolver = ImageResolver::new(&context.client);
    let planned = make_plan(context, &stack, &args, &mut resolver).await?;
    resolver.report();
    if !args.wait.wait.quiet {
        show(context, &stack, &planned)?;
    }
    create_networks(context, &stack, &args).await?;
    create_files(context, &stack, &args).await?;
    let has_changes = planned.iter().any(|service| service.change.is_some());
    if args.dry_run || !has_changes {
        return finish(context, &stack, &planned, &BTreeSet::new(), args.wait.wait.quiet);
    }
    let mut changes: Vec<_> = planned.iter().filter(|service| service.change.is_some()).cloned().collect();
    let mut applied = BTreeSet::new();
    for _ in 0..ATTEMPTS {
        if apply_changes(context, changes, &args, &mut applied).await? {
            return finish(context, &stack, &planned, &applied, args.wait.wait.quiet);
        }
        // Services that are applied already are unchanged now.
        changes = make_plan(context, &stack, &args, &mut resolver)
            .await?
            .into_iter()
            .filter(|service| service.change.is_some())
            .collect();
    }
    let hint = format!("{} services were changed; repeat the command", applied.len());
    Err(Failure::failed("the services are being changed continuously by other clients").with_hint(hint))
}

/// Creates the stack's missing networks, after all of them were checked.
async fn create_networks(context: &CommandContext, stack: &Stack, args: &ApplyArgs) -> Result<(), Failure> {
    for network in super::network::missing(context, &stack.networks).await? {
        if !args.wait.wait.quiet && !context.out.is_json() {
            context.out.line(format_args!("  + network {}", network.name))?;
        }
        if !args.dry_run {
            super::network::create(context, network).await?;
        }
    }
    Ok(())
}

/// Creates the stack's missing secrets and configs, after all of them were checked.
async fn create_files(context: &CommandContext, stack: &Stack, args: &ApplyArgs) -> Result<(), Failure> {
    for file in super::file::missing(context, &stack.files).await? {
        if !args.wait.wait.quiet && !context.out.is_json() {
            context.out.line(format_args!("  + {} {}", file.kind, file.name))?;
        }
        if !args.dry_run {
            let labels = vec![(compose::STACK_LABEL.to_owned(), stack.name.clone())];
            super::file::store(context, file.kind, &file.name, (file.data.clone(), labels)).await?;
        }
    }
    Ok(())
}

/// Compares the stack with the present services, after its images were pinned.
async fn make_plan(
    context: &CommandContext,
    stack: &Stack,
    args: &ApplyArgs,
    resolver: &mut ImageResolver<'_>,
) -> Result<Vec<PlannedService>, Failure> {
    let (mut stack, current) = (stack.clone(), current_services(context).await?);
    pin_stack(resolver, &mut stack, &current, args.resolve_image).await;
    let new_id = || ServiceId::from_bits(rand::random());
    let hint = "remove it with `goatctl service rm`, or give the stack another name with --stack";
    plan(&stack, &current, args.prune, new_id).map_err(|problem| Failure::failed(problem).with_hint(hint))
}

fn read_source(file: &Path) -> Result<Source, Failure> {
    let failed = |path: &Path, error: std::io::Error| Failure::failed(format!("{}: {error}", path.display()));
    let (name, dir, reader): (String, PathBuf, Box<dyn Read>) = if file == Path::new("-") {
        let dir = std::env::current_dir().map_err(|error| failed(Path::new("."), error))?;
        ("standard input".into(), dir, Box::new(std::io::stdin()))
    } else {
        let file = if file.is_dir() { find_file(file)? } else { file.to_owned() };
        let path = file.canonicalize().map_err(|error| failed(&file, error))?;
        let name = file.strip_prefix(".").unwrap_or(&file);
        let opened = std::fs::File::open(&path).map_err(|error| failed(&file, error))?;
        (name.display().to_string(), path.parent().map(Path::to_owned).unwrap_or_default(), Box::new(opened))
    };
    let mut text = String::new();
    reader.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).map_err(|error| failed(Path::new(&name), error))?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(Failure::usage(format!("{name} is larger than {} KiB", MAX_FILE_BYTES >> 10)));
    }
    Ok(Source { name, text, dir })
}

fn find_file(dir: &Path) -> Result<PathBuf, Failure> {
    let found = FILE_NAMES.iter().map(|name| dir.join(name)).find(|path| path.is_file());
    found.ok_or_else(|| {
        let message = format!("{} contains no Compose file ({})", dir.display(), FILE_NAMES.join(", "));
        Failure::usage(message).with_hint("name the file with --file")
    })
}

/// Reads `.env` next to the Compose file, or the given file, which must exist.
fn load_variables(source: &Source, env_file: Option<&Path>) -> Result<Variables, Failure> {
    let default = source.dir.join(".env");
    let file = match env_file {
        None if !default.exists() => BTreeMap::new(),
        file => read_variables(file.unwrap_or(&default)).map_err(Failure::usage)?,
    };
    // Names and values that are not UTF-8 cannot be written in the file.
    let environment =
        std::env::vars_os().filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)));
    Ok(Variables::new(environment.collect(), file))
}

fn invalid_file(source: &Source, errors: &[Finding]) -> Failure {
    let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
    match &lines[..] {
        [only] => Failure::usage(only.clone()),
        _ => Failure::usage(format!("{} has {} errors:\n  {}", source.name, lines.len(), lines.join("\n  "))),
    }
}

fn show(context: &CommandContext, stack: &Stack, planned: &[PlannedService]) -> Result<(), Failure> {
    if context.out.is_json() {
        return Ok(());
    }
    context.out.line(format_args!("stack {}", stack.name))?;
    planned.iter().try_for_each(|service| context.out.line(format_args!("  {service}")))
}

/// Makes the changes, and waits until they have taken effect. Returns `false` if a service has been changed by another
/// client since it was read.
async fn apply_changes(
    context: &CommandContext,
    mut changes: Vec<PlannedService>,
    args: &ApplyArgs,
    applied: &mut BTreeSet<String>,
) -> Result<bool, Failure> {
    while !changes.is_empty() {
        let (ready, waiting) = split_by_dependencies(changes);
        if args.wait.wait.detach && !waiting.is_empty() {
            let names: Vec<&str> = waiting.iter().map(|service| service.name.as_str()).collect();
            let message = format!("{} must wait for other services (depends_on)", names.join(", "));
            return Err(Failure::usage(message).with_hint("use the command without --detach"));
        }
        let commands = ready.iter().filter_map(|service| Some((service.name.clone(), service.change.clone()?)));
        let Some(index) = propose_parts(context, commands.collect(), applied, &args.message).await? else {
            return Ok(false);
        };
        if args.wait.wait.quiet {
            context.out.names(ready.iter().map(PlannedService::id))?;
        }
        let mut result = wait_for_all(context, &ready, index, &args.wait).await;
        for service in &ready {
            let is_awaited = waiting.iter().any(|other| other.requires_completion_of(&service.name));
            if is_awaited && matches!(result, Ok(WaitOutcome::Reached)) {
                result = wait_until_completed(context, service, index, &args.wait).await;
            }
        }
        if !waiting.is_empty() && !matches!(result, Ok(WaitOutcome::Reached)) {
            let names: Vec<&str> = waiting.iter().map(|service| service.name.as_str()).collect();
            print_stderr(&format!("not applied, since they depend on these services: {}", names.join(", ")));
        }
        if result? == WaitOutcome::Detached {
            return Ok(true);
        }
        changes = waiting;
    }
    Ok(true)
}

/// Waits for the services one after the other; they converge at the same time. Reports all failures.
async fn wait_for_all(
    context: &CommandContext,
    services: &[PlannedService],
    index: u64,
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    if flags.wait.detach {
        return Ok(WaitOutcome::Detached);
    }
    let current = context.client.list_services(ListServicesRequest::default()).await?.services;
    let condition = |service: &PlannedService| {
        let id = service.id();
        let version = current.iter().find(|now| now.id == id).map_or(0, |now| now.version);
        let kind = if service.effect == Effect::Created { ChangeKind::Create } else { ChangeKind::Update };
        ConvergenceWait::new(&id, &service.name, Change { index, version, kind, monitor: flags.monitor })
    };
    let mut queue: VecDeque<_> = services.iter().map(|service| (service, condition(service))).collect();
    let mut failures = Vec::new();
    while let Some((service, condition)) = queue.pop_front() {
        let later = queue.iter_mut().filter(|(service, _)| service.effect != Effect::Removed);
        let outcome = tokio::select! {
            outcome = wait_for(context, service, (condition, index), flags) => outcome,
            never = observe(&context.client, later.map(|(_, condition)| condition).collect()) => match never {},
        };
        match outcome {
            Ok(WaitOutcome::Reached) => {}
            Ok(WaitOutcome::Detached) => return Ok(WaitOutcome::Detached),
            Err(failure) => failures.push(failure),
        }
    }
    let Some(last) = failures.pop() else { return Ok(WaitOutcome::Reached) };
    failures.iter().for_each(|failure| print_stderr(&failure.to_string()));
    Err(last)
}

/// Waits until the change of one service has taken effect, and prints the result.
async fn wait_for(
    context: &CommandContext,
    service: &PlannedService,
    (convergence, index): (ConvergenceWait, u64),
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    let name = &service.name;
    let (outcome, result) = if service.effect == Effect::Removed {
        let mut condition = RemovalWait::new(&service.id(), name);
        let waited = wait(&context.client, &mut condition, flags.wait.wait_timeout, index, flags.wait.quiet);
        (waited.await?, "removed".to_owned())
    } else {
        let (outcome, seen) = wait_for_convergence(context, convergence, index, flags).await?;
        (outcome, seen.as_ref().map(converged_text).unwrap_or_default())
    };
    if outcome == WaitOutcome::Reached && !context.out.is_json() && !flags.wait.quiet {
        context.out.line(format_args!("{name}  {result}"))?;
    }
    Ok(outcome)
}

async fn wait_until_completed(
    context: &CommandContext,
    service: &PlannedService,
    index: u64,
    flags: &ConvergeFlags,
) -> Result<WaitOutcome, Failure> {
    let mut condition = CompletionWait::new(&service.id(), &service.name);
    wait(&context.client, &mut condition, flags.wait.wait_timeout, index, flags.wait.quiet).await
}

fn finish(
    context: &CommandContext,
    stack: &Stack,
    planned: &[PlannedService],
    applied: &BTreeSet<String>,
    is_quiet: bool,
) -> Result<(), Failure> {
    if context.out.is_json() {
        let services = planned.iter().map(|service| {
            let fields = if let Effect::Updated(fields) = &service.effect { fields.as_slice() } else { &[] };
            let is_applied = applied.contains(&service.name);
            json!({ "name": service.name, "effect": service.effect.as_str(), "fields": fields, "applied": is_applied })
        });
        return context.out.json(&json!({ "stack": stack.name, "services": services.collect::<Vec<_>>() }));
    }
    if !is_quiet && planned.iter().all(|service| service.change.is_none()) {
        return context.out.line("nothing to do: all services match the file");
    }
    Ok(())
}
