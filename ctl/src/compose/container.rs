//! The keys of a service that are settings of its containers.
//!
//! Also reads `healthcheck`.

use std::collections::HashMap;

use goat_core::model::container::{CONTAINER_OPTIONS, Kind};
use goat_core::model::{ContainerOptions, Device, NetworkAttachment, Ulimit};
use goat_proto::convert::DEFAULT_HEALTH_INTERVAL_MS;
use goat_proto::v1;
use goat_proto::v1::health_check::Probe;
use goat_system::size::parse_bytes;

use super::Rules;
use super::field::Field;
use crate::spec::container;
use crate::values::{duration, duration_ms};

/// Docker's default of the interval and of the timeout of a health check.
const DOCKER_HEALTH_MS: u64 = 30_000;

/// The keys for namespaces, with their names in a spec.
pub const NAMESPACES: [(&str, &str); 5] =
    [("pid", "pid"), ("ipc", "ipc"), ("uts", "uts"), ("userns_mode", "userns"), ("cgroup", "cgroupns")];

/// Returns the options of the table whose keys are directly in `parent`, which is empty for the service itself.
pub fn keys_in(parent: &str) -> impl Iterator<Item = (&'static str, &'static Kind)> {
    CONTAINER_OPTIONS.iter().filter_map(move |option| {
        let (own_parent, key) = option.compose_key.rsplit_once('.').unwrap_or(("", option.compose_key));
        (own_parent == parent && !key.is_empty()).then_some((key, &option.kind))
    })
}

/// Reads an entry of a service. Returns `false` if it is not a setting of containers.
pub fn read(key: &str, field: &Field<'_>, options: &mut ContainerOptions) -> bool {
    if let Some((_, namespace)) = NAMESPACES.iter().find(|(known, _)| *known == key) {
        options.namespaces.extend(field.text().map(|mode| ((*namespace).to_owned(), mode)));
        return true;
    }
    match key {
        "logging" => read_logging(field, options),
        "security_opt" => options.security_opts = field.one_or_more().iter().filter_map(security_option).collect(),
        "network_mode" => match field.text().unwrap_or_default() {
            mode if mode.contains(':') => drop(options.namespaces.insert("net".into(), mode)),
            name => options.networks.push(NetworkAttachment { name, ..Default::default() }),
        },
        _ => return read_declared("", key, field, options),
    }
    true
}

/// Reads an entry of `parent`. Returns `false` if the table has no such key.
pub fn read_declared(parent: &str, key: &str, field: &Field<'_>, options: &mut ContainerOptions) -> bool {
    let Some((_, kind)) = keys_in(parent).find(|(known, _)| *known == key) else { return false };
    match kind {
        Kind::Text(to) => to.set(options, field.text().unwrap_or_default()),
        Kind::Words(to) | Kind::Lines(to) => to.set(options, field.texts()),
        Kind::Pairs(to) => to.set(options, field.labels().collect()),
        Kind::Switch(to, _) => to.set(options, field.boolean().unwrap_or_default()),
        Kind::Integer(to) => {
            to.set(options, field.parsed(|text| text.parse().map_err(|_| "expected a number")).unwrap_or(0));
        }
        Kind::Count(to) => to.set(options, field.number().unwrap_or_default()),
        Kind::OptionalCount(to) => to.set(options, field.number()),
        Kind::Bytes(to) => to.set(options, field.parsed(parse_bytes).unwrap_or_default()),
        Kind::BytesOrUnlimited(to) => to.set(options, field.parsed(container::swap).unwrap_or_default()),
        Kind::Milliseconds(to) => to.set(options, field.parsed(duration).map_or(0, duration_ms)),
        Kind::Hosts(to) => to.set(options, hosts(field)),
        Kind::Ulimits(to) => to.set(options, field.entries().iter().filter_map(ulimit).collect()),
        Kind::Devices(to) => to.set(options, field.items().iter().filter_map(device).collect()),
        // Networks refer to declarations at the top level, and each namespace has its own key.
        Kind::Networks(_) | Kind::Namespaces(_) => return false,
    }
    true
}

