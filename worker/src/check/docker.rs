//! Judges a Docker daemon by its description of itself. Pure.

use bollard::models::SystemInfo;

use super::Finding;
use crate::runtime::docker::can_deadlock;

pub(super) fn version(info: &SystemInfo) -> Finding {
    let text = info.server_version.as_deref().unwrap_or("of an unknown version");
    if can_deadlock(text) {
        let text = format!("Docker {text} can deadlock when many containers end at once");
        return Finding::warning("docker", text, "upgrade to Docker 20.10.27 or newer; restart it if it hangs");
    }
    Finding::ok("docker", format!("Docker {text}, storage driver {}", info.driver.as_deref().unwrap_or("unknown")))
}

pub(super) fn cgroups(info: &SystemInfo) -> Finding {
    let driver = info.cgroup_driver.map_or("unknown".into(), |driver| driver.to_string());
    let version = info.cgroup_version.map_or("1".into(), |version| version.to_string());
    let limits = [("memory", info.memory_limit), ("cpu", info.cpu_cfs_quota), ("pids", info.pids_limit)];
    let missing: Vec<_> = limits.iter().filter(|(_, works)| *works == Some(false)).map(|(name, _)| *name).collect();
    let text = format!("version {version}, driver {driver}");
    if missing.is_empty() {
        return Finding::ok("cgroups", text);
    }
    let text = format!("{text}: limits of {} have no effect", missing.join(", "));
    Finding::warning("cgroups", text, "enable these controllers in the kernel, or delegate them to a rootless daemon")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_with_the_deadlock_are_named() {
        for (release, is_affected) in [("20.10.24+dfsg1", true), ("20.10.27", false), ("28.5.2", false), ("dev", false)]
        {
            let info = SystemInfo { server_version: Some(release.into()), ..SystemInfo::default() };
            assert_eq!(version(&info).remedy().is_some(), is_affected, "{release}");
        }
    }

    #[test]
    fn limits_without_an_effect_are_named() {
        let info = SystemInfo { memory_limit: Some(false), pids_limit: Some(true), ..SystemInfo::default() };
        assert!(cgroups(&info).text.ends_with("limits of memory have no effect"));
    }
}
