//! One simulated cluster: managers, workers with their watchdogs, and clients, with operations to start, stop and
//! disturb them.
//!
//! | host | program |
//! | --- | --- |
//! | 0 .. M | manager |
//! | M .. M+W | agent of a worker |
//! | M+W .. M+2W | watchdog of a worker |
//! | last | all clients |

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use goat_tls::Network;
use tempfile::TempDir;

use crate::client::{Client, Workload};
use crate::conditions::Conditions;
use crate::deployer::Deployer;
use crate::disk::{Disk, DiskConditions};
use crate::duty_faults::DutyFaults;
use crate::invariants::InvariantChecker;
use crate::kernel::{HostId, HostMain, Kernel};
use crate::machine::Machines;
use crate::manager;
use crate::net::{self, Net};
use crate::shared_identity::{self, Redirects};
use crate::trace::Trace;
use crate::worker;

pub use crate::cluster_spec::ClusterSpec;

const MANAGER_PORT: u16 = 7700;

/// An action that runs at a scheduled time.
pub(crate) type ScheduledAction = Box<dyn FnOnce(&mut World)>;

/// The cluster, its network, disks and clients, and the checks.
pub struct World {
    pub spec: ClusterSpec,
    pub kernel: Kernel,
    pub net: Net,
    pub disks: Vec<Disk>,
    pub machines: Machines,
    pub workload: Workload,
    pub invariants: InvariantChecker,
    pub trace: Trace,
    /// Conditions of links and disks during the whole run.
    pub conditions: Conditions,
    /// Faults in managers' duties, if the run has any.
    pub duty_faults: Option<DutyFaults>,
    pub redirects: Redirects,
    /// Conditions of a disk without a fault.
    pub normal_disk: DiskConditions,
    dir: TempDir,
    /// Actions by time and number.
    scheduled: BTreeMap<(u64, u64), ScheduledAction>,
    /// Number of actions scheduled so far.
    scheduled_count: u64,
    /// Whether each host is off and will be started by a scheduled action.
    pub(crate) will_start: Vec<bool>,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World").field("spec", &self.spec).finish_non_exhaustive()
    }
}

impl World {
    /// Creates a cluster whose hosts are all off.
    pub fn new(spec: ClusterSpec, seed: u64, trace: Trace) -> std::io::Result<Self> {
        let hosts = spec.hosts();
        let dir = tempfile::Builder::new().prefix("clustersim-").tempdir_in(memory_dir())?;
        let invariants = InvariantChecker::new(trace.clone());
        let kernel = Kernel::new(hosts, seed);
        let normal_disk = DiskConditions { ignores_syncs: spec.is_control, ..DiskConditions::default() };
        let disk = |host| Disk::new(host, seed ^ (host as u64 + 1), invariants.clone());
        let disks: Vec<Disk> = (0..spec.managers).map(disk).collect();
        disks.iter().for_each(|disk| disk.set_conditions(normal_disk));
        Ok(Self {
            spec,
            kernel,
            net: Net::new(hosts, seed ^ 0x6e65_7400, trace.clone()),
            disks,
            machines: Machines::new(invariants.clone(), trace.clone()),
            workload: Workload::new(invariants.clone(), trace.clone()),
            invariants,
            trace,
            conditions: Conditions::default(),
            duty_faults: None,
            redirects: Redirects::default(),
            normal_disk,
            dir,
            scheduled: BTreeMap::new(),
            scheduled_count: 0,
            will_start: vec![false; hosts],
        })
    }

    pub const fn is_manager(&self, host: HostId) -> bool {
        host < self.spec.managers
    }

    /// Sets the conditions of all managers' disks.
    pub fn set_disks(&self, conditions: DiskConditions) {
        self.disks.iter().for_each(|disk| disk.set_conditions(conditions));
    }

    /// Adds an event to the trace.
    pub fn log(&self, event: std::fmt::Arguments<'_>) {
        self.trace.event(event);
    }

    /// Schedules an action after a delay.
    pub(crate) fn schedule(&mut self, after: u64, action: impl FnOnce(&mut World) + 'static) {
        self.scheduled_count += 1;
        self.scheduled.insert((self.kernel.now() + after, self.scheduled_count), Box::new(action));
    }

    /// Runs the cluster for a period of simulated time.
    pub fn run_for(&mut self, duration: u64) {
        let end = self.kernel.now() + duration;
        loop {
            let action = self.scheduled.first_key_value().map_or(u64::MAX, |((at, _), _)| *at);
            let next = self.kernel.next_event().min(self.net.next_arrival()).min(action).min(end);
            self.kernel.advance(next);
            self.trace.set_now(next);
            for (host, waker) in self.net.advance(next) {
                self.kernel.wake(host, waker);
            }
            while self.scheduled.first_key_value().is_some_and(|((at, _), _)| *at <= next) {
                if let Some((_, action)) = self.scheduled.pop_first() {
                    action(self);
                }
            }
            self.machines.complete_work(next);
            self.kernel.run_due();
            self.restart_exited();
            if next >= end && self.kernel.next_event().min(self.net.next_arrival()) > end {
                return;
            }
        }
    }

    /// Whether steady phases require answered requests and valid leases. Runs without options do not check that.
    pub fn checks_liveness(&self) -> bool {
        self.conditions.is_any() || self.duty_faults.is_some()
    }

