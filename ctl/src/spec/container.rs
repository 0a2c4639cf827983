//! The options for containers. Their names and values are those of `docker service create` and `docker run`.

mod declared;
#[cfg(test)]
mod tests;

use clap::Args;
use goat_core::model::ContainerOptions;
use goat_core::model::container::{CONTAINER_OPTIONS, ContainerOption, Kind};
use goat_proto::v1;

use super::set;
use crate::values;
use declared::DeclaredFlags;

/// An update replaces the value, or all values of an option that can be repeated.
#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Container options")]
pub struct ContainerFlags {
    #[command(flatten)]
    declared: DeclaredFlags,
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
    /// Reserve units of a resource that nodes declare with the label resources.KIND; 0 removes it; can be repeated
    #[arg(long, value_name = "KIND=N", alias = "generic-resource-add", value_parser = units)]
    generic_resource: Vec<(String, u32)>,
    /// Reserve units of the resource gpu, and request them from NVIDIA's container toolkit
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Addresses to which the service's name resolves: one virtual IP, or those of all ready tasks [default: vip]
    #[arg(long, value_name = "MODE", value_parser = ["vip", "dnsrr"])]
    endpoint_mode: Option<String>,
}

impl ContainerFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        if self == Self::default() {
            return;
        }
        let Self { declared, pid, ipc, uts, userns, cgroupns, generic_resource, gpus, endpoint_mode } = self;
        spec.generic_resources.extend(generic_resource.into_iter().chain(gpus.map(|count| ("gpu".into(), count))));
        spec.generic_resources.retain(|_, count| *count > 0);
        set(&mut spec.endpoint_mode, endpoint_mode);
        let has_gpus = spec.generic_resources.contains_key("gpu");
        change_options(spec, |options| {
            declared.apply(options);
            options.nvidia_gpus = (options.nvidia_gpus || gpus.is_some()) && has_gpus;
            let modes = [("pid", pid), ("ipc", ipc), ("uts", uts), ("userns", userns), ("cgroupns", cgroupns)];
            for (namespace, mode) in modes {
                options.namespaces.extend(mode.map(|mode| (namespace.to_owned(), mode)));
            }
        });
    }
}

/// Changes the options of a request in core's type, on which the table of options works.
fn change_options(spec: &mut v1::ServiceSpec, change: impl FnOnce(&mut ContainerOptions)) {
    let mut options = ContainerOptions::from(spec.container.take().unwrap_or_default());
    change(&mut options);
    spec.container = Some((&options).into());
}

/// Returns the name of an option for `--reset`.
fn reset_name(option: &ContainerOption) -> Option<&'static str> {
    let name = if matches!(option.kind, Kind::Namespaces(_)) { option.field } else { option.flag.name };
    (!name.is_empty()).then_some(name)
}

/// Parses the name of an option that can be reset.
pub fn resettable(text: &str) -> Result<String, String> {
    let name = text.trim_start_matches('-');
    let names: Vec<_> = CONTAINER_OPTIONS.iter().filter_map(reset_name).collect();
    if names.contains(&name) { Ok(name.to_owned()) } else { Err(format!("expected one of {}", names.join(", "))) }
}

/// Sets an option back to its default.
pub fn reset(spec: &mut v1::ServiceSpec, name: &str) {
    let option = CONTAINER_OPTIONS.iter().find(|option| reset_name(option) == Some(name));
    let option = option.expect("`resettable` has checked the name");
    change_options(spec, |options| (option.copy)(options, &ContainerOptions::default()));
}

/// Parses NAME=SOFT[:HARD]. The hard limit is the soft one by default.
pub fn ulimit(text: &str) -> Result<v1::Ulimit, String> {
    let parse = || {
        let (name, limits) = text.split_once('=')?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        Some(v1::Ulimit { name: name.to_owned(), soft: soft.parse().ok()?, hard: hard.parse().ok()? })
    };
    parse().ok_or_else(|| "expected NAME=SOFT[:HARD], as in nofile=1024:4096".into())
}

/// Parses PATH[:TARGET[:PERMISSIONS]].
pub fn device(text: &str) -> Result<v1::Device, String> {
    let is_permissions = |text: &str| !text.is_empty() && text.chars().all(|c| "rwm".contains(c));
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, permissions) = match parts[..] {
        [source] => (source, source, "rwm"),
        [source, permissions] if is_permissions(permissions) => (source, source, permissions),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] if is_permissions(permissions) => (source, target, permissions),
        _ => return Err("expected PATH[:TARGET[:PERMISSIONS]], as in /dev/snd:/dev/snd:rw".into()),
    };
    Ok(v1::Device { source: source.into(), target: target.into(), permissions: permissions.into() })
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
