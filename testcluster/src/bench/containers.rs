//! Measures how fast containers start, compared with Docker itself.

use std::collections::BTreeSet;
use std::time::Duration;

use bollard::query_parameters as query;
use goat_proto::v1;
use tokio::time::Instant;

use super::{Baseline, Bound, Figure, baselines, median};
use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::client::{Client, Control};
use crate::cluster::echo;
use crate::cluster::layout::RuntimeKind;
use crate::cluster::runtime::docker;
use crate::patience::Patience;

const REPLICAS: u32 = 60;
const PAIRS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(120);
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Makes the first manager the leader, so that reads can be sent directly to the leader.
pub(super) async fn make_first_manager_leader(client: &Client) -> Result<(), Error> {
    let peers = client.peers().await?;
    match peers.iter().find(|peer| peer.role == "leader") {
        Some(leader) if leader.name == "m1" => Ok(()),
        _ => client.transfer_leader("m1").await.map(drop),
    }
}

fn spec(name: &str, replicas: u32) -> v1::ServiceSpec {
    echo::spec(name, RuntimeKind::Docker, replicas, std::path::Path::new("/echo"))
}

/// Returns the seconds from the creation of a service until its tasks run. The service is removed.
async fn time_to_running(client: &Client, name: &str, replicas: u32) -> Result<f64, Error> {
    let started = Instant::now();
    client.create_service(spec(name, replicas)).await?;
    wait_until_running(client, name, replicas).await?;
    let seconds = started.elapsed().as_secs_f64();
    remove_service(client, name).await?;
    Ok(seconds)
}

/// Creates services one after the other and measures the time from the request to the running task, alternating with
/// `docker run -d`.
pub(super) async fn create(client: &Client, repeat: usize) -> Result<Figure, Error> {
    let (mut samples, mut baseline_samples) = (Vec::new(), Vec::new());
    for number in 0..repeat {
        baseline_samples.push(baselines::docker_run().await?);
        samples.push(time_to_running(client, &format!("bench-create-{number}"), 1).await?);
    }
    let baseline = Baseline { what: "docker run -d".into(), value: median(&baseline_samples) };
    let what = format!("service create to running (median of {repeat})");
    Ok(Figure::compared("create", what, (median(&samples), "s"), baseline, Bound::AtMost(1.05)).with_samples(samples))
}

/// Measures the start of 60 replicas, compared with the same number of containers created through Docker's API with the
/// same concurrency.
pub(super) async fn many(supervised: &SupervisedCluster, client: &Client) -> Result<Figure, Error> {
    let concurrency = usize::from(supervised.cluster.layout().workers) * starts_per_worker();
    let mut pairs = Vec::new();
    // In pairs, since the daemon's speed changes over time.
    for number in 0..PAIRS {
        let alone = baselines::containers_per_second(REPLICAS as usize, concurrency).await?;
        let seconds = time_to_running(client, &format!("bench-many-{number}"), REPLICAS).await?;
        pairs.push((f64::from(REPLICAS) / seconds, alone));
    }
    let ratio = |(rate, alone): &(f64, f64)| rate / alone;
    pairs.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
    let (rate, alone) = pairs[PAIRS / 2];
    let baseline = Baseline { what: format!("Docker's API, {concurrency} at a time"), value: alone };
    let workers = supervised.cluster.layout().workers;
    let what = format!("{REPLICAS} replicas on {workers} workers (median of {PAIRS} pairs)");
    Ok(Figure::compared("many", what, (rate, "/s"), baseline, Bound::AtLeast(0.98))
        .with_samples(pairs.iter().map(ratio).collect()))
}

/// Returns the default of `max_concurrent_starts`.
fn starts_per_worker() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get());
    (2 * cpus).max(4)
}

/// Measures the time from killing a service's container until its replacement is running.
pub(super) async fn restart(client: &Client, repeat: usize) -> Result<Vec<Figure>, Error> {
    let daemon = docker()?;
    let (mut samples, mut baseline_samples, mut by_hand) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..repeat {
        by_hand.push(baselines::restart_through_api(SETTLE_TIME).await?);
        baseline_samples.push(1.0 / baselines::containers_per_second(1, 1).await?);
        tokio::time::sleep(SETTLE_TIME).await;
        // A new service each time, since only the first restart has no delay.
        let name = format!("bench-restart-{number}");
        client.create_service(spec(&name, 1)).await?;
        let before = wait_until_running(client, &name, 1).await?;
        let container = before.into_iter().next().unwrap_or_default();
        // Docker continues to work on a start for some time after its response.
        tokio::time::sleep(SETTLE_TIME).await;
        let kill = query::KillContainerOptionsBuilder::default().signal("SIGKILL").build();
        let started = Instant::now();
        daemon.kill_container(&container, Some(kill)).await.map_err(Error::docker("kill a container"))?;
        while wait_until_running(client, &name, 1).await?.contains(&container) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        samples.push(started.elapsed().as_secs_f64());
        remove_service(client, &name).await?;
    }
    let baseline = Baseline { what: "create and start over Docker's API".into(), value: median(&baseline_samples) };
    let what = || format!("container killed to running again (median of {repeat})");
    let value = (median(&samples), "s");
    let hand = Baseline { what: "the same by hand over Docker's API".into(), value: median(&by_hand) };
    Ok(vec![
        Figure::compared("restart", what(), value, baseline, Bound::AtMost(1.5)).with_samples(samples.clone()),
        Figure::compared("restart", what(), value, hand, Bound::AtMost(1.25)).with_samples(samples),
    ])
}

/// Waits until `replicas` tasks are running, and returns their containers.
async fn wait_until_running(client: &Client, service: &str, replicas: u32) -> Result<BTreeSet<String>, Error> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let tasks = tasks(client, service).await?;
        let running: BTreeSet<String> =
            tasks.into_iter().filter(|task| task.state == "running").map(|task| task.container_id).collect();
        if running.len() >= replicas as usize {
            return Ok(running);
        }
        // Listing 60 tasks 200 times a second would take 9 % of two cores from Docker.
        let patience = Patience::until(deadline, POLL_INTERVAL * (replicas - running.len() as u32));
        let count = running.len();
        patience.pause(format!("only {count} of {replicas} tasks of {service} are running after the timeout")).await?;
    }
}

/// Reads the tasks from the leader's local state, which is the most recent. Two hundred linearizable reads per second
/// would take CPU time from the measured work.
async fn tasks(client: &Client, service: &str) -> Result<Vec<v1::Task>, Error> {
    let read = Some(v1::ReadOptions { stale: true });
    let request = v1::ListTasksRequest { read, service: service.to_owned(), ..Default::default() };
    match client.once(0, request, Control::list_tasks).await {
        Ok(reply) => Ok(reply.tasks),
        // The service does not exist there yet.
        Err(status) if status.code() == tonic::Code::NotFound => Ok(Vec::new()),
        Err(status) => Err(Error::Refused { what: "list tasks", status: Box::new(status) }),
    }
}

/// Removes the service and waits until it is gone, so that it does not affect the next measurement.
async fn remove_service(client: &Client, service: &str) -> Result<(), Error> {
    client.remove_service(service).await?;
    let patience = Patience::new(TIMEOUT, Duration::from_millis(50));
    let is_it = |known: &v1::Service| known.spec.as_ref().is_some_and(|spec| spec.name == service);
    while client.list_services(v1::ListServicesRequest::default()).await?.iter().any(is_it) {
        patience.pause(format!("{service} was not removed in time")).await?;
    }
    Ok(())
}
