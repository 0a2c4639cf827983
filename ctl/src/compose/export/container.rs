//! Writes the settings of containers.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{ContainerOptions, Device, FileKind, Mount, Port, ServiceFile, ServiceSpec, Ulimit};
use goat_proto::convert::{INGRESS_MODE, WireEnum};
use saphyr::Yaml;

use super::{entries, flag, integer, list, mapping, nothing, pairs, text};
use crate::compose::container::NAMESPACES;

/// The keys of a service that are settings of its containers, some of them with empty values.
pub fn keys(options: &ContainerOptions) -> Vec<(&'static str, Yaml<'static>)> {
    let texts = |texts: &[String]| list(texts.iter().map(text));
    let ulimit = |limit: &Ulimit| {
        let value = mapping([("soft", integer(limit.soft)), ("hard", integer(limit.hard))]);
        (limit.name.clone(), value)
    };
    let device = |device: &Device| text(format!("{}:{}:{}", device.source, device.target, device.permissions));
    let logging = mapping([("driver", text(&options.log_driver)), ("options", pairs(&options.log_options))]);
    let unless_zero = |number: i64| if number == 0 { nothing() } else { integer(number) };
    vec![
        ("user", text(&options.user)),
        ("group_add", texts(&options.groups)),
        ("working_dir", text(&options.workdir)),
        ("hostname", text(&options.hostname)),
        ("tty", flag(options.tty)),
        ("read_only", flag(options.read_only)),
        ("stop_signal", text(&options.stop_signal)),
        ("shm_size", unless_zero(options.shm_bytes as i64)),
        ("cap_add", texts(&options.cap_add)),
        ("cap_drop", texts(&options.cap_drop)),
        ("security_opt", texts(&options.security_opts)),
        ("sysctls", pairs(&options.sysctls)),
        ("ulimits", entries(options.ulimits.iter().map(ulimit))),
        ("devices", list(options.devices.iter().map(device))),
        ("oom_score_adj", unless_zero(options.oom_score_adj.into())),
        ("cpuset", text(&options.cpuset)),
        ("runtime", text(&options.runtime)),
        ("dns", texts(&options.dns)),
        ("dns_search", texts(&options.dns_search)),
        ("dns_opt", texts(&options.dns_options)),
        ("extra_hosts", texts(&options.hosts)),
        ("logging", logging),
    ]
}

/// The keys that say how a container shares the node's namespaces, swap and CPUs.
pub fn sharing(options: &ContainerOptions) -> impl Iterator<Item = (&'static str, Yaml<'static>)> {
    let unless_zero = |number: i64| if number == 0 { nothing() } else { integer(number) };
    let namespaces =
        NAMESPACES.map(|(key, namespace)| (key, options.namespaces.get(namespace).map_or_else(nothing, text)));
    namespaces.into_iter().chain([
        (
            "network_mode",
            options
                .networks
                .iter()
                .find(|network| !network.is_cluster_wide)
                .map_or_else(nothing, |network| text(&network.name)),
        ),
        ("stdin_open", flag(options.stdin_open)),
        ("storage_opt", pairs(&options.storage_options)),
        ("privileged", flag(options.privileged)),
        ("memswap_limit", unless_zero(options.memory_swap_bytes)),
        ("mem_swappiness", options.memory_swappiness.map_or_else(nothing, super::number)),
        ("cpu_shares", unless_zero(options.cpu_shares.into())),
    ])
}

/// An entry of a service's `volumes`.
pub fn mount(mount: &Mount) -> Yaml<'static> {
    if goat_core::model::volume::is_anonymous(mount) {
        return text(&mount.target);
    }
    let Some(tmpfs) = mount.tmpfs else {
        let mode = format!("{},{}", if mount.read_only { "ro" } else { "" }, mount.propagation);
        return text(format!("{}:{}:{}", mount.source, mount.target, mode.trim_matches(',')).trim_end_matches(':'));
    };
    let size = if tmpfs.size_bytes == 0 { nothing() } else { integer(tmpfs.size_bytes as i64) };
    let mode = if tmpfs.mode == 0 { nothing() } else { text(format!("{:o}", tmpfs.mode)) };
    mapping([
        ("type", text("tmpfs")),
        ("target", text(&mount.target)),
        ("read_only", flag(mount.read_only)),
        ("tmpfs", mapping([("size", size), ("mode", mode)])),
    ])
}

/// The secrets or configs of a service.
pub fn files(kind: FileKind, files: &[ServiceFile]) -> Yaml<'static> {
    let file = |file: &ServiceFile| {
        let id = |id: u32| if id == 0 { nothing() } else { text(id.to_string()) };
        mapping([
            ("source", text(&file.name)),
            ("target", text(&file.target)),
            ("uid", id(file.user_id)),
            ("gid", id(file.group_id)),
            ("mode", text(format!("{:04o}", file.mode))),
        ])
    };
    list(files.iter().filter(|file| file.kind == kind && !file.is_variable).map(file))
}

/// The declarations of the secrets or configs that services use.
pub fn declared_files(kind: FileKind, specs: &[ServiceSpec]) -> Yaml<'static> {
    let used = specs.iter().flat_map(|spec| &spec.files).filter(|file| file.kind == kind);
    let names: BTreeSet<&String> = used.map(|file| &file.name).collect();
    entries(names.into_iter().map(|name| (name.clone(), mapping([("external", flag(true))]))))
}

/// The declarations of all named volumes. They keep their names, without the stack's as a prefix.
pub fn volumes(specs: &[ServiceSpec]) -> Yaml<'static> {
    let mounts = specs.iter().flat_map(|spec| &spec.mounts);
    let named = mounts.filter(|mount| !mount.source.is_empty() && !mount.source.starts_with('/'));
    let declared = named.map(|mount| {
        let options = mount.volume.clone().unwrap_or_default();
        let declaration = mapping([
            ("name", text(&mount.source)),
            ("driver", text(&options.driver)),
            ("driver_opts", pairs(&options.options)),
            ("labels", pairs(&options.labels)),
        ]);
        (mount.source.clone(), declaration)
    });
    entries(declared.collect::<BTreeMap<_, _>>())
}

/// The networks of the cluster that a service joins, with its aliases.
pub fn networks(spec: &ServiceSpec) -> Yaml<'static> {
    let aliases = |aliases: &[String]| mapping([("aliases", list(aliases.iter().map(text)))]);
    entries(spec.attachments().map(|attachment| (attachment.name.clone(), aliases(&attachment.aliases))))
}

/// Declares the networks as external: they exist already.
pub fn declared_networks(specs: &[ServiceSpec]) -> Yaml<'static> {
    let names: BTreeSet<_> =
        specs.iter().flat_map(ServiceSpec::attachments).map(|attachment| &attachment.name).collect();
    entries(names.into_iter().map(|name| (name.clone(), mapping([("external", flag(true))]))))
}

pub fn ingress_port(port: &Port, is_local: bool) -> Yaml<'static> {
    mapping([
        ("published", integer(port.host_port.into())),
        ("target", integer(port.container_port.into())),
        ("protocol", text(port.protocol.wire_name())),
        ("mode", text(INGRESS_MODE)),
        ("x-external-traffic", text(if is_local { "local" } else { "" })),
    ])
}