/// A mapping, or a list of `NAME=IP` or `NAME:IP`.
fn hosts(field: &Field<'_>) -> Vec<String> {
    let line = |name: &str, address: &str| format!("{name}:{}", address.trim_matches(['[', ']']));
    if field.is_mapping() {
        let lines =
            |(name, addresses): (&str, Field<'_>)| Vec::from_iter(addresses.texts().iter().map(|it| line(name, it)));
        return field.entries().into_iter().flat_map(lines).collect();
    }
    let listed = |text: String| text.split_once('=').map(|(name, address)| line(name, address)).unwrap_or(text);
    field.texts().into_iter().map(listed).collect()
}

fn device(item: &Field<'_>) -> Option<Device> {
    let part = |key: &str| item.get(key).and_then(|part| part.text());
    let text = match part("source") {
        Some(source) => {
            let target = part("target").unwrap_or(source.clone());
            format!("{source}:{target}:{}", part("permissions").unwrap_or("rwm".into()))
        }
        None => item.text()?,
    };
    container::device(&text).map_err(|problem| item.error(problem)).ok().map(Into::into)
}

/// Docker takes the content of a seccomp profile, and not its path.
fn security_option(item: &Field<'_>) -> Option<String> {
    let text = item.text()?;
    let path = text.strip_prefix("seccomp").and_then(|rest| rest.strip_prefix(['=', ':']));
    let Some(path) = path.filter(|path| !["unconfined", "builtin"].contains(path) && !path.starts_with('{')) else {
        return Some(text);
    };
    let content = goat_compose_file::text::read_file(&item.resolve(path));
    let profile = content.and_then(|content| Ok(serde_json::from_str::<serde_json::Value>(&content)?));
    profile.map(|profile| format!("seccomp={profile}")).map_err(|error| item.error(format!("{path}: {error}"))).ok()
}

fn ulimit((name, field): &(&str, Field<'_>)) -> Option<Ulimit> {
    let limit = |field: &Field<'_>| field.parsed(|text| text.parse::<i64>().map_err(|_| "expected a number"));
    if !field.is_mapping() {
        let both = limit(field)?;
        return Some(Ulimit { name: (*name).to_owned(), soft: both, hard: both });
    }
    let limits: HashMap<_, _> = field.entries().into_iter().collect();
    let (Some(soft), Some(hard)) = (limits.get("soft"), limits.get("hard")) else {
        return field.reject("expected a number, or soft and hard");
    };
    Some(Ulimit { name: (*name).to_owned(), soft: limit(soft)?, hard: limit(hard)? })
}

fn read_logging(field: &Field<'_>, options: &mut ContainerOptions) {
    for (key, value) in field.options() {
        if !read_declared("logging", key, &value, options) {
            value.error("expected driver or options");
        }
    }
}

/// Returns the health check; `None` if it is disabled.
pub fn read_health(healthcheck: &Field<'_>, rules: Rules) -> Option<v1::HealthCheck> {
    let (mut health, mut is_disabled) = (v1::HealthCheck::default(), false);
    for (key, field) in healthcheck.options() {
        // For Docker, 0 selects the default.
        let positive = || field.milliseconds().filter(|ms| *ms > 0);
        match key {
            "test" => match probe(&field) {
                Some(argv) if argv.is_empty() => is_disabled = true,
                Some(argv) => health.probe = Some(Probe::Command(v1::CommandProbe { argv })),
                None => {}
            },
            "disable" => is_disabled |= field.boolean()?,
            "interval" => health.interval_ms = positive(),
            "timeout" => health.timeout_ms = positive(),
            "start_period" => health.start_period_ms = field.milliseconds(),
            "retries" => health.retries = field.number().filter(|retries| *retries > 0),
            "start_interval" => health.start_interval_ms = positive(),
            _ => field.error("is not a key of a health check"),
        }
    }
    if is_disabled {
        return None;
    }
    health.probe.get_or_insert(Probe::Image(v1::ImageProbe {}));
    if rules == Rules::Compose {
        health.interval_ms.get_or_insert(DOCKER_HEALTH_MS);
        health.timeout_ms.get_or_insert(DOCKER_HEALTH_MS);
    } else if health.timeout_ms > Some(health.interval_ms.unwrap_or(DEFAULT_HEALTH_INTERVAL_MS)) {
        healthcheck.warn("the timeout is longer than the interval, which is raised to it");
        health.interval_ms = health.timeout_ms;
    }
    Some(health)
}

/// Returns the command that checks the task; empty for `NONE`.
fn probe(test: &Field<'_>) -> Option<Vec<String>> {
    let in_shell = |text: String| vec!["/bin/sh".into(), "-c".into(), text];
    if !test.is_list() {
        return test.text().map(in_shell);
    }
    let mut words = test.items().iter().filter_map(Field::text).collect::<Vec<_>>().into_iter();
    match words.next().as_deref() {
        Some("NONE") => Some(Vec::new()),
        Some("CMD") => Some(words.collect()),
        Some("CMD-SHELL") => words.next().map(in_shell),
        _ => test.reject("expected a list that starts with CMD, CMD-SHELL or NONE"),
    }
}