    /// Restarts programs that have exited, after a delay, as systemd does.
    fn restart_exited(&mut self) {
        let aborted = self.duty_faults.as_ref().map(DutyFaults::take_aborted).unwrap_or_default();
        for host in 0..self.spec.members() {
            if self.kernel.has_ended(host) || aborted.contains(&host) {
                self.kill(host);
                self.start_after(host, 2 * crate::kernel::SECOND);
            }
        }
    }

    /// Starts a host after a delay, unless it is started earlier.
    pub(crate) fn start_after(&mut self, host: HostId, after: u64) {
        self.will_start[host] = true;
        self.schedule(after, move |world| {
            if world.will_start[host] {
                world.start(host);
            }
        });
    }

    /// Starts a host's program if it does not run.
    pub fn start(&mut self, host: HostId) {
        self.will_start[host] = false;
        if self.kernel.is_up(host) {
            return;
        }
        self.net.turn_on(host);
        let main = self.main_future(host);
        self.log(format_args!("host {host} starts"));
        self.kernel.start(host, main);
    }

    pub fn start_all(&mut self) {
        (0..self.spec.hosts()).for_each(|host| self.start(host));
    }

    /// Kills a host's program as SIGKILL does. Its machine stays on.
    pub fn kill(&mut self, host: HostId) {
        if !self.kernel.is_up(host) {
            return;
        }
        self.log(format_args!("host {host} is killed"));
        self.net.turn_off(host, true);
        if self.is_manager(host) {
            self.disks[host].release();
        }
        self.kernel.kill(host);
    }

    /// Cuts the power of a host's machine.
    pub fn lose_power(&mut self, host: HostId) {
        self.log(format_args!("host {host} loses power"));
        self.net.turn_off(host, false);
        if self.is_manager(host) {
            self.disks[host].lose_power();
        } else {
            self.machines.lose_power(host);
            let watchdog = self.spec.watchdog(host);
            self.net.turn_off(watchdog, false);
            self.kernel.kill(watchdog);
        }
        self.kernel.kill(host);
    }

    fn addresses(&self) -> Vec<String> {
        (0..self.spec.managers).map(|host| SocketAddr::from((net::ip(host), MANAGER_PORT)).to_string()).collect()
    }

    fn dir_of(&self, host: HostId) -> PathBuf {
        self.dir.path().join(format!("host-{host}"))
    }

    fn main_future(&self, host: HostId) -> HostMain {
        if host < self.spec.managers {
            self.manager(host)
        } else if host < self.spec.members() {
            self.agent(host)
        } else if host < self.spec.client_host() {
            let agent = host - self.spec.workers;
            Box::pin(worker::watchdog(agent, self.dir_of(agent), self.machines.clone()))
        } else {
            self.clients(host)
        }
    }

    fn network(&self, host: HostId) -> Network {
        Network::with_backend(Arc::new(self.net.host_network(host)))
    }

    fn manager(&self, host: HostId) -> HostMain {
        let (trace, invariants) = (self.trace.clone(), self.invariants.clone());
        let options = manager::ManagerOptions {
            host,
            dir: self.dir_of(host),
            addresses: self.addresses(),
            network: self.network(host),
            storage: self.disks[host].storage(),
            snapshot_entries: self.spec.snapshot_entries,
            interrupts: self.duty_faults.as_ref().map(|faults| faults.interrupts(host, &self.net)).unwrap_or_default(),
        };
        Box::pin(async move {
            if let Err(error) = manager::run(options).await {
                trace.event(format_args!("host {host} ends: {error:#}"));
                manager::check_exit(&invariants, host, &error);
            }
        })
    }

    fn agent(&self, host: HostId) -> HostMain {
        let trace = self.trace.clone();
        let options = worker::AgentOptions {
            host,
            dir: self.dir_of(host),
            managers: self.addresses(),
            network: self.network(host),
            machines: self.machines.clone(),
            invariants: self.checks_liveness().then(|| self.invariants.clone()),
        };
        Box::pin(async move {
            if let Err(error) = worker::run(options).await {
                trace.event(format_args!("host {host} ends: {error:#}"));
            }
        })
    }

    fn clients(&self, host: HostId) -> HostMain {
        let (workload, addresses, network) = (self.workload.clone(), self.addresses(), self.network(host));
        let ClusterSpec { clients, pace_ms, .. } = self.spec;
        let redirects = self.duty_faults.is_some().then(|| self.redirects.clone());
        let spec = self.spec;
        let machines = self.machines.clone();
        Box::pin(async move {
            let deployer = Deployer::new(spec, &addresses, network.clone(), workload.clone(), machines);
            let client = |number| Client::new(number, &addresses, network.clone(), workload.clone(), pace_ms).run();
            let all = futures::future::join(futures::future::join_all((0..clients).map(client)), deployer.run());
            match redirects {
                Some(redirects) => {
                    futures::join!(all, shared_identity::run(&addresses, &network, &workload, &redirects));
                }
                None => drop(all.await),
            }
        })
    }
}

/// A directory in memory if there is one. The simulation does not cover the files in it.
fn memory_dir() -> PathBuf {
    let shm = PathBuf::from("/dev/shm");
    if shm.is_dir() { shm } else { std::env::temp_dir() }
}
