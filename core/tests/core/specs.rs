//! Specs of services, their parts, and inventories of nodes.

use goat_core::model::{
    Constraint, Driver, FileKind, Inventory, Mode, Mount, OnDisconnect, Port, Protocol, Resources, RestartCondition,
    Schedule, Secret, ServiceFile, ServiceSpec, StoredFile, UpdatePolicy,
};

use crate::support::GIB;

/// Returns an inventory with four CPUs, 4 GiB of memory, 10 GiB of disk and both drivers.
pub fn roomy() -> Inventory {
    sized(4_000, 4 * GIB)
}

pub fn sized(cpu_millis: u64, memory_bytes: u64) -> Inventory {
    Inventory {
        total: Resources { cpu_millis, memory_bytes, disk_bytes: 10 * GIB },
        drivers: [Driver::Docker, Driver::Process].into(),
        disk_free_bytes: 10 * GIB,
        ..Inventory::default()
    }
}

/// Returns a spec that managers of all versions know.
pub fn plain_spec(name: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec { update: UpdatePolicy::default(), rollback: UpdatePolicy::default(), ..spec(name, replicas) }
}

/// Returns the spec of a service whose updates do not monitor new tasks.
pub fn spec(name: &str, replicas: u32) -> ServiceSpec {
    let unmonitored = UpdatePolicy { monitor_ms: 0, ..UpdatePolicy::default() };
    ServiceSpec {
        update: unmonitored,
        rollback: unmonitored,
        name: name.into(),
        image: "registry.example/app:1".into(),
        mode: Mode::Replicated { replicas },
        ..ServiceSpec::default()
    }
}

pub fn restarting(condition: RestartCondition, mut spec: ServiceSpec) -> ServiceSpec {
    spec.restart.condition = condition;
    spec
}

pub fn using_cpu(name: &str, replicas: u32, cpu_millis: u64) -> ServiceSpec {
    ServiceSpec { reservations: needing(cpu_millis, 0), ..spec(name, replicas) }
}

pub fn needing(cpu_millis: u64, memory_bytes: u64) -> Resources {
    Resources { cpu_millis, memory_bytes, disk_bytes: 0 }
}

pub const fn tcp(host_port: u16) -> Port {
    Port { host_port, container_port: 80, protocol: Protocol::Tcp, host_ip: None }
}

pub fn data_mount(source: &str) -> Mount {
    Mount { source: source.into(), target: "/data".into(), ..Mount::default() }
}

pub fn on_node(name: &str) -> Constraint {
    Constraint::equality("node.name", true, name)
}

/// Returns a schedule whose runs start up to a minute late, and do not overlap.
pub fn in_utc(cron: &str) -> Schedule {
    Schedule { cron: cron.into(), time_zone: "UTC".into(), start_deadline_ms: 60_000, ..Schedule::default() }
}

pub fn stored_file(kind: FileKind, name: &str) -> StoredFile {
    StoredFile {
        kind,
        name: name.into(),
        labels: Default::default(),
        created_at_ms: 0,
        size_bytes: 1,
        key_generation: 0,
        sealed: Secret::new("sealed".into()),
    }
}

/// Returns a secret as a file that only root can read.
pub fn secret_file(name: &str) -> ServiceFile {
    ServiceFile {
        kind: FileKind::Secret,
        name: name.into(),
        target: "/run/secrets/db".into(),
        user_id: 0,
        group_id: 0,
        mode: 0o400,
        is_variable: false,
        is_template: false,
        is_archive: false,
    }
}

#[test]
fn the_default_of_on_disconnect_is_resolved_once() {
    use OnDisconnect::{Keep, Stop, StopIfIsolated};
    let spec = |(replicas, on_disconnect)| ServiceSpec {
        mode: Mode::Replicated { replicas },
        on_disconnect,
        ..ServiceSpec::default()
    };
    for (current, submitted, stored) in [
        (None, (1, None), Some(StopIfIsolated)),
        (None, (2, None), Some(Keep)),
        (Some((2, Some(Keep))), (1, None), Some(Keep)),
        (Some((2, Some(Keep))), (2, Some(Stop)), Some(Stop)),
        // Stored by an earlier version.
        (Some((1, None)), (1, None), None),
        (Some((1, None)), (2, None), Some(StopIfIsolated)),
    ] {
        let mut resolved = spec(submitted);
        resolved.resolve_defaults(current.map(spec).as_ref());
        assert_eq!(resolved.on_disconnect, stored, "{submitted:?} after {current:?}");
    }
}
