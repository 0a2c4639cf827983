//! SRV records, traces, stacks, changes of a service's networks, and ingress ports that keep the client's address.

use std::collections::BTreeSet;

use simple_dns::rdata::RData;
use simple_dns::{RCODE, TYPE};
use tokio::time::Instant;

use super::setup::{WORKERS, create_service, endpoints, from_outside, from_task, goatctl, on_machine, wait_until};
use super::traffic::Route;
use super::{expect_answers, expect_no_answer};
use crate::Error;
use crate::cluster::{daemons, echo};
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;

const LOCAL_PORT: u16 = 8_001;

pub async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    records(ctx).await?;
    traces(ctx).await?;
    local_traffic(ctx).await?;
    stack(ctx).await?;
    goatctl(ctx, "network connect back client --alias visitor --monitor 1s").await?;
    expect_answers(ctx, from_task(ctx, "client", Some(1), "db").await?, "db", 2).await?;
    expect_answers(ctx, from_task(ctx, "db", None, "visitor").await?, "client", 3).await?;
    goatctl(ctx, "network disconnect back client --monitor 1s").await?;
    expect_no_answer(ctx, from_task(ctx, "client", Some(1), "db").await?, "the client has left its network").await?;
    ctx.timeline.record("checked network connect and disconnect");
    Ok(Vec::new())
}

/// A Compose file that does not mention networks. Its key `web` must not lead to the service of that name.
async fn stack(ctx: &mut DrillContext) -> Result<(), Error> {
    let service = format!("{{image: '{}', environment: [ECHO_PORT={}]}}", echo::image(), echo::PORT);
    let file = ctx.control().layout().dir.join("compose.yaml");
    let written = std::fs::write(&file, format!("name: shop\nservices: {{web: {service}, db: {service}}}"));
    written.map_err(|source| Error::Io { what: format!("cannot write {}", file.display()), source })?;
    let apply = format!("apply --monitor 1s --file {}", file.display());
    goatctl(ctx, &apply).await?;
    expect_answers(ctx, from_task(ctx, "shop-web", None, "db").await?, "shop-db", 1).await?;
    expect_answers(ctx, from_task(ctx, "shop-db", None, "web").await?, "shop-web", 1).await?;
    let again = goatctl(ctx, &apply).await?;
    ctx.violations.extend((!again.contains("nothing to do")).then(|| format!("the same file has effects: {again}")));
    goatctl(ctx, "stack rm shop").await?;
    ctx.timeline.record("checked the names in a stack");
    Ok(())
}

async fn records(ctx: &mut DrillContext) -> Result<(), Error> {
    let (_, records) = from_task(ctx, "client", Some(1), "_http._tcp.web").await?.records(TYPE::SRV).await?;
    let target =
        |data: &RData<'_>| if let RData::SRV(srv) = data { Some((srv.target.to_string(), srv.port)) } else { None };
    let targets: BTreeSet<_> = records.iter().filter_map(target).collect();
    if targets != ["1.web", "2.web"].map(|name| (name.to_owned(), echo::PORT)).into() {
        ctx.violations.push(format!("the SRV records of web are {targets:?}"));
    }
    let reply = from_task(ctx, "client", Some(1), "web").await?.records(TYPE::AAAA).await?;
    if reply != (RCODE::NoError, Vec::new()) {
        ctx.violations.push(format!("the reply for AAAA is {reply:?} instead of an empty one"));
    }
    Ok(())
}

async fn traces(ctx: &mut DrillContext) -> Result<(), Error> {
    let port = echo::PORT;
    for (way, accepting) in [
        (format!("client web:{port}"), Some(2)),
        (format!("api db:{port}"), Some(2)),
        (format!("outside w3:{}", from_outside(ctx, 3).port), Some(2)),
        (format!("client db:{port}"), None),
        ("client web:1".to_owned(), None),
        ("outside w3:1".to_owned(), None),
    ] {
        let shown = goatctl(ctx, &format!("net trace {way}")).await;
        let is_right = match &shown {
            Ok(hops) => Some(hops.matches("accepts connections").count()) == accepting,
            Err(error) => accepting.is_none() && error.to_string().contains("no connection from"),
        };
        ctx.violations.extend((!is_right).then(|| format!("the trace of {way} is {shown:?}")));
    }
    ctx.timeline.record("checked records and traces");
    Ok(())
}

/// The task is in two networks, and the machine drops packets whose way back is another interface.
async fn local_traffic(ctx: &mut DrillContext) -> Result<(), Error> {
    for n in WORKERS {
        on_machine(ctx.control().layout(), n, "sysctl -w net.ipv4.conf.all.rp_filter=1").await?;
    }
    let publish = format!("published={LOCAL_PORT},target={},mode=ingress,external-traffic=local", echo::PORT);
    create_service(ctx, &format!("edge --replicas 2 --network front --publish {publish}")).await?;
    let (tasks, client) = (endpoints(ctx, "ingress", "edge").await?, daemons::address(254).to_string());
    for n in WORKERS {
        let route = Route { port: LOCAL_PORT, ..from_outside(ctx, n) };
        if tasks.iter().all(|(_, other)| *other != n) {
            expect_no_answer(ctx, route, "the node has no task, and traffic is local").await?;
            continue;
        }
        wait_until("the port answers", Instant::now(), async || Ok(route.send(1).await?[0].answer.is_ok())).await?;
        let mut answers = route.send(20).await?.into_iter().map(|request| request.answer);
        let is_local = |answer: &serde_json::Value| answer["node"] == format!("w{n}") && answer["client"] == client;
        let wrong = answers.find(|answer| !answer.as_ref().is_ok_and(is_local));
        ctx.violations.extend(wrong.map(|answer| format!("the local ingress port of w{n} answered {answer:?}")));
    }
    goatctl(ctx, "service rm edge").await?;
    ctx.timeline.record("checked external-traffic=local");
    Ok(())
}
