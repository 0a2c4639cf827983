//! Stacks described by Compose files: reads a project into the specs of its services.
//!
//! ```text
//! Project ─► field (checked access) ─► service (a draft of each) ─► relations, paths, hooks (between services) ─► Stack
//! ```
//! Every key is either applied, or reported with its position: as a warning if the service works without it, otherwise
//! as an error. Nothing is changed if there is an error.

mod aliases;
pub mod archive;
pub mod backups;
pub mod build;
mod container;
mod dependencies;
mod deploy;
mod environment;
pub mod export;
mod field;
mod files;
mod hooks;
mod ignored;
mod networks;
mod paths;
pub mod plan;
mod ports;
mod relations;
mod seeds;
mod service;
#[cfg(test)]
pub mod tests;
mod together;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use goat_compose_file::Project;
use goat_core::model::ServiceSpec;
use goat_core::model::validate::validate_name;
use goat_proto::images::Hash;

use build::Build;
use field::{Field, Report};
use files::Files;
use networks::Networks;
use volumes::Volumes;

pub use archive::PackedFile;
pub use field::Finding;
pub use files::StackFile;
pub use networks::{ImplicitNetwork, default_network};
pub use seeds::{SentDirectory, archive_at, is_merged_archive};

/// The label that names a service's stack. Docker's tools use the same one.
pub const STACK_LABEL: &str = goat_core::model::docker_names::STACK_LABEL;
/// The annotation of services that were made by [`Rules::Compose`].
pub const RULES_ANNOTATION: &str = "goat.rules";

/// A service's name is a DNS label.
const MAX_NAME_CHARS: usize = 63;

/// The names and defaults of a stack. It keeps those with which it was created, so that the same file changes nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Rules {
    /// Those of GOAT up to format 12.
    First,
    #[default]
    Compose,
}

/// The stack for which a project is read.
#[derive(Debug, Clone, Default)]
pub struct Target {
    pub stack: String,
    /// The name that [`Rules::First`] give the stack and its volumes.
    pub first_name: String,
    pub rules: Rules,
    /// The stack's present services.
    pub current: Vec<ServiceSpec>,
    /// The volumes and paths that the cluster has recorded, and those that the stack mounts.
    pub data: BTreeSet<String>,
    /// The sources that the stack mounts, and that no node is known to have created.
    pub uncreated: BTreeSet<String>,
    /// The volumes of the stack's directories that no service mounts, and that have no data.
    pub empty: BTreeSet<String>,
    /// The stored archives whose files a node merges into any data, also after a restore.
    pub merged_archives: BTreeSet<String>,
    /// Whether the cluster accepts mounts with a subpath from this client.
    pub has_subpaths: bool,
}

/// The state of another service that a service waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DependencyCondition {
    Created,
    /// It has had a container, whose image has filled its new volumes.
    HasContainer,
    /// Its tasks are running, and healthy if they have a health check.
    Running,
    Completed,
}

/// A service of a stack.
#[derive(Debug, Clone, PartialEq)]
pub struct StackService {
    pub spec: ServiceSpec,
    /// Whether the file sets the number of replicas. Otherwise an existing service keeps its number.
    pub has_replicas: bool,
    /// The full names of the services that this one depends on.
    pub dependencies: BTreeMap<String, DependencyCondition>,
    pub build: Option<Build>,
}

/// The services of a Compose file, ordered by name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Stack {
    pub name: String,
    pub rules: Rules,
    pub services: Vec<StackService>,
    /// The names of the services whose profiles are not selected, and of their steps.
    pub inactive: BTreeSet<String>,
    pub files: Vec<StackFile>,
    /// The networks that its services use, except external ones.
    pub networks: Vec<goat_proto::v1::CreateNetworkRequest>,
    /// The volumes that must exist.
    pub external_volumes: BTreeSet<String>,
    /// The settings of backups, by the names of their volumes.
    pub backups: BTreeMap<String, backups::DeclaredBackup>,
    /// The volumes that stand for directories of the project, with those.
    pub directories: BTreeMap<String, String>,
    /// The directories whose files enter volumes, once for each service that writes one.
    pub sent_directories: Vec<SentDirectory>,
    /// The volumes that a node is known to have created.
    pub created_volumes: BTreeSet<String>,
}

