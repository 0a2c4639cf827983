//! Random faults. Each ends after some time, and [`heal`] ends all of them at once.

mod kind;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::conditions;
use crate::disk::DiskConditions;
use crate::duty_faults::{self, DutyFault};
use crate::kernel::{HostId, MS, SECOND};
use crate::net::LinkConditions;
use crate::world::World;

pub use kind::FaultKind;

/// Largest rate error of clocks. Leases tolerate 1,000 ppm (`rate_error_ppm`).
const MAX_DRIFT_PPM: i64 = 900;
/// Largest error of the time of day (ns). It exceeds all timeouts of a cluster.
const MAX_STEP: i64 = 55 * 60 * SECOND as i64;

/// Share of faults that affect all managers, in runs with slow links or disks.
const SLOWDOWN_SHARE: f64 = 0.2;
/// Share of faults in duties, in runs that have them.
const DUTY_FAULT_SHARE: f64 = 0.4;

/// Generates random faults from a seed.
#[derive(Debug)]
pub struct FaultGenerator {
    random: StdRng,
    /// Number of faults injected so far.
    pub injected: u64,
}

impl FaultGenerator {
    pub fn new(seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed ^ 0x00fa_0175), injected: 0 }
    }

    /// Returns a random duration from `min` to `max`.
    pub fn duration(&mut self, min: u64, max: u64) -> u64 {
        self.random.random_range(min..=max)
    }

    fn member(&mut self, world: &World) -> HostId {
        self.random.random_range(0..world.spec.members())
    }

    fn manager(&mut self, world: &World) -> HostId {
        self.random.random_range(0..world.spec.managers)
    }

    /// Returns two hosts: a manager, and another manager or a worker.
    fn pair(&mut self, world: &World) -> (HostId, HostId) {
        let one = self.manager(world);
        loop {
            let other = self.member(world);
            if other != one {
                return if self.random.random_bool(0.5) { (one, other) } else { (other, one) };
            }
        }
    }

    fn draw_kind(&mut self, world: &World) -> FaultKind {
        if world.conditions.is_any() && self.random.random_bool(SLOWDOWN_SHARE) {
            return FaultKind::SLOWDOWNS[self.random.random_range(0..FaultKind::SLOWDOWNS.len())];
        }
        if world.duty_faults.is_some() && self.random.random_bool(DUTY_FAULT_SHARE) {
            return if self.random.random_bool(0.5) { FaultKind::DutyEnds } else { FaultKind::DutyPanics };
        }
        FaultKind::ALL[self.random.random_range(0..FaultKind::ALL.len())]
    }

    /// Injects one random fault into the cluster.
    pub fn inject(&mut self, world: &mut World) {
        self.injected += 1;
        let kind = self.draw_kind(world);
        let duration = if self.random.random_bool(0.7) {
            self.duration(50 * MS, 4 * SECOND)
        } else {
            self.duration(4 * SECOND, 20 * SECOND)
        };
        match kind {
            FaultKind::Kill | FaultKind::PowerLoss | FaultKind::Blackout | FaultKind::Freeze | FaultKind::TaskEnds => {
                self.inject_process_fault(world, kind, duration);
            }
            FaultKind::Cut | FaultKind::OneWay | FaultKind::Isolate | FaultKind::BadLinks | FaultKind::Reset => {
                self.inject_network_fault(world, kind, duration);
            }
            FaultKind::LongLinks | FaultKind::LimitedLinks | FaultKind::SlowDisks => {
                conditions::inject_slowdown(world, self, kind, duration);
            }
            FaultKind::DutyEnds | FaultKind::DutyPanics => {
                let fault = if kind == FaultKind::DutyEnds { DutyFault::End } else { DutyFault::Panic };
                duty_faults::inject(world, fault, |below| self.random.random_range(0..below));
            }
            FaultKind::SlowDisk | FaultKind::FailingDisk => self.inject_disk_fault(world, kind, duration),
            FaultKind::Drift => {
                let (host, ppm) = (self.member(world), self.random.random_range(-MAX_DRIFT_PPM..=MAX_DRIFT_PPM));
                drift(world, host, ppm);
            }
            FaultKind::SetClock => {
                let (host, is_correct) = (self.member(world), self.random.random_bool(0.3));
                let offset = if is_correct { 0 } else { self.random.random_range(-MAX_STEP..=MAX_STEP) };
                set_clock(world, host, offset);
            }
        }
    }

    fn inject_disk_fault(&mut self, world: &mut World, kind: FaultKind, duration: u64) {
        let host = self.manager(world);
        if kind == FaultKind::SlowDisk {
            let conditions = DiskConditions { sync_ms: self.duration(20, 400), ..world.normal_disk };
            set_disk(world, host, conditions, duration);
        } else {
            let conditions = DiskConditions { is_failing: true, ..world.normal_disk };
            set_disk(world, host, conditions, duration.min(SECOND));
        }
    }

    fn inject_process_fault(&mut self, world: &mut World, kind: FaultKind, duration: u64) {
        match kind {
            FaultKind::Kill => {
                let host = self.member(world);
                world.kill(host);
                world.start_after(host, duration);
            }
            FaultKind::PowerLoss => power_loss(world, self.member(world), duration),
            FaultKind::Blackout => {
                for host in 0..world.spec.managers {
                    let duration = duration + self.duration(0, SECOND);
                    power_loss(world, host, duration);
                }
            }
            FaultKind::Freeze => freeze(world, self.member(world), duration),
            _ => {
                let worker = world.spec.managers + self.random.random_range(0..world.spec.workers);
                let choice = self.random.random_range(0..1_000);
                world.machines.exit_task(worker, choice);
            }
        }
    }

    fn inject_network_fault(&mut self, world: &mut World, kind: FaultKind, duration: u64) {
        let (one, other) = self.pair(world);
        match kind {
            FaultKind::Cut => {
                cut(world, one, other, duration);
                cut(world, other, one, duration);
            }
            FaultKind::OneWay => cut(world, one, other, duration),
            FaultKind::Isolate => {
                for manager in (0..world.spec.managers).filter(|manager| *manager != one) {
                    cut(world, manager, one, duration);
                    cut(world, one, manager, duration);
                }
            }
            FaultKind::BadLinks => self.degrade_links(world, duration),
            _ => {
                world.log(format_args!("connections between {one} and {other} are reset"));
                world.net.reset_between(one, other);
            }
        }
    }

    fn degrade_links(&mut self, world: &mut World, duration: u64) {
        let host = self.member(world);
        let conditions = LinkConditions {
            latency: self.duration(0, 60 * MS),
            jitter: self.duration(0, 60 * MS),
            loss_ppm: self.random.random_range(0..50_000),
            ..LinkConditions::default()
        };
        world.log(format_args!("bad links of host {host}: {conditions:?}"));
        for manager in (0..world.spec.managers).filter(|manager| *manager != host) {
            set_link(world, host, manager, conditions, duration);
            set_link(world, manager, host, conditions, duration);
        }
    }
}

