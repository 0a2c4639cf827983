//! Routes: the hosts and paths under which every node serves a service over HTTP and HTTPS.

use std::fmt;
use std::str::FromStr;

pub use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Version;
use crate::codec::is_default;

/// Maximum number of routes of one service, and of one host.
pub const MAX_ROUTES: usize = 64;
/// Maximum number of hosts in the routes of a cluster.
pub const MAX_HOSTS: usize = 1_000;
/// The label with which a node is left out: with the value `off`, it gets neither routes nor their keys.
pub const ROUTES_LABEL: &str = "network.routes";
/// The ACME directory of Let's Encrypt.
pub const DEFAULT_ACME_DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// A host and a path prefix, with the port of the tasks that get their requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// In lower case, without a final dot.
    pub host: String,
    /// Empty, or whole segments without a final slash, as in `/api/v1`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: String,
    pub port: u16,
    /// Whether the route needs no certificate, and is not redirected to HTTPS.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_plain: bool,
}

impl Route {
    /// Returns the host and the path, which identify the route.
    pub fn location(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    /// Parses `[http://]HOST[/PATH]`.
    pub fn at(location: &str, port: u16) -> Self {
        let plain = location.strip_prefix("http://");
        let rest = plain.or(location.strip_prefix("https://")).unwrap_or(location);
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Self {
            host: host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase(),
            path: path.trim_end_matches('/').to_owned(),
            port,
            is_plain: plain.is_some(),
        }
    }
}

/// `[http://]HOST[/PATH]=PORT`. [`super::validate`] checks the host and the path.
impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.trim().rsplit_once('=').and_then(|(location, port)| Some((location, port.parse().ok()?)));
        let (location, port) = parts.ok_or("expected HOST[/PATH]=PORT, as in shop.example.org/api=8080")?;
        Ok(Self::at(location, port))
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}={}", if self.is_plain { "http://" } else { "" }, self.location(), self.port)
    }
}

/// The settings of the nodes' HTTP proxies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxySettings {
    pub http_port: u16,
    pub https_port: u16,
    /// The clients whose `X-Forwarded-*` headers are passed on.
    pub trusted_proxies: Vec<IpNet>,
    pub has_access_log: bool,
}

impl Default for ProxySettings {
    fn default() -> Self {
        Self { http_port: 80, https_port: 443, trusted_proxies: Vec::new(), has_access_log: false }
    }
}

/// The settings for orders of certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeSettings {
    /// The account's contact. While it is empty, nothing is ordered.
    pub email: String,
    /// Empty for [`DEFAULT_ACME_DIRECTORY`].
    pub directory: String,
    /// PEM: the authorities of the directory's server, if the system does not trust it.
    pub authorities: String,
    /// The version of the last change. Earlier failures delay no order.
    pub version: Version,
}

impl AcmeSettings {
    pub fn is_enabled(&self) -> bool {
        !self.email.is_empty()
    }

    pub fn directory(&self) -> &str {
        if self.directory.is_empty() { DEFAULT_ACME_DIRECTORY } else { &self.directory }
    }
}

/// The row with the settings of routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteSettings {
    pub proxy: ProxySettings,
    pub acme: AcmeSettings,
}

/// A change of [`RouteSettings`]. `None` keeps a value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteSettingsChange {
    pub http_port: Option<u16>,
    pub https_port: Option<u16>,
    pub trusted_proxies: Option<Vec<IpNet>>,
    pub has_access_log: Option<bool>,
    pub acme_email: Option<String>,
    pub acme_directory: Option<String>,
    pub acme_authorities: Option<String>,
}
