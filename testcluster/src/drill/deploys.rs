//! Drills of deployments that must succeed although nodes change or clients send requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use goat_proto::v1;
use goat_system::clock::now_ms;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::DrillContext;
use super::health::health_check;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::client::Control;
use crate::cluster::echo;
use crate::cluster::load_balancer::running_replicas;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const LOADED_S: u64 = 6;

pub(super) async fn drain_during_update(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    const REPLICAS: usize = 6;
    let mut spec = ctx.extra_spec("drain", REPLICAS as u32)?;
    spec.update = Some(v1::UpdatePolicy { monitor_ms: Some(500), ..Default::default() });
    let name = ctx.client().create_service(spec.clone()).await?.name;
    let before = wait_until_running(ctx, &name, REPLICAS).await?;
    let victim = ctx.tasks_of(&name).await?.swap_remove(0).node;
    ctx.exemptions.lost_nodes.push(victim.clone());
    let (began, began_ms) = (ctx.restart_clock(), now_ms());
    spec.env.insert("VERSION".into(), "2".into());
    ctx.client().update_service(spec).await?;
    ctx.client().set_availability_within(&victim, "drain", Some(600_000)).await?;
    ctx.timeline.record(format!("updating {name} and draining {victim}"));
    wait_for_revision(ctx, &name).await?;
    let is_left = |task: &v1::Task| task.state == "running" && (task.node == victim || before.contains(&task.id));
    ctx.wait_for_tasks(&name, "has tasks that should be gone", |tasks| (!tasks.iter().any(is_left)).then_some(()))
        .await?;
    wait_until_running(ctx, &name, REPLICAS).await?;
    let (took, runs) = (began.elapsed(), ctx.extra_task_runs(&name)?);
    let ends = runs.iter().filter_map(|run| run.until_ms).filter(|at_ms| *at_ms >= began_ms);
    let fewest = ends.map(|at_ms| runs.iter().filter(|run| run.is_alive_at(at_ms)).count()).min().unwrap_or(0);
    if fewest + 1 < REPLICAS {
        ctx.violations.push(format!("only {fewest} of {REPLICAS} replicas ran at one time"));
    }
    ctx.check_instance_limit(&name, REPLICAS)?;
    ctx.client().set_availability(&victim, "active").await?;
    ctx.client().remove_service(&name).await?;
    Ok(vec![("update and drain finished", took.as_secs_f64() * 1e3)])
}

pub(super) async fn global_service(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let spec = v1::ServiceSpec { mode: "global".into(), ..ctx.extra_spec("global", 0)? };
    let (name, workers) = (ctx.client().create_service(spec).await?.name, ctx.workers());
    let (victim, all) = (&workers[ctx.nth as usize % workers.len()], workers.len());
    ctx.exemptions.lost_nodes.push(victim.clone());
    wait_until_running(ctx, &name, all).await?;
    ctx.control().kill(victim, true).await?;
    wait_until_running(ctx, &name, all - 1).await?;
    let returned = Instant::now();
    ctx.control().start(victim).await?;
    wait_until_running(ctx, &name, all).await?;
    let took = returned.elapsed();
    for (availability, tasks) in [("drain", all - 1), ("active", all)] {
        ctx.client().set_availability(victim, availability).await?;
        wait_until_running(ctx, &name, tasks).await?;
    }
    let runs = ctx.extra_task_runs(&name)?;
    for node in workers.iter().filter(|node| *node != victim) {
        let count = runs.iter().filter(|run| run.node == *node).count();
        if count != 1 {
            ctx.violations.push(format!("{node} has run {count} tasks of {name} instead of one"));
        }
    }
    ctx.client().remove_service(&name).await?;
    Ok(vec![("node back to its task running", took.as_secs_f64() * 1e3)])
}

