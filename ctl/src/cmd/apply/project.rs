//! Reads a project by the rules that fit the cluster. A stack that an earlier version has made keeps its own.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use goat_compose_file::{Error, Invocation, Project, text};
use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::ServiceSpec;
use goat_core::service_restore::CurrentService;
use goat_proto::v1::ListTransfersRequest;
use tonic::Code;

use super::{default_network, versions};
use crate::cli::ApplyArgs;
use crate::client::TransfersClient;
use crate::cmd::restore::current_services;
use crate::cmd::volume::transfer;
use crate::cmd::volume_sizes;
use crate::command_context::CommandContext;
use crate::compose::{
    self, Finding, ImplicitNetwork, RULES_ANNOTATION, Rules, STACK_LABEL, Stack, Target, dns_label, other_volume_name,
};
use crate::exit::{Failure, print_stderr};

/// Returns the stack, and prints the warnings about it.
pub async fn load(context: &CommandContext, args: &ApplyArgs) -> Result<Stack, Failure> {
    let invocation = invocation(args)?;
    let composed = Project::load(&invocation);
    let first = Project::load(&Invocation { has_first_rules: true, ..invocation });
    let name = |project: &Result<Project, Error>| {
        let given = project.as_ref().map(|project| dns_label(&project.given_name));
        // The volumes keep the underscore that Compose allows.
        args.stack.as_ref().map_or_else(|| given.unwrap_or_default(), |name| name.replace('_', "-"))
    };
    let (own_name, first_name) = (name(&composed), name(&first));
    let mut target = Target { stack: first_name.clone(), first_name, rules: Rules::First, ..Target::default() };
    // A file that is wrong by all rules needs no manager.
    if read(&first, &target, ImplicitNetwork::None).is_err() {
        read(&composed, &Target { stack: own_name.clone(), ..Target::default() }, ImplicitNetwork::None)?;
    }
    let services = current_services(context).await?;
    let follows_compose =
        |name: &str| specs_of(&services, name).map(|spec| spec.annotations.contains_key(RULES_ANNOTATION)).max();
    let is_first = match (follows_compose(&own_name), follows_compose(&target.first_name)) {
        (Some(true), _) => false,
        (_, Some(false)) => true,
        (Some(false), _) => {
            let message = format!("the stack {own_name} was not made from this project by its name");
            return Err(Failure::failed(message).with_hint(format!("to change it, use --stack {own_name}")));
        }
        (None, _) => has_earlier_format(context).await?,
    };
    if !is_first {
        (target.stack, target.rules) = (own_name.clone(), Rules::Compose);
    } else if let (Ok(first), Ok(composed)) = (&first, &composed) {
        warn_about_first_rules((first, &target.stack), (composed, &own_name));
    }
    target.current = specs_of(&services, &target.stack).cloned().collect();
    find_data(context, &mut target).await?;
    target.merged_archives = versions::merged_archives(context, &target.current).await?;
    target.has_subpaths = super::data::has_subpaths(&context.client).await?;
    let project = if is_first { &first } else { &composed };
    let (mut stack, mut warnings) =
        default_network::load_stack(context, |implicit| read(project, &target, implicit)).await?;
    let found = unrecorded_directories(context, &stack, &target.data).await?;
    if !found.is_empty() {
        target.data.extend(found);
        (stack, warnings) = default_network::load_stack(context, |implicit| read(project, &target, implicit)).await?;
    }
    warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    Ok(Stack {
        directories: stack.directories.into_iter().filter(|(name, _)| !target.data.contains(name)).collect(),
        ..stack
    })
}

/// Returns the volumes that nodes have or are getting for the stack's new directories. Another cluster may have chosen the other one of their two names.
async fn unrecorded_directories(
    context: &CommandContext,
    stack: &Stack,
    known: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    let new = stack.directories.keys().filter(|name| !known.contains(*name));
    let names: Vec<String> = new.flat_map(|name| [name.clone(), other_volume_name(name)]).collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // The nodes are asked afterwards, since a restore can end in between.
    let mut found = volumes_in_transfer(context).await?;
    found.extend(super::data::locate(&context.client, &names.iter().collect()).await?.into_iter().map(|it| it.name));
    // If both exist, the checkout decides.
    Ok(names.chunks(2).filter_map(|pair| pair.iter().find(|name| found.contains(*name))).cloned().collect())
}

