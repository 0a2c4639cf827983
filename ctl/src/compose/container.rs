//! The keys of a service that are settings of its containers.
//!
//! Also reads `healthcheck` and `ports`.

use std::collections::HashMap;

use goat_core::model::container::{CONTAINER_OPTIONS, Kind};
use goat_core::model::{ContainerOptions, NetworkAttachment, Ulimit};
use goat_proto::convert::DEFAULT_HEALTH_INTERVAL_MS;
use goat_proto::v1;
use goat_proto::v1::health_check::Probe;
use goat_system::size::parse_bytes;

use super::field::Field;
use crate::spec::{container, ports};
use crate::values::{duration, duration_ms};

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
        "network_mode" => {
            options.networks.extend(field.text().map(|name| NetworkAttachment { name, ..Default::default() }));
        }
        _ => return read_declared("", key, field, options),
    }
    true
}

/// Reads an entry of `parent`. Returns `false` if the table has no such key.
pub fn read_declared(parent: &str, key: &str, field: &Field<'_>, options: &mut ContainerOptions) -> bool {
    let Some((_, kind)) = keys_in(parent).find(|(known, _)| *known == key) else { return false };
    match kind {
        Kind::Text(to) => to.set(options, field.text().unwrap_or_default()),
        Kind::Words(to) | Kind::Lines(to) => to.set(options, texts(field)),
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
        Kind::Devices(to) => {
            let device = |item: &Field<'_>| item.parsed(container::device).map(Into::into);
            to.set(options, field.items().iter().filter_map(device).collect());
        }
        // Networks refer to declarations at the top level, and each namespace has its own key.
        Kind::Networks(_) | Kind::Namespaces(_) => return false,
    }
    true
}

/// A list, or a single value.
fn texts(field: &Field<'_>) -> Vec<String> {
    match field.is_list() || field.is_null() {
        true => field.items().iter().filter_map(Field::text).collect(),
        false => field.text().into_iter().collect(),
    }
}

/// A mapping, or a list of `NAME=IP` or `NAME:IP`.
fn hosts(field: &Field<'_>) -> Vec<String> {
    let line = |(name, address): (String, Option<String>)| match address {
        Some(address) => format!("{name}:{}", address.trim_matches(['[', ']'])),
        None => name,
    };
    field.pairs().into_iter().map(line).collect()
}

fn ulimit((name, field): &(&str, Field<'_>)) -> Option<Ulimit> {
    let limit = |field: &Field<'_>| field.parsed(|text| text.parse::<i64>().map_err(|_| "expected a number"));
    if !field.is_mapping() {
        let both = limit(field)?;
        return Some(Ulimit { name: (*name).to_owned(), soft: both, hard: both });
    }
    let limits: HashMap<_, _> = field.entries().into_iter().collect();
    let (Some(soft), Some(hard)) = (limits.get("soft"), limits.get("hard")) else {
        field.error("expected a number, or soft and hard");
        return None;
    };
    Some(Ulimit { name: (*name).to_owned(), soft: limit(soft)?, hard: limit(hard)? })
}

fn read_logging(field: &Field<'_>, options: &mut ContainerOptions) {
    for (key, value) in field.entries() {
        if !read_declared("logging", key, &value, options) {
            value.error("expected driver or options");
        }
    }
}

/// Returns the health check; `None` if it is disabled.
pub fn read_health(healthcheck: &Field<'_>) -> Option<v1::HealthCheck> {
    let (mut health, mut is_disabled) = (v1::HealthCheck::default(), false);
    for (key, field) in healthcheck.entries() {
        let milliseconds = || field.parsed(duration).map(duration_ms);
        match key {
            "test" => match probe(&field) {
                Some(argv) if argv.is_empty() => is_disabled = true,
                Some(argv) => health.probe = Some(Probe::Command(v1::CommandProbe { argv })),
                None => {}
            },
            "disable" => is_disabled = field.boolean()?,
            "interval" => health.interval_ms = milliseconds(),
            "timeout" => health.timeout_ms = milliseconds(),
            "start_period" => health.start_period_ms = milliseconds(),
            "retries" => health.retries = field.number(),
            "start_interval" => health.start_interval_ms = milliseconds(),
            _ => field.error("is not a key of a health check"),
        }
    }
    if is_disabled {
        return None;
    }
    health.probe.get_or_insert(Probe::Image(v1::ImageProbe {}));
    if health.timeout_ms > Some(health.interval_ms.unwrap_or(DEFAULT_HEALTH_INTERVAL_MS)) {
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
        _ => {
            test.error("expected a list that starts with CMD, CMD-SHELL or NONE");
            None
        }
    }
}

/// Reads one entry of `ports`, which can be a range. Without a published port, the cluster chooses one.
pub fn read_ports(port: &Field<'_>) -> Vec<v1::Port> {
    let text = match port.is_mapping() {
        true => Some(port.entries().iter().filter_map(port_option).collect::<Vec<_>>().join(",")),
        false => port.text().map(|text| if text.contains(':') { text } else { format!(":{text}") }),
    };
    text.and_then(|text| ports::parse(&text).map_err(|problem| port.error(problem)).ok())
        .map_or_else(Vec::new, |ports| ports.0)
}

fn port_option((key, field): &(&str, Field<'_>)) -> Option<String> {
    match *key {
        "published" | "target" | "protocol" | "host_ip" | "mode" | "x-external-traffic" => {
            return Some(format!("{key}={}", field.text()?));
        }
        "name" | "app_protocol" => {}
        _ => field.error("is unknown, or not supported yet"),
    }
    None
}
