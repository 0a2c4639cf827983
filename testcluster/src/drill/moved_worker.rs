//! Changes a worker's address: its published ports must be reachable at the new address, and all other tasks must keep
//! running.

use std::net::SocketAddr;
use std::time::Duration;

use goat_proto::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::context::DrillContext;
use super::health::health_check;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::cluster::echo;
use crate::cluster::layout::Member;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Moves a worker to its second address and back. Each worker runs one task with a published port and a health check.
pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let layout = ctx.control().layout().clone();
    let replicas = u32::from(layout.workers);
    let mut spec = ctx.extra_spec("published", replicas)?;
    spec.ports = vec![echo::port()];
    spec.health = Some(health_check(10_000, 3));
    let name = ctx.client().create_service(spec).await?.name;
    wait_until_ready(ctx, &name, replicas).await?;
    let victim = ctx.pick_worker()?;
    let Member::Worker(n) = layout.find(&victim)? else {
        return Err(Error::failed(format!("{victim} is not a worker")));
    };
    let (first, second) = (layout.member_ip(Member::Worker(n)), layout.second_ip(n));
    let mut slowest_ms = 0.0_f64;
    for (from, to) in [(first, second), (second, first)] {
        ctx.control().stop(&victim).await?;
        let moved = ctx.restart_clock();
        if to == second { ctx.control().start_moved(&victim).await } else { ctx.control().start(&victim).await }?;
        ctx.timeline.record_at(moved, format!("{victim} moves from {from} to {to}"));
        wait_until_responding(ctx, (to, echo::PORT).into(), moved).await?;
        slowest_ms = slowest_ms.max(moved.elapsed().as_secs_f64() * 1e3);
        wait_until_ready(ctx, &name, replicas).await?;
        if is_responding((from, echo::PORT).into()).await {
            ctx.violations.push(format!("{name} still responds at {from}"));
        }
        let nodes = ctx.client().nodes().await?;
        if nodes.iter().any(|node| node.name == victim && node.address != to.to_string()) {
            ctx.violations.push(format!("the managers do not know that the address of {victim} is {to}"));
        }
    }
    ctx.client().remove_service(&name).await?;
    Ok(vec![("new address to published port reachable, slower of two", slowest_ms)])
}

/// Waits until each slot has a task whose health check has passed.
async fn wait_until_ready(ctx: &DrillContext, service: &str, replicas: u32) -> Result<(), Error> {
    let count = |tasks: &[v1::Task]| tasks.iter().filter(|task| task.state == "running").count();
    ctx.wait_for_tasks(service, "is not ready", |tasks| (count(tasks) == replicas as usize).then_some(())).await
}

async fn wait_until_responding(ctx: &DrillContext, at: SocketAddr, since: Instant) -> Result<(), Error> {
    let patience = Patience::until(since + TIMEOUT, POLL_INTERVAL);
    while !is_responding(at).await {
        patience.pause(format!("echo does not respond at {at} after {} s", TIMEOUT.as_secs())).await?;
    }
    ctx.timeline.record(format!("echo responds at {at}"));
    Ok(())
}

/// Whether echo responds at the address. A connection alone proves nothing: a published port whose program is not ready
/// accepts connections and closes them.
async fn is_responding(at: SocketAddr) -> bool {
    let request = async {
        let mut stream = TcpStream::connect(at).await?;
        stream.write_all(format!("GET /healthz HTTP/1.0\r\nHost: {at}\r\n\r\n").as_bytes()).await?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.map(|_| status.ends_with(b" 200"))
    };
    matches!(tokio::time::timeout(RESPONSE_TIMEOUT, request).await, Ok(Ok(true)))
}
