//! `apply`: makes the services of a stack match its Compose file. All changes are one replicated command, so that all or
//! none of them take effect, unless services must wait for others (`depends_on` with a condition).

mod default_network;
mod rollout;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};

use goat_core::model::ServiceId;
use serde_json::json;

use super::CommandContext;
use super::images::{ImageResolver, pin_stack};
use super::restore::current_services;
use crate::cli::ApplyArgs;
use crate::compose::plan::{Effect, PlannedService, plan};
use crate::compose::{self, Finding, MAX_FILE_BYTES, Source, Stack, Variables, read_variables};
use crate::exit::{Failure, print_stderr};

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
    let mut applied = BTreeSet::new();
    if args.dry_run {
        return finish(context, &stack, &planned, &applied, args.wait.wait.quiet);
    }
    let mut remaining = planned.clone();
    for _ in 0..ATTEMPTS {
        if rollout::roll_out(context, &remaining, &args, &mut applied).await? {
            return finish(context, &stack, &planned, &applied, args.wait.wait.quiet);
        }
        // Services that are applied already are unchanged now.
        remaining = make_plan(context, &stack, &args, &mut resolver).await?;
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
    pin_stack(resolver, &mut stack, &current, args.resolve_image).await?;
    let new_id = || ServiceId::from_bits(rand::random());
    let hint = "remove it with `goatctl service rm`, or give the stack another name with --stack";
    let planned =
        plan(&stack, &current, args.prune, new_id).map_err(|problem| Failure::failed(problem).with_hint(hint))?;
    writers::check(context, &planned, &current).await?;
    Ok(planned)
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