fn power_loss(world: &mut World, host: HostId, duration: u64) {
    world.lose_power(host);
    world.start_after(host, duration);
    if !world.is_manager(host) {
        // The watchdog runs on the same machine.
        world.start_after(world.spec.watchdog(host), duration);
    }
}

fn cut(world: &mut World, from: HostId, to: HostId, duration: u64) {
    world.log(format_args!("the link from {from} to {to} is cut"));
    let conditions = LinkConditions { is_cut: true, ..world.net.link(from, to) };
    set_link(world, from, to, conditions, duration);
}

pub(crate) fn set_link(world: &mut World, from: HostId, to: HostId, conditions: LinkConditions, duration: u64) {
    world.net.set_link(from, to, conditions);
    world.schedule(duration, move |world| world.net.set_link(from, to, world.normal_link(from, to)));
}

pub(crate) fn set_disk(world: &mut World, host: HostId, conditions: DiskConditions, duration: u64) {
    world.log(format_args!("host {host} has a bad disk: {conditions:?}"));
    world.disks[host].set_conditions(conditions);
    world.schedule(duration, move |world| world.disks[host].set_conditions(world.normal_disk));
}

fn drift(world: &mut World, host: HostId, ppm: i64) {
    world.log(format_args!("the clock of host {host} has a rate error of {ppm} ppm"));
    on_machine(world, host).for_each(|host| world.kernel.drift(host, ppm));
}

/// Returns the hosts on the same machine, which share a clock: an agent and its watchdog.
fn on_machine(world: &World, host: HostId) -> impl Iterator<Item = HostId> + use<> {
    let watchdog = (!world.is_manager(host)).then(|| world.spec.watchdog(host));
    std::iter::once(host).chain(watchdog)
}

fn set_clock(world: &mut World, host: HostId, offset: i64) {
    world.log(format_args!("the time of day of host {host} gets an offset of {} ms", offset / MS as i64));
    on_machine(world, host).for_each(|host| world.kernel.set_clock(host, offset));
}

fn freeze(world: &mut World, host: HostId, duration: u64) {
    world.log(format_args!("host {host} is suspended"));
    world.kernel.freeze(host, true);
    world.schedule(duration, move |world| {
        world.log(format_args!("host {host} is resumed"));
        world.kernel.freeze(host, false);
    });
}

/// Ends all faults: starts hosts that are off and restores links and disks. Clocks keep their errors.
pub fn heal(world: &mut World) {
    world.log(format_args!("all faults end"));
    for from in 0..world.spec.hosts() {
        for to in 0..world.spec.hosts() {
            world.net.set_link(from, to, world.normal_link(from, to));
        }
        world.kernel.freeze(from, false);
    }
    world.set_disks(world.normal_disk);
    world.start_all();
}
