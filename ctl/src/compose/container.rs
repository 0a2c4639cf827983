//! The keys of a service that are settings of its containers.
//!
//! Also reads `healthcheck` and `ports`.

use std::collections::HashMap;

use goat_proto::v1;
use goat_proto::v1::health_check::Probe;
use goat_system::size::parse_bytes;

use super::field::Field;
use crate::spec::container;
use crate::values::{duration, duration_ms};

/// Reads an entry of a service. Returns `false` if it is not a setting of containers.
pub fn read(key: &str, field: &Field<'_>, options: &mut v1::ContainerOptions) -> bool {
    match key {
        "user" => options.user = field.text().unwrap_or_default(),
        "group_add" => options.groups = texts(field),
        "working_dir" => options.workdir = field.text().unwrap_or_default(),
        "hostname" => options.hostname = field.text().unwrap_or_default(),
        "tty" => options.tty = field.boolean().unwrap_or_default(),
        "read_only" => options.read_only = field.boolean().unwrap_or_default(),
        "stop_signal" => options.stop_signal = field.text().unwrap_or_default(),
        "shm_size" => options.shm_bytes = field.parsed(parse_bytes).unwrap_or_default(),
        "cap_add" => options.cap_add = texts(field),
        "cap_drop" => options.cap_drop = texts(field),
        "security_opt" => options.security_opts = texts(field),
        "sysctls" => options.sysctls = field.labels().collect(),
        "ulimits" => options.ulimits = field.entries().iter().filter_map(ulimit).collect(),
        "devices" => {
            options.devices = field.items().iter().filter_map(|item| item.parsed(container::device)).collect();
        }
        "oom_score_adj" => {
            options.oom_score_adj = field.parsed(|text| text.parse().map_err(|_| "expected a number")).unwrap_or(0);
        }
        "cpuset" => options.cpuset = field.text().unwrap_or_default(),
        "runtime" => options.runtime = field.text().unwrap_or_default(),
        "dns" => options.dns = texts(field),
        "dns_search" => options.dns_search = texts(field),
        "dns_opt" => options.dns_options = texts(field),
        "extra_hosts" => options.hosts = hosts(field),
        "logging" => read_logging(field, options),
        _ => return false,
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

fn ulimit((name, field): &(&str, Field<'_>)) -> Option<v1::Ulimit> {
    let limit = |field: &Field<'_>| field.parsed(|text| text.parse::<i64>().map_err(|_| "expected a number"));
    if !field.is_mapping() {
        let both = limit(field)?;
        return Some(v1::Ulimit { name: (*name).to_owned(), soft: both, hard: both });
    }
    let limits: HashMap<_, _> = field.entries().into_iter().collect();
    let (Some(soft), Some(hard)) = (limits.get("soft"), limits.get("hard")) else {
        field.error("expected a number, or soft and hard");
        return None;
    };
    Some(v1::Ulimit { name: (*name).to_owned(), soft: limit(soft)?, hard: limit(hard)? })
}

fn read_logging(field: &Field<'_>, options: &mut v1::ContainerOptions) {
    for (key, value) in field.entries() {
        match key {
            "driver" => options.log_driver = value.text().unwrap_or_default(),
            "options" => options.log_options = value.labels().collect(),
            _ => value.error("expected driver or options"),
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
            "start_interval" => field.warn("has no effect: the interval also applies in the start period"),
            _ => field.error("is not a key of a health check"),
        }
    }
    if is_disabled {
        return None;
    }
    if health.probe.is_none() {
        healthcheck.error("test is missing; the health check of the image cannot be changed");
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

/// Reads one entry of `ports`, which can be a range.
pub fn read_ports(port: &Field<'_>) -> Vec<v1::Port> {
    let Some((published, target, protocol)) = (if port.is_mapping() { long_port(port) } else { short_port(port) })
    else {
        port.error("expected PUBLISHED:TARGET[/udp], as in \"8080:80\"; an address, or a port without a published one, is not supported");
        return Vec::new();
    };
    match port_range(&published).zip(port_range(&target)) {
        Some((host, container)) if host.len() == container.len() => {
            let pair = |(host_port, container_port)| v1::Port { host_port, container_port, protocol: protocol.clone() };
            host.zip(container).map(pair).collect()
        }
        _ => {
            port.error("expected ports from 1 to 65535, or two ranges of the same length, as in 8000-8005:9000-9005");
            Vec::new()
        }
    }
}

/// Returns the published port, the one in the container, and the protocol of `PUBLISHED:TARGET[/PROTOCOL]`.
fn short_port(port: &Field<'_>) -> Option<(String, String, String)> {
    let text = port.text()?;
    let (ports, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    let (published, target) = ports.split_once(':').filter(|(_, target)| !target.contains(':'))?;
    Some((published.to_owned(), target.to_owned(), protocol.to_owned()))
}

fn long_port(port: &Field<'_>) -> Option<(String, String, String)> {
    let (mut published, mut target, mut protocol) = (None, None, None);
    for (key, field) in port.entries() {
        match key {
            "published" => published = field.text(),
            "target" => target = field.text(),
            "protocol" => protocol = field.text(),
            "mode" if field.text().as_deref() == Some("host") => {}
            "mode" => field.warn("has no effect: a port is published on the nodes that run a task"),
            "name" | "app_protocol" => {}
            _ => field.error("is not supported yet"),
        }
    }
    Some((published?, target?, protocol.unwrap_or_else(|| "tcp".into())))
}

/// Parses `PORT` or `FIRST-LAST`.
fn port_range(text: &str) -> Option<std::ops::Range<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0).map(u32::from);
    let (first, last) = (number(first)?, number(last)?);
    (first <= last).then_some(first..last + 1)
}
