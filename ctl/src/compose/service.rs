//! One service of a Compose file.

use std::collections::BTreeMap;
use std::path::Path;

use goat_core::model::validate::validate_submitted;
use goat_core::model::{ContainerOptions, FileKind, NetworkAttachment, ServiceSpec};
use goat_proto::v1;
use goat_system::size::parse_bytes;

use super::field::Field;
use super::files::Files;
use super::interpolation::Variables;
use super::networks::Networks;
use super::volumes::{self, Volumes};
use super::{DependencyCondition, STACK_LABEL, StackService, container, deploy};
use crate::values::{self, cpu_millis, duration, duration_ms};

/// Keys that a service works without, and what applies instead.
const WITHOUT_EFFECT: [(&str, &str); 7] = [
    ("attach", "use `goatctl task logs`"),
    ("container_name", "containers are named after their tasks"),
    ("develop", "it is for development"),
    ("expose", "all ports are reachable within a network, and only published ones from outside"),
    ("links", "services reach each other by name if they share a network"),
    ("platform", "only nodes that can run the image keep its tasks"),
    ("annotations", "containers have labels only"),
];

/// The parts of a file that all its services use.
#[derive(Debug)]
pub struct Context<'a> {
    pub stack: &'a str,
    /// The services' names in the cluster, by their keys in the file.
    pub names: &'a BTreeMap<&'a str, String>,
    pub volumes: &'a Volumes,
    pub files: &'a Files,
    pub networks: &'a Networks,
    pub dir: &'a Path,
    pub variables: &'a Variables,
}

/// The values of a service that are not part of its spec yet, or that others override.
#[derive(Debug, Default)]
struct Other {
    container: ContainerOptions,
    has_replicas: bool,
    dependencies: BTreeMap<String, DependencyCondition>,
    /// Whether `profiles` is not empty, so that the service is started only on request.
    is_optional: bool,
    /// Variables of `env_file`, which those of `environment` override.
    env_files: Vec<(String, String)>,
}

/// Reads a service. `None` if it is not enabled or has errors, which are reported.
pub fn read(key: &str, service: &Field<'_>, context: &Context<'_>) -> Option<StackService> {
    let name = context.names.get(key)?.clone();
    let mut spec = v1::ServiceSpec { name, replicas: 1, ..v1::ServiceSpec::default() };
    let mut other = Other::default();
    // `deploy` comes last, since it takes precedence over the older keys.
    let (deploy, entries): (Vec<_>, Vec<_>) = service.entries().into_iter().partition(|(key, _)| *key == "deploy");
    let (networks, entries): (Vec<_>, Vec<_>) = entries.into_iter().partition(|(key, _)| *key == "networks");
    for (key, field) in entries {
        read_entry(key, &field, context, &mut spec, &mut other);
    }
    spec.container = Some((&other.container).into());
    context.networks.attach(key, networks.first().map(|(_, field)| field), &mut spec);
    for (_, field) in deploy {
        other.has_replicas |= deploy::read(&field, &mut spec);
    }
    for (key, value) in std::mem::take(&mut other.env_files) {
        spec.env.entry(key).or_insert(value);
    }
    warn_about_names(service, &spec, context);
    spec.labels.insert(STACK_LABEL.into(), context.stack.to_owned());
    if other.is_optional {
        service.warn("is not deployed, because it has profiles");
        return None;
    }
    if spec.image.is_empty() && spec.driver.is_empty() {
        service.error("image is missing");
        return None;
    }
    let spec = ServiceSpec::try_from(spec).map_err(|error| service.error(error)).ok()?;
    validate_submitted(&spec).map_err(|invalid| service.error(invalid)).ok()?;
    Some(StackService { spec, has_replicas: other.has_replicas, dependencies: other.dependencies })
}