/// The top-level `x-goat`.
#[derive(Debug, Clone, Copy)]
struct StackOptions {
    /// Whether ports without a mode and an address answer on every node.
    has_ingress_ports: bool,
    /// Whether relative paths are those of the project, and not of the nodes.
    sends_paths: bool,
}

/// The parts of a project that all its services use.
#[derive(Debug)]
struct Context<'a> {
    project: &'a Project,
    target: &'a Target,
    options: StackOptions,
    /// The names of the enabled services in the cluster, by their keys in the file.
    names: BTreeMap<&'a str, String>,
    volumes: Volumes<'a>,
    files: Files<'a>,
    networks: Networks<'a>,
}

impl Context<'_> {
    fn follows_compose(&self) -> bool {
        self.target.rules == Rules::Compose
    }
}

/// Reads a stack. Returns the warnings as well, or all errors.
pub fn load(
    project: &Project,
    target: &Target,
    implicit: ImplicitNetwork,
) -> Result<(Stack, Vec<Finding>), Vec<Finding>> {
    let report = Report::default();
    let stack = read_stack(&Field::root(&project.root, &report), project, target, implicit);
    match (stack, report.finish()) {
        (Some(stack), (errors, warnings)) if errors.is_empty() => Ok((stack, warnings)),
        (_, (errors, _)) => Err(errors),
    }
}

fn read_options(root: &Field<'_>, rules: Rules) -> StackOptions {
    let mut options = StackOptions { has_ingress_ports: false, sends_paths: rules == Rules::Compose };
    for (key, field) in root.get("x-goat").iter().flat_map(Field::options) {
        match (key, field.node.text()) {
            ("ports", Some(mode @ ("host" | "ingress"))) => options.has_ingress_ports = mode == "ingress",
            ("paths", Some(place @ ("node" | "project"))) => options.sends_paths = place == "project",
            ("ports" | "paths", _) => field.error("expected `ports: host` or ingress, and `paths: project` or node"),
            (ignored::KEY | "backup", _) => {}
            // Files also keep anchors here.
            _ if field.is_mapping() && key != "backups" => {}
            _ => field.warn(format!("has no effect; the keys here are ports, paths and {}", ignored::KEY)),
        }
    }
    options
}

/// Warns of the options of included files that the project does not have itself.
fn warn_about_included_options(root: &Field<'_>, project: &Project) {
    let own = project.root.get("x-goat");
    let included = project.omitted.iter().filter(|(key, _)| key == "x-goat");
    for (key, option) in included.flat_map(|(_, options)| options.entries()) {
        let is_repeated = option.text().is_some() && own.and_then(|own| own.get(key)?.text()) == option.text();
        if ["ports", "paths", ignored::KEY].contains(&key.as_str()) && !is_repeated {
            let place = &option.position;
            root.warn(format!("x-goat.{key} at {place} has no effect in an included file; put it into the main file"));
        }
    }
}

