//! The support of a node for networks, from its address and its labels.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::{
    FURTHER_SLICES_LABEL, Ipv4Net, NETWORKS_LABEL, Network, PROXY_ONLY, TUNNEL_ADDRESS_LABEL, USED_SUBNETS_LABEL,
    WIREGUARD_KEY_LABEL, WIREGUARD_PORT, WIREGUARD_PORT_LABEL,
};
use crate::model::route::ROUTES_LABEL;
use crate::model::{Node, OPERATOR_LABEL_PREFIX, Protocol, ServiceSpec};

/// A node's end of the encrypted tunnel, at its tunnel address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireGuardPeer {
    /// 32 bytes in base64.
    pub public_key: String,
    pub port: u16,
}

/// Whether `wg` accepts a text as a key. Other nodes write it into their configuration, which one invalid key would spoil.
fn is_wireguard_key(text: &str) -> bool {
    let [digits @ .., last, b'='] = text.as_bytes() else { return false };
    let is_digit = |digit: &u8| digit.is_ascii_alphanumeric() || b"+/".contains(digit);
    // The last digit has only four bits.
    digits.len() == 42 && digits.iter().all(is_digit) && b"AEIMQUYcgkosw048".contains(last)
}

/// An operator's label takes precedence over the agent's.
fn network_label<'a>(labels: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    [OPERATOR_LABEL_PREFIX, ""].iter().find_map(|prefix| labels.get(&format!("{prefix}{name}"))).map(String::as_str)
}

/// Returns the address at which a node with this address and these labels receives tunneled packets; `None` if it is not
/// an IPv4 address.
pub fn tunnel_address_of(address: &str, labels: &BTreeMap<String, String>) -> Option<Ipv4Addr> {
    network_label(labels, TUNNEL_ADDRESS_LABEL).unwrap_or(address).parse().ok()
}

impl Node {
    /// See [`tunnel_address_of`].
    pub fn tunnel_address(&self) -> Option<Ipv4Addr> {
        tunnel_address_of(&self.address, &self.labels)
    }

    pub fn used_subnets(&self) -> impl Iterator<Item = Ipv4Net> {
        self.labels
            .get(USED_SUBNETS_LABEL)
            .into_iter()
            .flat_map(|list| list.split(','))
            .filter_map(|text| text.parse().ok())
    }

    /// Returns `None` unless the agent has declared a valid key.
    pub fn wireguard_peer(&self) -> Option<WireGuardPeer> {
        let public_key = self.labels.get(WIREGUARD_KEY_LABEL).filter(|key| is_wireguard_key(key))?.clone();
        let port = network_label(&self.labels, WIREGUARD_PORT_LABEL).map_or(Ok(WIREGUARD_PORT), str::parse);
        Some(WireGuardPeer { public_key, port: port.ok().filter(|port| *port > 0)? })
    }

    /// Whether the node can encrypt the packets of a network, or need not. The proxy does not encrypt.
    pub fn supports_encryption_of(&self, network: &Network) -> bool {
        !network.is_encrypted || (self.wireguard_peer().is_some() && !self.proxies_ingress())
    }

    /// Whether the node's agent can serve ingress ports.
    pub fn supports_ingress(&self) -> bool {
        self.labels.contains_key(NETWORKS_LABEL) && self.tunnel_address().is_some()
    }

    /// Whether the node gets the site table.
    pub fn serves_routes(&self) -> bool {
        self.has_current_agent() && self.supports_ingress() && network_label(&self.labels, ROUTES_LABEL) != Some("off")
    }

    /// See [`FURTHER_SLICES_LABEL`].
    pub fn supports_further_slices(&self) -> bool {
        self.labels.contains_key(FURTHER_SLICES_LABEL)
    }

    fn is_proxy_only(&self) -> bool {
        self.labels.get(NETWORKS_LABEL).is_some_and(|value| value == PROXY_ONLY)
    }

    /// Whether the agent's proxy serves the node's ingress ports. The kernel forwards no connection to a loopback address.
    pub fn proxies_ingress(&self) -> bool {
        self.is_proxy_only() || self.tunnel_address().is_some_and(|address| address.is_loopback())
    }

    /// Whether the node can provide the networks and the ingress ports of a spec that has some.
    pub fn supports_networks_of(&self, spec: &ServiceSpec) -> bool {
        let routing = &spec.routing;
        let fits_proxy =
            || !routing.is_traffic_local && routing.ingress_ports.iter().all(|port| port.protocol == Protocol::Tcp);
        self.supports_ingress()
            && (!self.is_proxy_only() || spec.attachments().next().is_none())
            && (!self.proxies_ingress() || fits_proxy())
    }
}
