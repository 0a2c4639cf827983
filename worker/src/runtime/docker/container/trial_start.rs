//! Tries the start of a transfer's successor with all that it needs from its node, before the running task is given up.
//!
//! The volumes of that task may be in use, or on their way, so a tmpfs takes the place of each. Only a share of a server is mounted.

use std::collections::HashMap;

use bollard::models::{
    HostConfig, Mount, MountBindOptionsPropagationEnum as Propagation, MountType, MountVolumeOptions, Volume,
};

use super::{agent_mounts, dry_start, file_mounts};
use crate::runtime::Error;
use crate::runtime::docker::{DockerRuntime, options};
use crate::task::StartRequest;

/// The file systems that several machines may mount at once.
const SHARE_TYPES: [&str; 5] = ["nfs", "nfs4", "cifs", "smb3", "ceph"];

/// Fails if the successor would not come as far as its program.
pub(super) async fn check_successor(
    runtime: &DockerRuntime,
    request: &StartRequest,
    volumes: &[Volume],
) -> Result<(), Error> {
    let mut host = needs_of(request, &shares_among(volumes));
    if !depends_on_node(&host) {
        return Ok(());
    }
    host.mounts.get_or_insert_default().extend(file_mounts(request));
    if let Some(socket) = request.cluster_api {
        agent_mounts::replace_docker_socket(&mut host, &socket.path(request.node_id), &runtime.socket);
    }
    let name = format!("goat-start-{}-{}-{}", runtime.node, request.meta.service_id, request.meta.slot);
    let working_dir = || options::non_empty(&request.spec.container.workdir);
    let start = async |host| dry_start::find_obstacle(runtime, &name, &request.spec.image, working_dir(), host).await;
    let plain = HostConfig { runtime: host.runtime.clone(), ..HostConfig::default() };
    let Some(obstacle) = start(host).await? else { return Ok(()) };
    // Another runtime may have other words for a missing program.
    if start(plain).await?.is_some() { Ok(()) } else { Err(dry_start::start_error(obstacle)) }
}

/// Returns the names of the volumes that a server has.
fn shares_among(volumes: &[Volume]) -> Vec<String> {
    let is_share = |volume: &&Volume| volume.options.get("type").is_some_and(|it| SHARE_TYPES.contains(&&**it));
    volumes.iter().filter(is_share).map(|volume| volume.name.clone()).collect()
}

fn needs_of(request: &StartRequest, shares: &[String]) -> HostConfig {
    let spec = &request.spec;
    let own = options::host_config(&spec.container);
    let mounts = spec.mounts.iter().map(|mount| stand_in(options::mount(mount, request.source_of(mount))));
    // At another path, a share gets no mount points.
    let share = |(number, name): (usize, &String)| Mount {
        typ: Some(MountType::VOLUME),
        source: Some(name.clone()),
        target: Some(format!("/goat-share-{number}")),
        read_only: Some(true),
        volume_options: Some(MountVolumeOptions { no_copy: Some(true), ..MountVolumeOptions::default() }),
        ..Mount::default()
    };
    // The container has no interface.
    let sysctls = own.sysctls.into_iter().flatten().filter(|(key, _)| !key.contains(".eth") && !key.contains("/eth"));
    HostConfig {
        mounts: Some(mounts.chain(shares.iter().enumerate().map(share)).collect()),
        sysctls: Some(HashMap::from_iter(sysctls)).filter(|sysctls| !sysctls.is_empty()),
        device_requests: spec.container.nvidia_gpus.then(|| vec![options::gpus(request.units_of("gpu"))]),
        tmpfs: own.tmpfs,
        ulimits: own.ulimits,
        security_opt: own.security_opt,
        privileged: own.privileged,
        userns_mode: own.userns_mode,
        runtime: own.runtime,
        ..HostConfig::default()
    }
}

/// Returns a mount that changes neither a volume nor the mounts of the node.
fn stand_in(mut mount: Mount) -> Mount {
    if mount.typ != Some(MountType::BIND) {
        return Mount { typ: Some(MountType::TMPFS), target: mount.target, ..Mount::default() };
    }
    // A tmpfs inside a shared path would appear on the node.
    if let Some(mode @ (Propagation::SHARED | Propagation::RSHARED)) =
        mount.bind_options.as_mut().and_then(|options| options.propagation.as_mut())
    {
        *mode = Propagation::RSLAVE;
    }
    mount
}

fn depends_on_node(host: &HostConfig) -> bool {
    host.mounts.iter().flatten().any(|mount| mount.typ != Some(MountType::TMPFS))
        || host.sysctls.is_some()
        || host.device_requests.is_some()
        || host.ulimits.is_some()
        || host.security_opt.is_some()
}

#[cfg(test)]
mod tests {
    use goat_core::model::{self, ServiceSpec};

    use super::*;
    use crate::task::samples::request;

    fn needs(mounts: &[(&str, &str, &str)], shares: &[String]) -> HostConfig {
        let mount = |(source, target, propagation): &(&str, &str, &str)| model::Mount {
            source: (*source).into(),
            target: (*target).into(),
            propagation: (*propagation).into(),
            ..model::Mount::default()
        };
        needs_of(
            &request(5, ServiceSpec { mounts: mounts.iter().map(mount).collect(), ..ServiceSpec::default() }),
            shares,
        )
    }

    #[test]
    fn a_task_with_only_volumes_of_the_node_needs_no_trial_start() {
        let mounts = [("data", "/data", ""), ("", "/cache", "")];
        assert!(!depends_on_node(&needs(&mounts, &[])));
        assert!(depends_on_node(&needs(&mounts, &["data".into()])));
    }

    #[test]
    fn a_trial_start_can_change_no_volume_and_no_mount_of_the_node() {
        let host =
            needs(&[("/mnt", "/mnt", "rshared"), ("data", "/mnt/data", ""), ("nas", "/media", "")], &["nas".into()]);
        let [path, data, media, share] = &host.mounts.expect("set")[..] else { panic!("four mounts") };
        assert_eq!(path.bind_options.as_ref().and_then(|it| it.propagation), Some(Propagation::RSLAVE));
        assert!([data, media].iter().all(|it| it.typ == Some(MountType::TMPFS) && it.source.is_none()));
        assert_eq!((share.source.as_deref(), share.read_only), (Some("nas"), Some(true)));
    }
}
