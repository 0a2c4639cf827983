//! Benchmarks of the managers alone: memory when idle, and accepted writes.

use std::time::Duration;

use tokio::time::Instant;

use super::write_load::WriteLoad;
use super::{Baseline, Bound, Figure, baselines, median};
use crate::Error;
use crate::cli::supervisor::SupervisedCluster;

pub(super) const CLIENTS: usize = 64;
const WARM_UP_TIME: Duration = Duration::from_secs(2);
/// Time after the start until a manager is considered idle.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Measures the memory of the largest idle manager.
pub(super) async fn idle(supervised: &SupervisedCluster) -> Result<Figure, Error> {
    tokio::time::sleep(SETTLE_TIME).await;
    let (largest, samples) = largest_rss_mib(supervised).await;
    let what = "idle manager, resident (largest of three)".into();
    Ok(Figure::absolute("idle", what, largest, "MiB", Bound::AtMost(40.0)).with_samples(samples))
}

/// Returns the largest resident size of the managers, and the size of each.
pub(super) async fn largest_rss_mib(supervised: &SupervisedCluster) -> (f64, Vec<f64>) {
    let members = supervised.cluster.status().await;
    let managers = members.iter().filter(|member| member.name.starts_with('m'));
    let samples: Vec<f64> = managers.filter_map(|manager| rss_mib(manager.pid?)).collect();
    (samples.iter().copied().fold(f64::NAN, f64::max), samples)
}

fn rss_mib(pid: i32) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kib: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib / 1024.0)
}

/// Measures the accepted writes of 64 clients that are spread over the managers.
pub(super) async fn writes(supervised: &SupervisedCluster, how_long: Duration) -> Result<Figure, Error> {
    let layout = supervised.cluster.layout();
    let sync_per_s = baselines::syncs_per_second(&layout.dir)?;
    let write_load = WriteLoad::start(supervised, CLIENTS, "bench").await?;
    tokio::time::sleep(WARM_UP_TIME).await;
    let observer = supervised.cluster.client()?;
    let term = observer.status().await?.term;
    let mut samples = Vec::new();
    for _ in 0..how_long.as_secs().max(1) {
        let (before, since) = (write_load.counters.accepted(), Instant::now());
        tokio::time::sleep(Duration::from_secs(1)).await;
        let count = write_load.counters.accepted() - before;
        samples.push(count as f64 / since.elapsed().as_secs_f64());
    }
    let term_after = observer.status().await?.term;
    let stopped = write_load.stop(&observer).await;
    if term_after != term {
        return Err(Error::failed(format!(
            "unexpected election under load: the term changed from {term} to {term_after}"
        )));
    }
    let failed = stopped?;
    if failed > 0 {
        return Err(Error::failed(format!("{failed} writes failed although no fault was injected")));
    }
    let rate = median(&samples);
    let what = format!("accepted control writes, {CLIENTS} clients, {} managers", layout.managers);
    let mut figure = Figure::absolute("writes", what, rate, "/s", Bound::AtLeast(3_000.0)).with_samples(samples);
    figure.ratio = Some(rate / sync_per_s);
    figure.baseline = Some(Baseline { what: "sequential 512 B writes with fsync".into(), value: sync_per_s });
    Ok(figure)
}
