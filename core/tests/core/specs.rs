//! Specs of services and inventories of nodes.

use goat_core::model::{Driver, Inventory, Mode, OnDisconnect, Port, Protocol, Resources, ServiceSpec, UpdatePolicy};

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

pub fn needing(cpu_millis: u64, memory_bytes: u64) -> Resources {
    Resources { cpu_millis, memory_bytes, disk_bytes: 0 }
}

pub const fn tcp(host_port: u16) -> Port {
    Port { host_port, container_port: 80, protocol: Protocol::Tcp, host_ip: None }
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
