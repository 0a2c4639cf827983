//! The way of a connection, for `goatctl network trace`. The hops follow from the node's view, as its names and rules do.
//! With a TCP port, the agent also opens a connection to each endpoint that is used.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use goat_core::model::network::{PEER_PORT, VXLAN_PORT};
use goat_core::model::{EndpointMode, Protocol, TaskId};
use goat_proto::convert::WireEnum;
use goat_proto::v1::{NetworkTrace, TraceHop};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::network::peers::proxy::Target;
use crate::network::plan::liveness::EndpointState;
use crate::network::plan::names::{Lookup, look_up};
use crate::network::plan::view::LocalNetwork;
use crate::network::{Networks, OwnNode, Status};

/// Maximum number of endpoints in one trace.
const MAX_ENDPOINTS: usize = 64;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that shows whether an endpoint answers.
#[derive(Debug, Clone, Copy)]
enum Probe {
    Kernel { gateway: Ipv4Addr, address: Ipv4Addr, port: u16, is_remote: bool },
    Proxy(Target),
}

/// The hops so far. The last hop of a way delivers connections unless it has a problem.
#[derive(Debug, Default)]
struct Trace {
    hops: Vec<TraceHop>,
    /// The positions of last hops, with their probes.
    ends: Vec<(usize, Option<Probe>)>,
    endpoints: usize,
}

