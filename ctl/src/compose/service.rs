//! One service of a Compose file.

use std::collections::BTreeMap;

use goat_core::model::node::ARCHITECTURE_LABEL;
use goat_core::model::pushed_image::parse_spec_digest;
use goat_core::model::validate::validate_submitted;
use goat_core::model::{ContainerOptions, FileKind, ServiceSpec};
use goat_proto::v1;
use goat_system::size::parse_bytes;

use super::build::{self, Build, When};
use super::field::Field;
use super::volumes::{self, ProjectPath};
use super::{Context, DependencyCondition, RULES_ANNOTATION, STACK_LABEL, StackService};
use super::{container, dependencies, deploy, environment, ports};
use crate::values::{self, cpu_millis};

/// Keys that a service works without, and what applies instead.
const WITHOUT_EFFECT: [(&str, &str); 2] = [
    ("external_links", "services reach each other by name if they share a network"),
    ("annotations", "containers have labels only"),
];
/// Keys that change nothing about the containers that `docker compose up` runs.
const IRRELEVANT: [&str; 4] = ["attach", "develop", "expose", "profiles"];
/// Keys that are read after the others, or together with other services.
const READ_LATER: [&str; 13] = [
    "build",
    "container_name",
    "cpu_period",
    "deploy",
    "env_file",
    "environment",
    "label_file",
    "labels",
    "links",
    "networks",
    "platform",
    "pre_start",
    "volumes_from",
];
/// Keys that are refused, and their remedies.
const REFUSED: [(&str, &str); 3] = [
    ("mac_address", "a task gets new addresses whenever it moves; remove it"),
    ("post_start", "use pre_start, or move the command into the entrypoint"),
    ("pre_stop", "let the entrypoint run the command when it gets the stop signal"),
];
/// Docker's default of `cpu_period`, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// A service that is not complete yet.
#[derive(Debug, Clone)]
pub struct PartialService<'a> {
    pub key: &'a str,
    pub field: Field<'a>,
    pub spec: v1::ServiceSpec,
    pub has_replicas: bool,
    pub dependencies: BTreeMap<String, DependencyCondition>,
    pub build: Option<Build>,
    pub paths: Vec<ProjectPath<'a>>,
}

impl PartialService<'_> {
    pub fn is_job(&self) -> bool {
        self.spec.mode.ends_with("job")
    }

    /// Returns the paths in the container at which something is mounted.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        let mounts = self.spec.mounts.iter().chain(self.paths.iter().map(|path| &path.mount));
        let in_memory = self.spec.container.iter().flat_map(|container| container.tmpfs_options.keys());
        let others = self.spec.files.iter().map(|file| &file.target).chain(in_memory);
        mounts.map(|mount| &mount.target).chain(others).map(String::as_str)
    }
}

/// Reads a service. Errors are reported.
pub fn read<'a>(key: &'a str, service: &Field<'a>, context: &Context<'a>) -> PartialService<'a> {
    let name = context.names.get(key).cloned().unwrap_or_default();
    let spec = v1::ServiceSpec { name, replicas: 1, labels: environment::labels(service), ..Default::default() };
    let (has_replicas, dependencies, build, paths) = Default::default();
    let mut draft = PartialService { key, field: service.clone(), spec, has_replicas, dependencies, build, paths };
    let mut container = ContainerOptions::default();
    for (key, field) in service.options() {
        // A variable that is not set leaves an empty text.
        if field.node.text() != Some("") || key == "entrypoint" {
            read_entry(key, &field, context, &mut draft, &mut container);
        }
    }
    let spec = &mut draft.spec;
    spec.container = Some((&container).into());
    context.networks.attach(key, service.get("networks").as_ref(), spec);
    environment::add_variables(service, context, &mut spec.env);
    // `deploy` comes last, since it takes precedence over the older keys.
    draft.has_replicas |= service.get("deploy").is_some_and(|field| deploy::read(&field, spec));
    spec.labels.insert(STACK_LABEL.into(), context.target.stack.clone());
    read_source(&mut draft, context);
    if context.follows_compose() {
        draft.spec.annotations.insert(RULES_ANNOTATION.into(), "compose".into());
        if !draft.is_job() {
            context.volumes.name_anonymous(key, &mut draft.spec);
        }
    }
    draft
}

