//! Reinstalls workers while their tasks run: the new agent has an empty data directory and registers with a new identity
//! under the old name. No container of the old identity may be left, and no slot may have two live instances.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bollard::query_parameters as query;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;
use crate::cluster::layout::Member;
use crate::cluster::runtime::docker_of;
use crate::cluster::{empty, leftovers};
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Stops one worker's agent and removes its data directory, as `apt-get purge` does, or empties it in every second
/// repetition. After its watchdog has stopped all tasks, the worker joins again.
pub(super) async fn purged(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let lost = vec![victim.clone()];
    ctx.exemptions.lost_nodes.clone_from(&lost);
    let dir = ctx.control().layout().data_dir_of(&victim)?;
    ctx.control().stop(&victim).await?;
    ctx.restart_clock();
    let is_emptied = ctx.nth.is_multiple_of(2);
    if is_emptied { empty(&dir) } else { std::fs::remove_dir_all(&dir).map_err(Error::io("remove", &dir)) }?;
    let what = if is_emptied { "emptied" } else { "removed" };
    ctx.timeline.record(format!("stopped the agent of {victim} and {what} its data directory"));
    let order = [OnDisconnect::Stop, OnDisconnect::Isolated, OnDisconnect::Keep];
    let (stopped, replaced) = tokio::try_join!(
        try_join_all(order.map(|on_disconnect| ctx.wait_until_stopped(on_disconnect))),
        try_join_all(order.map(|on_disconnect| ctx.wait_until_replaced(on_disconnect))),
    )?;
    let joined = Instant::now();
    ctx.control().join(&victim).await?;
    ctx.timeline.record(format!("{victim} joined again"));
    let owned = wait_until_owned(ctx, joined).await?;
    remove_old_nodes(ctx, &lost).await?;
    Ok([stopped, replaced, vec![("joined to no orphaned container", owned)]].concat())
}

/// Reinstalls all workers at once. Docker's data survives, and the containers of the `keep` service are started again, as
/// by a boot script: no agent and no watchdog knows them.
pub(super) async fn reimaged(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let workers = ctx.workers();
    ctx.exemptions.lost_nodes.clone_from(&workers);
    let killed = ctx.restart_clock();
    let old_containers = containers_of(ctx, OnDisconnect::Keep).await?;
    try_join_all(workers.iter().map(|worker| ctx.control().kill(worker, true))).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {} and their tasks", workers.join(", ")));
    for (worker, container) in &old_containers {
        let client = docker_of(ctx.control().layout(), *worker)?;
        let started = client.start_container(container, None::<query::StartContainerOptions>).await;
        started.map_err(Error::docker("start a container"))?;
    }
    ctx.timeline.record(format!("{} old containers started manually", old_containers.len()));
    for worker in &workers {
        ctx.control().join(worker).await?;
    }
    let joined = Instant::now();
    ctx.timeline.record("all workers joined again, with empty data directories");
    let filled = wait_until_filled(ctx, killed).await?;
    let owned = wait_until_owned(ctx, joined).await?;
    remove_old_nodes(ctx, &workers).await?;
    Ok(vec![("killed to every slot running", filled), ("joined to no orphaned container", owned)])
}

/// Returns the running containers of one service with their workers.
async fn containers_of(ctx: &DrillContext, on_disconnect: OnDisconnect) -> Result<Vec<(Member, String)>, Error> {
    let layout = ctx.control().layout();
    let mut found = Vec::new();
    for worker in layout.all_workers() {
        let containers = leftovers::containers_of(layout, worker, false).await?.into_iter();
        let own = containers
            .filter(|(_, labels)| labels.get("io.goat.service").is_some_and(|name| name == ctx.service(on_disconnect)));
        found.extend(own.map(|(id, _)| (worker, id)));
    }
    Ok(found)
}

/// Waits until every slot has a running task. Returns the time since `since` in ms.
async fn wait_until_filled(ctx: &DrillContext, since: Instant) -> Result<f64, Error> {
    let filled = Patience::until(since + TIMEOUT, POLL_INTERVAL)
        .retry(async || ctx.checks.find_unfilled_slot().await?.map_or(Ok(()), |problem| Err(Error::failed(problem))));
    filled.await.map_err(|problem| Error::failed(format!("after {} s: {problem}", TIMEOUT.as_secs())))?;
    ctx.timeline.record("every slot is running");
    Ok(since.elapsed().as_secs_f64() * 1e3)
}

/// Waits until every running container with the cluster's label, of any node, belongs to a running task. Returns the time
/// since `since` in ms.
async fn wait_until_owned(ctx: &DrillContext, since: Instant) -> Result<f64, Error> {
    let cluster = ctx.client().status().await?.cluster_id;
    let patience = Patience::until(since + TIMEOUT, POLL_INTERVAL);
    loop {
        let mut running = BTreeSet::new();
        let layout = ctx.control().layout();
        for worker in layout.all_workers() {
            let filters = HashMap::from([("label", vec![format!("io.goat.cluster={cluster}")])]);
            let options = query::ListContainersOptionsBuilder::default().filters(&filters).build();
            let listed = docker_of(layout, worker)?.list_containers(Some(options)).await;
            running.extend(listed.map_err(Error::docker("list containers"))?.into_iter().filter_map(|found| found.id));
        }
        let tasks = ctx.client().tasks(false).await?;
        let owned: BTreeSet<_> =
            tasks.into_iter().filter(|task| task.state == "running").map(|task| task.container_id).collect();
        let orphaned: Vec<_> = running.difference(&owned).map(|id| format!("{id:.12}")).collect();
        if orphaned.is_empty() {
            ctx.timeline.record("every container belongs to a running task");
            return Ok(since.elapsed().as_secs_f64() * 1e3);
        }
        patience.pause(format!("orphaned containers after {} s: {}", TIMEOUT.as_secs(), orphaned.join(", "))).await?;
    }
}

/// Removes the workers' old nodes, as an operator would, once all of them are down.
pub(super) async fn remove_old_nodes(ctx: &DrillContext, workers: &[String]) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    let down = loop {
        let mut nodes = ctx.client().nodes().await?;
        nodes.retain(|node| node.state == "down");
        if nodes.len() == workers.len() {
            break nodes;
        }
        patience.pause(format!("{} nodes are down instead of {}", nodes.len(), workers.len())).await?;
    };
    let path = ctx.control().layout().dir.join(leftovers::FORMER_NODES);
    let mut former = std::fs::read_to_string(&path).unwrap_or_default();
    for node in down {
        ctx.client().remove_node(&node.id).await?;
        former += &format!("{}\n", node.id);
    }
    std::fs::write(&path, former).map_err(Error::io("write", &path))
}