async fn volumes_in_transfer(context: &CommandContext) -> Result<BTreeSet<String>, Failure> {
    let request = ListTransfersRequest::default();
    let reply = context.client.unary_unless(&[Code::Unimplemented], request, TransfersClient::list_transfers).await?;
    let transfers = reply.unwrap_or_default().transfers.into_iter();
    Ok(transfers.filter(transfer::is_active).flat_map(|it| it.volumes).collect())
}

fn invocation(args: &ApplyArgs) -> Result<Invocation, Failure> {
    let failed = |place: &str, error: std::io::Error| Failure::usage(format!("{place}: {error}"));
    let reads_input = args.file.iter().any(|file| file == Path::new("-"));
    let input = if reads_input { text::read(std::io::stdin()) } else { Ok(String::new()) };
    // Names and values that are not UTF-8 cannot be written in the file.
    let environment =
        std::env::vars_os().filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)));
    let real = std::env::current_dir().map_err(|error| failed("the working directory", error))?;
    // As for Compose, a project that was entered through a link has the name of the link.
    let identity = |dir: &Path| dir.metadata().ok().map(|found| (found.dev(), found.ino()));
    let entered =
        std::env::var_os("PWD").map(PathBuf::from).filter(|dir| dir.is_absolute() && identity(dir) == identity(&real));
    Ok(Invocation {
        working_dir: entered.unwrap_or(real),
        files: args.file.clone(),
        input: input.map_err(|error| failed("standard input", error))?,
        env_files: args.env_file.clone(),
        profiles: args.profile.clone(),
        name: args.stack.clone(),
        project_dir: args.project_directory.clone(),
        environment: environment.collect(),
        has_first_rules: false,
    })
}

fn read(
    project: &Result<Project, Error>,
    target: &Target,
    implicit: ImplicitNetwork,
) -> Result<(Stack, Vec<Finding>), Failure> {
    let project = project.as_ref().map_err(|error| Failure::usage(error.to_string()))?;
    compose::load(project, target, implicit).map_err(|errors| {
        let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
        match &lines[..] {
            [only] => Failure::usage(only.clone()),
            _ => Failure::usage(format!(
                "{} has {} errors:\n  {}",
                project.files.join(" with "),
                lines.len(),
                lines.join("\n  ")
            )),
        }
    })
}

fn specs_of<'a>(services: &'a [CurrentService], stack: &str) -> impl Iterator<Item = &'a ServiceSpec> {
    let specs = services.iter().filter(|service| !service.removed).map(|service| &service.spec);
    specs.filter(move |spec| spec.labels.get(STACK_LABEL).is_some_and(|other| other == stack))
}

async fn has_earlier_format(context: &CommandContext) -> Result<bool, Failure> {
    let is_earlier = context.client.get_status().await?.format < SAFETY_FORMAT.into();
    if is_earlier {
        print_stderr(
            "note: the stack gets the names and defaults of earlier versions, since `goatctl cluster upgrade` has not run",
        );
    }
    Ok(is_earlier)
}

fn warn_about_first_rules((first, name): (&Project, &str), (composed, own_name): (&Project, &str)) {
    let shown = |project: &Project| {
        Vec::from_iter(project.files.iter().filter_map(|file| file.rsplit('/').next()).map(str::to_owned))
    };
    if shown(first) != shown(composed) {
        let (read, wanted) = (first.files.join(", "), composed.files.join(" -f "));
        print_stderr(&format!(
            "warning: this older stack is made from {read}; for the files that Compose reads, use -f {wanted}"
        ));
    }
    if name != own_name {
        print_stderr(&format!(
            "warning: this older stack keeps its name {name}; for a new one, use --stack {own_name}"
        ));
    }
}

/// Tells the target which data the cluster has. Its present services must be known.
async fn find_data(context: &CommandContext, target: &mut Target) -> Result<(), Failure> {
    let recorded = context.client.list_volumes_and_paths().await?;
    let mounted = || target.current.iter().flat_map(|spec| &spec.mounts).map(|mount| mount.source.clone());
    let is_created = |name: &String| recorded.iter().any(|copy| copy.name == *name && !copy.is_unconfirmed);
    target.uncreated = mounted().filter(|name| !is_created(name)).collect();
    target.data = recorded.iter().map(|copy| copy.name.clone()).chain(mounted()).collect();

    let prefix = format!("{}__", target.stack);
    let mut unused = recorded;
    unused.retain(|copy| copy.name.starts_with(&prefix) && copy.services.is_empty() && !copy.is_spare);
    let sizes = volume_sizes::measure(&context.client, &unused).await;
    target.empty = unused.iter().filter(|copy| sizes.bytes_of(copy) == Some(0)).map(|copy| copy.name.clone()).collect();
    Ok(())
}
