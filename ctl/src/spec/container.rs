//! The options for containers. Their names and values are those of `docker service create` and `docker run`.

use clap::Args;
use goat_proto::v1;

use super::sharing::SharingFlags;
use crate::spec::{set, set_list};
use crate::values;

/// The options that `service update --reset` sets back to their defaults.
const RESETTABLE: [&str; 26] = [
    "user",
    "group",
    "workdir",
    "hostname",
    "tty",
    "read-only",
    "stop-signal",
    "shm-size",
    "cap-add",
    "cap-drop",
    "security-opt",
    "sysctl",
    "ulimit",
    "device",
    "oom-score-adj",
    "cpuset-cpus",
    "runtime",
    "dns",
    "dns-search",
    "dns-option",
    "host",
    "log-driver",
    "log-opt",
    "namespaces",
    "memory-swappiness",
    "storage-opt",
];

/// An update replaces the value, or all values of an option that can be repeated.
#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Container options")]
pub struct ContainerFlags {
    /// User, and optionally group, that runs the program
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Supplementary group of the user; can be repeated
    #[arg(long, value_name = "GROUP")]
    pub group: Vec<String>,
    /// Working directory in the container
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Host name of the container, as in web-{{.Task.Slot}}
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Allocate a pseudo terminal
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tty: Option<bool>,
    /// Mount the container's root file system read-only
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub read_only: Option<bool>,
    /// Signal that asks the program to end [default: the image's, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    pub stop_signal: Option<String>,
    /// Size of /dev/shm [default: 64m]
    #[arg(long, value_name = "SIZE", value_parser = values::bytes)]
    pub shm_size: Option<u64>,
    /// Give the program a capability, as in NET_ADMIN; can be repeated
    #[arg(long, value_name = "CAPABILITY")]
    pub cap_add: Vec<String>,
    /// Take a capability from the program; ALL takes all of them; can be repeated
    #[arg(long, value_name = "CAPABILITY")]
    pub cap_drop: Vec<String>,
    /// Set a security option, as in no-new-privileges; can be repeated
    #[arg(long, value_name = "OPTION")]
    pub security_opt: Vec<String>,
    /// Set a kernel parameter of the container; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::key_value)]
    pub sysctl: Vec<(String, String)>,
    /// Limit each process, as in nofile=1024:4096; -1 is no limit; can be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = ulimit)]
    pub ulimit: Vec<v1::Ulimit>,
    /// Give the container access to a device of the node; can be repeated
    #[arg(long, value_name = "PATH[:TARGET[:rwm]]", value_parser = device)]
    pub device: Vec<v1::Device>,
    /// Likelihood that the kernel kills the program if memory runs out, from -1000 to 1000
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,
    /// CPUs on which the program may run, as in 0-3,7
    #[arg(long, value_name = "CPUS")]
    pub cpuset_cpus: Option<String>,
    /// OCI runtime of the node's Docker daemon, as in runsc
    #[arg(long, value_name = "NAME")]
    pub runtime: Option<String>,
    /// DNS server; can be repeated
    #[arg(long, value_name = "IP")]
    pub dns: Vec<String>,
    /// DNS search domain; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// DNS resolver option; can be repeated
    #[arg(long, value_name = "OPTION")]
    pub dns_option: Vec<String>,
    /// Add a line to /etc/hosts; can be repeated
    #[arg(long, value_name = "NAME:IP", alias = "add-host")]
    pub host: Vec<String>,
    /// Docker's logging driver [default: files of 10 MB on the node, of which three are kept]
    #[arg(long, value_name = "NAME")]
    pub log_driver: Option<String>,
    /// Option of the logging driver, as in max-size=10m; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = values::key_value)]
    pub log_opt: Vec<(String, String)>,
    #[command(flatten)]
    pub sharing: SharingFlags,
}

impl ContainerFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        if self == Self::default() {
            return;
        }
        self.sharing.apply(spec);
        let options = spec.container.get_or_insert_default();
        set(&mut options.user, self.user);
        set_list(&mut options.groups, self.group);
        set(&mut options.workdir, self.workdir);
        set(&mut options.hostname, self.hostname);
        set(&mut options.tty, self.tty);
        set(&mut options.read_only, self.read_only);
        set(&mut options.stop_signal, self.stop_signal);
        set(&mut options.shm_bytes, self.shm_size);
        // As in docker, these options change single capabilities.
        for list in [&mut options.cap_add, &mut options.cap_drop] {
            list.retain(|name| !self.cap_add.contains(name) && !self.cap_drop.contains(name));
        }
        options.cap_add.extend(self.cap_add);
        options.cap_drop.extend(self.cap_drop);
        set_list(&mut options.security_opts, self.security_opt);
        set_list(&mut options.ulimits, self.ulimit);
        set_list(&mut options.devices, self.device);
        set(&mut options.oom_score_adj, self.oom_score_adj);
        set(&mut options.cpuset, self.cpuset_cpus);
        set(&mut options.runtime, self.runtime);
        set_list(&mut options.dns, self.dns);
        set_list(&mut options.dns_search, self.dns_search);
        set_list(&mut options.dns_options, self.dns_option);
        set_list(&mut options.hosts, self.host);
        set(&mut options.log_driver, self.log_driver);
        for (map, given) in [(&mut options.sysctls, self.sysctl), (&mut options.log_options, self.log_opt)] {
            if !given.is_empty() {
                *map = given.into_iter().collect();
            }
        }
    }
}

