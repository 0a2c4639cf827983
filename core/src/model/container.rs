//! Settings of containers. Names and units are those of Docker.

mod confined;
mod options;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::is_default;

pub use options::{CONTAINER_OPTIONS, ContainerOption, ContainerOptions, DockerField, Kind, Sensitivity, Setter};

/// The connection of a container to a network. Docker chooses the addresses that are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkAttachment {
    /// A network of the cluster; otherwise `host`, `none`, or a Docker network that exists on the node.
    pub name: String,
    /// Names under which other containers of the network reach this one.
    pub aliases: Vec<String>,
    pub ip: String,
    pub mac_address: String,
    /// Whether `name` is a [network of the cluster](super::Network).
    #[serde(skip_serializing_if = "is_default")]
    pub is_cluster_wide: bool,
}

impl NetworkAttachment {
    /// Whether anything but the name is set.
    pub fn has_options(&self) -> bool {
        !(self.aliases.is_empty() && self.ip.is_empty() && self.mac_address.is_empty())
    }
}

/// The beginning of a namespace's mode that names a service, whose task on the same node owns the namespace.
pub const JOINED_SERVICE: &str = "service:";

impl ContainerOptions {
    /// Returns the namespaces that belong to a task of another service, each with the name of that service.
    pub fn joined_services(&self) -> impl Iterator<Item = (&str, &str)> {
        self.namespaces.iter().filter_map(|(kind, mode)| Some((kind.as_str(), mode.strip_prefix(JOINED_SERVICE)?)))
    }

    /// Whether the container is privileged or shares a namespace with its node.
    pub fn is_privileged(&self) -> bool {
        self.privileged || self.namespaces.values().any(|mode| mode == "host")
    }
}

/// A limit of the kernel for each process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// As in `nofile`.
    pub name: String,
    /// -1 means unlimited.
    pub soft: i64,
    pub hard: i64,
}

/// A device of the node that the container may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub source: String,
    pub target: String,
    /// Of `r` (read), `w` (write) and `m` (create the device file).
    pub permissions: String,
}

/// The size and mode of a mount in memory, which is empty when the container starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tmpfs {
    /// 0 means half of the node's memory.
    pub size_bytes: u64,
    /// Permission bits, as in `0o1777`; 0 selects these.
    pub mode: u32,
}

/// The settings with which a node's daemon creates a volume that does not exist there yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOptions {
    /// Empty selects `local`.
    pub driver: String,
    pub options: BTreeMap<String, String>,
    /// Whether the new volume stays empty instead of getting the image's files at the target.
    pub no_copy: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
}
