//! The machine's own DNS servers and routes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use goat_core::model::network::Ipv4Net;
use goat_core::model::validate::node::MAX_LABEL_VALUE_BYTES;
use procfs::net::RouteEntry;

use super::plan::view::INTERFACE_PREFIX;

const DNS_PORT: u16 = 53;
/// As in the C library.
const MAX_DNS_SERVERS: usize = 3;
/// Managers choose subnets of this length.
const PREFIX_LENGTH: u8 = 16;

/// Returns the DNS servers that the machine itself uses.
pub(super) async fn dns_servers() -> Vec<SocketAddr> {
    let resolv_conf = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
    let addresses = resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    addresses.filter_map(|text| Some(SocketAddr::new(text.parse().ok()?, DNS_PORT))).take(MAX_DNS_SERVERS).collect()
}

pub(super) async fn ipv4_dns_servers() -> Vec<Ipv4Addr> {
    let ipv4 = |server: SocketAddr| if let IpAddr::V4(ip) = server.ip() { Some(ip) } else { None };
    dns_servers().await.into_iter().filter_map(ipv4).collect()
}

/// Returns the parts of 10.0.0.0/8 that the machine uses, as the value of a label; `None` if there are none. Managers
/// choose other subnets for networks.
pub(crate) async fn used_subnets() -> Option<String> {
    let servers = ipv4_dns_servers().await.into_iter().map(Ipv4Net::from);
    describe(procfs::net::route().unwrap_or_default().iter().filter_map(destination).chain(servers))
}

/// A wider route through a gateway does not prevent a network.
fn destination(route: &RouteEntry) -> Option<Ipv4Net> {
    let to = Ipv4Net::with_netmask(route.destination, route.mask).ok()?;
    let is_wide = route.gateway != Ipv4Addr::UNSPECIFIED && to.prefix_len() < PREFIX_LENGTH;
    (!is_wide && !route.iface.starts_with(INTERFACE_PREFIX)).then_some(to)
}

/// The highest subnets come first, since managers try those first. The others may not fit into the label.
fn describe(used: impl Iterator<Item = Ipv4Net>) -> Option<String> {
    let widen = |to: Ipv4Net| Some(Ipv4Net::new(to.addr(), to.prefix_len().min(PREFIX_LENGTH)).ok()?.trunc());
    let subnets = Ipv4Net::aggregate(&used.filter(|to| to.addr().octets()[0] == 10).filter_map(widen).collect());
    let texts = subnets.iter().rev().take(MAX_LABEL_VALUE_BYTES / "10.255.0.0/16,".len()).map(Ipv4Net::to_string);
    Some(texts.collect::<Vec<_>>().join(",")).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_has_the_highest_subnets_that_fit() {
        let of = |texts: &[&str]| describe(texts.iter().map(|text| text.parse().expect("valid")));
        assert_eq!(of(&["192.168.0.0/24"]), None);
        let some = of(&["10.2.3.0/24", "10.3.0.0/16", "10.255.255.53/32"]);
        assert_eq!(some.as_deref(), Some("10.255.0.0/16,10.2.0.0/15"));
        let many = describe((1..=255).step_by(2).map(|second| Ipv4Addr::new(10, second, 0, 1).into())).expect("some");
        assert!(many.starts_with("10.255.0.0/16,10.253.") && many.len() <= MAX_LABEL_VALUE_BYTES);
    }
}