fn read_entry(key: &str, field: &Field<'_>, context: &Context<'_>, spec: &mut v1::ServiceSpec, other: &mut Other) {
    match key {
        "image" => spec.image = field.text().unwrap_or_default(),
        "pull_policy" => read_pull_policy(field, spec),
        "build" => field.warn("has no effect: build the image, push it to a registry and name it under `image`"),
        "command" => spec.args = field.command(),
        "entrypoint" => spec.command = field.command(),
        "environment" => spec.env.extend(set_pairs(field, context.variables)),
        "env_file" => other.env_files = read_env_files(field, context.dir),
        "labels" => spec.labels.extend(field.labels()),
        "ports" => spec.ports = field.items().iter().flat_map(container::read_ports).collect(),
        "volumes" => {
            spec.mounts.extend(field.items().iter().filter_map(|item| context.volumes.mount(item, context.dir)));
        }
        "secrets" => spec.files.extend(context.files.of_service(FileKind::Secret, field)),
        "configs" => spec.files.extend(context.files.of_service(FileKind::Config, field)),
        "tmpfs" => spec.mounts.extend(volumes::read_tmpfs(field)),
        "healthcheck" => {
            spec.health = container::read_health(field);
            other.container.no_healthcheck = spec.health.is_none();
        }
        "depends_on" => other.dependencies = read_dependencies(field, context.names),
        "restart" => spec.restart = field.parsed(values::restart).map(restart_policy),
        "stop_grace_period" => spec.stop_grace_ms = field.parsed(duration).map(duration_ms),
        "init" => spec.init = field.boolean().unwrap_or_default(),
        "pids_limit" => spec.pids_limit = field.number(),
        "scale" | "cpus" | "mem_limit" | "mem_reservation" => other.has_replicas |= read_older_option(key, field, spec),
        "profiles" => other.is_optional = !field.items().is_empty(),
        "x-goat" => read_own_options(field, spec, &mut other.container),
        key if key.starts_with("x-") => {}
        key if container::read(key, field, &mut other.container) => {}
        key => match WITHOUT_EFFECT.iter().find(|(ignored, _)| *ignored == key) {
            Some((_, instead)) => field.warn(format!("has no effect: {instead}")),
            None => field.error("is unknown, or not supported yet"),
        },
    }
}

fn restart_policy((condition, max_attempts): (String, Option<u32>)) -> v1::RestartPolicy {
    v1::RestartPolicy { condition, max_attempts, ..Default::default() }
}

fn read_pull_policy(field: &Field<'_>, spec: &mut v1::ServiceSpec) {
    match field.text().as_deref() {
        Some(policy @ ("always" | "never" | "missing")) => spec.pull = policy.into(),
        Some("if_not_present") | None => {}
        Some(_) => field.warn("has no effect: a node pulls an image if it does not have it"),
    }
}

/// Reads an option that `deploy` replaces. Returns whether it sets the number of replicas.
fn read_older_option(key: &str, field: &Field<'_>, spec: &mut v1::ServiceSpec) -> bool {
    let bytes = || field.parsed(parse_bytes).unwrap_or_default();
    match key {
        "cpus" => spec.limits.get_or_insert_default().cpu_millis = field.parsed(cpu_millis).unwrap_or_default(),
        "mem_limit" => spec.limits.get_or_insert_default().memory_bytes = bytes(),
        "mem_reservation" => spec.reservations.get_or_insert_default().memory_bytes = bytes(),
        _ => {
            let replicas = field.number();
            spec.replicas = replicas.unwrap_or(spec.replicas);
            return replicas.is_some();
        }
    }
    false
}

/// Options that the Compose Specification does not have.
fn read_own_options(options: &Field<'_>, spec: &mut v1::ServiceSpec, container: &mut ContainerOptions) {
    for (key, field) in options.entries() {
        match key {
            "on_disconnect" => spec.on_disconnect = field.text().unwrap_or_default(),
            "driver" => spec.driver = field.text().unwrap_or_default(),
            "strategy" => spec.strategy = field.text().unwrap_or_default(),
            "disk" => {
                spec.reservations.get_or_insert_default().disk_bytes = field.parsed(parse_bytes).unwrap_or_default();
            }
            "auto_rebalance" => spec.auto_rebalance = field.boolean(),
            "allow_empty_volumes" => spec.allow_empty_volumes = field.boolean().unwrap_or_default(),
            "affinities" => {
                spec.affinities = field.items().iter().filter_map(|item| item.parsed(values::constraint)).collect()
            }
            "job" => deploy::read_job(&field, spec.job.get_or_insert_default()),
            key if container::read_declared("x-goat", key, &field, container) => {}
            _ => field.error(format!(
                "expected on_disconnect, driver, strategy, disk, auto_rebalance, allow_empty_volumes, affinities, {} or job",
                container::keys_in("x-goat").map(|(key, _)| key).collect::<Vec<_>>().join(", ")
            )),
        }
    }
}

