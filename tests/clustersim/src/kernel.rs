//! Simulated time and hosts: one thread, one tokio runtime per host. A host runs only when it has work.
//!
//! ```text
//! next event ─► network delivers segments ─► hosts with wakers or due timers ─► each runs until it would sleep
//!     ▲                                                                                       │
//!     └──────────────────────────── duration of that sleep (`interpose`) ◄────────────────────┘
//! ```
//! No two hosts run at the same time, and a host's clock stands still while the host runs. So the seed determines the
//! order of all events. Times are in nanoseconds.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Poll, Waker};

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::interpose::{self, Clocks, Idle};

pub const US: u64 = 1_000;
pub const MS: u64 = 1_000 * US;
pub const SECOND: u64 = 1_000 * MS;

/// Initial values of every host's clocks: time since boot, and a time of day in 2026.
const BOOT: u64 = 1_000 * SECOND;
const EPOCH: u64 = 1_790_000_000 * SECOND;
const MILLION: u128 = 1_000_000;
const NEVER: u64 = u64::MAX;

/// The number of a host, from 0.
pub type HostId = usize;
/// The main future of a host's program.
pub type HostMain = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A clock whose rate may be wrong.
#[derive(Debug, Clone, Copy, Default)]
struct Clock {
    /// True time at which the clock read `reading`.
    set_at: u64,
    reading: u64,
    /// Microseconds that pass on this clock in a true second.
    rate: u64,
}

impl Clock {
    /// The clock's reading at a true time.
    fn read(&self, now: u64) -> u64 {
        self.reading + (u128::from(now - self.set_at) * u128::from(self.rate) / MILLION) as u64
    }

    /// The first true time at which the clock reads `reading`.
    fn true_time_of(&self, reading: u64) -> u64 {
        let remaining = u128::from(reading.saturating_sub(self.reading));
        self.set_at + (remaining * MILLION).div_ceil(u128::from(self.rate)) as u64
    }
}

#[derive(Debug, Default)]
struct Host {
    runtime: Option<Runtime>,
    main: Option<JoinHandle<()>>,
    clock: Clock,
    /// Difference between the time of day and the clock (ns).
    time_of_day_offset: i64,
    /// True time at which the next timer is due.
    timer_due: u64,
    /// Wakers to call at the host's next run.
    wakers: Vec<Waker>,
    is_frozen: bool,
}

/// All hosts and the true time.
#[derive(Debug)]
pub struct Kernel {
    now: u64,
    hosts: Vec<Host>,
}

impl Kernel {
    /// Creates hosts at time 0. This thread belongs to the simulation until the kernel is dropped.
    pub fn new(hosts: usize, seed: u64) -> Self {
        interpose::attach_thread(seed);
        let clock = Clock { set_at: 0, reading: BOOT, rate: MILLION as u64 };
        let host = || Host { clock, timer_due: NEVER, ..Host::default() };
        Self { now: 0, hosts: (0..hosts).map(|_| host()).collect() }
    }

    /// The true time, from the start of the simulation.
    pub const fn now(&self) -> u64 {
        self.now
    }

    /// Starts a host that is off.
    pub fn start(&mut self, id: HostId, main: HostMain) {
        self.set_clocks(id);
        let runtime = Builder::new_current_thread()
            .enable_all()
            .on_thread_start(|| panic!("a simulated host must not start a second thread"))
            .build()
            .expect("a runtime needs a few file descriptors");
        let host = &mut self.hosts[id];
        host.main = Some(runtime.spawn(main));
        host.runtime = Some(runtime);
        host.timer_due = self.now;
    }

    /// Ends a host at once. None of its code runs afterwards, except destructors.
    pub fn kill(&mut self, id: HostId) {
        self.set_clocks(id);
        let host = &mut self.hosts[id];
        host.wakers.clear();
        host.timer_due = NEVER;
        host.is_frozen = false;
        host.main = None;
        drop(host.runtime.take());
    }

    pub fn is_up(&self, id: HostId) -> bool {
        self.hosts[id].runtime.is_some()
    }

