//! Encrypted, dual-stack and attachable networks. `front` and `back` have the option of the drill.

use std::net::Ipv6Addr;
use std::process::Stdio;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters as query;
use simple_dns::TYPE;
use simple_dns::rdata::RData;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::{Instant, sleep};

use super::faults::works;
use super::setup::{WORKERS, expect_no_failure, from_outside, from_task, on_machine, wait_until};
use super::traffic::{Route, Traffic};
use super::{expect_answers, expect_no_answer, names_and_isolation};
use crate::Error;
use crate::cluster::layout::Member;
use crate::cluster::runtime::docker_of;
use crate::cluster::{daemons, echo};
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;

/// Shorter than a lease.
const AGENT_OUTAGE: Duration = Duration::from_millis(500);
/// Longer than the interval of an agent's audits.
const OBSERVATION: Duration = Duration::from_secs(4);

/// Returns the number of requests on a route whose text appears on the cable of a machine.
async fn readable_requests(ctx: &mut DrillContext, n: u8, route: Route) -> Result<usize, Error> {
    let (layout, failed) = (ctx.control().layout(), |source| Error::Io { what: "cannot run tcpdump".into(), source });
    let mut command = daemons::command_in_namespace(layout, n, "tcpdump");
    command.args(["-i", "eth0", "-n", "-l", "-A", "--immediate-mode", "udp or icmp"]).kill_on_drop(true);
    let mut capture = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
    let (output, messages) = capture.stdout.take().zip(capture.stderr.take()).expect("both are pipes");
    let (mut output, mut messages) = (BufReader::new(output).lines(), BufReader::new(messages).lines());
    while messages.next_line().await.map_err(failed)?.is_some_and(|line| !line.contains("listening on")) {}
    let count = async {
        let mut readable = 0;
        // The answer to a closed port ends the capture, after all requests.
        while let Some(line) = output.next_line().await.map_err(failed)?.filter(|line| !line.contains("unreachable")) {
            readable += usize::from(line.contains("GET /whoami"));
        }
        Ok::<_, Error>(readable)
    };
    let send = async {
        route.send(40).await?;
        Route { port: 9, ..from_outside(ctx, n) }.send_datagram().await
    };
    Ok(tokio::try_join!(count, send)?.0)
}

pub async fn encrypted(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    names_and_isolation(ctx).await?;
    let by_name = from_task(ctx, "client", Some(1), "web").await?;
    // The ingress network is not encrypted, and shows that the capture works.
    let (hidden, plain) =
        (readable_requests(ctx, 1, by_name.clone()).await?, readable_requests(ctx, 1, from_outside(ctx, 1)).await?);
    let summary = format!("{hidden} requests were readable in the encrypted network, and {plain} in the other");
    ctx.violations.extend((hidden > 0 || plain == 0).then(|| summary.clone()));
    ctx.timeline.record(summary);

    let virtual_ip = by_name.addresses().await?.first().map(ToString::to_string).unwrap_or_default();
    let (mut traffic, began) = ([Traffic::start(Route { host: virtual_ip, ..by_name.clone() }, 100)], Instant::now());
    ctx.control().kill("w1", false).await?;
    sleep(AGENT_OUTAGE).await;
    ctx.control().start("w1").await?;
    sleep(OBSERVATION).await;
    expect_no_failure(ctx, &mut traffic, began).await?;

    let layout = ctx.control().layout().clone();
    let links = on_machine(&layout, 1, "ip -brief link").await?;
    let tunnel =
        links.split_whitespace().find(|name| name.starts_with("gt") && name.ends_with('w')).unwrap_or_default();
    on_machine(&layout, 1, &format!("ip link delete {tunnel}")).await?;
    let repaired_ms = wait_until("the tunnel is repaired", Instant::now(), async || works(&by_name).await).await?;
    Ok(vec![("encrypted tunnel deleted to repaired", repaired_ms)])
}

