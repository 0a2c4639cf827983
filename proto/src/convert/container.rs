//! Settings of containers and their mounts.

use goat_core::model::{ContainerOptions, Device, Mount, ServiceFile, Tmpfs, Ulimit, VolumeOptions};

use super::spec::cloned;
use super::wire_enum::WireEnum;
use super::{Error, parse_enum};
use crate::v1;

impl From<v1::ContainerOptions> for ContainerOptions {
    fn from(wire: v1::ContainerOptions) -> Self {
        let ulimit = |limit: v1::Ulimit| Ulimit { name: limit.name, soft: limit.soft, hard: limit.hard };
        let device = |v1::Device { source, target, permissions }| Device { source, target, permissions };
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
            devices: wire.devices.into_iter().map(device).collect(),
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
        }
    }
}

impl From<&ContainerOptions> for v1::ContainerOptions {
    fn from(core: &ContainerOptions) -> Self {
        let core = core.clone();
        let ulimit = |limit: Ulimit| v1::Ulimit { name: limit.name, soft: limit.soft, hard: limit.hard };
        let device = |Device { source, target, permissions }| v1::Device { source, target, permissions };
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
            ulimits: core.ulimits.into_iter().map(ulimit).collect(),
            devices: core.devices.into_iter().map(device).collect(),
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
        }
    }
}

impl From<v1::Mount> for Mount {
    fn from(wire: v1::Mount) -> Self {
        let volume = |volume: v1::VolumeOptions| VolumeOptions {
            driver: volume.driver,
            options: volume.options.into_iter().collect(),
            no_copy: volume.no_copy,
        };
        Self {
            source: wire.source,
            target: wire.target,
            read_only: wire.read_only,
            tmpfs: wire.tmpfs.map(|tmpfs| Tmpfs { size_bytes: tmpfs.size_bytes, mode: tmpfs.mode }),
            volume: wire.volume.map(volume),
        }
    }
}

impl From<&Mount> for v1::Mount {
    fn from(core: &Mount) -> Self {
        let volume = |volume: &VolumeOptions| v1::VolumeOptions {
            driver: volume.driver.clone(),
            options: cloned(&volume.options),
            no_copy: volume.no_copy,
        };
        Self {
            source: core.source.clone(),
            target: core.target.clone(),
            read_only: core.read_only,
            tmpfs: core.tmpfs.map(|tmpfs| v1::Tmpfs { size_bytes: tmpfs.size_bytes, mode: tmpfs.mode }),
            volume: core.volume.as_ref().map(volume),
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
        let volume = VolumeOptions { driver: "local".into(), options, no_copy: true };
        vec![
            Mount { source: "/a".into(), target: "/b".into(), read_only: true, ..Mount::default() },
            Mount { target: "/tmp".into(), tmpfs: Some(Tmpfs { size_bytes: 5, mode: 7 }), ..Mount::default() },
            Mount { source: "data".into(), target: "/data".into(), volume: Some(volume), ..Mount::default() },
        ]
    }
}
