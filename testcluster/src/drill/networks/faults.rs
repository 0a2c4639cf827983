//! Names and ports while managers, workers, links, daemons or parts of the data plane fail.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::try_join_all;
use nix::sys::signal::Signal;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::setup::{
    WORKERS, backends, endpoints, expect_no_failure, failures, from_outside, from_task, goatctl, on_machine,
    pid_of_task, wait_until,
};
use super::traffic::{Route, Traffic};
use crate::Error;
use crate::cluster::daemons;
use crate::cluster::process::ProcessId;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::drill::topology::OnDisconnect;

/// Requests per second on each route.
const RATE: u32 = 50;
const OUTAGE_S: u64 = 20;
const CUT_S: RangeInclusive<u64> = 10..=30;
/// Time for which traffic is observed after a recovery.
const OBSERVATION: Duration = Duration::from_secs(3);

/// Starts requests to `web` from these workers by name, and from outside through their ingress ports.
async fn start_traffic(ctx: &DrillContext, workers: impl IntoIterator<Item = u8>) -> Result<Vec<Traffic>, Error> {
    let mut all = Vec::new();
    for n in workers {
        all.extend(
            [from_task(ctx, "client", Some(n), "web").await?, from_outside(ctx, n)]
                .map(|route| Traffic::start(route, RATE)),
        );
    }
    Ok(all)
}