/// Returns a route for each IPv6 address of a route's host.
async fn over_ipv6(route: Route) -> Result<Vec<Route>, Error> {
    let to =
        |data| if let RData::AAAA(data) = data { Some(Ipv6Addr::from_bits(data.address).to_string()) } else { None };
    let hosts = route.records(TYPE::AAAA).await?.1.into_iter().filter_map(to);
    let routes: Vec<_> = hosts.map(|host| Route { host, ..route.clone() }).collect();
    if routes.is_empty() { Err(Error::failed(format!("{} has no IPv6 address", route.host))) } else { Ok(routes) }
}

pub async fn ipv6(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    names_and_isolation(ctx).await?;
    for (n, (name, tasks)) in WORKERS.into_iter().flat_map(|n| [(n, ("web", 2)), (n, ("tasks.web", 1))]) {
        for route in over_ipv6(from_task(ctx, "client", Some(n), name).await?).await? {
            expect_answers(ctx, route, "web", tasks).await?;
        }
    }
    let itself = over_ipv6(from_task(ctx, "web", None, "web").await?).await?.remove(0);
    expect_answers(ctx, itself, "web", 2).await?;
    for route in over_ipv6(from_task(ctx, "api", None, "db").await?).await? {
        expect_no_answer(ctx, from_task(ctx, "client", Some(1), &route.host).await?, "it is in another network")
            .await?;
        expect_answers(ctx, route, "db", 1).await?;
    }
    daemons::add_ipv6_addresses(ctx.control().layout()).await?;
    for n in WORKERS {
        expect_answers(ctx, Route { host: daemons::ipv6_address(n).to_string(), ..from_outside(ctx, n) }, "web", 2)
            .await?;
    }
    ctx.timeline.record("checked names, virtual IPs, isolation and the ingress port over IPv6");
    Ok(Vec::new())
}

/// Returns the `--dns` that the manual demands. From version 26 on, Docker asks the node's name servers from outside the container.
async fn needed_name_servers(docker: &bollard::Docker, network: &str) -> Result<Option<Vec<String>>, Error> {
    let version = docker.version().await.map_err(Error::docker("read the version"))?.version.unwrap_or_default();
    if version.split('.').next().and_then(|major| major.parse::<u32>().ok()).is_some_and(|major| major < 26) {
        return Ok(None);
    }
    let inspected = docker.inspect_network(network, None).await.map_err(Error::docker("inspect a network"))?;
    let subnets = inspected.ipam.and_then(|ipam| ipam.config).unwrap_or_default();
    Ok(Some(subnets.into_iter().filter_map(|subnet| subnet.gateway).filter(|gateway| gateway.contains('.')).collect()))
}

pub async fn attachable(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    for n in WORKERS {
        let docker = docker_of(ctx.control().layout(), Member::Worker(n))?;
        let dns = needed_name_servers(&docker, "front").await?;
        let host_config = Some(HostConfig { network_mode: Some("front".into()), dns, ..HostConfig::default() });
        let body =
            ContainerCreateBody { image: Some(echo::image().into()), host_config, ..ContainerCreateBody::default() };
        let created = docker.create_container(None::<query::CreateContainerOptions>, body).await;
        let id = created.map_err(Error::docker("create a container"))?.id;
        docker.start_container(&id, None).await.map_err(Error::docker("start a container"))?;
        let inspected = docker.inspect_container(&id, None).await.map_err(Error::docker("inspect a container"))?;
        let namespace = format!("/proc/{}/ns/net", inspected.state.and_then(|state| state.pid).unwrap_or(0)).into();
        let web = Route { namespace, host: "web".into(), port: echo::PORT };
        expect_answers(ctx, web.clone(), "web", 2).await?;
        expect_answers(ctx, over_ipv6(web.clone()).await?.remove(0), "web", 2).await?;
        expect_no_answer(ctx, Route { host: "db".into(), ..web }, "it is in another network").await?;
        let force = query::RemoveContainerOptionsBuilder::default().force(true).build();
        docker.remove_container(&id, Some(force)).await.map_err(Error::docker("remove a container"))?;
    }
    ctx.timeline.record("a container of docker run reached web by name on each node");
    Ok(Vec::new())
}
