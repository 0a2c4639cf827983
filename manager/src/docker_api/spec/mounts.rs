//! The mounts, secrets and configs of a container.

use bollard_stubs::models::{self as docker, MountType, TaskSpecContainerSpec as ContainerSpec};
use goat_core::model::volume::SHARED_CONSISTENCY;
use goat_core::model::{FileKind, Mount, ServiceFile, ServiceSpec, StoredFile, Tmpfs, VolumeOptions};
use goat_core::state::State;
use tonic::Status;

use super::{Reader, map, nonzero, number, or_empty, refuse, set, sorted};
use crate::docker_api::object_id;

/// The label of a secret or config whose content is a template. In GOAT, each service decides that.
pub const TEMPLATE_LABEL: &str = "io.goat.templating";
const DEFAULT_FILE_MODE: u32 = 0o444;

/// Returns the id of a secret or config. A later one with the same name has another id.
pub fn file_id(file: &StoredFile) -> String {
    object_id(file.kind.as_str(), &file.name, file.created_at_ms)
}

pub(super) fn read(reader: &mut Reader<'_>, from: &ContainerSpec, spec: &mut ServiceSpec) -> Result<(), Status> {
    spec.mounts = from.mounts.iter().flatten().map(read_mount).collect::<Result<_, _>>()?;
    for secret in from.secrets.iter().flatten() {
        let reference = (FileKind::Secret, &secret.secret_name);
        spec.files.push(read_file(reader.state, reference, or_empty(&secret.file))?);
    }
    for config in from.configs.iter().flatten() {
        if config.runtime.is_some() {
            return Err(refuse("Configs.Runtime", "exists only on Windows; remove it"));
        }
        let docker::TaskSpecContainerSpecFile1 { name, uid, gid, mode } = or_empty(&config.file);
        let file = docker::TaskSpecContainerSpecFile { name, uid, gid, mode };
        spec.files.push(read_file(reader.state, (FileKind::Config, &config.config_name), file)?);
    }
    Ok(())
}

fn read_mount(from: &docker::Mount) -> Result<Mount, Status> {
    let (source, target) = (or_empty(&from.source), or_empty(&from.target));
    let refuse = |problem: &str| Err(refuse("Mounts", format_args!("{target:.200}: {problem}")));
    let (bind, volume, tmpfs) =
        (or_empty(&from.bind_options), or_empty(&from.volume_options), or_empty(&from.tmpfs_options));
    let switches =
        [bind.non_recursive, bind.create_mountpoint, bind.read_only_non_recursive, bind.read_only_force_recursive];
    if switches.contains(&Some(true)) || !or_empty(&volume.subpath).is_empty() || !or_empty(&tmpfs.options).is_empty() {
        return refuse("subpaths, options of recursion, CreateMountpoint and tmpfs options are not supported");
    }
    let is_path = source.starts_with('/');
    let mut mount = Mount { source, target: target.clone(), read_only: or_empty(&from.read_only), ..Mount::default() };
    mount.is_shared = from.consistency.as_deref() == Some(SHARED_CONSISTENCY);
    match from.typ.unwrap_or(MountType::BIND) {
        MountType::BIND if is_path => {
            mount.propagation = bind.propagation.map(|mode| mode.to_string()).unwrap_or_default()
        }
        MountType::BIND => return refuse("the source of a bind mount must be an absolute path"),
        MountType::VOLUME if is_path => return refuse("the source of a volume must be a name, not a path"),
        MountType::VOLUME => {
            let driver = or_empty(&volume.driver_config);
            let options = VolumeOptions {
                driver: or_empty(&driver.name),
                options: sorted(&driver.options),
                no_copy: or_empty(&volume.no_copy),
                labels: sorted(&volume.labels),
            };
            mount.volume = if mount.source.is_empty() { Some(options) } else { set(&options) };
        }
        MountType::TMPFS => {
            let size_bytes = number("TmpfsOptions.SizeBytes", tmpfs.size_bytes)?;
            mount.tmpfs = Some(Tmpfs { size_bytes, mode: number("TmpfsOptions.Mode", tmpfs.mode)? });
        }
        MountType::CLUSTER | MountType::IMAGE | MountType::NPIPE => {
            return refuse("use the type bind, volume or tmpfs");
        }
    }
    Ok(mount)
}

