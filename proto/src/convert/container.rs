//! Settings of containers and their mounts.

use goat_core::model::network::BUILT_IN_NETWORKS;
use goat_core::model::{ContainerOptions, Device, Mount, NetworkAttachment, ServiceFile, Tmpfs, Ulimit, VolumeOptions};

use super::spec::cloned;
use super::wire_enum::WireEnum;
use super::{Error, parse_enum};
use crate::v1;

impl From<v1::ContainerOptions> for ContainerOptions {
    fn from(wire: v1::ContainerOptions) -> Self {
        let ulimit = |limit: v1::Ulimit| Ulimit { name: limit.name, soft: limit.soft, hard: limit.hard };
        Self {
            user: wire.user,
            groups: wire.groups,
            workdir: wire.workdir,
            hostname: wire.hostname,
            tty: wire.tty,
            read_only: wire.read_only,
            stop_signal: wire.stop_signal,
            shm_bytes: wire.shm_bytes,
            cap_add: wire.cap_add,
            cap_drop: wire.cap_drop,
            security_opts: wire.security_opts,
            sysctls: wire.sysctls.into_iter().collect(),
            ulimits: wire.ulimits.into_iter().map(ulimit).collect(),
            devices: wire.devices.into_iter().map(Into::into).collect(),
            oom_score_adj: wire.oom_score_adj,
            cpuset: wire.cpuset,
            runtime: wire.runtime,
            dns: wire.dns,
            dns_search: wire.dns_search,
            dns_options: wire.dns_options,
            hosts: wire.hosts,
            log_driver: wire.log_driver,
            log_options: wire.log_options.into_iter().collect(),
            privileged: wire.privileged,
            namespaces: wire.namespaces.into_iter().collect(),
            memory_swap_bytes: wire.memory_swap_bytes,
            memory_swappiness: wire.memory_swappiness,
            cpu_shares: wire.cpu_shares,
            nvidia_gpus: wire.nvidia_gpus,
            no_healthcheck: wire.no_healthcheck,
            stdin_open: wire.stdin_open,
            networks: wire.networks.into_iter().map(Into::into).collect(),
            storage_options: wire.storage_options.into_iter().collect(),
            stop_delay_ms: wire.stop_delay_ms,
        }
    }
}

impl From<&ContainerOptions> for v1::ContainerOptions {
    fn from(core: &ContainerOptions) -> Self {
        let core = core.clone();
        Self {
            user: core.user,
            groups: core.groups,
            workdir: core.workdir,
            hostname: core.hostname,
            tty: core.tty,
            read_only: core.read_only,
            stop_signal: core.stop_signal,
            shm_bytes: core.shm_bytes,
            cap_add: core.cap_add,
            cap_drop: core.cap_drop,
            security_opts: core.security_opts,
            sysctls: core.sysctls.into_iter().collect(),
            ulimits: core.ulimits.into_iter().map(Into::into).collect(),
            devices: core.devices.into_iter().map(Into::into).collect(),
            oom_score_adj: core.oom_score_adj,
            cpuset: core.cpuset,
            runtime: core.runtime,
            dns: core.dns,
            dns_search: core.dns_search,
            dns_options: core.dns_options,
            hosts: core.hosts,
            log_driver: core.log_driver,
            log_options: core.log_options.into_iter().collect(),
            privileged: core.privileged,
            namespaces: core.namespaces.into_iter().collect(),
            memory_swap_bytes: core.memory_swap_bytes,
            memory_swappiness: core.memory_swappiness,
            cpu_shares: core.cpu_shares,
            nvidia_gpus: core.nvidia_gpus,
            no_healthcheck: core.no_healthcheck,
            stdin_open: core.stdin_open,
            networks: core.networks.into_iter().map(Into::into).collect(),
            storage_options: core.storage_options.into_iter().collect(),
            stop_delay_ms: core.stop_delay_ms,
        }
    }
}

impl From<Ulimit> for v1::Ulimit {
    fn from(Ulimit { name, soft, hard }: Ulimit) -> Self {
        Self { name, soft, hard }
    }
}

impl From<v1::Device> for Device {
    fn from(v1::Device { source, target, permissions }: v1::Device) -> Self {
        Self { source, target, permissions }
    }
}

impl From<Device> for v1::Device {
    fn from(Device { source, target, permissions }: Device) -> Self {
        Self { source, target, permissions }
    }
}

impl From<v1::NetworkAttachment> for NetworkAttachment {
    fn from(v1::NetworkAttachment { name, aliases, ip, mac_address, is_local }: v1::NetworkAttachment) -> Self {
        let is_cluster_wide = !is_local && !BUILT_IN_NETWORKS.contains(&name.as_str());
        Self { name, aliases, ip, mac_address, is_cluster_wide }
    }
}

impl From<NetworkAttachment> for v1::NetworkAttachment {
    fn from(NetworkAttachment { name, aliases, ip, mac_address, is_cluster_wide }: NetworkAttachment) -> Self {
        let is_local = !is_cluster_wide && !BUILT_IN_NETWORKS.contains(&name.as_str());
        Self { name, aliases, ip, mac_address, is_local }
    }
}

