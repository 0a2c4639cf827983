//! Stacks described by Compose files: reads a file into the specs of its services.
//!
//! ```text
//! text ─► document (YAML with positions, variables) ─► field (checked access) ─► service, deploy, ports, ... ─► Stack
//! ```
//! Every key is either applied, or reported with its position: as a warning if the service works without it, otherwise
//! as an error. Nothing is sent to a manager if there is an error.

mod container;
mod deploy;
mod document;
pub mod export;
mod field;
mod files;
mod interpolation;
mod networks;
pub mod plan;
mod service;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use goat_core::model::validate::validate_name;
use goat_core::model::{RestartCondition, ServiceSpec};

use document::{Position, parse};
use field::{Field, Report};
use files::Files;
use networks::Networks;
use volumes::Volumes;

use files::Origin;
pub use files::StackFile;
pub use interpolation::{Variables, read_file as read_variables};
pub use networks::{ImplicitNetwork, default_network};

/// Maximum size of a Compose file.
pub const MAX_FILE_BYTES: u64 = 1 << 20;

/// The label that names a service's stack. Docker's tools use the same one.
pub const STACK_LABEL: &str = goat_core::model::docker_names::STACK_LABEL;

/// The text of a Compose file, and what it refers to.
#[derive(Debug)]
pub struct Source {
    /// Shown in messages.
    pub name: String,
    pub text: String,
    /// Relative paths in the file start here.
    pub dir: PathBuf,
}

/// The state of another service that a service waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DependencyCondition {
    Created,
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
}

/// The services of a Compose file, ordered by name.
#[derive(Debug, Clone, PartialEq)]
pub struct Stack {
    pub name: String,
    pub services: Vec<StackService>,
    pub files: Vec<StackFile>,
    /// The networks that its services use, except external ones.
    pub networks: Vec<goat_proto::v1::CreateNetworkRequest>,
}

/// A message about the file, such as `compose.yaml:4:5: services.web.image: ...`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    position: Position,
    file: String,
    text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.position, self.text)
    }
}

/// Reads a stack. `name` replaces the name in the file. Returns the warnings as well, or all errors.
pub fn load(
    source: &Source,
    name: Option<&str>,
    variables: &Variables,
    implicit: ImplicitNetwork,
) -> Result<(Stack, Vec<Finding>), Vec<Finding>> {
    let finding = |(position, text)| Finding { position, file: source.name.clone(), text };
    let root = parse(&source.text, variables).map_err(|error| vec![finding(error)])?;
    let report = Report::default();
    let stack = read_stack(&Field::root(&root, &report), source, name, variables, implicit);
    let missing = variables.missing().into_iter();
    missing
        .for_each(|name| report.warn(Position::START, format!("the variable {name} is not set: its value is empty")));
    let (errors, warnings) = report.finish();
    let findings = |found: Vec<_>| found.into_iter().map(finding).collect();
    match stack {
        Some(stack) if errors.is_empty() => Ok((stack, findings(warnings))),
        _ => Err(findings(errors)),
    }
}

/// The top-level keys that matter.
#[derive(Default)]
struct TopLevel<'a> {
    name: Option<String>,
    services: Option<Field<'a>>,
    volumes: Option<Field<'a>>,
    networks: Option<Field<'a>>,
    secrets: Option<Field<'a>>,
    configs: Option<Field<'a>>,
}

fn read_top_level<'a>(root: &Field<'a>) -> TopLevel<'a> {
    let mut top = TopLevel::default();
    for (key, field) in root.entries() {
        match key {
            "name" => top.name = field.text(),
            "services" => top.services = Some(field),
            "volumes" => top.volumes = Some(field),
            // Obsolete: every version has the same meaning.
            "version" => {}
            "networks" => top.networks = Some(field),
            // An error only if a service uses them.
            "secrets" => top.secrets = Some(field),
            "configs" => top.configs = Some(field),
            "include" => field.error("is not supported; use one file"),
            key if key.starts_with("x-") => {}
            _ => field.error("is not a key of a Compose file"),
        }
    }
    top
}

fn read_stack(
    root: &Field<'_>,
    source: &Source,
    name: Option<&str>,
    variables: &Variables,
    implicit: ImplicitNetwork,
) -> Option<Stack> {
    let top = read_top_level(root);
    let Some(services) = top.services else {
        root.error("the file has no services");
        return None;
    };
    let stack = name.map(str::to_owned).or(top.name.clone()).unwrap_or_else(|| stack_name(&source.dir));
    if let Err(problem) = check_stack_name(&stack) {
        root.error(format!("{problem}; set `name` in the file, or use --stack"));
        return None;
    }
    let volumes = Volumes::read(top.volumes.as_ref(), &stack, &project_name(top.name.as_deref(), &source.dir, &stack));
    let entries = services.entries();
    let names = service_names(&services, &entries, &stack);
    let files =
        Files::read(top.secrets.as_ref(), top.configs.as_ref(), &Origin { stack: &stack, dir: &source.dir, variables });
    let networks = Networks::read(top.networks.as_ref(), &entries, &stack, implicit);
    let context = service::Context {
        stack: &stack,
        names: &names,
        volumes: &volumes,
        files: &files,
        networks: &networks,
        dir: &source.dir,
        variables,
    };
    let mut read: Vec<_> = entries.iter().filter_map(|(key, field)| service::read(key, field, &context)).collect();
    check_dependencies(&services, &read);
    read.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let networks =
        networks.into_used(|name| read.iter().flat_map(|one| one.spec.attachments()).any(|to| to.name == name));
    Some(Stack { name: stack, services: read, files: files.contents, networks })
}

