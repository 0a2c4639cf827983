//! Validation of service specs. Errors name the field and a valid value.

mod container;
mod health;
mod image;
mod mounts;
mod network;
pub mod node;
mod policies;
pub mod routes;
pub mod routing;
mod submitted;
mod surprises;
pub mod transfers;
mod writers;

use std::collections::BTreeSet;

use super::placement::{Comparison, parse_version};
use super::{Driver, PullPolicy, Resources, ServiceSpec};
use crate::codec;
use crate::model::{ChangeNote, MAX_MESSAGE_BYTES, Mode};
use crate::schedule::{self, Error};
use policies::{validate_job, validate_restart, validate_update};

pub use image::check_reference;
pub use submitted::validate_submitted;
pub use surprises::{docker_socket_warning, name_warnings};
pub use writers::{data_warnings, validate_writers};

/// Maximum size of an encoded spec.
pub const MAX_SPEC_BYTES: usize = 64 << 10;
/// Maximum number of replicas of one service.
pub const MAX_REPLICAS: u32 = 100_000;
const MAX_NAME_CHARS: usize = 63;
const MAX_CPU_MILLIS: u64 = 1_000_000;
const MAX_BYTES: u64 = 1 << 46;
/// Docker's minimum. It refuses a container with a lower limit.
const MIN_MEMORY_LIMIT_BYTES: u64 = 6 << 20;
const MAX_WAIT_MS: u64 = 24 * 3_600_000;
const MAX_GRACE_MS: u64 = 3_600_000;
/// Linux's maximum number of process ids.
const MAX_PIDS: u32 = 1 << 22;

const MAX_CRON_CHARS: usize = 256;
const MAX_TIME_ZONE_CHARS: usize = 64;

/// Maximum number of labels over whose values tasks are spread.
const MAX_SPREAD_LABELS: usize = 4;

/// The error for an invalid field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    pub field: &'static str,
    pub problem: String,
}

fn ensure(holds: bool, field: &'static str, problem: impl FnOnce() -> String) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(Invalid { field, problem: problem() }) }
}

/// Refuses a number of `units` that is over its limit. `remedy` is empty, or begins with a semicolon.
fn ensure_within(field: &'static str, count: usize, units: &str, limit: usize, remedy: &str) -> Result<(), Invalid> {
    ensure(count <= limit, field, || format!("{count} {units} are over the limit of {limit}{remedy}"))
}

fn ensure_within_a_day(field: &'static str, value_ms: u64) -> Result<(), Invalid> {
    ensure(value_ms <= MAX_WAIT_MS, field, || format!("{value_ms} ms is over the limit of one day"))
}

/// Validates a spec with the rules that also apply when a command is applied.
pub fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let size = codec::encode(spec).len();
    ensure_within("spec", size, "bytes", MAX_SPEC_BYTES, "; move large values out of the environment and labels")?;
    validate_name(&spec.name)?;
    validate_program(spec)?;
    let replicas = spec.replicas();
    ensure(replicas <= MAX_REPLICAS, "replicas", || format!("{replicas} is over the limit of {MAX_REPLICAS}"))?;
    validate_resources("reservations", spec.reservations)?;
    validate_resources("limits", spec.limits)?;
    validate_limits(spec)?;
    validate_env(spec)?;
    validate_ports(spec)?;
    routing::validate(spec)?;
    routes::validate(spec)?;
    mounts::validate(spec)?;
    validate_restart(spec)?;
    validate_job(spec)?;
    validate_placement(spec)?;
    validate_update(spec)?;
    health::validate(spec.health.as_ref())?;
    ensure(spec.stop_grace_ms <= MAX_GRACE_MS, "stop_grace_ms", || {
        format!("{} ms is over the limit of one hour", spec.stop_grace_ms)
    })?;
    validate_processes(spec)
}

