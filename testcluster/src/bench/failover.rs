//! Benchmarks of a change of leader: the time without an accepted write when it is killed, frozen, or replaced on request.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::etcd::Etcd;
use super::leader_change::{Change, SETTLE_TIME, WRITERS, WRITES_PER_S};
use super::plot::Chart;
use super::{Baseline, Bound, Figure, median, ms};
use crate::cli::supervisor::SupervisedCluster;
use crate::patience::Patience;
use crate::{Client, Error, Recorder};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Followers adapt their timeout to a leader after 10 s.
const ADAPTATION_TIME: Duration = Duration::from_secs(11);

/// Freezes the leader `repeat` times. Kills and transfers take less time, and happen more often.
pub(super) async fn run(supervised: &SupervisedCluster, client: &Client, repeat: usize) -> Result<Vec<Figure>, Error> {
    let mut figures = Vec::new();
    for (change, name, count, limit_ms) in [
        (Change::Transfer, "leadership transferred", 2 * repeat, 10.0),
        (Change::Kill, "leader killed", 6 * repeat, 30.0),
        (Change::Freeze, "leader frozen", repeat, 500.0),
    ] {
        let recorder = Recorder::start(client, WRITERS, WRITES_PER_S);
        let mut gaps = Vec::new();
        for _ in 0..count {
            gaps.push(ms(change_leader(supervised, client, &recorder, change).await?));
        }
        super::finish(recorder).await?;
        gaps.sort_by(f64::total_cmp);
        let of_etcd = Etcd::measure(supervised.cluster.layout(), async |etcd| {
            let mut gaps = Vec::new();
            for _ in 0..repeat {
                gaps.push(ms(etcd.change_leader(change).await?));
            }
            Ok(Baseline { what: format!("etcd, median of {repeat}"), value: median(&gaps) })
        });
        let baseline = of_etcd.await?;
        let points = gaps.iter().zip(1..).map(|(gap, rank)| (*gap, f64::from(rank) * 100.0 / count as f64)).collect();
        let figure = |what, value, bound| {
            Figure::absolute("failover", format!("{name}: write gap, {what} of {count}"), value, "ms", bound)
        };
        let typical = figure("median", median(&gaps), Bound::AtMost(limit_ms)).with_baseline(baseline);
        figures.push(typical.with_curve(Chart::Failover, name, points));
        let bound = if change == Change::Kill { Bound::AtMost(80.0) } else { Bound::None };
        figures.push(figure("longest", gaps[count - 1], bound).with_samples(gaps));
    }
    Ok(figures)
}

/// Returns the longest time without an accepted write, once all managers take part again.
async fn change_leader(
    supervised: &SupervisedCluster,
    client: &Client,
    recorder: &Recorder,
    change: Change,
) -> Result<Duration, Error> {
    sleep(if change == Change::Freeze { ADAPTATION_TIME } else { SETTLE_TIME }).await;
    let (cluster, leader, began) = (&supervised.cluster, client.status().await?.leader, Instant::now());
    match change {
        Change::Kill => cluster.kill(&leader, false).await?,
        Change::Freeze => cluster.freeze(&leader).await?,
        Change::Transfer => drop(client.transfer_leader("").await?),
    }
    // A signal takes effect a moment later, so the first write may still be the old leader's.
    for _ in 0..2 {
        recorder.first_write_after(Instant::now(), TIMEOUT).await?;
    }
    let gap = recorder.longest_gap(began);
    match change {
        Change::Kill => cluster.start(&leader).await?,
        Change::Freeze => cluster.thaw(&leader).await?,
        Change::Transfer => {}
    }
    wait_for_managers(client, TIMEOUT).await?;
    Ok(gap)
}

/// Waits until the leader reaches all managers.
pub(super) async fn wait_for_managers(client: &Client, timeout: Duration) -> Result<(), Error> {
    let patience = Patience::new(timeout, SETTLE_TIME / 10);
    while let Some(absent) = client.peers().await?.into_iter().find(|peer| !peer.reachable) {
        patience.pause(format!("{} has not returned within {} s", absent.name, timeout.as_secs())).await?;
    }
    Ok(())
}
