//! Settings of containers and their mounts.

use goat_core::model::network::BUILT_IN_NETWORKS;
use goat_core::model::{ContainerOptions, Device, Mount, NetworkAttachment, ServiceFile, Tmpfs, Ulimit, VolumeOptions};

use super::fields::convert_fields;
use super::parse_enum;
use super::wire_enum::WireEnum;
use crate::v1;

// `build.rs` lists the fields of `ContainerOptions`.
include!(concat!(env!("OUT_DIR"), "/container_fields.rs"));

convert_fields!(Ulimit = v1::Ulimit { same: name, soft, hard; });
convert_fields!(Device = v1::Device { same: source, target, permissions; });
convert_fields!(Tmpfs = v1::Tmpfs { same: size_bytes, mode; });
convert_fields!(VolumeOptions = v1::VolumeOptions { same: driver, no_copy; collections: options, labels; });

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

convert_fields! {
    Mount = v1::Mount { same: source, target, read_only, propagation, subpath; renamed: is_shared = shared; }
    read(wire) { tmpfs: wire.tmpfs.map(Into::into), volume: wire.volume.map(Into::into), }
    write(core) { tmpfs: core.tmpfs.map(Into::into), volume: core.volume.map(Into::into), }
}

convert_fields! {
    ServiceFile = v1::ServiceFile { same: name, target, user_id, group_id, mode, is_variable, is_template, is_archive; }
    try_read(wire) { kind: parse_enum("files.kind", &wire.kind)?, }
    write(core) { kind: core.kind.wire_name().into(), }
}
