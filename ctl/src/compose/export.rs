//! Writes the services of a stack as a Compose file. `apply` with this file changes nothing.

mod container;
mod resources;
#[cfg(test)]
mod tests;

use goat_core::model::{
    Constraint, FileKind, HealthCheck, HealthProbe, Job, Mode, OPERATOR_LABEL_PREFIX, Placement, Port, Resources,
    RestartCondition, RestartPolicy, Schedule, ServiceSpec, UpdatePolicy,
};
use goat_proto::convert::{DEFAULT_STOP_GRACE_MS, ModeName, WireEnum, image_text, mode_name};
use saphyr::{Mapping, Scalar, Yaml, YamlEmitter};
use saphyr_parser::ScalarStyle;

use super::STACK_LABEL;
use crate::output::{format_cpus, format_duration};
use crate::terminal::{is_unprintable, printable};
pub use resources::StackResources;

/// Returns the file, and what it cannot contain.
pub fn export(stack: &str, specs: &[ServiceSpec], own: &StackResources) -> (String, Vec<String>) {
    let (prefix, mut warnings) = (format!("{stack}-"), Vec::new());
    let mut services = Vec::new();
    for spec in specs {
        let missing = missing_options(spec).into_iter();
        warnings.extend(missing.map(|option| format!("{}: a Compose file cannot contain {option}", spec.name)));
        services.push((spec.name.strip_prefix(&prefix).unwrap_or(&spec.name).to_owned(), service(spec)));
    }
    let is_mounted = |name: &String| specs.iter().flat_map(|spec| &spec.mounts).any(|mount| mount.source == *name);
    for name in own.backups.keys().filter(|name| !is_mounted(name)) {
        warnings.push(format!(
            "{name}: no service mounts it, so the file lacks its backups; `goatctl volume backups` shows them"
        ));
    }
    let file = mapping([
        ("name", text(stack)),
        ("services", entries(services)),
        ("volumes", container::volumes(specs, &own.backups)),
        ("networks", resources::networks(specs, &own.networks)),
        ("secrets", container::declared_files(FileKind::Secret, specs)),
        ("configs", container::declared_files(FileKind::Config, specs)),
    ]);
    let mut out = String::new();
    YamlEmitter::new(&mut out).dump(&file).expect("a string accepts any text");
    // A Compose file has a single document, which needs no marker.
    (format!("{}\n", out.strip_prefix("---\n").unwrap_or(&out)), warnings)
}

/// Options of GOAT that have no key in a Compose file.
fn missing_options(spec: &ServiceSpec) -> Vec<&'static str> {
    let has_probe = spec
        .health
        .as_ref()
        .is_some_and(|health| !matches!(health.probe, HealthProbe::Command { .. } | HealthProbe::Image));
    let default = RestartPolicy::default();
    let missing = [
        ("a health check with a request or a connection", has_probe),
        ("the maximum restart delay", spec.restart.max_delay_ms != default.max_delay_ms),
        ("GPUs and generic resources", !spec.generic_resources.is_empty()),
        ("templates and secrets as variables", spec.files.iter().any(|file| file.is_variable || file.is_template)),
        (
            "aliases and fixed addresses",
            spec.container.networks.iter().any(|network| !network.is_cluster_wide && network.has_options()),
        ),
        ("a canary", spec.update.canary > 0 || spec.rollback.canary > 0),
    ];
    missing.into_iter().filter(|(_, is_missing)| *is_missing).map(|(option, _)| option).collect()
}

fn service(spec: &ServiceSpec) -> Yaml<'static> {
    let labels = spec.labels.iter().filter(|(key, _)| *key != STACK_LABEL);
    let port = |port: &Port| {
        let ip = port.host_ip.map(|ip| format!("{ip}:")).unwrap_or_default();
        text(format!("{ip}{}:{}/{}", port.host_port, port.container_port, port.protocol.wire_name()))
    };
    let ingress_port = |port| container::ingress_port(port, spec.routing.is_traffic_local);
    let restart = match spec.restart.condition {
        RestartCondition::UnlessStopped => "unless-stopped",
        // The default of a file depends on the age of its stack.
        RestartCondition::Always => "always",
        RestartCondition::No | RestartCondition::OnFailure => "",
    };
    let keys = [
        ("image", text(image_text(spec))),
        ("pull_policy", optional(spec.pull)),
        ("entrypoint", list(spec.command.iter().map(text))),
        ("command", list(spec.args.iter().map(text))),
        ("environment", pairs(&spec.env)),
        ("labels", pairs(labels)),
        ("ports", list(spec.ports.iter().map(port).chain(spec.routing.ingress_ports.iter().map(ingress_port)))),
        ("volumes", list(spec.mounts.iter().map(container::mount))),
        ("secrets", container::files(FileKind::Secret, &spec.files)),
        ("configs", container::files(FileKind::Config, &spec.files)),
        (
            "healthcheck",
            spec.health.as_ref().map_or_else(|| mapping([("disable", flag(spec.container.no_healthcheck))]), health),
        ),
        ("restart", text(restart)),
        (
            "stop_grace_period",
            if spec.stop_grace_ms == DEFAULT_STOP_GRACE_MS { nothing() } else { duration(spec.stop_grace_ms) },
        ),
        ("init", flag(spec.init)),
        ("deploy", deploy(spec)),
        ("x-goat", own_options(spec)),
    ];
    mapping(keys.into_iter().chain(container::keys(&spec.container)))
}

