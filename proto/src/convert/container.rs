//! Settings of containers and their mounts.

use goat_core::model::network::BUILT_IN_NETWORKS;
use goat_core::model::{ContainerOptions, Device, Mount, NetworkAttachment, ServiceFile, Tmpfs, Ulimit, VolumeOptions};

use super::spec::cloned;
use super::wire_enum::WireEnum;
use super::{Error, parse_enum};
use crate::v1;

/// Converts fields with the same name. `build.rs` lists those of the message, so a field that one side lacks does not compile.
macro_rules! convert_container_options {
    ($($value:ident),*; $($collection:ident),*) => {
        impl From<v1::ContainerOptions> for ContainerOptions {
            fn from(wire: v1::ContainerOptions) -> Self {
                Self { $($value: wire.$value,)* $($collection: wire.$collection.into_iter().map(Into::into).collect(),)* }
            }
        }

        impl From<&ContainerOptions> for v1::ContainerOptions {
            fn from(core: &ContainerOptions) -> Self {
                let core = core.clone();
                Self { $($value: core.$value,)* $($collection: core.$collection.into_iter().map(Into::into).collect(),)* }
            }
        }
    };
}

include!(concat!(env!("OUT_DIR"), "/container_fields.rs"));

impl From<v1::Ulimit> for Ulimit {
    fn from(v1::Ulimit { name, soft, hard }: v1::Ulimit) -> Self {
        Self { name, soft, hard }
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
            is_shared: wire.shared,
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
            shared: core.is_shared,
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
            is_archive: wire.is_archive,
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
            is_archive: core.is_archive,
        }
    }
}