    /// Whether a host is on and its main future has ended.
    pub fn has_ended(&self, id: HostId) -> bool {
        self.hosts[id].main.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Suspends a host as SIGSTOP does, or resumes it.
    pub fn freeze(&mut self, id: HostId, is_frozen: bool) {
        self.hosts[id].is_frozen = is_frozen;
    }

    pub fn is_frozen(&self, id: HostId) -> bool {
        self.hosts[id].is_frozen
    }

    /// Changes the rate error of a host's clocks, in parts per million.
    pub fn drift(&mut self, id: HostId, ppm: i64) {
        let host = &mut self.hosts[id];
        let reading = host.clock.read(self.now);
        let due = (host.timer_due != NEVER).then(|| host.clock.read(host.timer_due.max(self.now)));
        host.clock = Clock { set_at: self.now, reading, rate: (MILLION as i64 + ppm) as u64 };
        host.timer_due = due.map_or(NEVER, |due| host.clock.true_time_of(due));
    }

    /// Sets the offset of a host's time of day (ns). Timers do not change.
    pub fn set_clock(&mut self, id: HostId, offset: i64) {
        self.hosts[id].time_of_day_offset = offset;
    }

    /// Registers a waker to call at the host's next run.
    pub fn wake(&mut self, id: HostId, waker: Waker) {
        self.hosts[id].wakers.push(waker);
    }

    /// The time at which the next host has work.
    pub fn next_event(&self) -> u64 {
        let due = |host: &Host| match (host.runtime.is_some() && !host.is_frozen, host.wakers.is_empty()) {
            (false, _) => NEVER,
            (true, false) => self.now,
            (true, true) => host.timer_due.max(self.now),
        };
        self.hosts.iter().map(due).min().unwrap_or(NEVER)
    }

    /// Advances the time to `now`. The time never goes back.
    pub fn advance(&mut self, now: u64) {
        self.now = self.now.max(now);
    }

    /// Runs every host that has work now.
    pub fn run_due(&mut self) {
        for id in 0..self.hosts.len() {
            let host = &self.hosts[id];
            if host.runtime.is_some() && !host.is_frozen && (host.timer_due <= self.now || !host.wakers.is_empty()) {
                self.run(id);
            }
        }
    }

    fn set_clocks(&self, id: HostId) {
        let host = &self.hosts[id];
        let monotonic = host.clock.read(self.now);
        let real = (monotonic - BOOT + EPOCH).saturating_add_signed(host.time_of_day_offset);
        interpose::set_clocks(Clocks { monotonic, real });
    }

    /// Runs a host until it has no more work at the current time.
    fn run(&mut self, id: HostId) {
        self.set_clocks(id);
        let host = &mut self.hosts[id];
        let Some(runtime) = &host.runtime else { return };
        let mut wakers = std::mem::take(&mut host.wakers);
        let mut is_entered = false;
        runtime.block_on(poll_fn(|context| {
            if !std::mem::replace(&mut is_entered, true) {
                wakers.drain(..).for_each(Waker::wake);
                interpose::wake_when_idle(context.waker().clone());
                return Poll::Pending;
            }
            match interpose::idle() {
                Some(_) => Poll::Ready(()),
                None => Poll::Pending,
            }
        }));
        host.timer_due = match interpose::idle() {
            Some(Idle::For(ms)) => host.clock.true_time_of(host.clock.read(self.now) + ms * MS),
            _ => NEVER,
        };
    }
}

impl Drop for Kernel {
    fn drop(&mut self) {
        for id in 0..self.hosts.len() {
            self.kill(id);
        }
        interpose::detach_thread();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn setting_a_clock_changes_the_time_of_day_and_no_timer() {
        let (sender, receiver) = mpsc::channel();
        let mut kernel = Kernel::new(1, 1);
        let reads_twice = async move {
            for _ in 0..2 {
                sender.send(SystemTime::now()).expect("the test holds the receiver");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        kernel.start(0, Box::pin(reads_twice));
        kernel.run_due();
        kernel.set_clock(0, -3_600 * SECOND as i64);
        while kernel.next_event() < 2 * SECOND {
            kernel.advance(kernel.next_event());
            kernel.run_due();
        }
        let readings: Vec<SystemTime> = receiver.try_iter().collect();
        let back = readings[0].duration_since(readings[1]).expect("the second reading is earlier");
        assert!((3_598_900..=3_599_000).contains(&back.as_millis()), "{back:?}");
    }
}
