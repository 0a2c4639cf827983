//! Drills with tasks that run but fail their health checks.

use std::net::SocketAddr;
use std::time::Duration;

use goat_proto::v1;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::application::fail_twice;
use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::cluster::echo;
use crate::observe::witness::TaskRun;

const INTERVAL_MS: u64 = 500;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A ready task stops responding. It must be stopped and replaced.
pub(super) async fn hang(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("hang", 1)?;
    spec.ports = vec![echo::port()];
    spec.health = Some(health_check(30_000, 3));
    ctx.restart_clock();
    let name = ctx.client().create_service(spec).await?.name;
    let ready = |tasks: &[v1::Task]| tasks.iter().find(|task| task.state == "running").cloned();
    let task = ctx.wait_for_tasks(&name, "has no task that is ready", ready).await?;
    let node = ctx.control().layout().find(&task.node)?;
    let hung = ctx.restart_clock();
    post((ctx.control().layout().member_ip(node), echo::PORT).into(), "/hang").await?;
    ctx.timeline.record_at(hung, format!("{} on {} stopped responding", task.id, task.node));
    let next = |task_runs: &[TaskRun]| {
        let own = || task_runs.iter().filter(|task_run| task_run.service == name);
        let old = own().find(|task_run| task_run.task == task.id)?.until_ms?;
        Some((old, own().find(|task_run| task_run.task != task.id)?.from_ms))
    };
    let (ended, started) = ctx
        .witness()?
        .until(TIMEOUT, next)
        .await
        .ok_or_else(|| Error::failed(format!("{name} was not restarted in {} s", TIMEOUT.as_secs())))?;
    ctx.timeline.record_unix_ms(ended, "the task has ended");
    ctx.timeline.record_unix_ms(started, "its replacement is running");
    let measured =
        vec![("hang to replacement started", ctx.since_ms(started)), ("hang to stopped", ctx.since_ms(ended))];
    let failed = |tasks: &[v1::Task]| {
        tasks.iter().find(|task_now| task_now.id == task.id && task_now.state == "failed").cloned()
    };
    let failed_task = ctx.wait_for_tasks(&name, "is not known to have failed", failed).await?;
    if failed_task.reason != "unhealthy" {
        ctx.violations.push(format!("the reason is {:?} instead of unhealthy", failed_task.reason));
    }
    ctx.wait_for_tasks(&name, "is not ready again", ready).await?;
    ctx.client().remove_service(&name).await?;
    Ok(measured)
}

/// A task never passes its health check. It must never be reported as running, be stopped after its start period, and
/// be retried once.
pub(super) async fn never_ready(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("unready", 1)?;
    make_unhealthy(&mut spec, 2_000);
    let name = spec.name.clone();
    let (failed, took_ms) = fail_twice(ctx, spec).await?;
    for task in failed {
        ctx.timeline.record(format!("attempt {} failed: {}", task.attempt, task.reason));
        if task.reason != "never-ready" {
            ctx.violations
                .push(format!("the reason of attempt {} is {:?} instead of never-ready", task.attempt, task.reason));
        }
    }
    let task_runs = ctx.extra_task_runs(&name)?;
    if task_runs.len() != 2 || task_runs.iter().any(TaskRun::is_alive) {
        ctx.violations.push(format!("{} instances ran, but only one restart was allowed", task_runs.len()));
    }
    ctx.client().remove_service(&name).await?;
    Ok(vec![("created to failed twice", took_ms)])
}

/// Changes a spec of echo so that its tasks never pass their health check.
pub(super) fn make_unhealthy(spec: &mut v1::ServiceSpec, start_period_ms: u64) {
    // Nothing is listening on that address.
    spec.args = vec!["--port".into(), echo::PORT.to_string(), "--wait-for".into(), "127.0.0.1:1".into()];
    spec.health = Some(health_check(start_period_ms, 2));
}

/// Returns a health check of echo over HTTP.
pub(super) fn health_check(start_period_ms: u64, retries: u32) -> v1::HealthCheck {
    let http = v1::HttpProbe { port: echo::PORT.into(), path: "/healthz".into() };
    v1::HealthCheck {
        probe: Some(v1::health_check::Probe::Http(http)),
        interval_ms: Some(INTERVAL_MS),
        timeout_ms: Some(INTERVAL_MS),
        start_period_ms: Some(start_period_ms),
        retries: Some(retries),
        ..Default::default()
    }
}

/// Sends a request without waiting for a response, since there will be none.
async fn post(to: SocketAddr, path: &str) -> Result<(), Error> {
    let io = |source| Error::Io { what: format!("cannot send a request to echo at {to}"), source };
    let sent = async {
        let mut stream = TcpStream::connect(to).await?;
        stream.write_all(format!("POST {path} HTTP/1.1\r\nhost: echo\r\ncontent-length: 0\r\n\r\n").as_bytes()).await?;
        // The connection must stay open until echo has read the request.
        let mut byte = [0];
        let _ = tokio::time::timeout(CALL_TIMEOUT / 4, tokio::io::AsyncReadExt::read(&mut stream, &mut byte)).await;
        Ok::<_, std::io::Error>(())
    };
    match tokio::time::timeout(CALL_TIMEOUT, sent).await {
        Ok(result) => result.map_err(io),
        Err(_) => Err(io(std::io::ErrorKind::TimedOut.into())),
    }
}
