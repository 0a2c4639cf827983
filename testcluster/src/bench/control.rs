//! Benchmarks of the managers alone: memory when idle, accepted writes, and their latency.

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::plot::Chart;
use super::write_load::{Call, WriteLoad};
use super::{Baseline, Bound, Figure, baselines, etcd};
use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::cluster::programs;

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

/// Returns the calls in each second of clients that are spread over the managers.
async fn rates(
    supervised: &SupervisedCluster,
    clients: usize,
    call: Call,
    how_long: Duration,
) -> Result<Vec<f64>, Error> {
    let prefix = format!("bench-{clients}-{}", call as u8);
    let write_load = WriteLoad::start_paced(supervised, clients, &prefix, call, Duration::ZERO).await?;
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
    match stopped? {
        0 => Ok(samples),
        failed => Err(Error::failed(format!("{failed} calls failed although no fault was injected"))),
    }
}

/// Measures the accepted writes, and the rate that the calls alone would allow.
pub(super) async fn writes(
    supervised: &SupervisedCluster,
    clients: usize,
    how_long: Duration,
) -> Result<[Figure; 2], Error> {
    let layout = supervised.cluster.layout();
    let reads = rates(supervised, clients, Call::StaleRead, how_long).await?;
    let writes = rates(supervised, clients, Call::Update, how_long).await?;
    let baseline = if programs::is_there("etcd") {
        Some(Baseline {
            what: "etcd's writes".into(),
            value: etcd::writes_per_second(layout, clients, how_long).await?,
        })
    } else {
        eprintln!("writes: no baseline; install etcd-server");
        None
    };
    let figure = |(what, samples, bound): (&str, Vec<f64>, Bound)| {
        let what = format!("{what}, {clients} clients, {} managers", layout.managers);
        let rate = samples.iter().sum::<f64>() / samples.len() as f64;
        match baseline.clone() {
            Some(baseline) => Figure::compared("writes", what, (rate, "/s"), baseline, bound),
            None => Figure::absolute("writes", what, rate, "/s", Bound::None),
        }
        .with_samples(samples)
    };
    Ok([("accepted control writes", writes, Bound::AtLeast(2.0)), ("stale reads", reads, Bound::None)].map(figure))
}

/// Returns the latencies of `rate` calls per second.
async fn latencies_us(
    supervised: &SupervisedCluster,
    call: Call,
    rate: u32,
    how_long: Duration,
) -> Result<Histogram<u64>, Error> {
    let (prefix, interval) = (format!("rate-{rate}-{}", call as u8), Duration::from_secs(CLIENTS as u64) / rate);
    let load = WriteLoad::start_paced(supervised, CLIENTS, &prefix, call, interval).await?;
    tokio::time::sleep(WARM_UP_TIME).await;
    load.counters.take_latencies_us();
    tokio::time::sleep(how_long).await;
    let latencies_us = load.counters.take_latencies_us();
    load.stop(&supervised.cluster.client()?).await?;
    Ok(latencies_us)
}

/// Measures the latency of writes at several rates.
pub(super) async fn latency(supervised: &SupervisedCluster, how_long: Duration) -> Result<Vec<Figure>, Error> {
    const RATES: [u32; 5] = [100, 300, 1_000, 2_000, 4_000];
    const REPORTED: usize = 2;
    let baseline = Baseline { what: "one fsync".into(), value: 1e3 / baselines::syncs_per_second(&supervised.dir())? };
    let mut measured = Vec::new();
    for rate in RATES {
        measured.push(latencies_us(supervised, Call::Update, rate, how_long).await?);
    }
    let reads_us = latencies_us(supervised, Call::StaleRead, RATES[REPORTED], how_long).await?;
    let what = format!("latency of a stale read at {} /s, p99", RATES[REPORTED]);
    let read_ms = reads_us.value_at_quantile(0.99) as f64 / 1e3;
    let reads = Figure::compared("latency", what, (read_ms, "ms"), baseline.clone(), Bound::None);
    let figure = |(name, quantile, bound)| {
        let points: Vec<_> = measured
            .iter()
            .map(|us| (us.len() as f64 / how_long.as_secs_f64(), us.value_at_quantile(quantile) as f64 / 1e3))
            .collect();
        let what = format!("latency of a write at {} /s, {name}", RATES[REPORTED]);
        Figure::compared("latency", what, (points[REPORTED].1, "ms"), baseline.clone(), bound).with_curve(
            Chart::LatencyByRate,
            name,
            points,
        )
    };
    Ok(vec![figure(("median", 0.5, Bound::None)), figure(("p99", 0.99, Bound::AtMost(3.0))), reads])
}
