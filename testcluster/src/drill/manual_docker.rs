//! Manual changes to the containers of a leased service through Docker, chosen at random. No slot may ever have two
//! live instances; at the end every slot must be running and every container must have an owner. The result is checked
//! with Docker's own events.

mod action;
mod event_log;

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bollard::{Docker, query_parameters as query};
use goat_proto::v1;
use goat_system::clock::now_ms;
use goat_system::task_set::TaskSet;
use rand::RngExt as _;
use tokio::time::Instant;

use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;
use crate::cluster::layout::Layout;
use crate::cluster::runtime::docker_of;
use crate::observe::witness::overlaps;
use crate::patience::Patience;
use action::remove_copies;
use event_log::DockerEventLog;

pub use action::{ContainerCopy, ManualAction, perform};

const REPLICAS: u32 = 3;
/// Number of actions in one repetition.
const ACTIONS: usize = 10;
/// Timeout until all slots are running after an action.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout until no container without an owner is left.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const STOP_GRACE: Duration = Duration::from_secs(2);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let client = docker(ctx.control().layout())?;
    let (tasks, event_log) = (TaskSet::new("docker-events"), DockerEventLog::default());
    let spec = spec(ctx)?;
    let service = spec.name.clone();
    tasks.spawn("manual docker", event_log.clone().watch(client.clone(), service.clone()));
    ctx.client().create_service(spec).await?;
    wait_until_running(ctx, &service).await?;
    let mut copies = Vec::new();
    let slowest = perform_actions(ctx, &client, &service, &mut copies).await;
    let owned_ms = match &slowest {
        Ok(_) => wait_until_owned(ctx, &client, &service).await?,
        Err(_) => 0.0,
    };
    let copied: Vec<_> = copies.iter().map(|copy_of| copy_of.container.clone()).collect();
    let task_runs = event_log.task_runs(&service, &copied);
    let doubled = overlaps(&task_runs, now_ms());
    ctx.violations.extend(doubled.iter().map(|overlap| format!("manual change: {}", overlap.describe())));
    let doubled_ms = doubled.iter().map(|overlap| overlap.ms).max().unwrap_or(0) as f64;
    remove_service(ctx, &service).await?;
    tasks.stop(STOP_GRACE).await;
    remove_copies(&client, &copies).await;
    Ok(vec![
        ("two instances of a slot", doubled_ms),
        ("manual action to all slots running, maximum", slowest?),
        ("last manual action to every container owned", owned_ms),
    ])
}

/// Returns the spec of a leased service with short restart delays, so that each action finds running tasks.
fn spec(ctx: &DrillContext) -> Result<v1::ServiceSpec, Error> {
    let restart = v1::RestartPolicy {
        condition: "always".into(),
        delay_ms: Some(100),
        max_delay_ms: Some(500),
        ..Default::default()
    };
    let spec = ctx.extra_spec("hands", REPLICAS)?;
    Ok(v1::ServiceSpec { on_disconnect: "stop".into(), restart: Some(restart), ..spec })
}

/// Performs all actions of a repetition. Returns the longest time until all slots were running again, in ms.
async fn perform_actions(
    ctx: &mut DrillContext,
    client: &Docker,
    service: &str,
    copies: &mut Vec<ContainerCopy>,
) -> Result<f64, Error> {
    let mut slowest_ms = 0.0_f64;
    for nth in 0..ACTIONS {
        let began = Instant::now();
        let action = ManualAction::ALL[ctx.rng.random_range(0..ManualAction::ALL.len())];
        let Some(target) = pick_container(ctx, client, service, action).await? else { continue };
        let result = perform(client, action, &target, nth, copies).await;
        let result = result.err().map_or_else(String::new, |error| format!(": {error}"));
        ctx.timeline.record(format!("{action:?} {target:.12}{result}"));
        wait_until_running(ctx, service).await?;
        slowest_ms = slowest_ms.max(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(slowest_ms)
}

/// All workers share one daemon in this drill.
fn docker(layout: &Layout) -> Result<Docker, Error> {
    let worker = layout.all_workers().next().ok_or_else(|| Error::failed("the cluster has no workers"))?;
    docker_of(layout, worker)
}

/// Waits until every slot has a running task.
async fn wait_until_running(ctx: &DrillContext, service: &str) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let tasks = ctx.tasks_of(service).await?;
        let running: BTreeSet<_> = tasks.iter().filter(|task| task.state == "running").map(|task| task.slot).collect();
        if running.len() == REPLICAS as usize {
            return Ok(());
        }
        let states: Vec<_> = tasks.iter().map(|task| format!("{}: {} {}", task.slot, task.state, task.error)).collect();
        patience.pause(format!("not all slots of {service} are running: {}", states.join(", "))).await?;
    }
}

/// Removes the service and waits until its tasks are gone, so that stopping them is not counted as a failure.
async fn remove_service(ctx: &DrillContext, service: &str) -> Result<(), Error> {
    ctx.client().remove_service(service).await?;
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    while !ctx.tasks_of(service).await?.is_empty() {
        patience.pause(format!("the removed service {service} still has tasks")).await?;
    }
    Ok(())
}

/// Picks a random container for the action: a running one, or an exited one for `Start`.
async fn pick_container(
    ctx: &mut DrillContext,
    client: &Docker,
    service: &str,
    action: ManualAction,
) -> Result<Option<String>, Error> {
    let tasks = ctx.tasks_of(service).await?;
    let owned: BTreeSet<_> = tasks.iter().map(|task| task.container_id.clone()).collect();
    let listed = containers(client, service, action.is_for_exited()).await?;
    let mut candidates: Vec<_> = listed.into_iter().filter(|id| owned.contains(id)).collect();
    candidates.sort();
    if candidates.is_empty() {
        return Ok(None);
    }
    let nth = ctx.rng.random_range(0..candidates.len());
    Ok(candidates.into_iter().nth(nth))
}

/// Returns the running or the exited containers of the service.
async fn containers(client: &Docker, service: &str, have_ended: bool) -> Result<Vec<String>, Error> {
    let status = if have_ended { vec!["exited".to_owned()] } else { vec!["running".to_owned(), "paused".to_owned()] };
    let label = vec![format!("io.goat.service={service}")];
    let filters = HashMap::from([("label", label), ("status", status)]);
    let options = query::ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
    let listed = client.list_containers(Some(options)).await.map_err(docker_error)?;
    Ok(listed.into_iter().filter_map(|container| container.id).collect())
}

fn docker_error(error: bollard::errors::Error) -> Error {
    Error::failed(format!("Docker: {error}"))
}

/// Waits until every running container with the service's labels belongs to a running task. Returns the elapsed time in
/// ms.
async fn wait_until_owned(ctx: &mut DrillContext, client: &Docker, service: &str) -> Result<f64, Error> {
    let began = Instant::now();
    loop {
        let running = containers(client, service, false).await?;
        let tasks = ctx.tasks_of(service).await?;
        let is_owned = |id: &String| tasks.iter().any(|task| task.state == "running" && task.container_id == *id);
        let unowned: Vec<_> = running.iter().filter(|id| !is_owned(id)).collect();
        if unowned.is_empty() {
            return Ok(began.elapsed().as_secs_f64() * 1e3);
        }
        if began.elapsed() >= OWNER_TIMEOUT {
            let unowned = unowned.iter().map(|id| format!("{id:.12}")).collect::<Vec<_>>().join(", ");
            ctx.violations.push(format!("containers without an owner after {} s: {unowned}", OWNER_TIMEOUT.as_secs()));
            return Ok(began.elapsed().as_secs_f64() * 1e3);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