/// Returns `None` if the service has errors, which are reported.
pub fn finish(
    PartialService { field, spec, has_replicas, dependencies, build, .. }: PartialService<'_>,
) -> Option<StackService> {
    if spec.image.is_empty() && spec.driver.is_empty() {
        return field.reject("has neither `image` nor `build`; add one");
    }
    let spec = ServiceSpec::try_from(spec).map_err(|error| field.error(error)).ok()?;
    // An earlier error may have left the spec incomplete.
    let is_reliable = !field.has_errors_inside();
    validate_submitted(&spec).map_err(|invalid| is_reliable.then(|| field.error(invalid))).ok()?;
    Some(StackService { spec, has_replicas, dependencies, build })
}

/// An exported file has the digest of a pushed image in its reference.
pub fn set_image(field: &Field<'_>, spec: &mut v1::ServiceSpec) {
    let image = field.text().unwrap_or_default();
    let pushed = image.split_once('@').filter(|(_, digest)| parse_spec_digest(digest).is_some());
    let (image, digest) = pushed.unwrap_or((&image, ""));
    (spec.image, spec.image_digest) = (image.into(), digest.into());
}

/// Reads `build` and `platform`.
fn read_source(draft: &mut PartialService<'_>, context: &Context<'_>) {
    let text = |key: &str| draft.field.get(key).and_then(|field| field.text()).filter(|text| !text.is_empty());
    let (platform, policy, spec) = (text("platform"), text("pull_policy"), &mut draft.spec);
    if let Some(architecture) =
        platform.as_ref().and_then(|platform| build::processor(platform)).filter(|_| context.follows_compose())
    {
        let preferred = values::constraint(&format!("{ARCHITECTURE_LABEL}=={architecture}"));
        spec.affinities.extend(preferred.ok().filter(|preferred| !spec.affinities.contains(preferred)));
    }
    let Some(field) = draft.field.get("build") else { return };
    let mut build = build::read(&field, context.files.declared_secrets());
    build.platform = platform.or(build.platform);
    build.when = match policy.as_deref() {
        _ if spec.image.is_empty() => When::Always,
        _ if !context.follows_compose() => When::OnRequest,
        Some("build" | "never") => When::Always,
        Some("always") => When::OnRequest,
        _ => When::UnlessPublished,
    };
    if spec.image.is_empty() {
        spec.image = spec.name.clone();
    }
    draft.build = Some(build);
}

