//! `stack`: the services that were deployed together by `apply`.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::ServiceSpec;
use goat_core::model::access::HIDDEN;
use goat_core::model::text::list;
use goat_proto::v1::{ListTasksRequest, Service};
use serde_json::json;

use super::apply::versions;
use super::{clients, file, network, removal, service, task};
use crate::cli::{ListFlags, ReadFlags, StackCommand, WaitFlags};
use crate::command_context::CommandContext;
use crate::compose::export::StackResources;
use crate::compose::{self, STACK_LABEL, Stack};
use crate::exit::{Failure, print_stderr};
use crate::rows::{spec_of, stack_of};

pub async fn run(context: &CommandContext, command: StackCommand) -> Result<(), Failure> {
    match command {
        StackCommand::Ls(list) => ls(context, &list).await,
        StackCommand::Services { stack, list } => {
            let services = services_of(context, &stack, &list.read).await?;
            service::print_services(context, services, list.quiet)
        }
        StackCommand::Ps { stack, all, list } => ps(context, &stack, all, &list).await,
        StackCommand::Export { stack, read } => export(context, &stack, &read).await,
        StackCommand::Rm { stacks, wait } => rm(context, stacks, &wait).await,
    }
}

async fn ls(context: &CommandContext, flags: &ListFlags) -> Result<(), Failure> {
    let all = service::list(context, &flags.read).await?;
    // The number of services, of running tasks and of desired tasks.
    let mut stacks: BTreeMap<&str, (u32, u32, u32)> = BTreeMap::new();
    for service in &all {
        let Some(stack) = stack_of(service) else { continue };
        let (services, running, desired) = stacks.entry(stack).or_default();
        (*services, *running, *desired) =
            (*services + 1, *running + service.replicas_running, *desired + service.replicas_desired);
    }
    if flags.quiet {
        return context.out.names(stacks.keys());
    }
    context.out.list(
        stacks,
        |(name, (services, running, desired))| json!({ "name": name, "services": services, "tasks_running": running, "tasks_desired": desired }),
        &["NAME", "SERVICES", "RUNNING"],
        |(name, (services, running, desired))| vec![name.into(), services.to_string(), format!("{running}/{desired}")],
    )
}

/// Returns the services of a stack. A stack without services does not exist.
async fn services_of(context: &CommandContext, stack: &str, read: &ReadFlags) -> Result<Vec<Service>, Failure> {
    select(service::list(context, read).await?, stack)
}

fn select(mut services: Vec<Service>, stack: &str) -> Result<Vec<Service>, Failure> {
    services.retain(|service| stack_of(service) == Some(stack));
    match services.is_empty() {
        true => Err(Failure::failed(format!("no stack {stack:?}")).with_hint("`goatctl stack ls` lists all stacks")),
        false => Ok(services),
    }
}

async fn ps(context: &CommandContext, stack: &str, all: bool, flags: &ListFlags) -> Result<(), Failure> {
    let mut tasks = Vec::new();
    for service in services_of(context, stack, &flags.read).await? {
        let read = flags.read.options();
        let request = ListTasksRequest { read, service: service.id, all, ..ListTasksRequest::default() };
        // The service may have been removed since it was listed.
        tasks.extend(context.client.find_tasks(request).await?.into_iter().flat_map(|reply| reply.tasks));
    }
    task::print_tasks(context, tasks, flags.quiet)
}

