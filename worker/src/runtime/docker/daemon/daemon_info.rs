//! Properties of the daemon that its configuration determines.

use bollard::Docker;
use bollard::models::SystemInfo;

use super::error::DockerError;
use super::timeouts::{self, with_timeout};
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
}

impl DaemonInfo {
    fn read(info: &SystemInfo) -> Self {
        let mut options = info.security_options.iter().flatten();
        Self {
            cpus: info.ncpu.and_then(|cpus| u64::try_from(cpus).ok()).filter(|cpus| *cpus > 0),
            is_rootless: options.any(|option| option.split(',').next() == Some(ROOTLESS)),
        }
    }
}

/// Asks the daemon until it has answered once.
pub(crate) async fn daemon_info(runtime: &DockerRuntime) -> Result<DaemonInfo, Error> {
    let ask = async {
        let client = runtime.client()?;
        let info = with_timeout(timeouts::INSPECT, client.info()).await.map_err(DockerError::into_unreachable)?;
        Ok::<_, Error>(DaemonInfo::read(&info))
    };
    runtime.daemon_info.get_or_try_init(|| ask).await.copied()
}

/// Whether containers keep running while the daemon is down. A restarted daemon may have another configuration.
pub(crate) async fn has_live_restore(client: &Docker) -> Result<bool, Error> {
    let info = with_timeout(timeouts::INSPECT, client.info()).await.map_err(DockerError::into_unreachable)?;
    Ok(info.live_restore_enabled.unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rootless_daemon_is_recognized_by_its_security_options() {
        let read = |options: &[&str]| {
            let security_options = Some(options.iter().map(|option| (*option).to_owned()).collect());
            DaemonInfo::read(&SystemInfo { ncpu: Some(2), security_options, ..SystemInfo::default() })
        };
        let rootful = DaemonInfo { cpus: Some(2), is_rootless: false };
        assert_eq!(read(&["name=apparmor", "name=seccomp,profile=default"]), rootful);
        assert!(read(&["name=seccomp,profile=default", "name=rootless", "name=cgroupns"]).is_rootless);
        assert_eq!(DaemonInfo::read(&SystemInfo::default()), DaemonInfo { cpus: None, is_rootless: false });
    }
}