/// Validates a name. It must be a DNS label, because it becomes part of container names.
pub fn validate_name(name: &str) -> Result<(), Invalid> {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let fits = !name.is_empty()
        && name.len() <= MAX_NAME_CHARS
        && name.chars().all(inner)
        && !name.starts_with('-')
        && !name.ends_with('-');
    ensure(fits, "name", || {
        format!(
            "{:?} is not a valid name: use 1 to {MAX_NAME_CHARS} of a-z, 0-9 and -, and do not start or end with -",
            name.chars().take(80).collect::<String>()
        )
    })
}

fn validate_program(spec: &ServiceSpec) -> Result<(), Invalid> {
    let no_nul = |text: &String| !text.contains('\0');
    ensure(spec.command.iter().all(no_nul), "command", || "contains a NUL byte".into())?;
    ensure(spec.args.iter().all(no_nul), "args", || "contains a NUL byte".into())?;
    match spec.driver {
        Driver::Docker => image::validate(spec),
        Driver::Process => {
            ensure(spec.image.is_empty(), "image", || {
                format!("the process driver runs no image; remove {:?}, or use the docker driver", spec.image)
            })?;
            ensure(spec.image_digest.is_none() && spec.pull == PullPolicy::default(), "pull", || {
                "the process driver pulls no image; remove it".into()
            })?;
            ensure(spec.command.first().is_some_and(|program| !program.is_empty()), "command", || {
                "the process driver needs a program to run".into()
            })
        }
    }
}

fn validate_resources(field: &'static str, resources: Resources) -> Result<(), Invalid> {
    ensure(resources.cpu_millis <= MAX_CPU_MILLIS, field, || {
        format!("{} thousandths of a CPU is over the limit of {MAX_CPU_MILLIS}", resources.cpu_millis)
    })?;
    let most = resources.memory_bytes.max(resources.disk_bytes);
    ensure(most <= MAX_BYTES, field, || format!("{most} bytes is over the limit of {MAX_BYTES}"))
}

fn validate_limits(spec: &ServiceSpec) -> Result<(), Invalid> {
    let (limits, reserved) = (spec.limits, spec.reservations);
    ensure(limits.memory_bytes == 0 || limits.memory_bytes >= MIN_MEMORY_LIMIT_BYTES, "limits.memory_bytes", || {
        format!("{} is below {MIN_MEMORY_LIMIT_BYTES}, the least that a container can start with", limits.memory_bytes)
    })?;
    ensure(limits.memory_bytes == 0 || limits.memory_bytes >= reserved.memory_bytes, "limits.memory_bytes", || {
        format!("{} is below the reservation of {}; raise it", limits.memory_bytes, reserved.memory_bytes)
    })?;
    ensure(limits.cpu_millis == 0 || limits.cpu_millis >= reserved.cpu_millis, "limits.cpu_millis", || {
        format!("{} is below the reservation of {}; raise it", limits.cpu_millis, reserved.cpu_millis)
    })
}

fn validate_processes(spec: &ServiceSpec) -> Result<(), Invalid> {
    let is_container = spec.driver == Driver::Docker;
    ensure(!spec.init || is_container, "init", || "the process driver runs no containers; remove it".into())?;

    let limit = spec.pids_limit();
    ensure(limit <= MAX_PIDS, "pids_limit", || format!("{limit} is over the limit of {MAX_PIDS}; 0 means unlimited"))
}

fn validate_env(spec: &ServiceSpec) -> Result<(), Invalid> {
    for (key, value) in &spec.env {
        ensure(!key.is_empty() && !key.contains(['=', '\0']) && !value.contains('\0'), "env", || {
            format!("{key:?} is not a valid variable: its name must not contain = and its value no NUL byte")
        })?;
        ensure(!key.starts_with("GOAT_"), "env", || format!("{key} is set by GOAT itself; choose another name"))?;
    }
    Ok(())
}

