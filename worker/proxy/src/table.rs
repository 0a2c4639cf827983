//! The files that the agent writes for the proxy. After an upgrade, the older proxy reads them, too: only add fields.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The file with the [`Table`]. The proxy ends without it.
pub const TABLE_FILE: &str = "table.json";
/// The file with the [`Certificates`].
pub const CERTIFICATES_FILE: &str = "certificates.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Table {
    /// Repeated in the [status](crate::status::Status).
    pub version: u64,
    /// `None` for all addresses.
    pub listen: Option<IpAddr>,
    pub http_port: u16,
    pub https_port: u16,
    pub trusted_proxies: Vec<IpNet>,
    pub access_log: Option<PathBuf>,
    /// By host.
    pub sites: BTreeMap<String, Site>,
    /// The tasks that can still answer. A request stops waiting for any other.
    pub live_tasks: BTreeSet<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    /// The longest path first.
    pub routes: Vec<Route>,
    /// The answers to ACME challenges, by token.
    pub challenges: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    pub path: String,
    pub service: String,
    pub requires_https: bool,
    pub targets: Vec<Target>,
}

/// A port of a task.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Target {
    pub task: u64,
    pub address: SocketAddr,
    /// The local address of connections.
    #[serde(default)]
    pub source: Option<IpAddr>,
    /// Set if `address` is an agent, which connects to the task.
    #[serde(default)]
    pub relay: Option<Relay>,
}

/// The first bytes in both directions of a connection through an agent.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Relay {
    pub request: Vec<u8>,
    pub reply: u8,
}

/// By host.
pub type Certificates = BTreeMap<String, PemCertificate>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PemCertificate {
    pub chain: String,
    pub key: String,
}

/// Does not show the key.
impl std::fmt::Debug for PemCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PemCertificate").finish_non_exhaustive()
    }
}