fn write_mount(mount: &Mount) -> docker::Mount {
    let typ = match mount.tmpfs {
        Some(_) => MountType::TMPFS,
        None if mount.source.starts_with('/') => MountType::BIND,
        None => MountType::VOLUME,
    };
    let (volume, tmpfs) = (or_empty(&mount.volume), or_empty(&mount.tmpfs));
    let driver = docker::MountVolumeOptionsDriverConfig { name: set(&volume.driver), options: map(&volume.options) };
    let propagation = set(&mount.propagation).and_then(|mode| mode.parse().ok());
    docker::Mount {
        typ: Some(typ),
        source: set(&mount.source),
        target: Some(mount.target.clone()),
        read_only: set(&mount.read_only),
        consistency: mount.is_shared.then(|| SHARED_CONSISTENCY.into()),
        bind_options: set(&docker::MountBindOptions { propagation, ..Default::default() }),
        volume_options: set(&docker::MountVolumeOptions {
            no_copy: set(&volume.no_copy),
            labels: map(&volume.labels),
            driver_config: set(&driver),
            subpath: None,
        }),
        tmpfs_options: set(&docker::MountTmpfsOptions {
            size_bytes: nonzero(tmpfs.size_bytes),
            mode: nonzero(tmpfs.mode),
            options: None,
        }),
        ..Default::default()
    }
}

pub(super) const fn directory(kind: FileKind) -> &'static str {
    if matches!(kind, FileKind::Secret) { "/run/secrets/" } else { "/" }
}

fn read_file(
    state: &State,
    (kind, name): (FileKind, &Option<String>),
    file: docker::TaskSpecContainerSpecFile,
) -> Result<ServiceFile, Status> {
    let name = or_empty(name);
    let owner = |id: Option<String>| match id.as_deref() {
        None | Some("") => Ok(0),
        Some(id) => {
            id.parse().map_err(|_| refuse("File", format_args!("the owner \"{id:.40}\" of a {kind} is not a number")))
        }
    };
    let target = file.name.filter(|target| !target.is_empty()).unwrap_or(name.clone());
    Ok(ServiceFile {
        kind,
        target: if target.starts_with('/') { target } else { format!("{}{target}", directory(kind)) },
        user_id: owner(file.uid)?,
        group_id: owner(file.gid)?,
        mode: file.mode.unwrap_or(DEFAULT_FILE_MODE),
        is_variable: false,
        is_archive: false,
        is_template: state.file(kind, &name).is_some_and(|stored| stored.labels.contains_key(TEMPLATE_LABEL)),
        name,
    })
}

/// Adds the mounts and files. A secret in a variable appears as a file with the variable's name.
pub(super) fn write(state: &State, spec: &ServiceSpec, mut to: ContainerSpec) -> ContainerSpec {
    to.mounts = set(&spec.mounts.iter().map(write_mount).collect());
    for file in &spec.files {
        let relative = file.target.strip_prefix(directory(file.kind)).filter(|rest| !rest.contains('/'));
        let name = Some(relative.unwrap_or(&file.target).to_owned());
        let (uid, gid, mode) = (Some(file.user_id.to_string()), Some(file.group_id.to_string()), Some(file.mode));
        let id = state.file(file.kind, &file.name).map(|stored| file_id(stored));
        if file.kind == FileKind::Secret {
            to.secrets.get_or_insert_default().push(docker::TaskSpecContainerSpecSecrets {
                file: Some(docker::TaskSpecContainerSpecFile { name, uid, gid, mode }),
                secret_id: id,
                secret_name: Some(file.name.clone()),
            });
        } else {
            to.configs.get_or_insert_default().push(docker::TaskSpecContainerSpecConfigs {
                file: Some(docker::TaskSpecContainerSpecFile1 { name, uid, gid, mode }),
                runtime: None,
                config_id: id,
                config_name: Some(file.name.clone()),
            });
        }
    }
    to
}