fn health(health: &HealthCheck) -> Yaml<'static> {
    let test = match &health.probe {
        HealthProbe::Command { argv } => list(std::iter::once(text("CMD")).chain(argv.iter().map(text))),
        HealthProbe::Image => nothing(),
        _ => return nothing(),
    };
    mapping([
        ("test", test),
        ("start_interval", health.start_interval_ms.map_or_else(nothing, duration)),
        ("interval", duration(health.interval_ms)),
        ("timeout", duration(health.timeout_ms)),
        ("start_period", duration(health.start_period_ms)),
        ("retries", number(health.retries)),
    ])
}

fn deploy(spec: &ServiceSpec) -> Yaml<'static> {
    let replicas = match spec.mode {
        Mode::Replicated { replicas } => number(replicas),
        Mode::Global => nothing(),
    };
    let pids = spec.pids_limit.map_or_else(nothing, number);
    let resources = mapping([
        ("limits", resources(spec.limits, pids)),
        // `x-goat` has the disk space.
        ("reservations", resources(spec.reservations, nothing())),
    ]);
    mapping([
        ("mode", optional::<ModeName>(mode_name(spec))),
        ("replicas", replicas),
        ("endpoint_mode", optional(spec.routing.endpoint_mode)),
        ("resources", resources),
        ("restart_policy", restart_policy(&spec.restart)),
        ("placement", placement(&spec.placement)),
        ("update_config", update_policy(&spec.update)),
        ("rollback_config", update_policy(&spec.rollback)),
    ])
}

fn resources(amounts: Resources, pids: Yaml<'static>) -> Yaml<'static> {
    let unless_zero = |amount: u64, shown: String| if amount == 0 { nothing() } else { text(shown) };
    mapping([
        ("cpus", unless_zero(amounts.cpu_millis, format_cpus(amounts.cpu_millis))),
        ("memory", unless_zero(amounts.memory_bytes, amounts.memory_bytes.to_string())),
        ("pids", pids),
    ])
}

fn restart_policy(restart: &RestartPolicy) -> Yaml<'static> {
    if *restart == RestartPolicy::default() {
        return nothing();
    }
    let condition = match restart.condition {
        RestartCondition::No => "none",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::Always => "any",
        // Only the key `restart` has it.
        RestartCondition::UnlessStopped => "",
    };
    mapping([
        ("condition", text(condition)),
        ("max_attempts", restart.max_attempts.map_or_else(nothing, number)),
        ("delay", duration(restart.delay_ms)),
        ("window", duration(restart.stable_after_ms)),
    ])
}

fn constraint(on: &Constraint) -> Yaml<'static> {
    text(format!("{}{}{}", docker_label(&on.label), on.operator(), on.value))
}

fn placement(placement: &Placement) -> Yaml<'static> {
    let preference = |label: &String| mapping([("spread", text(docker_label(label)))]);
    let most = placement.max_per_node;
    mapping([
        ("constraints", list(placement.constraints.iter().map(constraint))),
        ("max_replicas_per_node", if most == 0 { nothing() } else { number(most) }),
        ("preferences", list(placement.spread_over.iter().map(preference))),
    ])
}

/// Returns docker's name of a label, which `apply` translates back.
fn docker_label(label: &str) -> String {
    match label.strip_prefix(OPERATOR_LABEL_PREFIX) {
        Some(set_by_operators) => format!("node.labels.{set_by_operators}"),
        None if label == "node.name" => "node.hostname".into(),
        None if label.starts_with("node.") => label.into(),
        None => format!("engine.labels.{label}"),
    }
}

fn update_policy(policy: &UpdatePolicy) -> Yaml<'static> {
    if *policy == UpdatePolicy::default() {
        return nothing();
    }
    mapping([
        ("parallelism", number(policy.parallelism)),
        ("delay", duration(policy.delay_ms)),
        ("monitor", duration(policy.monitor_ms)),
        ("max_failure_ratio", text((f64::from(policy.max_failure_permille) / 1_000.0).to_string())),
        ("failure_action", text(policy.failure_action.wire_name())),
        ("order", text(policy.order.wire_name())),
        ("x-progress_deadline", policy.progress_deadline_ms.map_or_else(nothing, duration)),
    ])
}

