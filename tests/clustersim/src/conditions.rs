//! Conditions that hold during a whole run: latency and bandwidth between managers, and the speed of their disks. The
//! cluster must work under all of them. Faults are added to them, and healing restores them.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::disk::DiskConditions;
use crate::faults::{self, FaultGenerator, FaultKind};
use crate::kernel::{HostId, MS};
use crate::net::LinkConditions;
use crate::world::World;

/// Round trips between managers (ms), up to the largest one that the default settings support.
const ROUND_TRIPS_MS: [u64; 5] = [20, 60, 100, 200, 300];
/// Durations of each fsync (ms), up to the longest one that the default settings support.
const SYNCS_MS: [u64; 5] = [2, 20, 50, 100, 200];
/// Share of the one-way latency.
const JITTER_PERCENT: u64 = 20;
const LOSS_PPM: u32 = 10_000;
/// 1 Mbit/s.
const LIMITED_BYTES_PER_S: u64 = 125_000;

/// Selection by `--links` and `--disks`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlowParts {
    pub links: bool,
    pub disks: bool,
}

/// Conditions of one run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Conditions {
    /// Links between managers; `None` selects the default.
    pub links: Option<LinkConditions>,
    /// Disks of all managers; `None` selects the default.
    pub disks: Option<DiskConditions>,
}

impl Conditions {
    /// Derives conditions from the seed.
    pub fn draw(seed: u64, slow: SlowParts) -> Self {
        let random = &mut StdRng::seed_from_u64(seed ^ 0x510a_0000);
        let round_trip_ms = ROUND_TRIPS_MS[random.random_range(0..ROUND_TRIPS_MS.len())];
        let (is_jittery, is_lossy, is_limited) =
            (random.random_bool(0.5), random.random_bool(0.25), random.random_bool(0.25));
        let sync_ms = SYNCS_MS[random.random_range(0..SYNCS_MS.len())];
        let latency = round_trip_ms * MS / 2;
        let links = LinkConditions {
            latency,
            jitter: if is_jittery { latency * JITTER_PERCENT / 100 } else { 0 },
            loss_ppm: if is_lossy { LOSS_PPM } else { 0 },
            bytes_per_s: if is_limited { LIMITED_BYTES_PER_S } else { 0 },
            is_cut: false,
        };
        Self {
            links: slow.links.then_some(links),
            disks: slow.disks.then_some(DiskConditions { sync_ms, is_steady: true, ..DiskConditions::default() }),
        }
    }

    pub const fn is_any(&self) -> bool {
        self.links.is_some() || self.disks.is_some()
    }
}

/// Applies the run's conditions to links and disks.
pub fn apply(world: &mut World) {
    let conditions = world.conditions;
    if !conditions.is_any() {
        return;
    }
    world.log(format_args!("conditions of this run: {conditions:?}"));
    if let Some(disk) = conditions.disks {
        world.normal_disk = DiskConditions { ignores_syncs: world.normal_disk.ignores_syncs, ..disk };
    }
    let managers = world.spec.managers;
    for (from, to) in (0..managers).flat_map(|from| (0..managers).map(move |to| (from, to))) {
        world.net.set_link(from, to, world.normal_link(from, to));
    }
    world.set_disks(world.normal_disk);
}

impl World {
    /// Conditions of a link without a fault.
    pub fn normal_link(&self, from: HostId, to: HostId) -> LinkConditions {
        let are_managers = self.is_manager(from) && self.is_manager(to);
        self.conditions.links.filter(|_| are_managers).unwrap_or_default()
    }
}

/// Injects a fault that affects the links or disks of all managers.
pub(crate) fn inject_slowdown(world: &mut World, generator: &mut FaultGenerator, kind: FaultKind, duration: u64) {
    let managers = 0..world.spec.managers;
    if kind == FaultKind::SlowDisks {
        let conditions = DiskConditions { sync_ms: generator.duration(20, 200), is_steady: true, ..world.normal_disk };
        return managers.for_each(|host| faults::set_disk(world, host, conditions, duration));
    }
    let latency = generator.duration(20 * MS, 150 * MS);
    world.log(format_args!("{kind:?} between all managers; latency of long links: {} ms", latency / MS));
    for (from, to) in managers.clone().flat_map(|from| managers.clone().map(move |to| (from, to))) {
        let normal = world.normal_link(from, to);
        let conditions = match kind {
            FaultKind::LongLinks => LinkConditions { latency, ..normal },
            _ => LinkConditions { bytes_per_s: LIMITED_BYTES_PER_S, ..normal },
        };
        faults::set_link(world, from, to, conditions, duration);
    }
}
