//! One seed from start to end. A run alternates between phases with faults, healing, and steady phases without faults.

use std::collections::BTreeMap;
use std::panic;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::conditions::{self, Conditions, SlowParts};
use crate::convergence;
use crate::duty_faults::{self, DutyFaults};
use crate::faults::{self, FaultGenerator};
use crate::kernel::{MS, SECOND};
use crate::timings;
use crate::trace::Trace;
use crate::world::{ClusterSpec, World};

/// Time until a new cluster is complete.
const FORMATION_TIMEOUT: u64 = 30 * SECOND;
/// Time until the cluster has converged after healing.
const CONVERGENCE_TIMEOUT: u64 = 120 * SECOND;
const STACK_BYTES: usize = 16 << 20;
const CHECK_INTERVAL: u64 = 500 * MS;
/// Time after healing until leadership must be stable.
const STABILIZATION_TIME: u64 = 5 * SECOND;
/// In a steady phase, some request is answered within this time under all conditions of a run. Clients send about one
/// request per second.
const RESPONSE_TIMEOUT: u64 = 10 * SECOND;
/// CPU time for which a manager may hold the lock of its state. Small clusters need a fiftieth of it.
const MAX_LOCK_HOLD: Duration = Duration::from_millis(500);

/// Options of a run.
#[derive(Debug, Clone, Copy)]
pub struct RunOptions {
    pub seed: u64,
    /// Smallest simulated duration.
    pub duration: u64,
    pub spec: ClusterSpec,
    /// Parts that are slow during the whole run.
    pub slow: SlowParts,
    /// Duties of managers end early or panic, and two agents with one identity are redirected repeatedly.
    pub has_duty_faults: bool,
    /// Measures [`timings`] instead of injecting random faults.
    pub measures_timings: bool,
}

/// Result of a run.
#[derive(Debug, Clone)]
pub struct Verdict {
    pub seed: u64,
    pub violations: Vec<String>,
    pub timings: Vec<String>,
    pub simulated_s: f64,
    pub real_s: f64,
    pub digest: u64,
    /// Numbers of events, faults, requests and so on, with their names in the result line.
    pub counts: [(&'static str, u64); 8],
    pub longest_lock: Duration,
    /// Number of injected faults by duty.
    pub duty_faults: BTreeMap<&'static str, u64>,
}

static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Records panics of simulated programs, which are violations. A panic in a task ends only that task, so nothing else
/// would report it.
fn record_panics() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if info.payload_as_str().is_some_and(|text| text.starts_with(duty_faults::PANIC_PREFIX)) {
            return;
        }
        PANICS.lock().push(info.to_string().replace('\n', " "));
        previous(info);
    }));
}

/// Runs one seed on a new thread, because thread-local random state would otherwise depend on earlier runs.
///
/// # Errors
/// The thread or the cluster's directory cannot be created.
pub fn run(options: RunOptions, trace: Trace) -> anyhow::Result<Verdict> {
    record_panics();
    let thread = std::thread::Builder::new().name("simulation".into()).stack_size(STACK_BYTES);
    let simulation = thread.spawn(move || simulate(options, trace))?;
    simulation.join().map_err(|_| anyhow::anyhow!("the simulation itself panicked; see the message above"))?
}