/// Returns environment variables. One without a value gets that of the variable with the same name, if it is set.
fn set_pairs(field: &Field<'_>, variables: &Variables) -> Vec<(String, String)> {
    let set = |(key, value): (String, Option<String>)| {
        let value = value.or_else(|| variables.get(&key).map(str::to_owned))?;
        Some((key, value))
    };
    field.pairs().into_iter().filter_map(set).collect()
}

fn read_env_files(field: &Field<'_>, dir: &Path) -> Vec<(String, String)> {
    let files = if field.is_list() { field.items() } else { vec![field.clone()] };
    let mut found = Vec::new();
    for file in files {
        let (mut path, mut is_required) = (None, true);
        if file.is_mapping() {
            for (key, value) in file.entries() {
                match key {
                    "path" => path = value.text(),
                    "required" => is_required = value.boolean().unwrap_or(true),
                    _ => value.error("expected path or required"),
                }
            }
        } else {
            path = file.text();
        }
        let Some(path) = path.map(|path| dir.join(path)) else { continue };
        match super::interpolation::read_file(&path) {
            Ok(variables) => found.extend(variables),
            Err(_) if !is_required && !path.exists() => {}
            Err(problem) => file.error(problem),
        }
    }
    found
}

fn read_dependencies(field: &Field<'_>, names: &BTreeMap<&str, String>) -> BTreeMap<String, DependencyCondition> {
    let mut found = BTreeMap::new();
    let mut add = |field: &Field<'_>, service: &str, condition| match names.get(service) {
        Some(name) => drop(found.insert(name.clone(), condition)),
        None => field.error(format!("there is no service {service:?} in this file")),
    };
    if !field.is_mapping() {
        let services = field.items().into_iter().filter_map(|item| Some((item.text()?, item)));
        services.for_each(|(service, item)| add(&item, &service, DependencyCondition::Created));
        return found;
    }
    for (service, options) in field.entries() {
        let mut condition = DependencyCondition::Created;
        for (key, option) in options.entries() {
            match key {
                "condition" => match option.text().as_deref() {
                    Some("service_started") | None => {}
                    Some("service_healthy") => condition = DependencyCondition::Running,
                    Some("service_completed_successfully") => condition = DependencyCondition::Completed,
                    Some(other) => option.error(format!(
                        "{other:?}: expected service_started, service_healthy or service_completed_successfully"
                    )),
                },
                "restart" | "required" => option.warn("has no effect"),
                _ => option.error("expected condition"),
            }
        }
        add(&options, service, condition);
    }
    found
}

/// Warns if a variable or argument refers to another service by its name, which resolves only in a network.
fn warn_about_names(service: &Field<'_>, spec: &v1::ServiceSpec, context: &Context<'_>) {
    let mut networks = spec.container.iter().flat_map(|options| &options.networks);
    if networks.any(|network| NetworkAttachment::from(network.clone()).is_cluster_wide) {
        return;
    }
    let texts: Vec<&String> = spec.env.values().chain(&spec.args).chain(&spec.command).collect();
    let is_host = |key: &str| ["HOST", "SERVER", "ADDR"].iter().any(|part| key.to_ascii_uppercase().contains(part));
    for name in context.names.keys() {
        let is_variable = spec.env.iter().any(|(key, value)| value == name && is_host(key));
        if is_variable || texts.iter().any(|text| contains_host(text, name)) {
            service.warn(format!(
                "refers to the service {name} by name, which resolves only in a network; add `networks: {{default: {{}}}}` at the top level"
            ));
        }
    }
}

/// Whether a text contains `name` where a host is written: before a port, or after `//` or `@`.
fn contains_host(text: &str, name: &str) -> bool {
    let is_name_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    text.match_indices(name).any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + name.len()..]);
        let has_port = after.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
        let is_whole = !before.ends_with(is_name_part) && !after.starts_with(is_name_part);
        is_whole && (has_port || before.ends_with("//") || before.ends_with('@'))
    })
}
