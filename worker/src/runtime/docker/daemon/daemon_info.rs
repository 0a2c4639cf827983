//! Properties of the daemon that its configuration determines.

use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::models::SystemInfo;

use super::timeouts::{self, call_daemon};
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;

/// Docker's name of the security option of a rootless daemon. Other options follow after a comma.
const ROOTLESS: &str = "name=rootless";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DaemonInfo {
    /// `None` if the daemon does not report it.
    pub cpus: Option<u64>,
    /// Whether the daemon runs without root privileges, in a user namespace and a network namespace of its own.
    pub is_rootless: bool,
    pub has_selinux: bool,
    /// Whether a container whose networks are all internal surely reaches the DNS server that it was given.
    pub forwards_internal_queries: bool,
}

impl DaemonInfo {
    fn read(info: &SystemInfo) -> Self {
        let has = |name| info.security_options.iter().flatten().any(|option| option.split(',').next() == Some(name));
        Self {
            cpus: info.ncpu.and_then(|cpus| u64::try_from(cpus).ok()).filter(|cpus| *cpus > 0),
            is_rootless: has(ROOTLESS),
            has_selinux: has("name=selinux"),
            forwards_internal_queries: !is_before(info.server_version.as_deref().unwrap_or_default(), [26, 1, 3]),
        }
    }
}

/// Whether a release can deadlock when two containers end at the same time (moby/moby#46661).
pub(crate) fn can_deadlock(release: &str) -> bool {
    is_before(release, [20, 10, 27])
}

fn is_before(release: &str, other: [u32; 3]) -> bool {
    let numbers: Vec<u32> = release.split(['.', '+', '-']).map_while(|number| number.parse().ok()).collect();
    numbers.len() >= 3 && numbers[..] < other[..]
}

/// Asks the daemon until it has answered once.
pub(crate) async fn daemon_info(runtime: &DockerRuntime) -> Result<DaemonInfo, Error> {
    let ask =
        async { call_daemon(timeouts::INSPECT, runtime.client()?.info()).await.map(|info| DaemonInfo::read(&info)) };
    runtime.daemon_info.get_or_try_init(|| ask).await.copied()
}

/// Whether containers keep running while the daemon is down. A restarted daemon may have another configuration.
pub(crate) async fn has_live_restore(client: &Docker) -> Result<bool, Error> {
    let info = call_daemon(timeouts::INSPECT, client.info()).await?;
    Ok(info.live_restore_enabled.unwrap_or(false))
}

/// Returns the directories that images and containers fill. `containerd_root` is that of the machine's own containerd.
pub(crate) fn data_directories(info: &SystemInfo, containerd_root: &Path) -> Vec<PathBuf> {
    let is_snapshotter = |row: &Vec<String>| row.iter().any(|text| text.starts_with("io.containerd.snapshotter"));
    // A containerd that the daemon has started has its data below the daemon's.
    let is_shared = info
        .containerd
        .as_ref()
        .and_then(|it| it.address.as_deref())
        .is_none_or(|address| address.ends_with("/run/containerd/containerd.sock"));
    let has_store = is_shared && info.driver_status.iter().flatten().any(is_snapshotter);
    let own = PathBuf::from(info.docker_root_dir.as_deref().unwrap_or("/var/lib/docker"));
    [own].into_iter().chain(has_store.then(|| containerd_root.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containerd_image_store_fills_the_directory_of_containerd() {
        let mut info = SystemInfo { docker_root_dir: Some("/data".into()), ..SystemInfo::default() };
        assert_eq!(data_directories(&info, Path::new("/c")), [Path::new("/data")]);
        info.driver_status = Some(vec![vec!["driver-type".into(), "io.containerd.snapshotter.v1".into()]]);
        assert_eq!(data_directories(&info, Path::new("/c")), [Path::new("/data"), Path::new("/c")]);
    }

    #[test]
    fn releases_before_26_1_3_may_drop_queries_from_internal_networks() {
        let forwards = |release: &str| {
            let info = SystemInfo { server_version: Some(release.into()), ..SystemInfo::default() };
            DaemonInfo::read(&info).forwards_internal_queries
        };
        assert_eq!(["20.10.24+dfsg1", "26.1.2", "26.1.5+dfsg1", "28.0.0"].map(forwards), [false, false, true, true]);
    }

    #[test]
    fn a_rootless_daemon_is_recognized_by_its_security_options() {
        let read = |options: &[&str]| {
            let security_options = Some(options.iter().map(|option| (*option).to_owned()).collect());
            DaemonInfo::read(&SystemInfo { ncpu: Some(2), security_options, ..SystemInfo::default() })
        };
        let rootful =
            DaemonInfo { cpus: Some(2), is_rootless: false, has_selinux: false, forwards_internal_queries: true };
        assert_eq!(read(&["name=apparmor", "name=seccomp,profile=default"]), rootful);
        assert!(read(&["name=seccomp,profile=default", "name=rootless", "name=cgroupns"]).is_rootless);
        assert_eq!(
            DaemonInfo::read(&SystemInfo::default()),
            DaemonInfo { cpus: None, is_rootless: false, has_selinux: false, forwards_internal_queries: true }
        );
    }
}