impl From<v1::Mount> for Mount {
    fn from(wire: v1::Mount) -> Self {
        let volume = |volume: v1::VolumeOptions| VolumeOptions {
            driver: volume.driver,
            options: volume.options.into_iter().collect(),
            labels: volume.labels.into_iter().collect(),
            no_copy: volume.no_copy,
        };
        Self {
            source: wire.source,
            target: wire.target,
            read_only: wire.read_only,
            tmpfs: wire.tmpfs.map(|tmpfs| Tmpfs { size_bytes: tmpfs.size_bytes, mode: tmpfs.mode }),
            volume: wire.volume.map(volume),
            propagation: wire.propagation,
        }
    }
}

impl From<&Mount> for v1::Mount {
    fn from(core: &Mount) -> Self {
        let volume = |volume: &VolumeOptions| v1::VolumeOptions {
            driver: volume.driver.clone(),
            options: cloned(&volume.options),
            labels: cloned(&volume.labels),
            no_copy: volume.no_copy,
        };
        Self {
            source: core.source.clone(),
            target: core.target.clone(),
            read_only: core.read_only,
            tmpfs: core.tmpfs.map(|tmpfs| v1::Tmpfs { size_bytes: tmpfs.size_bytes, mode: tmpfs.mode }),
            volume: core.volume.as_ref().map(volume),
            propagation: core.propagation.clone(),
        }
    }
}

impl TryFrom<v1::ServiceFile> for ServiceFile {
    type Error = Error;

    fn try_from(wire: v1::ServiceFile) -> Result<Self, Error> {
        Ok(Self {
            kind: parse_enum("files.kind", &wire.kind)?,
            name: wire.name,
            target: wire.target,
            user_id: wire.user_id,
            group_id: wire.group_id,
            mode: wire.mode,
            is_variable: wire.is_variable,
            is_template: wire.is_template,
        })
    }
}

impl From<&ServiceFile> for v1::ServiceFile {
    fn from(core: &ServiceFile) -> Self {
        Self {
            kind: core.kind.wire_name().into(),
            name: core.name.clone(),
            target: core.target.clone(),
            user_id: core.user_id,
            group_id: core.group_id,
            mode: core.mode,
            is_variable: core.is_variable,
            is_template: core.is_template,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use goat_core::model::FileKind;

    use super::*;

    fn texts(text: &str) -> Vec<String> {
        vec![text.to_owned(), format!("{text}-2")]
    }

    /// Options without a default value.
    pub fn options() -> ContainerOptions {
        ContainerOptions {
            user: "user".into(),
            groups: texts("group"),
            workdir: "/app".into(),
            hostname: "host".into(),
            tty: true,
            read_only: true,
            stop_signal: "INT".into(),
            shm_bytes: 1,
            cap_add: texts("add"),
            cap_drop: texts("drop"),
            security_opts: texts("security"),
            sysctls: [("net.a".into(), "1".into())].into(),
            ulimits: vec![Ulimit { name: "nofile".into(), soft: -1, hard: 2 }],
            devices: vec![Device { source: "/dev/a".into(), target: "/dev/b".into(), permissions: "r".into() }],
            oom_score_adj: -5,
            cpuset: "0-1".into(),
            runtime: "runsc".into(),
            dns: texts("dns"),
            dns_search: texts("search"),
            dns_options: texts("option"),
            hosts: texts("host"),
            log_driver: "journald".into(),
            log_options: [("tag".into(), "a".into())].into(),
            privileged: false,
            namespaces: [("ipc".into(), "shareable".into())].into(),
            memory_swap_bytes: 0,
            memory_swappiness: Some(10),
            cpu_shares: 512,
            nvidia_gpus: false,
            no_healthcheck: false,
            stdin_open: true,
            networks: vec![NetworkAttachment { name: "lan".into(), aliases: texts("db"), ..Default::default() }],
            storage_options: [("size".into(), "1g".into())].into(),
            stop_delay_ms: 7,
        }
    }

    pub fn files() -> Vec<ServiceFile> {
        let name = || "db".to_owned();
        vec![ServiceFile {
            kind: FileKind::Config,
            name: name(),
            target: "/a".into(),
            user_id: 1,
            group_id: 2,
            mode: 3,
            is_template: false,
            is_variable: false,
        }]
    }

    pub fn mounts() -> Vec<Mount> {
        let options = [("type".to_owned(), "nfs".to_owned())].into();
        let volume =
            VolumeOptions { driver: "local".into(), options, no_copy: true, labels: [("a".into(), "b".into())].into() };
        vec![
            Mount { source: "/a".into(), target: "/b".into(), read_only: true, ..Mount::default() },
            Mount { target: "/tmp".into(), tmpfs: Some(Tmpfs { size_bytes: 5, mode: 7 }), ..Mount::default() },
            Mount { source: "data".into(), target: "/data".into(), volume: Some(volume), ..Mount::default() },
        ]
    }
}
