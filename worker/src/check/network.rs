//! Examines what networks and ingress ports need, in the network namespace of the Docker daemon.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};

use goat_core::model::Driver;
use goat_core::model::network::{PEER_PORT, TUNNEL_ADDRESS_LABEL, VXLAN_PORT};

use super::{Finding, can_configure_kernel};
use crate::config::Config;
use crate::network::TABLE_FILE;
use crate::network::kernel::settings::filters_bridges;
use crate::network::plan::observed::{Observed, tunnel_mtu};
use crate::network::plan::rules::Family;
use crate::runtime::host::Host;

/// The smallest MTU that IPv6 allows.
const MIN_MTU: u32 = 1_280;

pub(super) async fn examine(config: &Config) -> Vec<Finding> {
    if !config.runtimes.contains(&Driver::Docker) {
        return Vec::new();
    }
    if !can_configure_kernel(config) {
        return vec![Finding::ok("networks", "only TCP ingress ports, since the agent or Docker does not run as root")];
    }
    // The check of Docker names a daemon that does not answer.
    let Ok(host) = Host::of_daemon(&config.docker_host).await else { return Vec::new() };
    let labelled = config.labels.get(TUNNEL_ADDRESS_LABEL).and_then(|text| text.parse().ok());
    let address = match labelled.unwrap_or(config.address) {
        IpAddr::V4(address) if !address.is_loopback() => address,
        other => return vec![Finding::ok("networks", format!("only on this machine, since its address is {other}"))],
    };
    let (programs, mtu) = tokio::join!(programs(&host), mtu(&host, address));
    let has_networks = config.data_dir.join(TABLE_FILE).exists();
    vec![programs, forwarding(&host), mtu, ports(&host, address, has_networks)]
}

async fn programs(host: &Host) -> Finding {
    let (version, tables, conntrack) = tokio::join!(
        host.run(&["nft", "--version"], ""),
        host.run(&["nft", "list", "tables"], ""),
        host.run(&["conntrack", "--version"], "")
    );
    match tables.and(conntrack).and(version) {
        Ok(version) => Finding::ok("firewall", version.trim()),
        Err(error) => Finding::warning(
            "firewall",
            format!("networks will fail: {error}"),
            "install nftables and conntrack; the kernel needs nf_tables",
        ),
    }
}

fn forwarding(host: &Host) -> Finding {
    let setting = host.enter(|| std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward"));
    if !setting.is_ok_and(|value| value.trim() == "1") {
        let text = "IP forwarding is off: tasks in networks reach no other node";
        return Finding::warning("forwarding", text, "set net.ipv4.ip_forward = 1 in /etc/sysctl.d, and apply it");
    }
    if host.enter(|| filters_bridges(Family::Ipv4)).unwrap_or(false) {
        return Finding::ok("forwarding", "on");
    }
    let text = "on; to show a task the address of a client on its own node, load the module br_netfilter";
    Finding::ok("forwarding", text)
}

async fn mtu(host: &Host, address: Ipv4Addr) -> Finding {
    let interfaces = match host.list(&["ip", "-json", "address"]).await {
        Ok(interfaces) => interfaces,
        Err(error) => return Finding::warning("interface", format!("networks will fail: {error}"), "install iproute2"),
    };
    let Some(mtu) = (Observed { interfaces, ..Observed::default() }).interface_mtu(address) else {
        let remedy = format!("set the label {TUNNEL_ADDRESS_LABEL} to an address that other nodes reach");
        return Finding::warning("interface", format!("networks will fail: no interface has {address}"), remedy);
    };
    let text = format!("{address} has the MTU {mtu}, and networks get {}", tunnel_mtu(false, mtu));
    if tunnel_mtu(true, mtu) < MIN_MTU {
        let remedy = "raise the interface's MTU, or use networks without IPv6";
        return Finding::warning("interface", format!("{text}: IPv6 needs {MIN_MTU}, also with encryption"), remedy);
    }
    Finding::ok("interface", text)
}

fn ports(host: &Host, address: Ipv4Addr, has_networks: bool) -> Finding {
    if has_networks {
        return Finding::ok("ports", "in use by this worker's networks");
    }
    let tcp = host.enter(|| TcpListener::bind((address, PEER_PORT)).map(drop));
    let udp = host.enter(|| UdpSocket::bind((address, VXLAN_PORT)).map(drop));
    let ports = [(format!("TCP port {PEER_PORT}"), tcp), (format!("UDP port {VXLAN_PORT}"), udp)];
    let is_taken =
        |bound: &std::io::Result<()>| bound.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    match ports.iter().find(|(_, bound)| is_taken(bound)) {
        Some((port, _)) => Finding::warning(
            "ports",
            format!("{port} is in use"),
            "stop its program, unless it is another VXLAN tunnel",
        ),
        None => {
            Finding::ok("ports", format!("{} and {} are free; other nodes must reach them", ports[0].0, ports[1].0))
        }
    }
}
