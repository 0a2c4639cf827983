//! Settings of containers. Names and units are those of Docker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::is_default;

/// Settings of a service's containers. The defaults leave the decision to the image and the node's Docker daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerOptions {
    /// `USER[:GROUP]`, as names or numbers.
    pub user: String,
    /// Supplementary groups, as names or numbers.
    pub groups: Vec<String>,
    pub workdir: String,
    /// May contain [placeholders](super::template).
    pub hostname: String,
    pub tty: bool,
    /// Whether the container's root file system is read-only.
    pub read_only: bool,
    /// The name or number of the signal that asks the program to end.
    pub stop_signal: String,
    /// Size of /dev/shm; 0 selects Docker's default of 64 MiB.
    pub shm_bytes: u64,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    /// As for `docker run --security-opt`.
    pub security_opts: Vec<String>,
    pub sysctls: BTreeMap<String, String>,
    pub ulimits: Vec<Ulimit>,
    pub devices: Vec<Device>,
    /// From -1000 (the kernel kills the program last when memory runs out) to 1000 (first).
    pub oom_score_adj: i32,
    /// CPUs on which the program may run, as in `0-3,7`.
    pub cpuset: String,
    /// The OCI runtime, as in `runsc` or `nvidia`, which the node's daemon must know.
    pub runtime: String,
    pub dns: Vec<String>,
    pub dns_search: Vec<String>,
    pub dns_options: Vec<String>,
    /// Lines for /etc/hosts: `NAME:IP`. The IP `host-gateway` is that of the node.
    pub hosts: Vec<String>,
    /// Empty selects files on the node, which are rotated.
    pub log_driver: String,
    pub log_options: BTreeMap<String, String>,
    /// Whether the container has all capabilities and devices. The cluster must allow it.
    #[serde(skip_serializing_if = "is_default")]
    pub privileged: bool,
    /// The modes of the namespaces `pid`, `ipc`, `uts`, `userns` and `cgroupns`. The cluster must allow `host`.
    #[serde(skip_serializing_if = "is_default")]
    pub namespaces: BTreeMap<String, String>,
    /// The limit of memory and swap together; 0 allows no swap, and -1 any amount.
    #[serde(skip_serializing_if = "is_default")]
    pub memory_swap_bytes: i64,
    /// From 0 to 100.
    #[serde(skip_serializing_if = "is_default")]
    pub memory_swappiness: Option<u32>,
    /// The weight when CPUs are scarce; 0 selects 1024.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_shares: u32,
    /// Whether the task's units of the kind `gpu` are requested from NVIDIA's container toolkit.
    #[serde(skip_serializing_if = "is_default")]
    pub nvidia_gpus: bool,
    /// Whether the image's `HEALTHCHECK` is ignored.
    #[serde(skip_serializing_if = "is_default")]
    pub no_healthcheck: bool,
    /// Whether the program's standard input stays open.
    #[serde(skip_serializing_if = "is_default")]
    pub stdin_open: bool,
    /// Networks of the cluster, or one network of the node. Empty selects Docker's default bridge.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: Vec<NetworkAttachment>,
    /// Options of the storage driver, such as the `size` of the writable layer.
    #[serde(skip_serializing_if = "is_default")]
    pub storage_options: BTreeMap<String, String>,
    /// Time from the managers' request to stop a task until its stop signal.
    #[serde(skip_serializing_if = "is_default")]
    pub stop_delay_ms: u64,
}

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

impl ContainerOptions {
    /// Whether the container is privileged or shares a namespace with its node.
    pub fn is_privileged(&self) -> bool {
        self.privileged || self.namespaces.values().any(|mode| mode == "host")
    }

    /// Whether builds before [`SETTINGS_FORMAT`](crate::codec::SETTINGS_FORMAT) lack one of the options.
    pub(crate) fn has_later_options(&self) -> bool {
        self.privileged
            || self.nvidia_gpus
            || self.no_healthcheck
            || !self.namespaces.is_empty()
            || !is_default(&(self.memory_swap_bytes, self.memory_swappiness, self.cpu_shares))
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