/// Returns the names in the cluster, by the keys in the file.
fn service_names<'a>(services: &Field<'_>, entries: &[(&'a str, Field<'_>)], stack: &str) -> BTreeMap<&'a str, String> {
    let names: BTreeMap<&str, String> = entries.iter().map(|(key, _)| (*key, service_name(stack, key))).collect();
    if names.values().collect::<BTreeSet<_>>().len() < names.len() {
        services.error("two services have the same name, since _ and . are replaced by -");
    }
    names
}

fn check_dependencies(services: &Field<'_>, read: &[StackService]) {
    if read.is_empty() && !services.has_errors() {
        services.error("no service is enabled");
    }
    for (waiting, endless) in endless_dependencies(read) {
        services.error(format!(
            "{waiting} waits until {endless} has completed, but that restarts always: set its `restart` to no or on-failure"
        ));
    }
    if let Some(cycle) = find_cycle(read) {
        services.error(format!("depends_on is circular: {}", cycle.join(" -> ")));
    }
}

/// Returns the services that wait for the completion of one that never completes, with its name.
fn endless_dependencies(services: &[StackService]) -> Vec<(&str, &str)> {
    let is_endless = |name: &String| {
        let service = services.iter().find(|service| service.spec.name == *name);
        service.is_some_and(|service| {
            matches!(service.spec.restart.condition, RestartCondition::Always | RestartCondition::UnlessStopped)
        })
    };
    let mut found = Vec::new();
    for service in services {
        for (name, condition) in &service.dependencies {
            if *condition == DependencyCondition::Completed && is_endless(name) {
                found.push((service.spec.name.as_str(), name.as_str()));
            }
        }
    }
    found
}

/// Returns the names of services that depend on each other in a circle, the first one also at the end.
fn find_cycle(services: &[StackService]) -> Option<Vec<String>> {
    let mut rest: BTreeMap<&str, Vec<&str>> = services
        .iter()
        .map(|service| (service.spec.name.as_str(), service.dependencies.keys().map(String::as_str).collect()))
        .collect();
    // Services whose dependencies are all gone cannot be part of a circle.
    loop {
        let free: Vec<&str> = rest
            .iter()
            .filter(|(_, dependencies)| !dependencies.iter().any(|name| rest.contains_key(name)))
            .map(|(name, _)| *name)
            .collect();
        if free.is_empty() {
            break;
        }
        free.iter().for_each(|name| drop(rest.remove(name)));
    }
    let mut path = vec![*rest.keys().next()?];
    loop {
        let next = *rest.get(path.last()?)?.iter().find(|name| rest.contains_key(*name))?;
        let seen_at = path.iter().position(|name| *name == next);
        path.push(next);
        if let Some(start) = seen_at {
            return Some(path.split_off(start).into_iter().map(str::to_owned).collect());
        }
    }
}

/// Returns the name of a stack from the directory of its file.
pub fn stack_name(dir: &Path) -> String {
    dir.file_name().map(|name| dns_label(&name.to_string_lossy())).unwrap_or_default()
}

/// Returns the name that Docker Compose gives the project: it keeps `_` and `-`, and omits other punctuation. Returns
/// `stack` if the user has chosen an unrelated name.
fn project_name(name: Option<&str>, dir: &Path, stack: &str) -> String {
    let name = name.map_or_else(|| dir.file_name().unwrap_or_default().to_string_lossy(), Into::into).to_lowercase();
    if dns_label(&name) != stack {
        return stack.to_owned();
    }
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '-'), "")
        .trim_start_matches(['_', '-'])
        .into()
}

/// Returns the name of a service in the cluster: `STACK-SERVICE`.
pub fn service_name(stack: &str, service: &str) -> String {
    format!("{stack}-{}", dns_label(service))
}

pub fn check_stack_name(name: &str) -> Result<(), String> {
    validate_name(name).map_err(|invalid| format!("the stack's name {}", invalid.problem))
}

/// Replaces the characters that a service's name cannot have. Compose files often use `_`.
fn dns_label(text: &str) -> String {
    let replaced = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    text.chars().map(replaced).collect::<String>().trim_matches('-').to_owned()
}