fn validate_ports(spec: &ServiceSpec) -> Result<(), Invalid> {
    let mut seen = BTreeSet::new();
    for port in spec.published_ports() {
        ensure(port.host_port != 0 && port.container_port != 0, "ports", || "port 0 cannot be published".into())?;
        ensure(seen.insert((port.host_port, port.protocol)), "ports", || {
            format!("host port {} is published twice", port.host_port)
        })?;
    }
    Ok(())
}

/// Checks that the schedule can be computed. `apply` does not: the result depends on the version of the time zone data.
fn validate_schedule(spec: &ServiceSpec) -> Result<(), Invalid> {
    let schedule = spec.job.as_ref().and_then(|job| job.schedule.as_ref());
    schedule.map_or(Ok(()), schedule::check).map_err(|error| {
        let field = if matches!(error, Error::TimeZone(_)) { "time_zone" } else { "schedule" };
        Invalid { field, problem: error.to_string() }
    })
}

fn validate_placement(spec: &ServiceSpec) -> Result<(), Invalid> {
    let placement = &spec.placement;
    ensure(spec.mode != Mode::Global || placement.max_per_node == 0, "max_per_node", || {
        "a global service runs once on each node; remove it".into()
    })?;
    for constraint in placement.constraints.iter().chain(&placement.affinities) {
        let is_ordered = matches!(constraint.comparison, Comparison::Less | Comparison::Greater);
        ensure(!is_ordered || parse_version(&constraint.value).is_some(), "constraints", || {
            format!(
                "{} needs a whole number or a version, as in 8 or 6.1, not \"{:.80}\"",
                constraint.operator(),
                constraint.value
            )
        })?;
        ensure(!constraint.label.is_empty(), "constraints", || {
            "a constraint needs a label: LABEL==VALUE or LABEL!=VALUE".into()
        })?;
    }
    for name in &placement.after {
        validate_name(name).map_err(|invalid| Invalid { field: "after", ..invalid })?;
        ensure(*name != spec.name, "after", || "a service cannot wait for itself".into())?;
    }
    ensure_within("spread_over", placement.spread_over.len(), "labels", MAX_SPREAD_LABELS, "; remove some")?;
    let is_empty = placement.spread_over.iter().any(String::is_empty);
    ensure(!is_empty, "spread_over", || "a label is empty; name one, as in spread=zone".into())
}

/// Validates what a user has written about a change.
pub fn validate_note(note: &ChangeNote) -> Result<(), Invalid> {
    ensure_within("message", note.message.len(), "bytes", MAX_MESSAGE_BYTES, "; shorten it")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Port;

    fn valid() -> ServiceSpec {
        ServiceSpec { name: "web".into(), image: "alpine:3.20".into(), ..ServiceSpec::default() }
    }

    fn refused(change: impl FnOnce(&mut ServiceSpec)) -> String {
        let mut spec = valid();
        change(&mut spec);
        validate(&spec).expect_err("it is wrong").to_string()
    }

    #[test]
    fn a_minimal_spec_is_valid() {
        assert_eq!(validate(&valid()), Ok(()));
    }

    #[test]
    fn errors_name_the_field_and_the_allowed_values() {
        assert_eq!(
            refused(|spec| spec.name = "Web_1".into()),
            "name: \"Web_1\" is not a valid name: use 1 to 63 of a-z, 0-9 and -, and do not start or end with -"
        );
        assert_eq!(
            refused(|spec| spec.limits.memory_bytes = 1),
            "limits.memory_bytes: 1 is below 6291456, the least that a container can start with"
        );
        assert_eq!(
            refused(|spec| {
                let port = Port { host_port: 80, container_port: 80, protocol: Default::default(), host_ip: None };
                spec.ports = vec![port, port];
            }),
            "ports: host port 80 is published twice"
        );
        assert_eq!(
            refused(|spec| spec.restart.max_attempts = Some(3)),
            "restart.max_attempts: is only valid with the condition on-failure"
        );
        assert!(refused(|spec| spec.env.insert("A".into(), "x".repeat(70_000)).map_or((), drop)).starts_with("spec: "));
    }
}
