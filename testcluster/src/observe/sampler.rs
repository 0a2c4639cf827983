//! Records the roles, sessions and leases of all members during a drill, from their own metrics. Those pass no link that a drill cuts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_system::task_set::TaskSet;
use tokio::time::{Instant, sleep, timeout};

use super::metrics::Page;
use super::recorder::Recorder;
use super::timeline::{Timeline, TimelineEntry};
use super::witness::{TaskRun, Witness};
use crate::Error;
use crate::cli::control::ControlClient;
use crate::cluster::layout::{Layout, Member};

pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for which the healthy cluster is sampled before and after the drill.
const MARGIN: Duration = Duration::from_millis(500);

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Leader {
        term: u64,
    },
    Follower,
    WithoutLeader,
    Connected,
    WithoutSession,
    /// Its process does not exist.
    Down,
    /// Its process does not answer.
    Stalled,
}

#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub at: Instant,
    pub phase: Phase,
    /// The remaining time of a worker's lease.
    pub lease_s: f64,
}

#[derive(Debug, Clone, Default)]
pub struct Samples {
    /// By the members' names.
    pub members: BTreeMap<String, Vec<Sample>>,
    /// The cut links after each change, as in `m1 -> m2`.
    pub cuts: Vec<(Instant, Vec<String>)>,
}

/// One repetition of a drill, as it is drawn.
#[derive(Debug)]
pub struct Trace {
    pub began: Instant,
    pub ended: Instant,
    /// The time from which the timeline counts, also in Unix ms.
    pub zero: (Instant, u64),
    pub timeline: Vec<TimelineEntry>,
    pub samples: Samples,
    /// The acknowledgements of writes, in order.
    pub writes: Vec<Instant>,
    pub task_runs: Vec<TaskRun>,
}

#[derive(Debug)]
pub struct Sampler {
    began: Instant,
    samples: Arc<Mutex<Samples>>,
    tasks: TaskSet,
}

impl Sampler {
    pub async fn start(layout: &Layout) -> Result<Self, Error> {
        let sampler = Self { began: Instant::now(), samples: Arc::default(), tasks: TaskSet::new("sampler") };
        for member in layout.members() {
            sampler.tasks.spawn("member", sample_member(member, layout.http(member), sampler.samples.clone()));
        }
        sampler.tasks.spawn("links", sample_links(ControlClient::open(&layout.dir).await?, sampler.samples.clone()));
        sleep(MARGIN).await;
        Ok(sampler)
    }

    pub async fn finish(self, timeline: &Timeline, recorder: Option<&Recorder>, witness: Option<&Witness>) -> Trace {
        sleep(MARGIN).await;
        let ended = Instant::now();
        self.tasks.stop(SAMPLE_TIMEOUT).await;
        let mut writes = recorder.map(Recorder::acknowledged_at).unwrap_or_default();
        writes.retain(|at| (self.began..=ended).contains(at));
        writes.sort();
        let samples = self.samples.lock().expect("no panic holds it").clone();
        Trace {
            began: self.began,
            ended,
            zero: (timeline.started_at(), timeline.start_unix_ms()),
            timeline: timeline.entries(),
            samples,
            writes,
            task_runs: witness.map(Witness::task_runs).unwrap_or_default(),
        }
    }
}

fn phase_of(member: Member, page: &Page) -> Phase {
    let is_set = |name| page.sum(name) > 0.0;
    match member {
        Member::Manager(_) if is_set("goat_raft_is_leader") => {
            Phase::Leader { term: page.sum("goat_raft_term") as u64 }
        }
        Member::Manager(_) if is_set("goat_raft_has_leader") => Phase::Follower,
        Member::Manager(_) => Phase::WithoutLeader,
        Member::Worker(_) if is_set("goat_worker_session_up") => Phase::Connected,
        Member::Worker(_) => Phase::WithoutSession,
    }
}

async fn sample_member(member: Member, address: SocketAddr, samples: Arc<Mutex<Samples>>) {
    loop {
        let at = Instant::now();
        let (phase, lease_s) = match timeout(SAMPLE_TIMEOUT, Page::read(address)).await {
            Ok(Ok(page)) => (phase_of(member, &page), page.sum("goat_worker_lease_remaining_seconds")),
            Ok(Err(_)) => (Phase::Down, 0.0),
            Err(_) => (Phase::Stalled, 0.0),
        };
        samples.lock().expect("no panic holds it").members.entry(member.name()).or_default().push(Sample {
            at,
            phase,
            lease_s,
        });
        tokio::time::sleep_until(at + SAMPLE_INTERVAL).await;
    }
}

async fn sample_links(control: ControlClient, samples: Arc<Mutex<Samples>>) {
    let mut before = Vec::new();
    loop {
        if let Ok(status) = control.status().await {
            let cuts: Vec<String> =
                status.links.iter().filter_map(|link| link.strip_suffix(": cut")).map(str::to_owned).collect();
            if cuts != before {
                samples.lock().expect("no panic holds it").cuts.push((Instant::now(), cuts.clone()));
                before = cuts;
            }
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}