fn simulate(options: RunOptions, trace: Trace) -> anyhow::Result<Verdict> {
    let began = Instant::now();
    let mut world = World::new(options.spec, options.seed, trace)?;
    let mut generator = FaultGenerator::new(options.seed);
    world.workload.pause(true);
    world.conditions = Conditions::draw(options.seed, options.slow);
    world.duty_faults = options.has_duty_faults.then(DutyFaults::default);
    world.start_all();
    wait_until_converged(&mut world, FORMATION_TIMEOUT, "the new cluster is not complete");
    conditions::apply(&mut world);
    if world.checks_liveness() {
        run_steady(&mut world, &mut generator);
    }
    let timings = if options.measures_timings { timings::measure(&mut world) } else { Vec::new() };
    while timings.is_empty() && world.kernel.now() < options.duration && world.invariants.violations().is_empty() {
        run_with_faults(&mut world, &mut generator);
        heal(&mut world);
        run_steady(&mut world, &mut generator);
    }
    let longest_lock = check_locks(&world);
    let (digest, events) = world.trace.digest();
    let mut verdict = Verdict {
        seed: options.seed,
        violations: world.invariants.violations(),
        timings,
        simulated_s: world.kernel.now() as f64 / SECOND as f64,
        real_s: 0.0,
        digest,
        counts: [
            ("events", events),
            ("faults", generator.injected),
            ("requests", world.workload.answered()),
            ("changes", world.workload.changes()),
            ("entries", world.invariants.highest_applied()),
            ("terms", world.invariants.highest_term()),
            ("tasks", world.machines.started()),
            ("redirects", world.redirects.load(Ordering::Relaxed)),
        ],
        longest_lock,
        duty_faults: world.duty_faults.as_ref().map(DutyFaults::injected).unwrap_or_default(),
    };
    drop(world);
    verdict.real_s = began.elapsed().as_secs_f64();
    Ok(verdict)
}

/// Returns the longest time for which a manager has held one of its locks. Too long a time is a violation.
fn check_locks(world: &World) -> Duration {
    let (longest, line) = goat_manager::locks::longest_hold();
    if longest > MAX_LOCK_HOLD {
        let line = line.map(ToString::to_string).unwrap_or_default();
        world.invariants.violation(format!("{line} held a lock for {} ms of CPU time", longest.as_millis()));
    }
    longest
}

/// Reports all recorded panics as violations.
fn report_panics(world: &World) {
    let panics = std::mem::take(&mut *PANICS.lock());
    for text in panics {
        world.invariants.violation(format!("panic: {text}"));
    }
}

/// Injects faults while clients send requests.
fn run_with_faults(world: &mut World, generator: &mut FaultGenerator) {
    world.log(format_args!("faults begin"));
    world.workload.pause(false);
    world.workload.allow_demotions(true);
    let end = world.kernel.now() + generator.duration(20 * SECOND, 90 * SECOND);
    while world.kernel.now() < end && world.invariants.violations().is_empty() {
        world.run_for(generator.duration(100 * MS, 8 * SECOND));
        generator.inject(world);
        report_panics(world);
    }
    convergence::check_replicas(world);
}

fn heal(world: &mut World) {
    faults::heal(world);
    world.workload.allow_demotions(false);
    world.workload.pause(true);
    wait_until_converged(world, CONVERGENCE_TIMEOUT, "the cluster has not converged after healing");
}

/// Waits until the cluster has converged. Reports a violation if that takes longer than `timeout`.
fn wait_until_converged(world: &mut World, timeout: u64, problem: &str) {
    let deadline = world.kernel.now() + timeout;
    loop {
        world.run_for(CHECK_INTERVAL);
        report_panics(world);
        let Some(difference) = convergence::first_difference(world) else { break };
        if world.kernel.now() >= deadline {
            world.invariants.violation(format!("{problem}: {difference}"));
            break;
        }
    }
    convergence::check_replicas(world);
}

/// Runs the cluster under load and without faults. No election may happen.
fn run_steady(world: &mut World, generator: &mut FaultGenerator) {
    world.run_for(STABILIZATION_TIME);
    world.log(format_args!("steady phase"));
    world.invariants.set_steady(true);
    world.workload.pause(false);
    let end = world.kernel.now() + generator.duration(10 * SECOND, 60 * SECOND);
    while world.checks_liveness() && world.kernel.now() + RESPONSE_TIMEOUT <= end {
        let answered = world.workload.answered();
        world.run_for(RESPONSE_TIMEOUT);
        if world.workload.answered() == answered {
            let seconds = RESPONSE_TIMEOUT / SECOND;
            world.invariants.violation(format!("no request was answered for {seconds} s without a fault"));
            break;
        }
    }
    world.run_for(end.saturating_sub(world.kernel.now()));
    world.workload.pause(true);
    wait_until_converged(world, CONVERGENCE_TIMEOUT, "the cluster has not converged without a fault");
    world.invariants.set_steady(false);
}