pub async fn works(route: &Route) -> Result<bool, Error> {
    for _ in 0..20 {
        if failures(&route.send(1).await?, "web").next().is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns a worker with a task of `web`, and that task's address in the ingress network.
async fn pick_victim(ctx: &mut DrillContext) -> Result<(Ipv4Addr, u8, String), Error> {
    let found = endpoints(ctx, "ingress", "web").await?.into_iter().next();
    let (address, n) = found.ok_or_else(|| Error::failed("web has no endpoint"))?;
    ctx.exemptions.lost_nodes.push(format!("w{n}"));
    Ok((address, n, format!("w{n}")))
}

/// Kills the leader, then all managers. Meanwhile one agent is killed, and started again a while later.
pub async fn managers_gone(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    ctx.exemptions.may_stop.extend([OnDisconnect::Stop, OnDisconnect::Isolated]);
    ctx.exemptions.may_fail_requests = true;
    let (status, by_name) = (ctx.client().status().await?, from_task(ctx, "client", Some(1), "web").await?);
    // The agent of the first worker is its DNS server.
    let mut traffic = start_traffic(ctx, [2, 3]).await?;
    let virtual_ip = by_name.addresses().await?.first().map(ToString::to_string).unwrap_or_default();
    traffic.extend(
        [from_outside(ctx, 1), Route { host: virtual_ip, ..by_name.clone() }].map(|route| Traffic::start(route, RATE)),
    );
    let began = ctx.restart_clock();
    ctx.control().kill(&status.leader, false).await?;
    ctx.wait_for_new_leader(&status.leader, status.term).await?;
    sleep(OBSERVATION).await;
    let others: Vec<_> = ctx.managers().into_iter().filter(|name| *name != status.leader).collect();
    try_join_all(others.iter().map(|name| ctx.control().kill(name, false))).await?;
    ctx.control().kill("w1", false).await?;
    ctx.timeline.record("SIGKILL all managers and the agent of w1");
    // The query that the agent was answering is lost with it, so these requests begin only now.
    traffic.push(Traffic::start(by_name, RATE));
    sleep(OBSERVATION).await;
    ctx.control().start("w1").await?;
    sleep(ctx.failure_duration(OUTAGE_S)).await;
    try_join_all(ctx.managers().iter().map(|name| ctx.control().start(name))).await?;
    ctx.timeline.record("the managers are back");
    ctx.wait_until_healthy().await?;
    ctx.term = ctx.client().status().await?.term;
    expect_no_failure(ctx, &mut traffic, began).await?;
    Ok(Vec::new())
}

/// Waits until the rules of the other workers send, or do not send, the ingress port to an endpoint on worker `n`.
async fn wait_for_usage(ctx: &DrillContext, (address, n): (Ipv4Addr, u8), is_used: bool) -> Result<f64, Error> {
    let (what, since) =
        (format!("the endpoint on w{n} is {}", if is_used { "used" } else { "avoided" }), Instant::now());
    let waits = WORKERS.into_iter().filter(|other| *other != n).map(|other| {
        wait_until(&what, since, async move || Ok(backends(ctx, other).await?.contains(&address) == is_used))
    });
    Ok(try_join_all(waits).await?.into_iter().fold(0.0, f64::max))
}

/// Adds a violation unless requests through the other workers succeed for a while.
async fn expect_service_without(ctx: &mut DrillContext, routes: &[(u8, Route)], n: u8) -> Result<(), Error> {
    let (since, others) = (Instant::now(), routes.iter().filter(|(other, _)| *other != n));
    let mut traffic: Vec<_> = others.map(|(_, route)| Traffic::start(route.clone(), RATE)).collect();
    sleep(OBSERVATION).await;
    expect_no_failure(ctx, &mut traffic, since).await
}

/// Freezes a task, so that it fails its health check and ignores its stop signal. Then, without managers, pulls the cable of
/// a machine, plugs it in again, and kills its task.
pub async fn dead_endpoints(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    goatctl(ctx, "service update web --stop-grace 10m --health-interval 1s --health-timeout 1s --health-retries 3")
        .await?;
    let mut routes = Vec::new();
    for n in WORKERS {
        routes.extend([(n, from_task(ctx, "client", Some(n), "web").await?), (n, from_outside(ctx, n))]);
    }
    let (victim, process) = task_of_web(ctx).await?;
    process.signal(Signal::SIGSTOP);
    let unhealthy_ms = wait_for_usage(ctx, victim, false).await;
    let checked = expect_service_without(ctx, &routes, victim.1).await;
    process.signal(Signal::SIGKILL);
    let unhealthy_ms = checked.and(unhealthy_ms)?;
    let is_replaced =
        async || Ok(endpoints(ctx, "ingress", "web").await?.iter().filter(|found| **found != victim).count() == 2);
    wait_until("the unhealthy task is replaced", Instant::now(), is_replaced).await?;

    let ((victim, process), layout) = (task_of_web(ctx).await?, ctx.control().layout().clone());
    ctx.exemptions.may_stop.extend([OnDisconnect::Stop, OnDisconnect::Isolated]);
    ctx.exemptions.may_fail_requests = true;
    try_join_all(ctx.managers().iter().map(|name| ctx.control().kill(name, false))).await?;
    daemons::set_link(&layout, victim.1, false).await?;
    let lost_ms = wait_for_usage(ctx, victim, false).await?;
    expect_service_without(ctx, &routes, victim.1).await?;
    daemons::set_link(&layout, victim.1, true).await?;
    let back_ms = wait_for_usage(ctx, victim, true).await?;
    process.signal(Signal::SIGKILL);
    let ended_ms = wait_for_usage(ctx, victim, false).await?;
    expect_service_without(ctx, &routes, victim.1).await?;
    try_join_all(ctx.managers().iter().map(|name| ctx.control().start(name))).await?;
    ctx.wait_until_healthy().await?;
    ctx.term = ctx.client().status().await?.term;
    Ok(vec![
        ("task frozen to avoided, with 3 health checks of 1 s", unhealthy_ms),
        ("no managers: machine lost to avoided", lost_ms),
        ("no managers: machine back to used", back_ms),
        ("no managers: task killed to avoided", ended_ms),
    ])
}

/// Returns an endpoint of `web` with its process, when all nodes use it, and the other endpoint is on another node.
async fn task_of_web(ctx: &DrillContext) -> Result<((Ipv4Addr, u8), ProcessId), Error> {
    let [victim, other] = endpoints(ctx, "ingress", "web").await?[..] else {
        return Err(Error::failed("web does not have two endpoints"));
    };
    tokio::try_join!(wait_for_usage(ctx, victim, true), wait_for_usage(ctx, other, true))?;
    let process = ProcessId::of(pid_of_task(ctx, "web", Some(victim.1)).await?).filter(|_| victim.1 != other.1);
    Ok((victim, process.ok_or_else(|| Error::failed("the tasks of web do not run on two nodes"))?))
}

/// The machine's cable is pulled, so connections to its tasks get no answer at all.
pub async fn worker_lost(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let (address, victim, name) = pick_victim(ctx).await?;
    let (layout, others) = (ctx.control().layout().clone(), WORKERS.into_iter().filter(|n| *n != victim));
    let mut traffic = start_traffic(ctx, others.clone()).await?;
    let lost = ctx.restart_clock();
    let avoided = others.clone().map(|n| {
        let ctx = &*ctx;
        wait_until("the lost endpoint is avoided", lost, async move || Ok(!backends(ctx, n).await?.contains(&address)))
    });
    let (.., avoided_ms) = tokio::try_join!(
        ctx.control().kill(&name, true),
        daemons::set_link(&layout, victim, false),
        try_join_all(avoided)
    )?;
    for n in others {
        // A new connection from the port of such a handshake would still go to the lost endpoint.
        let handshakes = async || on_machine(&layout, n, "conntrack -L -p tcp --state SYN_SENT --dst-nat").await;
        wait_until("no handshake is left", lost, async || Ok(handshakes().await?.is_empty())).await?;
    }
    let avoided = Instant::now();
    ctx.timeline.record(format!("no node sends connections to {name}"));
    wait_until("web has two endpoints", lost, async || Ok(endpoints(ctx, "front", "web").await?.len() == 2)).await?;
    let returned = Instant::now();
    daemons::set_link(&layout, victim, true).await?;
    ctx.control().start(&name).await?;
    let back_ms =
        wait_until("the ingress port works", returned, async || works(&from_outside(ctx, victim)).await).await?;
    ctx.wait_until_healthy().await?;
    expect_no_failure(ctx, &mut traffic, avoided).await?;
    let avoided_ms = avoided_ms.into_iter().fold(0.0, f64::max);
    Ok(vec![("machine lost to no new connection", avoided_ms), ("machine back to its ingress port right", back_ms)])
}

/// Makes one cut, or one after the other for the duration of the failure.
pub async fn worker_cuts(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let (began, mut measured) = (ctx.restart_clock(), Vec::new());
    while measured.is_empty() || began.elapsed() < ctx.failure_duration(0) {
        measured.extend(worker_cut(ctx).await?);
        ctx.wait_until_healthy().await?;
    }
    Ok(measured)
}

/// Cuts a worker off from all members and machines. The endpoints of `web` are replaced meanwhile.
async fn worker_cut(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let (_, victim, name) = pick_victim(ctx).await?;
    let (layout, tasks) = (ctx.control().layout().clone(), from_task(ctx, "client", Some(victim), "tasks.web").await?);
    let (healing_at, ones) = (Instant::now() + Duration::from_secs(ctx.rng.random_range(CUT_S)), [name]);
    ctx.control().cut(&ones, &ctx.others(&ones), false).await?;
    daemons::set_link(&layout, victim, false).await?;
    goatctl(ctx, "service update web --force").await?;
    let wanted: BTreeSet<_> = endpoints(ctx, "front", "web").await?.into_iter().map(|(address, _)| address).collect();
    tokio::time::sleep_until(healing_at).await;
    let healed = Instant::now();
    daemons::set_link(&layout, victim, true).await?;
    ctx.control().heal().await?;
    let is_right = async || Ok(tasks.addresses().await?.into_iter().collect::<BTreeSet<_>>() == wanted);
    let names_ms = wait_until("the names are right", healed, is_right).await?;
    let port_ms =
        wait_until("the ingress port works", healed, async || works(&from_outside(ctx, victim)).await).await?;
    let summary =
        format!("{} was healed; its names were right after {names_ms:.0} ms, its port after {port_ms:.0} ms", ones[0]);
    ctx.timeline.record_at(healed, summary);
    Ok(vec![("healed to names right", names_ms), ("healed to ingress port right", port_ms)])
}

/// Deletes each part of one machine's data plane by hand, then kills and restarts its Docker daemon.
pub async fn repairs(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let (_, n, _) = pick_victim(ctx).await?;
    let layout = ctx.control().layout().clone();
    let routes = [from_task(ctx, "client", Some(n), "web").await?, from_outside(ctx, n)];
    let (links, tables) =
        (on_machine(&layout, n, "ip -brief link").await?, on_machine(&layout, n, "nft list tables").await?);
    let links = links.lines().filter_map(|line| line.split(' ').next().filter(|name| name.starts_with("gt")));
    let mut commands: Vec<String> = links.map(|link| format!("ip link delete {link}")).collect();
    for table in tables.lines().filter(|line| line.contains("goat_")) {
        commands.extend([format!("nft flush {table}"), format!("nft delete {table}")]);
    }
    commands.push("iptables -F DOCKER-USER".into());
    on_machine(&layout, n, "iptables -P FORWARD DROP").await?;
    let mut longest_ms: f64 = 0.0;
    for command in commands {
        on_machine(&layout, n, &command).await?;
        let all_work = async || Ok(works(&routes[0]).await? && works(&routes[1]).await?);
        longest_ms =
            longest_ms.max(wait_until(&format!("a repair after `{command}`"), Instant::now(), all_work).await?);
        ctx.timeline.record(format!("requests succeed after `{command}`"));
    }
    let daemon = format!("d{n}");
    ctx.control().kill(&daemon, false).await?;
    let restarted = Instant::now();
    ctx.control().start(&daemon).await?;
    let works_again = async || match from_task(ctx, "client", Some(n), "web").await {
        Ok(route) => Ok(works(&route).await.unwrap_or(false) && works(&routes[1]).await?),
        // The task has not been replaced yet.
        Err(_) => Ok(false),
    };
    let docker_ms = wait_until("requests succeed after the daemon's restart", restarted, works_again).await?;
    Ok(vec![
        ("deleted by hand to repaired, the slowest part", longest_ms),
        ("daemon back to requests succeed", docker_ms),
    ])
}
