//! Faults in the duties of managers (`--duty-faults`): a duty ends early or panics while its manager runs.
//!
//! | fault | effect on the simulated process |
//! | --- | --- |
//! | early end | goat-manager's own shutdown: it hands over leadership, stops and returns an error |
//! | panic | its connections are reset and the process is killed at once, as `abort` does |
//!
//! In both cases the process is started again after 2 s. A manager that still runs [`EXIT_TIMEOUT`] after one of its
//! duties ended is a violation, whether it leads or not.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::FutureExt as _;
use goat_manager::duty::Duty;
use goat_system::task_set::DutyInterrupts;
use parking_lot::Mutex;

use crate::kernel::{HostId, MS, SECOND};
use crate::net::Net;
use crate::world::World;

/// Longest time that a manager may run after one of its duties ended: leadership transfer (4 s), its sessions and tasks
/// (3 s each), its server (3 s), and some margin. Time in which the process is suspended does not count.
pub const EXIT_TIMEOUT: u64 = 15 * SECOND;
const CHECK_INTERVAL: u64 = 100 * MS;
/// Start of the message of an injected panic.
pub const PANIC_PREFIX: &str = "injected into the duty";
/// Duties that only the leader has.
const LEADER_DUTIES: [Duty; 7] = [
    Duty::Members,
    Duty::Planner,
    Duty::Rotation,
    Duty::Leases,
    Duty::ProposalQueue,
    Duty::IndirectProbe,
    Duty::Router,
];
/// Duties that every manager has once it takes part. The simulation has no HTTP pages, backups or systemd.
const COMMON_DUTIES: [Duty; 8] = [
    Duty::Leadership,
    Duty::Certificate,
    Duty::Events,
    Duty::LeaderEvents,
    Duty::Elections,
    Duty::Heartbeats,
    Duty::Connections,
    Duty::LogSize,
];

/// Kind of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DutyFault {
    End,
    Panic,
}

#[derive(Debug)]
struct RunningDuty {
    host: HostId,
    duty: Duty,
    fault: Option<DutyFault>,
    waker: Option<Waker>,
}

#[derive(Debug, Default)]
struct Inner {
    last_id: u64,
    running: BTreeMap<u64, RunningDuty>,
    /// Number of the current process of each manager.
    processes: BTreeMap<HostId, u64>,
    /// Managers whose process aborts.
    aborted: BTreeSet<HostId>,
    /// Injected faults by duty.
    injected: BTreeMap<&'static str, u64>,
}

/// Running duties of all managers. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct DutyFaults(Arc<Mutex<Inner>>);

impl DutyFaults {
    /// Interrupts for a new process of a manager.
    pub(crate) fn interrupts(&self, host: HostId, net: &Net) -> DutyInterrupts {
        *self.0.lock().processes.entry(host).or_default() += 1;
        let (faults, net) = (self.clone(), net.clone());
        DutyInterrupts::new(move |name| {
            let duty = Duty::ALL.into_iter().find(|duty| duty.as_str() == name).expect("a duty of managers");
            faults.interrupted(host, duty, net.clone()).boxed()
        })
    }

    /// Completes or panics when a fault is injected into the duty.
    fn interrupted(&self, host: HostId, duty: Duty, net: Net) -> impl Future<Output = ()> + Send + use<> {
        let id = {
            let mut inner = self.0.lock();
            inner.last_id += 1;
            let id = inner.last_id;
            inner.running.insert(id, RunningDuty { host, duty, fault: None, waker: None });
            id
        };
        let registration = Registration { faults: self.clone(), id };
        async move {
            let fault = poll_fn(|context| registration.poll_fault(context)).await;
            if fault == DutyFault::Panic {
                registration.faults.0.lock().aborted.insert(host);
                // Nothing that the process does after its abort leaves the machine.
                net.turn_off(host, true);
                panic!("{PANIC_PREFIX} {:?} of host {host}", duty.as_str());
            }
        }
    }

