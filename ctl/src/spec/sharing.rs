//! The options that say how a task shares its node: network, storage, privileges, namespaces, swap, CPU weight and generic resources.

use std::time::Duration;

use clap::Args;
use goat_proto::v1;

use super::{set, set_list};
use crate::values;

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Container options")]
pub struct SharingFlags {
    /// Give the container all capabilities and devices; needs `goatctl cluster settings --allow-privileged`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    privileged: Option<bool>,
    /// Namespace of processes: host
    #[arg(long, value_name = "MODE")]
    pid: Option<String>,
    /// Namespace of IPC: host, private, shareable or none
    #[arg(long, value_name = "MODE")]
    ipc: Option<String>,
    /// Namespace of the host name: host
    #[arg(long, value_name = "MODE")]
    uts: Option<String>,
    /// Namespace of users: host
    #[arg(long, value_name = "MODE")]
    userns: Option<String>,
    /// Namespace of cgroups: host or private
    #[arg(long, value_name = "MODE")]
    cgroupns: Option<String>,
    /// Limit of memory and swap together, as for `docker run`; -1 allows any swap [default: 0, no swap with --limit-memory]
    #[arg(long, value_name = "SIZE", value_parser = swap, allow_negative_numbers = true)]
    memory_swap: Option<i64>,
    /// How readily the kernel swaps the container's memory, from 0 to 100
    #[arg(long, value_name = "N")]
    memory_swappiness: Option<u32>,
    /// Weight of the container when CPUs are scarce [default: 1024]
    #[arg(long, value_name = "N")]
    cpu_shares: Option<u32>,
    /// Reserve units of a resource that nodes declare with the label resources.KIND; 0 removes it; can be repeated
    #[arg(long, value_name = "KIND=N", alias = "generic-resource-add", value_parser = units)]
    generic_resource: Vec<(String, u32)>,
    /// Reserve units of the resource gpu, and request them from NVIDIA's container toolkit
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Join a network of the cluster, as NAME[,alias=NAME]; can be repeated. Or one network of the node: host, none, or
    /// NAME,scope=local[,alias=NAME][,ip=IP][,mac-address=MAC] [default: bridge]
    #[arg(long, value_name = "NETWORK", value_parser = network)]
    network: Vec<v1::NetworkAttachment>,
    /// Addresses to which the service's name resolves: one virtual IP, or those of all ready tasks [default: vip]
    #[arg(long, value_name = "MODE", value_parser = ["vip", "dnsrr"])]
    endpoint_mode: Option<String>,
    /// Option of the storage driver, as in size=10g for the writable layer; can be repeated. An update adds to the existing ones
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::key_value)]
    storage_opt: Vec<(String, String)>,
    /// Keep the program's standard input open
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    interactive: Option<bool>,
    /// Time for which a task keeps serving before its stop signal, so that load balancers can remove it [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    stop_delay: Option<Duration>,
}

impl SharingFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        spec.generic_resources
            .extend(self.generic_resource.into_iter().chain(self.gpus.map(|count| ("gpu".into(), count))));
        spec.generic_resources.retain(|_, count| *count > 0);
        set(&mut spec.endpoint_mode, self.endpoint_mode);
        let options = spec.container.get_or_insert_default();
        options.nvidia_gpus =
            (options.nvidia_gpus || self.gpus.is_some()) && spec.generic_resources.contains_key("gpu");
        set_list(&mut options.networks, self.network);
        options.storage_options.extend(self.storage_opt);
        set(&mut options.stdin_open, self.interactive);
        set(&mut options.stop_delay_ms, self.stop_delay.map(values::duration_ms));
        set(&mut options.privileged, self.privileged);
        set(&mut options.memory_swap_bytes, self.memory_swap);
        set(&mut options.memory_swappiness, self.memory_swappiness.map(Some));
        set(&mut options.cpu_shares, self.cpu_shares);
        for (namespace, mode) in [
            ("pid", self.pid),
            ("ipc", self.ipc),
            ("uts", self.uts),
            ("userns", self.userns),
            ("cgroupns", self.cgroupns),
        ] {
            options.namespaces.extend(mode.map(|mode| (namespace.to_owned(), mode)));
        }
    }
}

/// Parses the name of a network, with docker's options.
pub fn network(text: &str) -> Result<v1::NetworkAttachment, String> {
    let mut network = v1::NetworkAttachment::default();
    for part in text.split(',') {
        match part.split_once('=').unwrap_or(("name", part)) {
            ("name", name) if network.name.is_empty() => network.name = name.into(),
            ("alias", alias) => network.aliases.push(alias.into()),
            ("ip" | "ip6", ip) if network.ip.is_empty() => network.ip = ip.into(),
            ("scope", "local") => network.is_local = true,
            ("mac-address", address) => network.mac_address = address.into(),
            _ => {
                return Err(format!(
                    "{part:?}: expected name=NAME[,alias=NAME][,scope=local][,ip=IP][,mac-address=MAC]"
                ));
            }
        }
    }
    Ok(network)
}

/// Parses a size, or -1.
pub fn swap(text: &str) -> Result<i64, String> {
    if text == "-1" {
        return Ok(-1);
    }
    values::bytes(text).map(|bytes| bytes.try_into().unwrap_or(i64::MAX)).map_err(|problem| problem.to_string())
}

fn units(text: &str) -> Result<(String, u32), String> {
    let parsed = text.split_once('=').and_then(|(kind, count)| Some((kind.to_owned(), count.parse().ok()?)));
    parsed.ok_or_else(|| "expected KIND=N, as in gpu=1".into())
}
