//! Drills of networks across machines. Each worker has a Docker daemon and a network namespace of its own. Each drill
//! begins on machines without a trace of networks, and must leave them so.

mod faults;
mod many;
mod options;
mod setup;
mod traffic;
mod variants;

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::Drill;
use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;
use crate::cluster::daemons;
use setup::{WORKERS, endpoints, expect_no_failure, failures, from_outside, from_task, goatctl};
use traffic::{Route, Traffic};

/// Enough requests that each of two tasks gets one, except in one of 2^39 cases.
const SPREAD_REQUESTS: usize = 40;
const UPDATE_S: u64 = 20;

pub(super) async fn run(ctx: &mut DrillContext, drill: Drill) -> Result<Measurements, Error> {
    let traces = setup::traces(ctx.control().layout()).await?;
    ctx.violations.extend(traces.iter().map(|trace| format!("before the first network: {trace}")));
    if drill == Drill::NetworkIpv6 {
        goatctl(ctx, "network create ingress --ipv6").await?;
    }
    let options = match drill {
        Drill::NetworkEncrypted => "--opt encrypted",
        Drill::NetworkIpv6 => "--ipv6",
        Drill::NetworkAttachable => "--attachable --ipv6",
        _ => "",
    };
    setup::create(ctx, options).await?;
    ctx.restart_clock();
    let mut measured = match drill {
        Drill::NetworkNames => names_and_isolation(ctx).await,
        Drill::NetworkUpdate => update_under_load(ctx).await,
        Drill::NetworkManagersGone => faults::managers_gone(ctx).await,
        Drill::NetworkWorkerKill => faults::worker_lost(ctx).await,
        Drill::NetworkCut => faults::worker_cuts(ctx).await,
        Drill::NetworkDeadEndpoints => faults::dead_endpoints(ctx).await,
        Drill::NetworkOptions => options::run(ctx).await,
        Drill::NetworkEncrypted => variants::encrypted(ctx).await,
        Drill::NetworkIpv6 => variants::ipv6(ctx).await,
        Drill::NetworkAttachable => variants::attachable(ctx).await,
        Drill::NetworkMany => many::run(ctx).await,
        _ => faults::repairs(ctx).await,
    }?;
    measured.push(("network rm to no trace left", setup::remove(ctx).await?));
    Ok(measured)
}

/// Adds a violation unless all requests on a route succeed, and exactly this many tasks of the service answer.
async fn expect_answers(ctx: &mut DrillContext, route: Route, service: &str, tasks: usize) -> Result<(), Error> {
    let requests = route.send(SPREAD_REQUESTS).await?;
    let answering: BTreeSet<_> =
        requests.iter().filter_map(|request| request.answer.as_ref().ok()?["task"].as_str()).collect();
    let failure = failures(&requests, service).next();
    if failure.is_some() || answering.len() != tasks {
        ctx.violations.push(format!("{route:?}: {} instead of {tasks} tasks answered; {failure:?}", answering.len()));
    }
    Ok(())
}

async fn expect_no_answer(ctx: &mut DrillContext, route: Route, why: &str) -> Result<(), Error> {
    if route.send(1).await?.iter().any(|request| request.answer.is_ok()) {
        ctx.violations.push(format!("{} answered, although {why}", route.host));
    }
    Ok(())
}

async fn names_and_isolation(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    for n in WORKERS {
        for (name, tasks) in [("web", 2), ("WWW", 2), ("tasks.web", 2), ("1.web", 1)] {
            expect_answers(ctx, from_task(ctx, "client", Some(n), name).await?, "web", tasks).await?;
        }
        expect_answers(ctx, from_outside(ctx, n), "web", 2).await?;
        let namespace = format!("/run/netns/{}", daemons::namespace(ctx.control().layout(), n)).into();
        expect_answers(ctx, Route { namespace, ..from_outside(ctx, n) }, "web", 2).await?;
    }
    // A task reaches itself, and one in two networks reaches both.
    for (from, to) in [("web", "web"), ("api", "web"), ("api", "db"), ("db", "db")] {
        expect_answers(ctx, from_task(ctx, from, None, to).await?, to, 2).await?;
    }
    ctx.timeline.record("checked names, virtual IPs and the ingress port on all nodes");
    let virtual_ip = from_task(ctx, "db", None, "api").await?.addresses().await?;
    let databases = endpoints(ctx, "back", "db").await?.into_iter().map(|(address, _)| address);
    let hidden: Vec<String> =
        databases.chain(virtual_ip).map(|address| address.to_string()).chain(["db".into()]).collect();
    if hidden.len() != 4 {
        return Err(Error::failed(format!("expected two endpoints and a virtual IP in the network back: {hidden:?}")));
    }
    for (n, host) in WORKERS.into_iter().flat_map(|n| hidden.iter().map(move |host| (n, host))) {
        expect_no_answer(ctx, from_task(ctx, "client", Some(n), host).await?, "it is in another network").await?;
    }
    for (address, _) in endpoints(ctx, "ingress", "web").await? {
        let route = from_task(ctx, "web", Some(other_web_node(ctx, address).await?), address).await?;
        expect_no_answer(ctx, route, "tasks must not reach each other in the ingress network").await?;
    }
    for n in WORKERS {
        let port = from_outside(ctx, n);
        let from = |task: Route| Route { namespace: task.namespace, ..port.clone() };
        expect_answers(ctx, from(from_task(ctx, "client", Some(1), "").await?), "web", 2).await?;
        expect_no_answer(ctx, from(from_task(ctx, "db", None, "").await?), "the client's network is internal").await?;
    }
    ctx.timeline.record("checked the isolation of networks");
    Ok(Vec::new())
}

/// Returns the worker of the task of `web` that does not have this address in the ingress network.
async fn other_web_node(ctx: &DrillContext, address: std::net::Ipv4Addr) -> Result<u8, Error> {
    let other = endpoints(ctx, "ingress", "web").await?.into_iter().find(|(other, _)| *other != address);
    other.map(|(_, n)| n).ok_or_else(|| Error::failed("web has only one endpoint"))
}

/// echo exits at once on its stop signal, so each request that reaches a task after that fails.
async fn update_under_load(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let by_name = from_task(ctx, "client", Some(1), "web").await?;
    let mut traffic =
        [Traffic::start_with_new_ports(from_outside(ctx, 3), 1_000), Traffic::start_with_new_ports(by_name, 100)];
    let (began, mut updates) = (Instant::now(), 0);
    while began.elapsed() < ctx.failure_duration(UPDATE_S) {
        updates += 1;
        goatctl(ctx, &format!("service update web --env VERSION={updates}")).await?;
    }
    let took = began.elapsed();
    ctx.timeline.record(format!("updated both tasks {updates} times"));
    expect_no_failure(ctx, &mut traffic, began).await?;
    Ok(vec![("one update", took.as_secs_f64() * 1e3 / f64::from(updates))])
}