    /// Names of the duties that run on any manager.
    fn names(&self) -> BTreeSet<&'static str> {
        self.0.lock().running.values().map(|running| running.duty.as_str()).collect()
    }

    /// Injected faults by duty.
    pub fn injected(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().injected.clone()
    }

    /// Removes and returns the managers whose process aborts.
    pub(crate) fn take_aborted(&self) -> BTreeSet<HostId> {
        std::mem::take(&mut self.0.lock().aborted)
    }

    fn process(&self, host: HostId) -> u64 {
        self.0.lock().processes.get(&host).copied().unwrap_or(0)
    }

    /// Returns the first duty that a running manager lacks, or a missing leader.
    pub(crate) fn missing_duty(&self, managers: usize) -> Option<String> {
        let inner = self.0.lock();
        let has = |host: HostId, duty: &Duty| {
            inner.running.values().any(|running| running.host == host && running.duty == *duty)
        };
        let leaders: Vec<HostId> =
            (0..managers).filter(|host| LEADER_DUTIES.iter().any(|duty| has(*host, duty))).collect();
        if leaders.len() != 1 {
            return Some(format!("managers with duties of a leader: {leaders:?}"));
        }
        let lacks = |host: HostId, duties: &[Duty]| {
            let duty = duties.iter().find(|duty| !has(host, duty))?;
            Some(format!("host {host} runs without its duty {:?}", duty.as_str()))
        };
        (0..managers).find_map(|host| lacks(host, &COMMON_DUTIES)).or_else(|| lacks(leaders[0], &LEADER_DUTIES))
    }
}

/// A running duty's entry, removed when the duty ends.
struct Registration {
    faults: DutyFaults,
    id: u64,
}

impl Registration {
    fn poll_fault(&self, context: &Context<'_>) -> Poll<DutyFault> {
        let mut inner = self.faults.0.lock();
        let running = inner.running.get_mut(&self.id).expect("the entry exists until this registration is dropped");
        running.waker = Some(context.waker().clone());
        running.fault.map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.faults.0.lock().running.remove(&self.id);
    }
}

/// Injects a fault into a duty. `draw` returns a number below its argument.
pub(crate) fn inject(world: &mut World, fault: DutyFault, mut draw: impl FnMut(usize) -> usize) {
    let Some(faults) = world.duty_faults.clone() else { return };
    let names: Vec<&'static str> = faults.names().into_iter().collect();
    if names.is_empty() {
        return;
    }
    let name = names[draw(names.len())];
    let (host, waker) = {
        let mut inner = faults.0.lock();
        let mut running: Vec<_> = inner.running.values_mut().filter(|running| running.duty.as_str() == name).collect();
        let chosen = draw(running.len());
        let running = &mut running[chosen];
        running.fault = Some(fault);
        let target = (running.host, running.waker.take());
        *inner.injected.entry(name).or_default() += 1;
        target
    };
    world.log(format_args!("{fault:?} of the duty {name:?} of host {host}"));
    if let Some(waker) = waker {
        world.kernel.wake(host, waker);
    }
    let process = faults.process(host);
    expect_exit(world, ExpectedExit { host, process, name, left: EXIT_TIMEOUT });
}

/// A process that must end.
struct ExpectedExit {
    host: HostId,
    process: u64,
    name: &'static str,
    /// Running time that it has left.
    left: u64,
}

/// Reports a violation if the process runs longer than the time left.
fn expect_exit(world: &mut World, expected: ExpectedExit) {
    world.schedule(CHECK_INTERVAL, move |world| {
        let ExpectedExit { host, process, name, left } = expected;
        let is_same = world.duty_faults.as_ref().is_some_and(|faults| faults.process(host) == process);
        if !is_same || !world.kernel.is_up(host) {
            return;
        }
        let left = if world.kernel.is_frozen(host) { left } else { left.saturating_sub(CHECK_INTERVAL) };
        if left == 0 {
            let seconds = EXIT_TIMEOUT / SECOND;
            world.invariants.violation(format!("host {host} still runs {seconds} s after its duty {name:?} ended"));
        } else {
            expect_exit(world, ExpectedExit { left, ..expected });
        }
    });
}
