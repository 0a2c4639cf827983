//! Describes service specs.

use goat_core::model::container::Kind;
use goat_core::model::{
    Constraint, ContainerOptions, Device, Driver, FailureAction, FileKind, HealthCheck, HealthProbe, Mount,
    NetworkAttachment, Overlap, Port, ProbeRequest, PullPolicy, Resources, RestartCondition, Schedule, ServiceFile,
    ServiceSpec, Ulimit, UpdateOrder, UpdatePolicy,
};
use goat_proto::convert::{WireEnum, image_text, mode_name};
use goat_proto::v1;

use crate::output::{format_bytes, format_cpus, format_duration};

/// Returns the entries for a spec, without empty values.
pub fn spec_page(spec: &ServiceSpec) -> Vec<(&'static str, String)> {
    let nodes = if spec.routing.is_traffic_local { " on nodes with a ready task" } else { " on every node" };
    let ingress = spec.routing.ingress_ports.iter().map(|port| published_text(port) + nodes);
    let ports = spec.ports.iter().map(published_text).chain(ingress);
    let mounts = spec.mounts.iter().map(mount_text);
    let endpoint_mode = spec.routing.endpoint_mode;
    let units: Vec<_> = spec.generic_resources.iter().map(|(kind, count)| format!("{kind}={count}")).collect();
    let time_limit_ms = spec.job.as_ref().map_or(0, |job| job.time_limit_ms);
    let text_if = |is_set: bool, text: &str| if is_set { text.to_owned() } else { String::new() };
    let entries = [
        ("Mode", mode_name(spec).wire_name().into()),
        ("Schedule", spec.job.as_ref().and_then(|job| job.schedule.as_ref()).map(schedule_text).unwrap_or_default()),
        ("Max concurrent", unless_zero(spec.job.as_ref().map_or(0, |job| job.max_concurrent))),
        ("Time limit", text_if(time_limit_ms > 0, &format_duration(time_limit_ms))),
        ("Driver", spec.driver.wire_name().into()),
        ("Image", image_text(spec)),
        ("Pull", if spec.pull == PullPolicy::Missing { String::new() } else { spec.pull.wire_name().into() }),
        ("Command", spec.command.join(" ")),
        ("Arguments", spec.args.join(" ")),
        ("Environment", key_value_lines(&spec.env)),
        ("Labels", key_value_lines(&spec.labels)),
        ("Ports", ports.collect::<Vec<_>>().join("\n")),
        ("Routes", spec.routing.routes.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")),
        ("Endpoint mode", text_if(endpoint_mode != Default::default(), endpoint_mode.wire_name())),
        ("Mounts", mounts.collect::<Vec<_>>().join("\n")),
        ("Secrets", file_lines(FileKind::Secret, &spec.files)),
        ("Configs", file_lines(FileKind::Config, &spec.files)),
        ("Reserves", resources(spec.reservations)),
        ("Limits", resources(spec.limits)),
        ("Generic resources", units.join(", ") + &text_if(spec.container.nvidia_gpus, " (NVIDIA)")),
        ("Restart", restart_text(spec)),
        ("Strategy", spec.placement.strategy.wire_name().into()),
        ("Spread over", spec.placement.spread_over.join(", ")),
        ("Constraints", constraint_lines(&spec.placement.constraints)),
        ("Max per node", unless_zero(spec.placement.max_per_node)),
        ("Affinities", constraint_lines(&spec.placement.affinities)),
        ("After", spec.placement.after.join(", ")),
        ("Near volumes", spec.placement.near_volumes.join(", ")),
        ("Rebalance", spec.placement.auto_rebalance.map_or("", |on| if on { "automatic" } else { "manual" }).into()),
        ("Empty volumes", text_if(spec.placement.allow_empty_volumes, "allowed")),
        ("On disconnect", spec.on_disconnect().wire_name().into()),
        ("Stop grace", format_duration(spec.stop_grace_ms)),
        ("Init process", if spec.init { "yes".into() } else { String::new() }),
        ("Process limit", pids_limit(spec)),
        ("Update", if spec.job.is_none() { policy_text(spec.update) } else { String::new() }),
        ("Rollback", if spec.job.is_none() { policy_text(spec.rollback) } else { String::new() }),
        ("Health", spec.health.as_ref().map(health_text).unwrap_or_default()),
    ];
    let options = spec.container.set_options().filter(|option| !option.label.is_empty());
    let options = options.map(|option| (option.label, option_text(&option.kind, &spec.container)));
    let entries = entries.into_iter().chain(options);
    entries.filter(|(_, value): &(_, String)| !value.is_empty()).collect()
}

fn published_text(port: &Port) -> String {
    let ip = port.host_ip.map(|ip| format!("{ip}:")).unwrap_or_default();
    ip + &port_text(port.host_port.into(), port.container_port.into(), port.protocol.wire_name())
}

/// Describes the value of a container option that is set.
fn option_text(kind: &Kind, options: &ContainerOptions) -> String {
    fn lines<T>(items: &[T], line: fn(&T) -> String) -> String {
        items.iter().map(line).collect::<Vec<_>>().join("\n")
    }
    match kind {
        Kind::Text(field) => field.get(options).clone(),
        Kind::Words(field) => field.get(options).join(", "),
        Kind::Lines(field) | Kind::Hosts(field) => field.get(options).join("\n"),
        Kind::Pairs(field) | Kind::Namespaces(field) => key_value_lines(field.get(options)),
        Kind::Switch(_, word) => (*word).to_owned(),
        Kind::Integer(field) => field.get(options).to_string(),
        Kind::Count(field) => field.get(options).to_string(),
        Kind::OptionalCount(field) => field.get(options).unwrap_or_default().to_string(),
        Kind::Bytes(field) => format_bytes(*field.get(options)),
        Kind::BytesOrUnlimited(field) => {
            u64::try_from(*field.get(options)).map_or_else(|_| "unlimited".into(), format_bytes)
        }
        Kind::Milliseconds(field) => format_duration(*field.get(options)),
        Kind::Ulimits(field) => {
            lines(field.get(options), |Ulimit { name, soft, hard }| format!("{name}={soft}:{hard}"))
        }
        Kind::Devices(field) => lines(field.get(options), |Device { source, target, permissions }| {
            format!("{source} -> {target} ({permissions})")
        }),
        Kind::Networks(field) => lines(field.get(options), network_text),
    }
}

fn network_text(NetworkAttachment { name, aliases, ip, mac_address, .. }: &NetworkAttachment) -> String {
    let addresses = [name, ip, mac_address].into_iter().filter(|text| !text.is_empty()).cloned();
    addresses.chain(aliases.iter().map(|alias| format!("alias {alias}"))).collect::<Vec<_>>().join(", ")
}

/// Tasks without a container have no default.
fn pids_limit(spec: &ServiceSpec) -> String {
    match (spec.driver, spec.pids_limit()) {
        (Driver::Process, _) => unless_zero(spec.pids_limit.unwrap_or(0)),
        (Driver::Docker, 0) => "none".into(),
        (Driver::Docker, limit) => limit.to_string(),
    }
}

fn schedule_text(schedule: &Schedule) -> String {
    let overlap = match schedule.overlap {
        Overlap::Forbid => "skipped while another run is in progress",
        Overlap::Allow => "runs may overlap",
        Overlap::Replace => "replaces a run in progress",
    };
    let deadline = format_duration(schedule.start_deadline_ms);
    format!("{} ({}); {overlap}; started up to {deadline} late", schedule.cron, schedule.time_zone)
}

fn unless_zero(number: u32) -> String {
    if number == 0 { String::new() } else { number.to_string() }
}

fn constraint_lines(constraints: &[Constraint]) -> String {
    let line = |on: &Constraint| format!("{} {} {}", on.label, on.operator(), on.value);
    constraints.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn policy_text(policy: UpdatePolicy) -> String {
    let at_once = match policy.parallelism {
        0 => "all tasks at once".to_owned(),
        1 => "one task at a time".to_owned(),
        count => format!("{count} tasks at a time"),
    };
    let delay = match policy.delay_ms {
        0 => String::new(),
        delay_ms => format!(", delay {}", format_duration(delay_ms)),
    };
    let share = f64::from(policy.max_failure_permille) / 1_000.0;
    let failures = match policy.failure_action {
        FailureAction::Continue => "continue after failures".to_owned(),
        action if policy.max_failure_permille == 0 => format!("{} after a failure", action.wire_name()),
        action => format!("{} if more than {share} of the tasks fail", action.wire_name()),
    };
    let order = match policy.order {
        UpdateOrder::StopFirst => "",
        UpdateOrder::StartFirst => ", started before the old ones stop",
    };
    let canary = match policy.canary {
        0 => String::new(),
        count => format!("; waits after {count}"),
    };
    let deadline = match policy.progress_deadline_ms {
        None => String::new(),
        Some(0) => "; no progress deadline".to_owned(),
        Some(deadline_ms) => format!("; progress deadline {}", format_duration(deadline_ms)),
    };
    format!(
        "{at_once}{order}, monitored for {}{delay}{canary}; {failures}{deadline}",
        format_duration(policy.monitor_ms)
    )
}

/// Describes the current revision of a service and its update, as in `4 (rollback to 2), completed`.
pub fn revision_text(revision: &v1::Revision) -> String {
    let rollback = revision.restores.map(|restored| format!(" (rollback to {restored})")).unwrap_or_default();
    let error = if revision.error.is_empty() { String::new() } else { format!(": {}", revision.error) };
    format!("{}{rollback}, {}{error}", revision.number, revision.state)
}

fn restart_text(spec: &ServiceSpec) -> String {
    let restart = &spec.restart;
    let most = restart.max_attempts.map(|most| format!(", at most {most} times")).unwrap_or_default();
    let waits = format!("delay {} to {}", format_duration(restart.delay_ms), format_duration(restart.max_delay_ms));
    match restart.condition {
        RestartCondition::No => "no".into(),
        condition => format!(
            "{}{most}; {waits}, reset after {}",
            condition.wire_name(),
            format_duration(restart.stable_after_ms)
        ),
    }
}

fn health_text(health: &HealthCheck) -> String {
    let ProbeRequest { tls, headers, .. } = &health.request;
    let method = health.request.effective_method();
    let details: String = tls
        .then_some("TLS")
        .into_iter()
        .chain(headers.keys().map(String::as_str))
        .map(|what| format!(" +{what}"))
        .collect();
    let start =
        health.start_interval_ms.map(|ms| format!(", start interval {}", format_duration(ms))).unwrap_or_default();
    let probe = match &health.probe {
        HealthProbe::Image => "the command of the image".into(),
        HealthProbe::Grpc { port, service } => format!("gRPC {service:?} on port {port}"),
        HealthProbe::Http { port, path } => format!("{method} {path} on port {port}"),
        HealthProbe::Tcp { port } => format!("connection to port {port}"),
        HealthProbe::Command { argv } => format!("command {}", argv.join(" ")),
    };
    format!(
        "{probe}{details} every {}, timeout {}, {} retries, start period {}{start}",
        format_duration(health.interval_ms),
        format_duration(health.timeout_ms),
        health.retries,
        format_duration(health.start_period_ms)
    )
}

/// `8080 -> 80/tcp`.
pub fn port_text(host: u32, container: u32, protocol: &str) -> String {
    let protocol = if protocol.is_empty() { "tcp" } else { protocol };
    format!("{host}->{container}/{protocol}")
}

/// Formats the resources in one line; empty if there are none.
fn resources(resources: Resources) -> String {
    let mut parts = Vec::new();
    if resources.cpu_millis > 0 {
        parts.push(format!("{} CPU", format_cpus(resources.cpu_millis)));
    }
    if resources.memory_bytes > 0 {
        parts.push(format!("{} memory", format_bytes(resources.memory_bytes)));
    }
    if resources.disk_bytes > 0 {
        parts.push(format!("{} disk", format_bytes(resources.disk_bytes)));
    }
    parts.join(", ")
}

/// Formats a map as sorted lines of KEY=VALUE.
pub fn key_value_lines<'a>(map: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let mut pairs: Vec<String> = map.into_iter().map(|(key, value)| format!("{key}={value}")).collect();
    pairs.sort();
    pairs.join("\n")
}

/// Describes the secrets or configs of a service, one per line.
pub fn file_lines(kind: FileKind, files: &[ServiceFile]) -> String {
    let line = |ServiceFile { name, target, mode, is_variable, is_template, is_archive, .. }: &ServiceFile| match () {
        () if *is_variable => format!("{name} -> ${target}"),
        () if *is_template => format!("{name} -> {target} ({mode:04o}, template)"),
        () if *is_archive => format!("{name} -> {target} ({mode:04o}, archive)"),
        () => format!("{name} -> {target} ({mode:04o})"),
    };
    files.iter().filter(|file| file.kind == kind).map(line).collect::<Vec<_>>().join("\n")
}

/// Describes a mount, as in `data -> /data (read-only)`.
pub fn mount_text(mount: &Mount) -> String {
    let read_only = match mount {
        Mount { read_only: true, .. } => " (read-only)",
        Mount { is_shared: true, .. } => " (several writers)",
        _ => "",
    };
    let source =
        if mount.subpath.is_empty() { mount.source.clone() } else { format!("{}/{}", mount.source, mount.subpath) };
    match (mount.tmpfs, &mount.volume) {
        (Some(tmpfs), _) if tmpfs.size_bytes > 0 => {
            format!("memory, at most {} -> {}{read_only}", format_bytes(tmpfs.size_bytes), mount.target)
        }
        (Some(_), _) => format!("memory -> {}{read_only}", mount.target),
        (None, Some(volume)) => {
            let driver = if volume.driver.is_empty() { "local" } else { &volume.driver };
            let options: Vec<_> = volume.options.iter().map(|(key, value)| format!(", {key}={value}")).collect();
            format!("{source} (driver {driver}{}) -> {}{read_only}", options.concat(), mount.target)
        }
        (None, None) if !mount.propagation.is_empty() => {
            format!("{} -> {}{read_only} ({})", mount.source, mount.target, mount.propagation)
        }
        (None, None) => format!("{source} -> {}{read_only}", mount.target),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value, json};

    use super::*;

    #[test]
    fn every_field_of_a_spec_is_described_except_its_name_and_annotations() {
        let text = include_str!("../../../core/tests/core/full_spec.json");
        let full: Map<String, Value> = serde_json::from_str(text).expect("the file is JSON");
        let page_with = |field: &str| {
            let mut tree = json!(ServiceSpec::default());
            tree[field] = full[field].clone();
            spec_page(&serde_json::from_value(tree).expect("the spec is valid"))
        };
        let plain = spec_page(&ServiceSpec::default());
        let missing: Vec<_> = full.keys().filter(|field| page_with(field) == plain).collect();
        assert_eq!(missing, ["annotations", "name"]);
    }
}