fn parse_port(text: &str) -> Result<(Protocol, u16), String> {
    let (number, name) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol =
        [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find(|protocol| protocol.wire_name() == name);
    let port = protocol.zip(number.parse().ok().filter(|port| *port > 0));
    port.ok_or_else(|| format!("the port {text:.20} is not 1 to 65535, with an optional /tcp, /udp or /sctp"))
}

/// Traces a connection from a task of this node to `HOST[:PORT[/udp]]`.
pub(crate) async fn from_task(networks: &Networks, task: TaskId, target: &str) -> Result<NetworkTrace, String> {
    let (host, port) = target.split_once(':').map_or((target, None), |(host, port)| (host, Some(port)));
    let port = port.map(parse_port).transpose()?.filter(|(protocol, _)| *protocol == Protocol::Tcp);
    let (status, mut trace) = (networks.status(), Trace::default());
    let port = port.map(|(_, port)| port);
    for address in trace.resolve(&status, task, host) {
        trace.route(&status, task, address, port);
    }
    Ok(trace.finish(networks, &status).await)
}

/// Traces a connection from outside to `PORT[/udp]` of this node.
pub(crate) async fn from_outside(networks: &Networks, port: &str) -> Result<NetworkTrace, String> {
    let (status, mut trace) = (networks.status(), Trace::default());
    trace.ingress(&status, parse_port(port)?);
    Ok(trace.finish(networks, &status).await)
}

fn setup_problem(status: &Status, local: &LocalNetwork) -> String {
    if status.is_set_up(local) { "" } else { status.problem().unwrap_or("the network is not set up yet") }.into()
}

impl Trace {
    fn add(&mut self, step: &str, detail: impl Into<String>, problem: impl Into<String>) {
        self.hops.push(TraceHop { step: step.into(), detail: detail.into(), problem: problem.into() });
    }

    /// Adds the source and the lookup. Returns the addresses of the host.
    fn resolve(&mut self, status: &Status, task: TaskId, host: &str) -> Vec<Ipv4Addr> {
        let mut client = None;
        for local in status.view.networks_of(task) {
            for (address, endpoint) in local.local_endpoints().filter(|(_, endpoint)| endpoint.task == task) {
                let node = local.node_of(*address).map_or("", |slice| &slice.node_name);
                let detail =
                    format!("{}.{} on {node}, {address} in {}", endpoint.service, endpoint.slot, local.network.name);
                self.add("source", detail, setup_problem(status, local));
                client.get_or_insert(*address);
            }
        }
        let Some(client) = client else {
            self.add(
                "source",
                task.to_string(),
                "the task is in no network of the cluster; see `goatctl network connect`",
            );
            return Vec::new();
        };
        if let Ok(address) = host.parse() {
            return vec![address];
        }
        let problem = match look_up(&status.view, client, host) {
            Lookup::Addresses(found) if !found.is_empty() => {
                let shown: Vec<_> = found.iter().take(MAX_ENDPOINTS).map(Ipv4Addr::to_string).collect();
                self.add("name", format!("{host} is {}", shown.join(", ")), "");
                return found;
            }
            Lookup::External => "no service in the task's networks has this name; the node's DNS servers get the query",
            Lookup::Refused => {
                "no service in the task's networks has this name, and the node does not forward the query"
            }
            _ => "the name has no address: no such task is ready",
        };
        self.add("name", format!("{host:.253}"), problem);
        Vec::new()
    }

    fn route(&mut self, status: &Status, task: TaskId, address: Ipv4Addr, port: Option<u16>) {
        let Some(local) = status.view.network_of(address) else { return self.outside(status, task, address) };
        let name = &local.network.name;
        if !status.view.networks_of(task).any(|own| own.gateway == local.gateway) {
            return self.add(
                "network",
                format!("{address} is in {name}"),
                format!("dropped: the task has not joined {name}"),
            );
        }
        let probe = |address| {
            let is_remote = !local.is_local(address);
            port.map(|port| Probe::Kernel { gateway: local.gateway, address, port, is_remote })
        };
        if let Some(service) = local.services.get(&address).filter(|service| service.mode == EndpointMode::Vip) {
            let backends = local.backends(&service.name);
            let problem = if backends.is_empty() { "refused: no task is ready" } else { "" };
            let detail = format!("{address} of {} in {name}; endpoints in use: {}", service.name, backends.len());
            self.add("virtual IP", detail, problem);
            for (address, _) in local.endpoints.iter().filter(|(_, endpoint)| endpoint.service == service.name) {
                self.endpoint(local, *address, backends.contains(address), probe(*address));
            }
        } else if local.endpoints.contains_key(&address) {
            self.endpoint(local, address, true, probe(address));
        } else {
            self.add("network", format!("{address} is in {name}"), "no task and no virtual IP has this address");
        }
    }

    fn outside(&mut self, status: &Status, task: TaskId, address: Ipv4Addr) {
        let has_task = |local: &LocalNetwork| local.local_endpoints().any(|(_, endpoint)| endpoint.task == task);
        let is_open = status.view.networks.iter().any(|local| !local.network.is_internal && has_task(local));
        let problem = if is_open { "" } else { "dropped: all networks of the task are internal" };
        self.ends.push((self.hops.len(), None));
        self.add("outside", format!("{address} is in no network of this node, which masquerades; not probed"), problem);
    }

    fn ingress(&mut self, status: &Status, (protocol, port): (Protocol, u16)) {
        let name = format!("{port}/{}", protocol.wire_name());
        let Some(ingress) = status.view.ingress() else {
            return self.add("ingress", name, "refused: the node has no slice of the network ingress");
        };
        let found = ingress.ingress_ports().remove(&(protocol, port)).unwrap_or_default();
        let way = match (found.is_proxied, found.is_translated) {
            _ if found.backends.is_empty() => String::new(),
            (true, _) => ", by the agent's proxy".into(),
            (false, true) => format!(", by the kernel, from {}", ingress.gateway),
            (false, false) => ", by the kernel, from the client's address".into(),
        };
        let problem = match found.is_proxied {
            _ if found.backends.is_empty() => "refused: no task with this ingress port is ready for this node".into(),
            true => status.port_problems.get(&port).cloned().unwrap_or_default(),
            false => setup_problem(status, ingress),
        };
        let is_open = problem.is_empty();
        self.add("ingress", name + &way, problem);
        for (&address, endpoint) in &ingress.endpoints {
            let published = endpoint.ports.iter().find(|other| (other.protocol, other.host_port) == (protocol, port));
            let Some(port) = published.map(|published| published.container_port) else { continue };
            let is_remote = !ingress.is_local(address);
            let probe = match found.is_proxied {
                true => Target::of(ingress, address, port).map(Probe::Proxy),
                false => (protocol == Protocol::Tcp).then_some(Probe::Kernel {
                    gateway: ingress.gateway,
                    address,
                    port,
                    is_remote,
                }),
            };
            self.endpoint(ingress, address, found.backends.contains(&(address, port)), probe);
        }
        self.ends.retain(|_| is_open);
    }

    fn endpoint(&mut self, local: &LocalNetwork, address: Ipv4Addr, is_used: bool, probe: Option<Probe>) {
        let (Some(endpoint), Some(slice)) = (local.endpoints.get(&address), local.node_of(address)) else { return };
        self.endpoints += 1;
        if self.endpoints > MAX_ENDPOINTS {
            return;
        }
        let (node, at) = (&slice.node_name, slice.tunnel_address);
        let problem = match local.states.get(&address) {
            _ if is_used => String::new(),
            Some(EndpointState::NotReady) => "not used: the task is not ready".into(),
            Some(EndpointState::Withdrawn) => "not used: its node is stopping the task, or the task has ended".into(),
            Some(EndpointState::Unreachable) => format!("not used: {node} does not answer at {at}:{PEER_PORT}/tcp"),
            Some(EndpointState::Disconnected) => format!("not used: {node} is disconnected from the leader"),
            _ => "not used: with external-traffic=local, only its own node sends connections there".into(),
        };
        let way = match probe {
            _ if local.is_local(address) => "on this node".to_owned(),
            _ if !is_used => format!("on {node}"),
            Some(Probe::Proxy(_)) => format!("on {node}, through its agent at {at}:{PEER_PORT}/tcp"),
            _ if local.network.is_encrypted => match &slice.wireguard {
                Some(peer) => format!("on {node}, through the encrypted tunnel to {at}:{}/udp", peer.port),
                None => format!("on {node}, which has no key for the encrypted tunnel"),
            },
            _ => format!("on {node}, through the tunnel to {at}:{VXLAN_PORT}/udp"),
        };
        self.ends.extend(is_used.then_some((self.hops.len(), probe)));
        self.add("endpoint", format!("{}.{} at {address} {way}", endpoint.service, endpoint.slot), problem);
    }

    /// Runs the probes.
    async fn finish(mut self, networks: &Networks, status: &Status) -> NetworkTrace {
        let own = status.own_node.as_deref();
        let probes = self.ends.iter().filter_map(|(at, probe)| Some((*at, (*probe)?, own?)));
        let probes: Vec<_> =
            probes.map(|(at, probe, own)| async move { (at, probe.run(networks, own).await) }).collect();
        for (at, result) in join_all(probes).await {
            match result {
                Ok(()) => self.hops[at].detail += ", accepts connections",
                Err(problem) => self.hops[at].problem = problem,
            }
        }
        if self.endpoints > MAX_ENDPOINTS {
            self.add("endpoint", format!("{} further ones are not examined", self.endpoints - MAX_ENDPOINTS), "");
        }
        NetworkTrace { delivered: self.ends.iter().any(|(at, _)| self.hops[*at].problem.is_empty()), hops: self.hops }
    }
}

impl Probe {
    async fn run(self, networks: &Networks, own: &OwnNode) -> Result<(), String> {
        let result: io::Result<()> = match self {
            Self::Proxy(target) => target.connect(networks, own).await.map(drop),
            Self::Kernel { gateway, address, port, .. } => {
                async {
                    let socket = own.host.enter(TcpSocket::new_v4)?;
                    socket.bind((gateway, 0).into())?;
                    timeout(PROBE_TIMEOUT, socket.connect((address, port).into())).await?.map(drop)
                }
                .await
            }
        };
        result.map_err(|error| match (error.kind(), self) {
            (ErrorKind::ConnectionRefused, _) => "refused: the task does not listen on this port".into(),
            (ErrorKind::TimedOut, Self::Kernel { is_remote: true, .. }) => {
                "no answer; check that the nodes reach each other on this UDP port".into()
            }
            _ => format!("the connection failed: {error}"),
        })
    }
}
