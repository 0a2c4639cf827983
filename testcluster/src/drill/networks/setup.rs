//! The networks and services of the drills of networks, and the machines' view of them.
//!
//! | service | networks | tasks |
//! | --- | --- | --- |
//! | `web` | `front`, with the alias `www`; an ingress port | two, so that one of three nodes has none |
//! | `client` | `front` | one on each node |
//! | `db` | `back`, which is internal; `dnsrr` | two |
//! | `api` | `front` and `back` | one |

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use super::traffic::{Request, Route, Traffic};
use crate::Error;
use crate::cluster::layout::{Layout, Member};
use crate::cluster::runtime::docker_of;
use crate::cluster::{daemons, echo, launch};
use crate::drill::context::DrillContext;
use crate::drill::probes::TIMEOUT;
use crate::patience::Patience;

pub const INGRESS_PORT: u16 = 8_000;
pub const WORKERS: [u8; 3] = [1, 2, 3];
const SHOWN_FAILURES: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Commands that together list everything that networks add to a machine.
const LISTINGS: [&str; 8] = [
    "ip -oneline link",
    "ip route",
    "ip -6 route",
    "nft list tables",
    "iptables -S",
    "iptables -t raw -S",
    "ip6tables -S",
    "ss -H -lntu sport = 4753 or sport = 4788 or sport = 4789",
];

pub async fn goatctl(ctx: &DrillContext, line: &str) -> Result<String, Error> {
    launch::goatctl(ctx.control().layout(), &line.split_whitespace().collect::<Vec<_>>()).await
}

