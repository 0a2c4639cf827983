//! Benchmarks of a large cluster: the cost of many tasks and a long log for its managers, under writes.
//!
//! The tasks are pending: real tasks that the managers store, plan, explain and replicate, but that fit on no worker
//! because they require a label that no worker has. The log consists of real writes through the control API, with
//! snapshots at the default settings.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::control::{CLIENTS, resident_mib};
use super::write_load::WriteLoad;
use super::{Baseline, Bound, Figure, ms};
use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::client::{Client, Control, is_transient};
use crate::cluster::{launch, layout};
use crate::observe::recorder::Recorder;
use crate::patience::Patience;

const PART: &str = "scale";
const PER_SERVICE: u32 = 1_000;
/// Write rate of the recorder that runs during the operations.
const WRITES_PER_S: f64 = 200.0;
const WRITERS: usize = 10;
const MAX_GAP_MS: f64 = 200.0;
const MAX_START_S: f64 = 5.0;
const ROUNDS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const QUIET_TIME: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(1_800);
/// Observation time for write gaps on an idle cluster and after short operations.
const OBSERVATION_TIME: Duration = Duration::from_secs(10);

/// Size of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    /// Hollow workers. Without any, the tasks stay pending.
    pub workers: u32,
    pub tasks: u32,
    pub entries: u64,
}

/// Runs all measurements on one growing cluster.
pub(super) async fn run(supervised: &SupervisedCluster, client: &Client, scale: Scale) -> Result<Vec<Figure>, Error> {
    let mut figures = vec![fill(client, scale.tasks).await?];
    figures.push(memory(supervised, format!("manager, resident, with {} tasks (largest)", scale.tasks)).await);
    let recorder = Recorder::start(client, WRITERS, WRITES_PER_S);
    let gaps = gaps(supervised, client, &recorder, scale).await;
    super::finish(recorder).await?;
    figures.extend(gaps?);
    figures.extend(grow(supervised, client, scale.entries).await?);
    figures.push(memory(supervised, format!("the same after {} log entries", scale.entries)).await);
    figures.extend(restarts(supervised, client, scale).await?);
    Ok(figures)
}

/// Creates the tasks and waits until all exist and the log has stopped growing, which means that all pending reasons
/// are recorded.
async fn fill(client: &Client, tasks: u32) -> Result<Figure, Error> {
    let started = Instant::now();
    let services = tasks.div_ceil(PER_SERVICE);
    for number in 0..services {
        let spec = v1::ServiceSpec {
            name: format!("scale-{number}"),
            image: "none:1".into(),
            replicas: PER_SERVICE.min(tasks - number * PER_SERVICE),
            constraints: vec![v1::Constraint::equality("scale", true, "nowhere")],
            ..Default::default()
        };
        client.create_service(spec).await?;
    }
    let mut last = (0, Instant::now());
    let patience = Patience::until(started + TIMEOUT, POLL_INTERVAL * 10);
    loop {
        let status = client.status().await?;
        let index = status.read.map_or(0, |read| read.index);
        if index != last.0 {
            last = (index, Instant::now());
        }
        let pending = status.tasks.get("pending").copied().unwrap_or(0);
        if pending >= tasks && last.1.elapsed() >= QUIET_TIME {
            break;
        }
        patience.pause(format!("only {pending} of {tasks} tasks exist after {} s", TIMEOUT.as_secs())).await?;
    }
    let per_s = f64::from(tasks) / (last.1 - started).as_secs_f64();
    let what = format!("{tasks} tasks of {services} services created, evaluated, and explained");
    Ok(Figure::absolute(PART, what, per_s, "/s", Bound::None))
}

async fn memory(supervised: &SupervisedCluster, what: String) -> Figure {
    Figure::largest(PART, what, resident_mib(supervised).await, "MiB", Bound::None)
}

/// Measures the write gaps that are caused by operations on a cluster with many tasks.
async fn gaps(
    supervised: &SupervisedCluster,
    client: &Client,
    recorder: &Recorder,
    scale: Scale,
) -> Result<Vec<Figure>, Error> {
    let idle_since = Instant::now();
    tokio::time::sleep(OBSERVATION_TIME).await;
    let baseline = Baseline { what: "idle cluster".into(), value: ms(recorder.longest_gap(idle_since)) };
    let figure =
        |what, samples, bound| Figure::largest(PART, what, samples, "ms", bound).with_baseline(Some(baseline.clone()));
    let mut saves = Vec::new();
    for round in 0..ROUNDS {
        let since = Instant::now();
        save(supervised, round).await?;
        saves.push(ms(recorder.longest_gap(since)));
        eprintln!("snapshot saved in {:.2} s, longest write gap {:.0} ms", since.elapsed().as_secs_f64(), saves[round]);
    }
    let mut transfers = Vec::new();
    for to in ["m2", "m3", "m1"] {
        let since = Instant::now();
        client.transfer_leader(to).await?;
        tokio::time::sleep(OBSERVATION_TIME / 2).await;
        transfers.push(ms(recorder.longest_gap(since)));
    }
    let lists = gaps_during_lists(client, recorder, scale.tasks).await?;
    Ok(vec![
        figure(format!("snapshot save of {} tasks: longest write gap", scale.tasks), saves, Bound::AtMost(MAX_GAP_MS)),
        figure("planned change of leader: longest write gap".into(), transfers, Bound::None),
        figure(format!("all {} tasks listed: longest write gap", scale.tasks), lists, Bound::None),
    ])
}