fn read_entry<'a>(
    key: &str,
    field: &Field<'a>,
    context: &Context<'a>,
    draft: &mut PartialService<'a>,
    options: &mut ContainerOptions,
) {
    let (spec, rules) = (&mut draft.spec, context.target.rules);
    let find = |table: &[(&str, &'static str)]| table.iter().find(|(known, _)| *known == key).map(|(_, text)| *text);
    match key {
        "image" => set_image(field, spec),
        "pull_policy" => read_pull_policy(field, spec),
        "command" => spec.args = environment::command(field, rules),
        "entrypoint" => spec.command = environment::entrypoint(field, rules),
        "ports" => spec.ports = ports::read(field, context.options.has_ingress_ports),
        "volumes" => {
            for item in field.items() {
                context.volumes.mount(&item, context.options.sends_paths, &mut spec.mounts, &mut draft.paths);
            }
        }
        "secrets" => spec.files.extend(context.files.of_service(FileKind::Secret, field)),
        "configs" => spec.files.extend(context.files.of_service(FileKind::Config, field)),
        "tmpfs" => spec.mounts.extend(volumes::read_tmpfs(field, rules, options)),
        "healthcheck" => {
            spec.health = container::read_health(field, rules);
            options.no_healthcheck = spec.health.is_none();
        }
        "depends_on" => draft.dependencies = dependencies::read(field, &context.names),
        "restart" => spec.restart = field.parsed(values::restart).map(restart_policy),
        "stop_grace_period" => spec.stop_grace_ms = field.milliseconds(),
        "init" => spec.init = field.boolean().unwrap_or_default(),
        "pids_limit" => spec.pids_limit = deploy::limit(field),
        "gpus" => {
            options.nvidia_gpus = true;
            field.one_or_more().iter().for_each(|request| deploy::add_gpus(request, &mut spec.generic_resources));
        }
        "scale" => {
            let replicas = field.number();
            (spec.replicas, draft.has_replicas) = (replicas.unwrap_or(1), replicas.is_some());
        }
        "cpus" | "cpu_quota" | "mem_limit" | "mem_reservation" => read_older_option(key, field, &draft.field, spec),
        "x-goat" => read_own_options(field, spec, options),
        key if IRRELEVANT.contains(&key) || READ_LATER.contains(&key) => {}
        key if container::read(key, field, options) => {}
        _ => match (find(&WITHOUT_EFFECT), find(&REFUSED)) {
            (Some(instead), _) => field.warn(format!("has no effect: {instead}")),
            (_, Some(remedy)) => field.error(format!("is not supported: {remedy}")),
            _ => field.unsupported(),
        },
    }
}

fn restart_policy((condition, max_attempts): (String, Option<u32>)) -> v1::RestartPolicy {
    v1::RestartPolicy { condition, max_attempts, ..Default::default() }
}

fn read_pull_policy(field: &Field<'_>, spec: &mut v1::ServiceSpec) {
    match field.text().as_deref() {
        Some(policy @ ("always" | "never" | "missing")) => spec.pull = policy.into(),
        Some("if_not_present" | "build") | None => {}
        Some(_) => field.warn("has no effect: a tag is resolved again only by `apply --resolve-image always`"),
    }
}

/// Reads an option that `deploy` replaces.
fn read_older_option(key: &str, field: &Field<'_>, service: &Field<'_>, spec: &mut v1::ServiceSpec) {
    let bytes = || field.parsed(parse_bytes).unwrap_or_default();
    match key {
        "cpus" => spec.limits.get_or_insert_default().cpu_millis = field.parsed(cpu_millis).unwrap_or_default(),
        "cpu_quota" => {
            let period = service.get("cpu_period").and_then(|period| period.number()).filter(|period| *period > 0);
            let quota = u64::from(deploy::limit(field).unwrap_or_default());
            spec.limits.get_or_insert_default().cpu_millis = quota * 1_000 / period.map_or(CPU_PERIOD, u64::from);
        }
        "mem_limit" => spec.limits.get_or_insert_default().memory_bytes = bytes(),
        _ => spec.reservations.get_or_insert_default().memory_bytes = bytes(),
    }
}

/// Options that the Compose Specification does not have.
fn read_own_options(options: &Field<'_>, spec: &mut v1::ServiceSpec, container: &mut ContainerOptions) {
    for (key, field) in options.options() {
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
            "routes" => {
                spec.routes = field.one_or_more().iter().filter_map(|item| item.parsed(values::route)).collect();
            }
            "after" => spec.after = field.texts(),
            "near_volumes" => spec.near_volumes = field.texts(),
            "job" => deploy::read_job(&field, spec.job.get_or_insert_default()),
            key if container::read_declared("x-goat", key, &field, container) => {}
            _ => field.error(format!(
                "expected routes, on_disconnect, driver, strategy, disk, auto_rebalance, allow_empty_volumes, affinities, after, \
                 near_volumes, {} or job",
                container::keys_in("x-goat").map(|(key, _)| key).collect::<Vec<_>>().join(", ")
            )),
        }
    }
}
