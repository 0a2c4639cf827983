//! Writes the settings of containers.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::container::Kind;
use goat_core::model::{
    ContainerOptions, Device, FileKind, Mount, NetworkAttachment, Port, ServiceFile, ServiceSpec, Ulimit,
};
use goat_proto::convert::{INGRESS_MODE, WireEnum};
use goat_proto::v1::BackupSettings;
use saphyr::Yaml;

use super::{duration, entries, flag, integer, list, mapping, nothing, number, pairs, resources, text};
use crate::compose::container::{NAMESPACES, keys_in};

/// The keys of a service that are settings of its containers, some of them with empty values.
pub fn keys(options: &ContainerOptions) -> impl Iterator<Item = (&'static str, Yaml<'static>)> {
    let namespaces =
        NAMESPACES.map(|(key, namespace)| (key, options.namespaces.get(namespace).map_or_else(nothing, text)));
    let local_network = options.networks.iter().find(|network| !network.is_cluster_wide);
    declared("", options).chain(namespaces).chain([
        ("logging", mapping(declared("logging", options))),
        (
            "network_mode",
            local_network.map(|network| &network.name).or(options.namespaces.get("net")).map_or_else(nothing, text),
        ),
    ])
}

/// The keys of the table that are directly in `parent`, some of them with empty values.
pub fn declared(parent: &str, options: &ContainerOptions) -> impl Iterator<Item = (&'static str, Yaml<'static>)> {
    keys_in(parent).map(move |(key, kind)| (key, value(kind, options)))
}

fn value(kind: &Kind, options: &ContainerOptions) -> Yaml<'static> {
    let unless_zero = |number: i64| if number == 0 { nothing() } else { integer(number) };
    let ulimit = |Ulimit { name, soft, hard }: &Ulimit| {
        (name.clone(), mapping([("soft", integer(*soft)), ("hard", integer(*hard))]))
    };
    let device = |Device { source, target, permissions }: &Device| text(format!("{source}:{target}:{permissions}"));
    let network = |network: &NetworkAttachment| {
        (network.name.clone(), mapping([("aliases", list(network.aliases.iter().map(text)))]))
    };
    match kind {
        Kind::Text(field) => text(field.get(options)),
        Kind::Words(field) | Kind::Lines(field) | Kind::Hosts(field) => list(field.get(options).iter().map(text)),
        Kind::Pairs(field) | Kind::Namespaces(field) => pairs(field.get(options)),
        Kind::Switch(field, _) => flag(*field.get(options)),
        Kind::Integer(field) => unless_zero((*field.get(options)).into()),
        Kind::Count(field) => unless_zero((*field.get(options)).into()),
        Kind::OptionalCount(field) => field.get(options).map_or_else(nothing, number),
        Kind::Bytes(field) => unless_zero(*field.get(options) as i64),
        Kind::BytesOrUnlimited(field) => unless_zero(*field.get(options)),
        Kind::Milliseconds(field) => Some(*field.get(options)).filter(|ms| *ms > 0).map_or_else(nothing, duration),
        Kind::Ulimits(field) => entries(field.get(options).iter().map(ulimit)),
        Kind::Devices(field) => list(field.get(options).iter().map(device)),
        Kind::Networks(field) => entries(field.get(options).iter().filter(|it| it.is_cluster_wide).map(network)),
    }
}

/// An entry of a service's `volumes`.
pub fn mount(mount: &Mount) -> Yaml<'static> {
    if goat_core::model::volume::is_anonymous(mount) {
        return text(&mount.target);
    }
    let no_copy = mount.volume.as_ref().is_some_and(|volume| volume.no_copy);
    if (mount.is_shared || no_copy || !mount.subpath.is_empty()) && mount.tmpfs.is_none() {
        return mapping([
            ("type", text(if mount.source.starts_with('/') { "bind" } else { "volume" })),
            ("source", text(&mount.source)),
            ("target", text(&mount.target)),
            ("read_only", flag(mount.read_only)),
            ("consistency", text(if mount.is_shared { goat_core::model::volume::SHARED_CONSISTENCY } else { "" })),
            ("volume", mapping([("nocopy", flag(no_copy)), ("subpath", text(&mount.subpath))])),
            ("bind", mapping([("propagation", text(&mount.propagation))])),
        ]);
    }
    let Some(tmpfs) = mount.tmpfs else {
        let mode = format!("{},{}", if mount.read_only { "ro" } else { "" }, mount.propagation);
        return text(format!("{}:{}:{}", mount.source, mount.target, mode.trim_matches(',')).trim_end_matches(':'));
    };
    let size = if tmpfs.size_bytes == 0 { nothing() } else { integer(tmpfs.size_bytes as i64) };
    let mode = if tmpfs.mode == 0 { nothing() } else { text(format!("0{:o}", tmpfs.mode)) };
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
            ("x-archive", flag(file.is_archive)),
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
pub fn volumes(specs: &[ServiceSpec], backups: &BTreeMap<String, BackupSettings>) -> Yaml<'static> {
    let mounts = specs.iter().flat_map(|spec| &spec.mounts);
    let named = mounts.filter(|mount| !mount.source.is_empty() && !mount.source.starts_with('/'));
    let declared = named.map(|mount| {
        let options = mount.volume.clone().unwrap_or_default();
        let declaration = mapping([
            ("name", text(&mount.source)),
            ("driver", text(&options.driver)),
            ("driver_opts", pairs(&options.options)),
            ("labels", pairs(&options.labels)),
            ("x-goat", mapping([("backup", backups.get(&mount.source).map_or_else(nothing, resources::backup))])),
        ]);
        (mount.source.clone(), declaration)
    });
    entries(declared.collect::<BTreeMap<_, _>>())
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