async fn export(context: &CommandContext, stack: &str, read: &ReadFlags) -> Result<(), Failure> {
    let services = services_of(context, stack, read).await?;
    let specs = services.iter().filter(|service| !service.removed).map(|service| spec_of(service.spec.as_ref()));
    let specs = specs.collect::<Result<Vec<_>, _>>()?;
    let resources = match resources_of(context, stack, &specs).await {
        // Only a leader lists them, and `--stale` is for a cluster without one.
        Err(failure) if read.stale => {
            print_stderr(&format!("warning: the file lacks the settings of networks and backups: {}", failure.message));
            StackResources::default()
        }
        resources => resources?,
    };
    let (file, mut warnings) = compose::export::export(stack, &specs, &resources);
    // An `apply` of the file would replace the values.
    if file.contains(HIDDEN)
        && !clients::known_grant(clients::identify(&context.client).await?.grant).has_stack(Some(stack))
    {
        return Err(Failure::failed(format!("permission denied: your role hides values of the stack {stack}"))
            .with_hint("one of its deployers, or an admin, can export it"));
    }
    if !read.stale {
        warnings.extend(warning_about_versions(context, &specs).await?);
    }
    warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    context.out.bytes(file.as_bytes())
}

async fn resources_of(context: &CommandContext, stack: &str, specs: &[ServiceSpec]) -> Result<StackResources, Failure> {
    let backups = match context.client.list_backup_settings().await {
        // An older manager has no backups.
        Err(failure) if failure.is_unsupported() => Vec::new(),
        reply => reply?.volumes,
    };
    let has_networks = specs.iter().any(ServiceSpec::uses_cluster_networks);
    let networks = if has_networks { network::list(context).await? } else { Vec::new() };
    let backups = backups.into_iter().filter_map(|row| Some((row.volume, row.settings?)));
    let (backups, others): (Vec<_>, Vec<_>) = backups.partition(|(_, settings)| settings.stack == stack);
    let is_mounted = |name: &String| specs.iter().flat_map(|spec| &spec.mounts).any(|mount| mount.source == *name);
    for (name, _) in others.iter().filter(|(name, _)| is_mounted(name)) {
        print_stderr(&format!(
            "warning: {name}: its backups were not set up by this stack, so the file lacks them; `goatctl volume backups` shows them"
        ));
    }
    let networks = networks.into_iter().map(|(network, _)| (network.name.clone(), network));
    Ok(StackResources {
        networks: networks.filter(|(_, it)| it.labels.get(STACK_LABEL).is_some_and(|other| other == stack)).collect(),
        backups: backups.into_iter().collect(),
    })
}

/// Names the stored files that an exported file refers to, and that do not outlive the stack.
async fn warning_about_versions(context: &CommandContext, specs: &[ServiceSpec]) -> Result<Option<String>, Failure> {
    let used: BTreeSet<_> = specs.iter().flat_map(|spec| &spec.files).map(|file| (file.kind, &file.name)).collect();
    let mut names = Vec::new();
    for kind in used.iter().map(|(kind, _)| *kind).collect::<BTreeSet<_>>() {
        let stored = file::list(context, kind).await?.into_iter();
        let versions =
            stored.filter(|it| it.labels.contains_key(file::VERSION_LABEL) && used.contains(&(kind, &it.name)));
        names.extend(versions.map(|it| it.name));
    }
    let remedy = "keep the project, or a snapshot";
    Ok((!names.is_empty())
        .then(|| format!("the file lacks the contents of {}, which `stack rm` removes; {remedy}", list(names))))
}

async fn rm(context: &CommandContext, stacks: Vec<String>, flags: &WaitFlags) -> Result<(), Failure> {
    let services = context.client.list_services(None).await?.services;
    let mut removed = Vec::new();
    for stack in &stacks {
        removed.extend(select(services.clone(), stack)?);
    }
    let has_networks =
        removed.iter().any(|service| spec_of(service.spec.as_ref()).is_ok_and(|spec| spec.uses_cluster_networks()));
    let has_files = removed.iter().flat_map(|service| &service.spec).any(|spec| !spec.files.is_empty());
    removal::rm(context, removed.into_iter().map(|service| service.id).collect(), flags).await?;
    for name in stacks.iter().filter(|_| has_files) {
        versions::collect(context, &Stack { name: name.clone(), ..Stack::default() }).await?;
    }
    if has_networks { network::remove_of_stacks(context, &stacks).await } else { Ok(()) }
}