fn own_options(spec: &ServiceSpec) -> Yaml<'static> {
    let disk_bytes = spec.reservations.disk_bytes;
    let keys = [
        ("routes", list(spec.routing.routes.iter().map(|route| text(route.to_string())))),
        ("driver", optional(spec.driver)),
        ("on_disconnect", text(spec.on_disconnect.map(WireEnum::wire_name).unwrap_or_default())),
        ("strategy", optional(spec.placement.strategy)),
        (
            "auto_rebalance",
            spec.placement.auto_rebalance.map_or_else(nothing, |is_on| Yaml::Value(Scalar::Boolean(is_on))),
        ),
        ("allow_empty_volumes", flag(spec.placement.allow_empty_volumes)),
        ("disk", if disk_bytes == 0 { nothing() } else { text(disk_bytes.to_string()) }),
        ("affinities", list(spec.placement.affinities.iter().map(constraint))),
        ("after", list(spec.placement.after.iter().map(text))),
        ("near_volumes", list(spec.placement.near_volumes.iter().map(text))),
        ("job", spec.job.as_ref().map_or_else(nothing, job)),
    ];
    mapping(keys.into_iter().chain(container::declared("x-goat", &spec.container)))
}

fn job(job: &Job) -> Yaml<'static> {
    let schedule = job.schedule.as_ref();
    let of_schedule = |value: fn(&Schedule) -> Yaml<'static>| schedule.map_or_else(nothing, value);
    mapping([
        ("max_concurrent", if job.max_concurrent == 0 { nothing() } else { number(job.max_concurrent) }),
        ("time_limit", if job.time_limit_ms == 0 { nothing() } else { duration(job.time_limit_ms) }),
        ("schedule", of_schedule(|schedule| text(&schedule.cron))),
        ("time_zone", of_schedule(|schedule| text(&schedule.time_zone))),
        ("overlap", of_schedule(|schedule| text(schedule.overlap.wire_name()))),
        ("start_deadline", of_schedule(|schedule| duration(schedule.start_deadline_ms))),
    ])
}

/// A value that is left out.
const fn nothing() -> Yaml<'static> {
    Yaml::BadValue
}

/// A text in which a later `apply` replaces no variables. Empty texts are left out, except in lists and pairs.
fn text(value: impl AsRef<str>) -> Yaml<'static> {
    string(value.as_ref().replace('$', "$$"))
}

/// The emitter escapes only the control characters of ASCII. A string of JSON is one of YAML, too.
fn string(value: String) -> Yaml<'static> {
    if !value.contains(|character: char| !character.is_ascii() && is_unprintable(character)) {
        return Yaml::Value(Scalar::String(value.into()));
    }
    let quoted = printable(&serde_json::Value::from(value).to_string()).into_owned();
    Yaml::Representation(quoted.into(), ScalarStyle::Plain, None)
}

fn number(value: u32) -> Yaml<'static> {
    integer(value.into())
}

const fn integer(value: i64) -> Yaml<'static> {
    Yaml::Value(Scalar::Integer(value))
}

/// `false` is left out.
const fn flag(is_set: bool) -> Yaml<'static> {
    if is_set { Yaml::Value(Scalar::Boolean(true)) } else { nothing() }
}

fn duration(ms: u64) -> Yaml<'static> {
    text(format_duration(ms).replace(' ', ""))
}

fn list(items: impl IntoIterator<Item = Yaml<'static>>) -> Yaml<'static> {
    Yaml::Sequence(items.into_iter().collect())
}

fn optional<W: WireEnum + Default>(value: W) -> Yaml<'static> {
    if value == W::default() { nothing() } else { text(value.wire_name()) }
}

fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> Yaml<'static> {
    entries(pairs.into_iter().map(|(key, value)| (key.clone(), text(value))))
}

fn entries(entries: impl IntoIterator<Item = (String, Yaml<'static>)>) -> Yaml<'static> {
    let entry = |(key, value): (String, Yaml<'static>)| (string(key), value);
    Yaml::Mapping(entries.into_iter().map(entry).collect::<Mapping<'_>>())
}

/// Returns a mapping without the keys whose values are empty.
fn mapping<'a>(fields: impl IntoIterator<Item = (&'a str, Yaml<'static>)>) -> Yaml<'static> {
    let is_set = |value: &Yaml<'static>| match value {
        Yaml::BadValue => false,
        Yaml::Sequence(items) => !items.is_empty(),
        Yaml::Mapping(entries) => !entries.is_empty(),
        Yaml::Value(Scalar::String(text)) => !text.is_empty(),
        _ => true,
    };
    let set = fields.into_iter().filter(|(_, value)| is_set(value));
    entries(set.map(|(key, value)| (key.to_owned(), value)))
}