/// Parses the name of an option that can be reset.
pub fn resettable(text: &str) -> Result<String, String> {
    let name = text.trim_start_matches('-');
    match RESETTABLE.contains(&name) {
        true => Ok(name.to_owned()),
        false => Err(format!("expected one of {}", RESETTABLE.join(", "))),
    }
}

/// Sets an option back to its default.
pub fn reset(options: &mut v1::ContainerOptions, name: &str) {
    match name {
        "user" => options.user.clear(),
        "group" => options.groups.clear(),
        "workdir" => options.workdir.clear(),
        "hostname" => options.hostname.clear(),
        "tty" => options.tty = false,
        "read-only" => options.read_only = false,
        "stop-signal" => options.stop_signal.clear(),
        "shm-size" => options.shm_bytes = 0,
        "cap-add" => options.cap_add.clear(),
        "cap-drop" => options.cap_drop.clear(),
        "security-opt" => options.security_opts.clear(),
        "sysctl" => options.sysctls.clear(),
        "ulimit" => options.ulimits.clear(),
        "device" => options.devices.clear(),
        "oom-score-adj" => options.oom_score_adj = 0,
        "cpuset-cpus" => options.cpuset.clear(),
        "runtime" => options.runtime.clear(),
        "dns" => options.dns.clear(),
        "dns-search" => options.dns_search.clear(),
        "dns-option" => options.dns_options.clear(),
        "host" => options.hosts.clear(),
        "log-driver" => options.log_driver.clear(),
        "log-opt" => options.log_options.clear(),
        "namespaces" => options.namespaces.clear(),
        "memory-swappiness" => options.memory_swappiness = None,
        "storage-opt" => options.storage_options.clear(),
        other => unreachable!("{other} is not in the list"),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_devices_are_read_as_docker_reads_them() {
        let limit = |soft, hard| Ok(v1::Ulimit { name: "nofile".into(), soft, hard });
        assert_eq!(ulimit("nofile=1024"), limit(1_024, 1_024));
        assert_eq!(ulimit("nofile=1024:-1"), limit(1_024, -1));
        assert!(ulimit("nofile").is_err() && ulimit("nofile=x").is_err());
        let found = |text| device(text).map(|device| (device.source, device.target, device.permissions));
        let expected = |target: &str, permissions: &str| Ok(("/dev/a".into(), target.into(), permissions.into()));
        assert_eq!(found("/dev/a"), expected("/dev/a", "rwm"));
        assert_eq!(found("/dev/a:r"), expected("/dev/a", "r"));
        assert_eq!(found("/dev/a:/dev/b"), expected("/dev/b", "rwm"));
        assert_eq!(found("/dev/a:/dev/b:rw"), expected("/dev/b", "rw"));
        assert!(device("/dev/a:/dev/b:x").is_err());
    }

    #[test]
    fn every_option_can_be_reset() {
        let entry = || [("a".to_owned(), "b".to_owned())].into();
        let mut options = v1::ContainerOptions {
            user: "a".into(),
            groups: vec!["a".into()],
            workdir: "/a".into(),
            hostname: "a".into(),
            tty: true,
            read_only: true,
            stop_signal: "INT".into(),
            shm_bytes: 1,
            cap_add: vec!["a".into()],
            cap_drop: vec!["a".into()],
            security_opts: vec!["a".into()],
            sysctls: entry(),
            ulimits: vec![v1::Ulimit::default()],
            devices: vec![v1::Device::default()],
            oom_score_adj: 1,
            cpuset: "0".into(),
            runtime: "a".into(),
            dns: vec!["a".into()],
            dns_search: vec!["a".into()],
            dns_options: vec!["a".into()],
            hosts: vec!["a".into()],
            log_driver: "a".into(),
            log_options: entry(),
            memory_swappiness: Some(1),
            ..Default::default()
        };
        for name in RESETTABLE {
            reset(&mut options, &resettable(name).expect("the option exists"));
        }
        assert_eq!(options, v1::ContainerOptions::default());
    }
}