/// The client follows the list of tasks as a load balancer does. The program serves for a second after its stop signal, since
/// that list reaches the client with a delay.
pub(super) async fn update_under_load(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("load", 1)?;
    spec.ports = vec![echo::port()];
    (spec.args, spec.health) = (vec!["--linger-ms=1000".into()], Some(health_check(10_000, 20)));
    spec.update = Some(v1::UpdatePolicy { order: "start-first".into(), monitor_ms: Some(500), ..Default::default() });
    let name = ctx.client().create_service(spec.clone()).await?.name;
    wait_until_running(ctx, &name, 1).await?;
    let (began, mut updates) = (ctx.restart_clock(), 0);
    let (replicas, known) = watch::channel(Vec::new());
    let update = async {
        while began.elapsed() < ctx.failure_duration(LOADED_S) {
            updates += 1;
            spec.env.insert("VERSION".into(), updates.to_string());
            ctx.client().update_service(spec.clone()).await?;
            wait_for_revision(ctx, &name).await?;
        }
        Ok(())
    };
    let control = async {
        tokio::select! {
            result = update => result,
            result = follow_replicas(ctx, &name, replicas) => result,
        }
    };
    let (result, (sent, failed)) = tokio::join!(control, send_requests(known));
    result?;
    let summary = format!("{failed} of {sent} requests failed during {updates} updates");
    if failed > 0 || sent == 0 {
        ctx.violations.push(summary.clone());
    }
    ctx.timeline.record(summary);
    // One replica, and one task that starts first.
    ctx.check_instance_limit(&name, 2)?;
    ctx.client().remove_service(&name).await?;
    Ok(vec![("one update", began.elapsed().as_secs_f64() * 1e3 / f64::from(updates))])
}

async fn follow_replicas(
    ctx: &DrillContext,
    name: &str,
    replicas: watch::Sender<Vec<SocketAddr>>,
) -> Result<(), Error> {
    loop {
        replicas.send_replace(running_replicas(ctx.client(), name).await?);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends requests, each on a new connection, until the sender of the list is gone. Returns how many were sent and have failed.
async fn send_requests(mut replicas: watch::Receiver<Vec<SocketAddr>>) -> (usize, usize) {
    let (mut sent, mut failed) = (0, 0);
    let _ = replicas.wait_for(|known| !known.is_empty()).await;
    while replicas.has_changed().is_ok() {
        let known = replicas.borrow().clone();
        let request = async {
            let mut stream = TcpStream::connect(known.get(sent % known.len().max(1))?).await.ok()?;
            stream.write_all(b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n").await.ok()?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await.ok()?;
            response.starts_with(b"HTTP/1.1 200").then_some(())
        };
        failed += usize::from(tokio::time::timeout(REQUEST_TIMEOUT, request).await != Ok(Some(())));
        sent += 1;
        tokio::task::yield_now().await;
    }
    (sent, failed)
}

/// Waits until exactly `count` tasks run, and returns their ids.
pub(super) async fn wait_until_running(
    ctx: &DrillContext,
    name: &str,
    count: usize,
) -> Result<BTreeSet<String>, Error> {
    let running = |tasks: &[v1::Task]| {
        let running = tasks.iter().filter(|task| task.state == "running").map(|task| task.id.clone());
        Some(running.collect::<BTreeSet<_>>()).filter(|running| running.len() == count)
    };
    let ids = ctx.wait_for_tasks(name, &format!("does not run {count} tasks"), running).await?;
    ctx.timeline.record(format!("{name} runs {count} tasks"));
    Ok(ids)
}

/// Waits until the current revision runs in all slots.
pub(super) async fn wait_for_revision(ctx: &DrillContext, name: &str) -> Result<v1::Revision, Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let request = v1::GetServiceRequest { read: None, reference: name.to_owned() };
        let service = ctx.client().call("read the service", request, Control::get_service);
        let revision = service.await?.revision.unwrap_or_default();
        if revision.state == "completed" {
            return Ok(revision);
        }
        patience.pause(format!("revision {} of {name} is {}", revision.number, revision.state)).await?;
    }
}