fn read_stack(root: &Field<'_>, project: &Project, target: &Target, implicit: ImplicitNetwork) -> Option<Stack> {
    for (key, field) in root.options() {
        // `version` is obsolete: every version has the same meaning.
        if !["name", "version", "services", "volumes", "networks", "secrets", "configs", "x-goat"].contains(&key) {
            field.error("is not a key of a Compose file that GOAT supports; check its spelling and indentation");
        }
    }
    warn_about_included_options(root, project);
    if !project.missing.is_empty() {
        let names = Vec::from_iter(project.missing.iter().map(String::as_str)).join(", ");
        root.warn(format!("these variables are not set, so their values are empty: {names}"));
    }
    let Some(services) = root.get("services") else {
        return root.reject("the file has no services");
    };
    let stack = &target.stack;
    if let Err(invalid) = validate_name(stack) {
        return root.reject(format!("the stack's name {}; set `name` in the file, or use --stack", invalid.problem));
    }
    let (entries, inactive): (Vec<_>, Vec<_>) =
        services.entries().into_iter().partition(|(_, service)| project.is_enabled(service.node));
    let context = Context {
        project,
        target,
        options: read_options(root, target.rules),
        names: service_names(&services, &entries, stack),
        volumes: Volumes::new(root.get("volumes"), project, target),
        files: Files::new(root, stack),
        networks: Networks::new(root.get("networks"), &entries, stack, implicit),
    };
    let mut drafts: Vec<_> = entries.iter().map(|(key, field)| service::read(key, field, &context)).collect();
    relations::share_volumes(&mut drafts);
    aliases::join(&mut drafts, &context);
    aliases::warn_about_separate_data(&drafts, root, &context);
    let paths::Resolved { directories, sent: sent_directories } = paths::resolve(&mut drafts, root, &context);
    relations::resolve(&mut drafts, &context);
    let hooks: Vec<_> = drafts.iter_mut().flat_map(|draft| hooks::read(draft, &context)).collect();
    let mut read: Vec<_> = drafts.into_iter().chain(hooks).filter_map(service::finish).collect();
    read.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    dependencies::check(&services, &read);
    if context.follows_compose() {
        dependencies::mark_awaited(&mut read);
    }
    relations::check_routes(&services, &read);
    backups::warn_about_unread(root, &context.volumes.keys_with_backup.borrow());
    together::place_together(&mut read, &context);
    let inactive = inactive
        .iter()
        .filter(|_| context.follows_compose())
        .flat_map(|(key, service)| hooks::names_with_steps(service_name(stack, key), service))
        .collect();
    Some(Stack {
        name: stack.clone(),
        rules: target.rules,
        services: read,
        inactive,
        files: context.files.into_contents(),
        networks: context.networks.into_used(),
        backups: context.volumes.backups.take(),
        external_volumes: context.volumes.into_external(),
        directories,
        sent_directories,
        created_volumes: &target.data - &target.uncreated,
    })
}

/// Returns the names in the cluster, by the keys in the file.
fn service_names<'a>(services: &Field<'_>, entries: &[(&'a str, Field<'_>)], stack: &str) -> BTreeMap<&'a str, String> {
    let names: BTreeMap<&str, String> = entries.iter().map(|(key, _)| (*key, service_name(stack, key))).collect();
    if names.values().collect::<BTreeSet<_>>().len() < names.len() {
        services.error("two services have the same name, since _ and . are replaced by -; rename one");
    }
    names
}

/// Returns the name of a service in the cluster: `STACK-SERVICE`. A hash replaces the end of one that is too long.
fn service_name(stack: &str, service: &str) -> String {
    let name = format!("{stack}-{}", dns_label(service));
    if name.len() <= MAX_NAME_CHARS {
        return name;
    }
    format!("{name:.0$}-{1:.8}", MAX_NAME_CHARS - 9, Hash::of(name.as_bytes()))
}

/// Replaces the characters that a service's name cannot have. Compose files often use `_`.
pub fn dns_label(text: &str) -> String {
    let replaced = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    text.chars().map(replaced).collect::<String>().trim_matches('-').to_owned()
}

/// The volume of a project's directory has one of two names, depending on whether the first checkout had files in it.
pub fn other_volume_name(name: &str) -> String {
    let (own, other) = if name.contains("__copy.") { ("__copy.", "__data.") } else { ("__data.", "__copy.") };
    name.replacen(own, other, 1)
}

/// Returns a part of the name of a volume or a secret for a path. Two paths get two different ones.
fn path_label(path: &str, max_bytes: usize) -> String {
    let is_kept = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let label: String = path.chars().map(|c| if is_kept(c) { c } else { '.' }).collect();
    if label.len() <= max_bytes && path.chars().all(|c| is_kept(c) || c == '/') {
        return label;
    }
    let hash = Hash::of(path.as_bytes());
    let end = label[label.len().saturating_sub(max_bytes.saturating_sub(9))..].trim_matches('.');
    format!("{end}{}{hash:.8}", if end.is_empty() { "" } else { "." })
}
