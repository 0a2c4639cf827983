//! Benchmarks of the managers alone: memory and processor time when idle, accepted writes, and their latency.

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::etcd::Etcd;
use super::plot::Chart;
use super::write_load::{Call, WriteLoad};
use super::{Baseline, Bound, Figure};
use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::cluster::process::memory_kib;

pub(super) const CLIENTS: usize = 64;
/// Time after the start until a manager is considered idle.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The kernel counts processor time in steps of 10 ms.
const IDLE_TIME: Duration = Duration::from_secs(20);

/// Measures the memory of the largest idle manager, and the processor time of the leader.
pub(super) async fn idle(supervised: &SupervisedCluster) -> Result<Vec<Figure>, Error> {
    let leader = supervised.cluster.client()?.status().await?.leader;
    let pid = supervised.cluster.pid(&leader).await;
    let pid = pid.ok_or_else(|| Error::failed(format!("the leader {leader} does not run")))?;
    tokio::time::sleep(SETTLE_TIME).await;
    let samples = resident_mib(supervised).await;
    let before = cpu_seconds(pid)?;
    let since = Instant::now();
    tokio::time::sleep(IDLE_TIME).await;
    let percent = 100.0 * (cpu_seconds(pid)? - before) / since.elapsed().as_secs_f64();
    let memory = "idle manager, resident (largest of three)".into();
    let processor = format!("idle leader with {} workers, processor", supervised.cluster.layout().workers);
    Ok(vec![
        Figure::largest("idle", memory, samples, "MiB", Bound::AtMost(40.0)),
        Figure::absolute("idle", processor, percent, "% of a core", Bound::AtMost(1.0)),
    ])
}

/// Returns the resident size of each manager.
pub(super) async fn resident_mib(supervised: &SupervisedCluster) -> Vec<f64> {
    let members = supervised.cluster.status().await;
    let managers = members.iter().filter(|member| member.name.starts_with('m'));
    managers.filter_map(|manager| Some(memory_kib(manager.pid?, "VmRSS:")? as f64 / 1024.0)).collect()
}

pub(super) fn cpu_seconds(pid: i32) -> Result<f64, Error> {
    let stat = procfs::process::Process::new(pid).and_then(|process| process.stat());
    let stat =
        stat.map_err(|error| Error::failed(format!("cannot read the processor time of process {pid}: {error}")))?;
    Ok((stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64)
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
    let observer = supervised.cluster.client()?;
    let term = observer.status().await?.term;
    let samples = write_load.rates(how_long).await;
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
    let mean = |samples: &[f64]| samples.iter().sum::<f64>() / samples.len() as f64;
    let of_etcd = Etcd::measure(layout, async |etcd| {
        etcd.under_load(clients, Duration::ZERO, async |load| load.rates(how_long).await).await
    });
    let baseline = of_etcd.await?.map(|rates| Baseline { what: "etcd's writes".into(), value: mean(&rates) });
    let figure = |(what, samples, bound): (&str, Vec<f64>, Bound)| {
        let what = format!("{what}, {clients} clients, {} managers", layout.managers);
        Figure::compared_if("writes", what, (mean(&samples), "/s"), baseline.clone(), bound).with_samples(samples)
    };
    Ok([("accepted control writes", writes, Bound::AtLeast(1.5)), ("stale reads", reads, Bound::None)].map(figure))
}

/// Returns the latencies of `rate` calls per second.
async fn latencies_us(
    supervised: &SupervisedCluster,
    call: Call,
    rate: u32,
    how_long: Duration,
) -> Result<Histogram<u64>, Error> {
    let prefix = format!("rate-{rate}-{}", call as u8);
    let load = WriteLoad::start_paced(supervised, CLIENTS, &prefix, call, interval_for(rate)).await?;
    let latencies_us = load.latencies_us(how_long).await;
    load.stop(&supervised.cluster.client()?).await?;
    Ok(latencies_us)
}

/// The interval of each client at which all make `rate` calls per second.
fn interval_for(rate: u32) -> Duration {
    Duration::from_secs(CLIENTS as u64) / rate
}

/// Measures the latency of writes at several rates.
pub(super) async fn latency(supervised: &SupervisedCluster, how_long: Duration) -> Result<Vec<Figure>, Error> {
    const RATES: [u32; 5] = [100, 300, 1_000, 2_000, 4_000];
    const REPORTED: usize = 2;
    let quantile_ms = |us: &Histogram<u64>, quantile| us.value_at_quantile(quantile) as f64 / 1e3;
    let mut measured = Vec::new();
    for rate in RATES {
        measured.push(latencies_us(supervised, Call::Update, rate, how_long).await?);
    }
    let reads_us = latencies_us(supervised, Call::StaleRead, RATES[REPORTED], how_long).await?;
    let what = format!("latency of a stale read at {} /s, p99", RATES[REPORTED]);
    let reads = Figure::absolute("latency", what, quantile_ms(&reads_us, 0.99), "ms", Bound::None);
    let of_etcd = Etcd::measure(supervised.cluster.layout(), async |etcd| {
        etcd.under_load(CLIENTS, interval_for(RATES[REPORTED]), async |load| load.latencies_us(how_long).await).await
    });
    let etcd_us = of_etcd.await?;
    let figure = |name, quantile| {
        let point = |us: &Histogram<u64>| (us.len() as f64 / how_long.as_secs_f64(), quantile_ms(us, quantile));
        let points: Vec<_> = measured.iter().map(point).collect();
        let what = format!("latency of a write at {} /s, {name}", RATES[REPORTED]);
        let baseline = etcd_us.as_ref().map(|us| Baseline { what: "etcd".into(), value: quantile_ms(us, quantile) });
        let figure = Figure::compared_if("latency", what, (points[REPORTED].1, "ms"), baseline, Bound::AtMost(1.0));
        figure.with_curve(Chart::LatencyByRate, name, points)
    };
    Ok(vec![figure("median", 0.5), figure("p99", 0.99), reads])
}
