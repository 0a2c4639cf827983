//! The tunnel of encrypted networks: one WireGuard interface, in the kernel or else of `wireguard-go`. The program `wg`
//! configures both. Either one keeps working while no agent runs.
//!
//! The private key never leaves the node. The public key is a label of the node, and reaches the others in their tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::net::SocketAddrV4;

use goat_core::model::NodeId;
use serde::{Deserialize, Serialize};
use tracing::{debug, info, warn};

use super::error::Error;
use crate::network::plan::view::View;
use crate::persistence::durable;
use crate::persistence::identity::Identity;
use crate::runtime::host::Host;

/// The name of the key's file in the data directory.
const KEY_FILE: &str = "wireguard.json";
/// With keepalives, a new interface begins its handshakes at once. Its peers would keep using their old sessions for 15 s.
const KEEPALIVE_S: u32 = 25;

/// A node's keys, in base64.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyPair {
    /// A copied data directory that joins as another node gets other keys.
    node: NodeId,
    private: String,
    pub public: String,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPair").field("public", &self.public).finish_non_exhaustive()
    }
}

impl KeyPair {
    pub(crate) async fn generate(node: NodeId) -> Result<Self, Error> {
        let private = Host::OWN.run(&["wg", "genkey"], "").await?.trim().to_owned();
        Ok(Self { node, public: Host::OWN.run(&["wg", "pubkey"], &private).await?.trim().to_owned(), private })
    }

    pub(crate) fn load(identity: &Identity) -> Option<Self> {
        let saved = durable::read::<Self>(&identity.root().join(KEY_FILE)).ok().flatten();
        saved.filter(|key| key.node == identity.node_id())
    }

    /// Returns `None` if `wg` is not installed.
    pub async fn load_or_generate(identity: &Identity) -> Option<Self> {
        if let Some(key) = Self::load(identity) {
            return Some(key);
        }
        let generated = Self::generate(identity.node_id()).await;
        let key = generated
            .inspect_err(|error| debug!(error = error.to_string(), "this node cannot join encrypted networks"))
            .ok()?;
        let saved = durable::write(&identity.root().join(KEY_FILE), &key);
        saved.inspect_err(|error| warn!(%error, "the key for encrypted networks cannot be saved")).ok().map(|()| key)
    }
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Peer {
    endpoint: String,
    /// Its slices. WireGuard accepts only these as the sources of its packets.
    allowed: BTreeSet<String>,
}

/// The configuration of the interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct WireGuard {
    port: u16,
    /// By public key.
    peers: BTreeMap<String, Peer>,
}

impl WireGuard {
    /// Returns `None` if no network is encrypted.
    pub fn of(view: &View) -> Option<Self> {
        let mut wanted = None::<Self>;
        for local in view.networks.iter().filter(|local| local.network.is_encrypted) {
            let wanted = wanted.get_or_insert_default();
            let own = local.node_of(local.gateway).and_then(|own| own.wireguard.as_ref());
            wanted.port = own.map_or(wanted.port, |own| own.port);
            for (slice, address) in &local.remote_slices {
                let Some(other) = local.node_of(slice.addr()).and_then(|node| node.wireguard.as_ref()) else {
                    continue;
                };
                let endpoint = SocketAddrV4::new(*address, other.port).to_string();
                let peer =
                    wanted.peers.entry(other.public_key.clone()).or_insert(Peer { endpoint, allowed: BTreeSet::new() });
                peer.allowed.insert(slice.to_string());
                peer.allowed.extend(local.network.ipv6_range_of(*slice).map(|range| range.to_string()));
            }
        }
        wanted
    }

    /// Reads the output of `wg show INTERFACE dump`. Also returns the interface's private key.
    fn read(dump: &str) -> (&str, Self) {
        let (mut private_key, mut present) = ("", Self::default());
        for line in dump.lines() {
            match line.split('\t').collect::<Vec<_>>()[..] {
                [key, _, port, _] => (private_key, present.port) = (key, port.parse().unwrap_or(0)),
                [key, _, endpoint, allowed, ..] => {
                    let allowed = allowed.split(',').map(str::to_owned).collect();
                    present.peers.insert(key.into(), Peer { endpoint: endpoint.into(), allowed });
                }
                _ => {}
            }
        }
        (private_key, present)
    }

    /// Changes only the settings and peers that differ, so that sessions continue.
    pub async fn apply(&self, host: &Host, name: &str, key: &KeyPair) -> Result<(), Error> {
        let dump = host.run(&["wg", "show", name, "dump"], "").await?;
        let (private_key, present) = Self::read(&dump);
        for obsolete in present.peers.keys().filter(|other| !self.peers.contains_key(*other)) {
            host.run(&["wg", "set", name, "peer", obsolete, "remove"], "").await?;
        }
        let mut config = String::new();
        if (private_key, present.port) != (key.private.as_str(), self.port) {
            let _ = writeln!(config, "[Interface]\nPrivateKey={}\nListenPort={}", key.private, self.port);
        }
        // WireGuard ignores a peer that has the own key.
        let others = self.peers.iter().filter(|(public_key, _)| **public_key != key.public);
        for (public_key, peer) in others.filter(|(public_key, peer)| present.peers.get(*public_key) != Some(peer)) {
            let (endpoint, allowed) =
                (&peer.endpoint, Vec::from_iter(peer.allowed.iter().map(String::as_str)).join(","));
            let _ = writeln!(config, "[Peer]\nPublicKey={public_key}\nEndpoint={endpoint}\nAllowedIPs={allowed}");
            let _ = writeln!(config, "PersistentKeepalive={KEEPALIVE_S}");
        }
        if !config.is_empty() {
            let remedy = |error| Error::WireGuardConfig { error: Box::new(error), port: self.port };
            host.run(&["wg", "addconf", name, "/dev/stdin"], &config).await.map_err(remedy)?;
            info!(peers = self.peers.len(), "changed the encrypted tunnel");
        }
        Ok(())
    }
}

/// Creates the interface. The process of `wireguard-go` ends when its interface is deleted.
pub(crate) async fn create(host: &Host, name: &str) -> Result<(), Error> {
    if host.run(&["ip", "link", "add", name, "type", "wireguard"], "").await.is_err() {
        let started = host.run(&["wireguard-go", name], "").await;
        started.map_err(|error| Error::NoWireGuard(Box::new(error)))?;
    }
    Ok(())
}
