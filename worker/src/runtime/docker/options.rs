//! Converts the settings of a service's containers into Docker's.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use bollard::models::{
    DeviceMapping, DeviceRequest, EndpointIpamConfig, EndpointSettings, HostConfig, HostConfigLogConfig, Mount,
    MountBindOptions, MountTmpfsOptions, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig,
    NetworkingConfig, ResourcesUlimits,
};
use goat_core::model::{self, ContainerOptions, Device, Ulimit};

/// Log rotation: the maximum size of a log file and the number of files that Docker keeps. With a single file all
/// earlier output would be lost whenever it is full.
const DEFAULT_LOG_OPTIONS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "3")];
const DEFAULT_LOG_DRIVER: &str = "json-file";
const DEFAULT_VOLUME_DRIVER: &str = "local";

pub(super) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

pub(super) fn non_empty_list(items: &[String]) -> Option<Vec<String>> {
    (!items.is_empty()).then(|| items.to_vec())
}

fn hash_map(map: &BTreeMap<String, String>) -> HashMap<String, String> {
    map.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// The part of the host configuration that follows from the options alone.
pub(super) fn host_config(options: &ContainerOptions) -> HostConfig {
    // Without `..`, so that a new option does not compile until the worker applies it.
    #[rustfmt::skip]
    let ContainerOptions {
        groups, read_only, shm_bytes, cap_add, cap_drop, security_opts, sysctls, ulimits, devices, oom_score_adj, cpuset,
        runtime, dns, dns_search, dns_options, hosts, privileged, namespaces, memory_swappiness, cpu_shares, networks,
        storage_options, device_cgroup_rules, oom_kill_disable, tmpfs_options,
        // In `log_config`.
        log_driver: _, log_options: _,
        // In `container::body`: these are not a part of the host configuration, or depend on the task.
        user: _, workdir: _, hostname: _, tty: _, stdin_open: _, stop_signal: _, memory_swap_bytes: _, nvidia_gpus: _,
        domainname: _,
        // The agent applies these itself.
        no_healthcheck: _, stop_delay_ms: _,
    } = options;
    let ulimit = |Ulimit { name, soft, hard }: &Ulimit| ResourcesUlimits {
        name: Some(name.clone()),
        soft: Some(*soft),
        hard: Some(*hard),
    };
    let device = |Device { source, target, permissions }: &Device| DeviceMapping {
        path_on_host: Some(source.clone()),
        path_in_container: Some(target.clone()),
        cgroup_permissions: Some(permissions.clone()),
    };
    let mode = |namespace: &str| namespaces.get(namespace).cloned();
    HostConfig {
        group_add: non_empty_list(groups),
        readonly_rootfs: read_only.then_some(true),
        shm_size: (*shm_bytes > 0).then(|| i64::try_from(*shm_bytes).unwrap_or(i64::MAX)),
        cap_add: non_empty_list(cap_add),
        cap_drop: non_empty_list(cap_drop),
        security_opt: non_empty_list(security_opts),
        sysctls: (!sysctls.is_empty()).then(|| hash_map(sysctls)),
        ulimits: (!ulimits.is_empty()).then(|| ulimits.iter().map(ulimit).collect()),
        devices: (!devices.is_empty()).then(|| devices.iter().map(device).collect()),
        oom_score_adj: (*oom_score_adj != 0).then(|| i64::from(*oom_score_adj)),
        cpuset_cpus: non_empty(cpuset),
        runtime: non_empty(runtime),
        dns: non_empty_list(dns),
        dns_search: non_empty_list(dns_search),
        dns_options: non_empty_list(dns_options),
        extra_hosts: non_empty_list(hosts),
        log_config: Some(log_config(options)),
        network_mode: networks.first().map(|network| network.name.clone()),
        storage_opt: (!storage_options.is_empty()).then(|| hash_map(storage_options)),
        privileged: privileged.then_some(true),
        pid_mode: mode("pid"),
        ipc_mode: mode("ipc"),
        uts_mode: mode("uts"),
        userns_mode: mode("userns"),
        cgroupns_mode: mode("cgroupns").and_then(|mode| mode.parse().ok()),
        memory_swappiness: memory_swappiness.map(i64::from),
        cpu_shares: (*cpu_shares > 0).then(|| i64::from(*cpu_shares)),
        device_cgroup_rules: non_empty_list(device_cgroup_rules),
        oom_kill_disable: oom_kill_disable.then_some(true),
        tmpfs: (!tmpfs_options.is_empty()).then(|| hash_map(tmpfs_options)),
        ..HostConfig::default()
    }
}

/// The aliases and fixed addresses of the container.
pub(super) fn networking_config(options: &ContainerOptions) -> Option<NetworkingConfig> {
    let network = options.networks.first().filter(|network| network.has_options())?;
    let address = |is_v6| non_empty(&network.ip).filter(|ip| ip.contains(':') == is_v6);
    let endpoint = EndpointSettings {
        aliases: non_empty_list(&network.aliases),
        mac_address: non_empty(&network.mac_address),
        ipam_config: Some(EndpointIpamConfig {
            ipv4_address: address(false),
            ipv6_address: address(true),
            ..Default::default()
        }),
        ..Default::default()
    };
    Some(NetworkingConfig { endpoints_config: Some([(network.name.clone(), endpoint)].into()) })
}

/// The request that `docker run --gpus device=IDS` makes.
pub(super) fn gpus(ids: Vec<String>) -> DeviceRequest {
    DeviceRequest { device_ids: Some(ids), capabilities: Some(vec![vec!["gpu".into()]]), ..DeviceRequest::default() }
}

pub(super) fn log_config(options: &ContainerOptions) -> HostConfigLogConfig {
    let driver = non_empty(&options.log_driver).unwrap_or_else(|| DEFAULT_LOG_DRIVER.into());
    let mut config = hash_map(&options.log_options);
    if driver == DEFAULT_LOG_DRIVER {
        for (key, value) in DEFAULT_LOG_OPTIONS {
            config.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    HostConfigLogConfig { typ: Some(driver), config: Some(config) }
}

/// `source`: the mount's source without placeholders.
pub(super) fn mount(mount: &model::Mount, source: String) -> Mount {
    let kind = match &mount.tmpfs {
        Some(_) => MountType::TMPFS,
        None if source.starts_with('/') => MountType::BIND,
        None => MountType::VOLUME,
    };
    let volume = mount.volume.as_ref().map(|volume| MountVolumeOptions {
        no_copy: volume.no_copy.then_some(true),
        labels: (!volume.labels.is_empty()).then(|| hash_map(&volume.labels)),
        driver_config: Some(MountVolumeOptionsDriverConfig {
            name: Some(non_empty(&volume.driver).unwrap_or_else(|| DEFAULT_VOLUME_DRIVER.into())),
            options: Some(hash_map(&volume.options)),
        }),
        ..MountVolumeOptions::default()
    });
    let tmpfs = mount.tmpfs.map(|tmpfs| MountTmpfsOptions {
        size_bytes: (tmpfs.size_bytes > 0).then(|| i64::try_from(tmpfs.size_bytes).unwrap_or(i64::MAX)),
        mode: (tmpfs.mode > 0).then(|| tmpfs.mode.into()),
        ..MountTmpfsOptions::default()
    });
    Mount {
        typ: Some(kind),
        source: non_empty(&source),
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        tmpfs_options: tmpfs,
        volume_options: volume,
        bind_options: non_empty(&mount.propagation)
            .map(|mode| MountBindOptions { propagation: mode.parse().ok(), ..Default::default() }),
        ..Mount::default()
    }
}

/// The mount of a secret, a config or a permit. `path`: its content, in memory.
pub(super) fn file_mount(path: &Path, target: &str) -> Mount {
    Mount {
        typ: Some(MountType::BIND),
        source: Some(path.display().to_string()),
        target: Some(target.into()),
        read_only: Some(true),
        ..Mount::default()
    }
}

/// Like [`file_mount`], for what may be a script. From Docker 25 on, a recursive read-only mount keeps the `noexec` of `/dev/shm`.
pub(super) fn runnable_file_mount(path: &Path, target: &str) -> Mount {
    let options = MountBindOptions { read_only_non_recursive: Some(true), ..MountBindOptions::default() };
    Mount { bind_options: Some(options), ..file_mount(path, target) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_rotated_unless_the_service_says_otherwise() {
        let config = |driver: &str, options: &[(&str, &str)]| {
            let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let config = log_config(&ContainerOptions {
                log_driver: driver.into(),
                log_options: options,
                ..ContainerOptions::default()
            });
            let options: BTreeMap<_, _> = config.config.expect("set").into_iter().collect();
            (config.typ.expect("set"), options.into_iter().map(|(key, value)| format!("{key}={value}")).collect())
        };
        let expected = |driver: &str, options: &[&str]| {
            (driver.to_owned(), options.iter().map(|option| (*option).to_owned()).collect::<Vec<_>>())
        };
        assert_eq!(config("", &[]), expected("json-file", &["max-file=3", "max-size=10m"]));
        assert_eq!(config("", &[("max-size", "1g")]), expected("json-file", &["max-file=3", "max-size=1g"]));
        assert_eq!(config("journald", &[("tag", "a")]), expected("journald", &["tag=a"]));
    }

    #[test]
    fn a_mount_is_a_path_a_volume_or_memory() {
        let kind = |source: &str, tmpfs| {
            let converted = mount(&model::Mount { tmpfs, ..model::Mount::default() }, source.into());
            (converted.typ.expect("set"), converted.source)
        };
        assert_eq!(kind("/srv", None), (MountType::BIND, Some("/srv".into())));
        assert_eq!(kind("data", None), (MountType::VOLUME, Some("data".into())));
        assert_eq!(kind("", Some(model::Tmpfs::default())), (MountType::TMPFS, None));
    }
}