/// Lists all tasks several times and returns the longest write gap during each list.
async fn gaps_during_lists(client: &Client, recorder: &Recorder, tasks: u32) -> Result<Vec<f64>, Error> {
    let mut gaps = Vec::new();
    for _ in 0..ROUNDS {
        let since = Instant::now();
        let listed = client.tasks(true).await?.len();
        if listed < tasks as usize {
            return Err(Error::failed(format!("only {listed} of {tasks} tasks were listed")));
        }
        gaps.push(ms(recorder.longest_gap(since)));
    }
    Ok(gaps)
}

/// Saves a snapshot with goatctl, as a user does.
async fn save(supervised: &SupervisedCluster, round: usize) -> Result<(), Error> {
    let layout = supervised.cluster.layout();
    let file = layout.dir.join(format!("scale-{round}.goat"));
    let saved = launch::goatctl(layout, &["operator", "snapshot", "save", &file.display().to_string()]).await;
    let _ = std::fs::remove_file(&file);
    saved.map(drop)
}

/// Writes until the log index reaches `entries`, across many Raft snapshots.
async fn grow(supervised: &SupervisedCluster, client: &Client, entries: u64) -> Result<Vec<Figure>, Error> {
    let index = async || client.status().await.map(|status| status.read.map_or(0, |read| read.index));
    let (first, started) = (index().await?, Instant::now());
    if first >= entries {
        return Ok(Vec::new());
    }
    let write_load = WriteLoad::start(supervised, CLIENTS, "scale-flood").await?;
    tokio::time::sleep(QUIET_TIME).await;
    let _ = write_load.counters.take_gap();
    let mut gaps = Vec::new();
    let mut reached = first;
    while reached < entries {
        tokio::time::sleep(Duration::from_secs(5)).await;
        gaps.push(ms(write_load.counters.take_gap()));
        reached = index().await?;
        eprintln!(
            "{reached} of {entries} log entries; longest write gap in the last 5 s {:.0} ms",
            gaps[gaps.len() - 1]
        );
        if started.elapsed() > TIMEOUT {
            return Err(Error::failed(format!("{reached} log entries after {} s", TIMEOUT.as_secs())));
        }
    }
    let per_s = (reached - first) as f64 / started.elapsed().as_secs_f64();
    let failed = write_load.stop(client).await? as f64;
    let what = format!("{CLIENTS} clients, Raft's own snapshots in between: longest write gap");
    Ok(vec![
        Figure::absolute(PART, "of these writes failed".into(), failed, "", Bound::AtMost(0.0)),
        Figure::absolute(PART, format!("log entries written by {CLIENTS} clients"), per_s, "/s", Bound::None),
        Figure::largest(PART, what, gaps, "ms", Bound::AtMost(MAX_GAP_MS)),
    ])
}

/// Measures the time from the start of a manager's process until it answers a linearizable read.
async fn restarts(supervised: &SupervisedCluster, client: &Client, scale: Scale) -> Result<Vec<Figure>, Error> {
    let (mut after_stop, mut after_kill) = (Vec::new(), Vec::new());
    for name in ["m2", "m3", "m1"] {
        supervised.cluster.stop(name).await?;
        after_stop.push(start(supervised, name).await?);
        supervised.cluster.kill(name, false).await?;
        // The remaining managers have to elect a leader first; that time is not measured.
        client.status().await?;
        after_kill.push(start(supervised, name).await?);
    }
    let figure = |how: &str, samples: Vec<f64>| {
        let what =
            format!("manager started after {how}, {} tasks, {} log entries: to ready", scale.tasks, scale.entries);
        Figure::largest(PART, what, samples, "s", Bound::AtMost(MAX_START_S))
    };
    Ok(vec![figure("SIGTERM", after_stop), figure("SIGKILL", after_kill)])
}

async fn start(supervised: &SupervisedCluster, name: &str) -> Result<f64, Error> {
    let at = layout::manager_index(name)?;
    let client = supervised.cluster.client()?;
    let started = Instant::now();
    supervised.cluster.start(name).await?;
    loop {
        match client.once(at, v1::GetStatusRequest::default(), Control::get_status).await {
            Ok(_) => break,
            Err(status) if is_transient(&status) && started.elapsed() < TIMEOUT => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            Err(status) => return Err(Error::failed(format!("{name} did not become ready: {}", status.message()))),
        }
    }
    let took = started.elapsed().as_secs_f64();
    let log = std::fs::read_to_string(supervised.cluster.layout().log_path(name)).unwrap_or_default();
    let read = log.lines().rfind(|line| line.contains("read the data directory")).unwrap_or_default();
    eprintln!("{name} ready after {took:.2} s: {read}");
    Ok(took)
}
