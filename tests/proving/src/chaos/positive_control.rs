//! Positive controls: violations that are caused on purpose during the faults. The checks must detect them.

use std::time::Duration;

use anyhow::Context as _;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters as query;
use goat_testcluster::cluster::layout::Member;
use goat_testcluster::cluster::process::{ProcessId, command_lines};
use goat_testcluster::cluster::runtime::docker_of;
use goat_testcluster::cluster::{echo, leftovers};
use goat_testcluster::patience::Patience;
use nix::sys::signal::Signal;

use super::PositiveControl;
use super::causes::CauseKind;
use super::environment::Environment;
use super::fault::Fault;
use super::services::STOP;

/// Longer than the leader waits before it replaces a lost worker's tasks.
const UNFENCED: Duration = Duration::from_secs(25);
/// Time limit for finding a running instance.
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than the allowed time without an accepted write.
const FREEZE_TIME: Duration = Duration::from_secs(4);

/// Causes the violation. Returns when its cause is over.
pub(super) async fn cause_violation(env: &Environment<'_>, control: PositiveControl) -> anyhow::Result<()> {
    match control {
        PositiveControl::SecondContainer => second_container(env).await,
        PositiveControl::NoFence => no_fence(env).await,
        PositiveControl::LostData => lose_data(env),
        // Applied after the schedule.
        PositiveControl::FrozenLeader => Ok(()),
    }
}

fn lose_data(env: &Environment<'_>) -> anyhow::Result<()> {
    env.deployments.check_data();
    for (_, path) in env.deployments.record_files().into_iter().filter(|(_, path)| path.is_file()) {
        std::fs::remove_file(path)?;
    }
    env.record("control: the files in all volumes were removed");
    Ok(())
}

/// Freezes the leader for some seconds.
pub(super) async fn freeze_leader(env: &Environment<'_>) -> anyhow::Result<()> {
    let leader = env.client.status().await?.leader;
    env.record(format!("control: {leader} is frozen"));
    env.cluster.freeze(&leader).await?;
    tokio::time::sleep(FREEZE_TIME).await;
    Ok(env.cluster.thaw(&leader).await?)
}

/// Finds a running instance of the service that must never have two instances of a slot.
async fn instance(env: &Environment<'_>) -> anyhow::Result<(Member, leftovers::Labels)> {
    let patience = Patience::new(INSTANCE_TIMEOUT, POLL_INTERVAL);
    let layout = env.cluster.layout();
    loop {
        for worker in layout.all_workers() {
            let containers = leftovers::containers_of(layout, worker, false).await.unwrap_or_default();
            let is_stop = |labels: &leftovers::Labels| labels.get("io.goat.service").is_some_and(|name| name == STOP);
            if let Some((_, labels)) = containers.into_iter().find(|(_, labels)| is_stop(labels)) {
                return Ok((worker, labels));
            }
        }
        patience.pause(format!("no instance of {STOP} is running")).await?;
    }
}

async fn second_container(env: &Environment<'_>) -> anyhow::Result<()> {
    let layout = env.cluster.layout();
    let (worker, mut labels) = instance(env).await?;
    let other = layout.all_workers().find(|other| *other != worker).context("the cluster has only one worker")?;
    let node = leftovers::node_id(&layout.data_dir(other)).context("the worker has not joined")?;
    labels.insert("io.goat.node".into(), node);
    let body = ContainerCreateBody { image: Some(echo::image().into()), labels: Some(labels), ..Default::default() };
    let docker = docker_of(layout, other)?;
    let container = docker.create_container(None::<query::CreateContainerOptions>, body).await?;
    docker.start_container(&container.id, None::<query::StartContainerOptions>).await?;
    env.record(format!("control: a second container of {STOP} was started on {}", other.name()));
    Ok(())
}

async fn no_fence(env: &Environment<'_>) -> anyhow::Result<()> {
    let patience = Patience::new(INSTANCE_TIMEOUT, POLL_INTERVAL);
    let (worker, resources) = loop {
        let (worker, _) = instance(env).await?;
        if let Some(resources) = env.reserve(&Fault::KillMachine(worker.name())) {
            break (worker, resources);
        }
        patience.pause(format!("every worker with an instance of {STOP} is in use by another fault")).await?;
    };
    let name = worker.name();
    let cause = env.causes.begin(CauseKind::Agent, &name);
    env.cluster.kill(&name, false).await?;
    let dir = env.cluster.layout().data_dir(worker);
    for (pid, args) in command_lines() {
        let belongs_to_worker = args.iter().any(|arg| std::path::Path::new(arg).starts_with(&dir));
        if belongs_to_worker && args.get(1).is_some_and(|verb| verb == "watchdog") {
            ProcessId::of(pid).into_iter().for_each(|watchdog| watchdog.signal(Signal::SIGKILL));
        }
    }
    env.record(format!("control: the agent of {name} and its watchdog were killed, but its machine keeps running"));
    tokio::time::sleep(UNFENCED).await;
    env.cluster.start(&name).await?;
    env.causes.end(cause);
    env.release(&resources);
    Ok(())
}