/// Runs a command line in the namespace of a worker's daemon, and returns its output.
pub async fn on_machine(layout: &Layout, n: u8, line: &str) -> Result<String, Error> {
    let mut words = line.split_whitespace();
    let mut command = daemons::command_in_namespace(layout, n, words.next().unwrap_or_default());
    let output = command.args(words).kill_on_drop(true).output().await;
    let output = output.map_err(|source| Error::Io { what: format!("cannot run `{line}`"), source })?;
    if !output.status.success() {
        return Err(Error::failed(format!("`{line}` failed on w{n}: {}", String::from_utf8_lossy(&output.stderr))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Polls a condition, and returns the milliseconds from `since` until it held.
pub async fn wait_until(
    what: &str,
    since: Instant,
    holds: impl AsyncFn() -> Result<bool, Error>,
) -> Result<f64, Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    while !holds().await? {
        patience.pause(format!("not within {} s: {what}", TIMEOUT.as_secs())).await?;
    }
    Ok(since.elapsed().as_secs_f64() * 1e3)
}

/// Returns the lines of all machines that mention something of a network.
pub async fn traces(layout: &Layout) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    for n in WORKERS {
        for listing in LISTINGS {
            let output = on_machine(layout, n, listing).await?;
            let is_trace =
                |line: &&str| [" gt", "goat_", ":4753 ", ":4788 ", ":4789 "].iter().any(|mark| line.contains(mark));
            found.extend(output.lines().filter(is_trace).map(|line| format!("w{n}: {line}")));
        }
        let networks = docker_of(layout, Member::Worker(n))?.list_networks(None).await;
        let names = networks.map_err(Error::docker("list networks"))?.into_iter().filter_map(|network| network.name);
        found.extend(names.filter(|name| !["bridge", "host", "none"].contains(&name.as_str())));
        let table = layout.data_dir(Member::Worker(n)).join("networks.json");
        found.extend(table.exists().then(|| table.display().to_string()));
    }
    Ok(found)
}

/// Creates a service of echo. `options` begin with its name.
pub async fn create_service(ctx: &DrillContext, options: &str) -> Result<String, Error> {
    let port = echo::PORT;
    let common = format!(
        "--env ECHO_PORT={port} --health-http {port}/healthz --health-start-interval 250ms --health-start-period 30s"
    );
    goatctl(ctx, &format!("service create --monitor 1s --name {options} {common} {}", echo::image())).await
}

/// `options` are for the networks `front` and `back`.
pub async fn create(ctx: &DrillContext, options: &str) -> Result<(), Error> {
    goatctl(ctx, &format!("network create front {options}")).await?;
    goatctl(ctx, &format!("network create back --internal --subnet 10.9.0.0/24 {options}")).await?;
    let port = echo::PORT;
    let web = format!(
        "web --replicas 2 --network front,alias=www --publish published={INGRESS_PORT},target={port},mode=ingress \
         --update-order start-first --update-monitor 500ms"
    );
    let others = [
        "client --mode global --network front",
        "db --replicas 2 --network back --endpoint-mode dnsrr",
        "api --network front --network back --on-disconnect keep",
    ];
    let listen = if options.contains("--ipv6") { "--env ECHO_HOST=::" } else { "" };
    for service in others.into_iter().chain([web.as_str()]) {
        create_service(ctx, &format!("{service} {listen}")).await?;
    }
    for n in WORKERS {
        wait_until(
            "every node forwards to both tasks",
            Instant::now(),
            async || Ok(backends(ctx, n).await?.len() == 2),
        )
        .await?;
    }
    Ok(())
}

/// Removes the services and networks. Returns the milliseconds from the removal of the networks until no trace is left.
pub async fn remove(ctx: &DrillContext) -> Result<f64, Error> {
    goatctl(ctx, "service rm web client db api").await?;
    let (since, layout) = (Instant::now(), ctx.control().layout());
    goatctl(ctx, "network rm front back ingress").await?;
    match wait_until("no trace is left", since, async || Ok(traces(layout).await?.is_empty())).await {
        Ok(took_ms) => Ok(took_ms),
        Err(error) => Err(Error::failed(format!("{error}: {:?}", traces(layout).await?))),
    }
}

/// Returns the endpoints to which a node's rules send the ingress port.
pub async fn backends(ctx: &DrillContext, n: u8) -> Result<Vec<Ipv4Addr>, Error> {
    let rules = on_machine(ctx.control().layout(), n, "nft list ruleset ip").await?;
    let rule = rules.lines().find(|line| line.contains("numgen") && line.contains(&format!(" . {}", echo::PORT)));
    Ok(rule.unwrap_or_default().split_whitespace().filter_map(|word| word.parse().ok()).collect())
}

/// Returns the address and the worker's number of each ready task of a service, as the managers know them.
pub async fn endpoints(ctx: &DrillContext, network: &str, service: &str) -> Result<Vec<(Ipv4Addr, u8)>, Error> {
    let json = goatctl(ctx, &format!("network inspect {network} --endpoints -o json")).await?;
    let json: serde_json::Value = serde_json::from_str(&json).map_err(|error| Error::failed(error.to_string()))?;
    let all = json["endpoints"].as_array().into_iter().flatten();
    let read = |endpoint: &serde_json::Value| {
        Some((endpoint["address"].as_str()?.parse().ok()?, endpoint["node"].as_str()?.strip_prefix('w')?.parse().ok()?))
    };
    Ok(all.filter(|endpoint| endpoint["service"] == service && endpoint["ready"] == true).filter_map(read).collect())
}

/// Returns the route from a running task of a service, on the given worker if there is one, to echo on a host.
pub async fn from_task(ctx: &DrillContext, service: &str, n: Option<u8>, host: impl ToString) -> Result<Route, Error> {
    let pid = pid_of_task(ctx, service, n).await?;
    Ok(Route { namespace: format!("/proc/{pid}/ns/net").into(), host: host.to_string(), port: echo::PORT })
}

/// Returns the first process of a running task of a service, on the given worker if there is one.
pub async fn pid_of_task(ctx: &DrillContext, service: &str, n: Option<u8>) -> Result<i32, Error> {
    let is_it = |task: &goat_proto::v1::Task| task.state == "running" && n.is_none_or(|n| task.node == format!("w{n}"));
    let task = ctx.tasks_of(service).await?.into_iter().find(is_it);
    let task = task.ok_or_else(|| Error::failed(format!("{service} has no such task")))?;
    let layout = ctx.control().layout();
    let inspected = docker_of(layout, layout.find(&task.node)?)?.inspect_container(&task.container_id, None).await;
    let pid = inspected.map_err(Error::docker("inspect a container"))?.state.and_then(|state| state.pid).unwrap_or(0);
    Ok(pid as i32)
}

/// Returns the route from a client outside of the cluster to a worker's ingress port.
pub fn from_outside(ctx: &DrillContext, n: u8) -> Route {
    let namespace = PathBuf::from("/run/netns").join(daemons::switch_namespace(ctx.control().layout()));
    Route { namespace, host: daemons::address(n).to_string(), port: INGRESS_PORT }
}

/// Returns the failures among requests. An answer of another service is one.
pub fn failures<'a>(requests: &'a [Request], service: &'a str) -> impl Iterator<Item = &'a Request> {
    requests.iter().filter(move |request| !request.answer.as_ref().is_ok_and(|answer| answer["service"] == service))
}

/// Ends traffic to `web`, and adds a violation for each route on which a request failed that began after `since`.
pub async fn expect_no_failure(ctx: &mut DrillContext, all: &mut [Traffic], since: Instant) -> Result<(), Error> {
    for traffic in all {
        let mut requests = traffic.finish().await?;
        requests.retain(|request| request.began >= since.into_std());
        let failed: Vec<_> = failures(&requests, "web").collect();
        let summary = format!("{} of {} requests to {} failed", failed.len(), requests.len(), traffic.route.host);
        for request in failed.iter().take(SHOWN_FAILURES) {
            ctx.timeline.record_at(request.began.into(), format!("a request failed: {:?}", request.answer));
        }
        ctx.violations.extend((requests.is_empty() || !failed.is_empty()).then(|| summary.clone()));
        ctx.timeline.record(summary);
    }
    Ok(())
}
