//! Validation of the settings of containers, so that a mistake is an error at once instead of a task that each node
//! refuses.

use super::{Invalid, MAX_GRACE_MS, ensure};
use crate::model::container::JOINED_SERVICE;
use crate::model::template::{Placeholder, find_unknown};
use crate::model::{ContainerOptions, Driver, ServiceSpec};

const CAPABILITIES: [&str; 42] = [
    "ALL",
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "AUDIT_WRITE",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "PERFMON",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_CHROOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];
const ULIMITS: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];
/// The number of the last real-time signal.
const MAX_SIGNAL: u8 = 64;
/// Settings of the kernel that are separate for each container. Docker refuses others.
const SYSCTL_PREFIXES: [&str; 5] = ["net.", "fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm"];
const MAX_OOM_SCORE: i32 = 1_000;

/// Validates the settings of a submitted spec.
pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let texts = spec.env.values().chain(spec.mounts.iter().map(|mount| &mount.source));
    for text in texts.chain([&spec.container.hostname]) {
        ensure_placeholders(text)?;
    }
    let options = &spec.container;
    let (user, workdir, no_healthcheck) = (options.user.clone(), options.workdir.clone(), options.no_healthcheck);
    let of_processes = ContainerOptions {
        user,
        workdir,
        no_healthcheck,
        stop_delay_ms: options.stop_delay_ms,
        ..ContainerOptions::default()
    };
    ensure(spec.driver == Driver::Docker || *options == of_processes, "container", || {
        "the process driver runs no containers; remove their options except user and workdir, or use the docker driver"
            .into()
    })?;
    validate_sharing(spec)?;
    super::mounts::validate_files(spec)?;
    validate_program(options)?;
    validate_privileges(options)?;
    validate_kernel(options)?;
    validate_stop_delay(spec)?;
    super::network::validate(spec)
}

/// An expired lease ends the delay with a request whose grace period must be shorter than the task's own.
fn validate_stop_delay(spec: &ServiceSpec) -> Result<(), Invalid> {
    let delay_ms = spec.container.stop_delay_ms;
    ensure(delay_ms <= MAX_GRACE_MS, "stop_delay_ms", || format!("{delay_ms} ms is over the limit of one hour"))?;
    ensure(delay_ms == 0 || spec.stop_grace_ms >= 1_000, "stop_delay_ms", || {
        "needs a stop grace of at least 1 s".into()
    })
}

fn ensure_placeholders(text: &str) -> Result<(), Invalid> {
    let Some(unknown) = find_unknown(text) else { return Ok(()) };
    let known: Vec<_> = Placeholder::ALL.iter().map(|(name, _)| *name).collect();
    let problem = format!("the placeholder {unknown} does not exist; use one of {}", known.join(", "));
    Err(Invalid { field: "template", problem })
}

fn validate_program(options: &ContainerOptions) -> Result<(), Invalid> {
    let is_word = |text: &str| !text.contains(|c: char| c.is_whitespace() || c == '\0');
    ensure(is_word(&options.user), "user", || format!("{:?} is not of the form USER[:GROUP]", options.user))?;
    for group in &options.groups {
        ensure(!group.is_empty() && is_word(group), "groups", || format!("{group:?} is not a group's name or number"))?;
    }
    ensure(options.workdir.is_empty() || options.workdir.starts_with('/'), "workdir", || {
        format!("{:?} must be an absolute path in the container", options.workdir)
    })?;
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '{' | '}' | ' ');
    ensure(options.hostname.chars().all(is_host_char), "hostname", || {
        format!("{:?} is not a valid host name: use letters, digits, - and .", options.hostname)
    })?;
    let signal = &options.stop_signal;
    let is_number = signal.parse::<u8>().is_ok_and(|number| (1..=MAX_SIGNAL).contains(&number));
    let name = signal.to_ascii_uppercase();
    let is_known = is_number || SIGNALS.contains(&name.strip_prefix("SIG").unwrap_or(&name));
    ensure(signal.is_empty() || is_known, "stop_signal", || {
        format!("{signal:?} is not a signal; use a name or a number, as in SIGTERM or 15")
    })
}

fn validate_privileges(options: &ContainerOptions) -> Result<(), Invalid> {
    for (field, capabilities) in [("cap_add", &options.cap_add), ("cap_drop", &options.cap_drop)] {
        for capability in capabilities {
            let name = capability.to_ascii_uppercase();
            ensure(CAPABILITIES.contains(&name.strip_prefix("CAP_").unwrap_or(&name)), field, || {
                format!("{capability:?} is not a capability of Linux, as in NET_ADMIN; ALL means all of them")
            })?;
        }
    }
    for option in &options.security_opts {
        let kind = option.split(['=', ':']).next().unwrap_or_default();
        ensure(
            ["apparmor", "label", "no-new-privileges", "seccomp", "systempaths", "writable-cgroups"].contains(&kind),
            "security_opts",
            || format!("{option:?} is not a security option, as in no-new-privileges or apparmor=PROFILE"),
        )?;
    }
    Ok(())
}

fn validate_kernel(options: &ContainerOptions) -> Result<(), Invalid> {
    for name in options.sysctls.keys() {
        ensure(SYSCTL_PREFIXES.iter().any(|prefix| name.starts_with(prefix)), "sysctls", || {
            format!("{name} is a setting of the whole node; only net.*, fs.mqueue.* and System V IPC can be set")
        })?;
    }
    for limit in &options.ulimits {
        ensure(ULIMITS.contains(&limit.name.as_str()), "ulimits", || {
            format!("{:?} is not one of {}", limit.name, ULIMITS.join(", "))
        })?;
        let is_ordered = limit.hard == -1 || (limit.soft != -1 && limit.soft <= limit.hard);
        ensure(limit.soft >= -1 && limit.hard >= -1 && is_ordered, "ulimits", || {
            format!("{}: the soft limit {} is above the hard limit {}", limit.name, limit.soft, limit.hard)
        })?;
    }
    for device in &options.devices {
        ensure(device.source.starts_with('/') && device.target.starts_with('/'), "devices", || {
            format!("{:?} must be an absolute path, as in /dev/fuse", device.source)
        })?;
        ensure(
            !device.permissions.is_empty() && device.permissions.chars().all(|c| "rwm".contains(c)),
            "devices",
            || format!("the permissions {:?} must be of r, w and m", device.permissions),
        )?;
    }
    for target in options.tmpfs_options.keys() {
        ensure(target.starts_with('/'), "tmpfs_options", || format!("{target:?} must be an absolute path"))?;
    }
    let score = options.oom_score_adj;
    ensure((-MAX_OOM_SCORE..=MAX_OOM_SCORE).contains(&score), "oom_score_adj", || {
        format!("{score} is not from -{MAX_OOM_SCORE} to {MAX_OOM_SCORE}")
    })?;
    ensure(options.cpuset.chars().all(|c| c.is_ascii_digit() || matches!(c, ',' | '-')), "cpuset", || {
        format!("{:?} is not a list of CPUs, as in 0-3,7", options.cpuset)
    })
}

/// Validates the namespaces that belong to tasks of other services.
fn validate_joining(spec: &ServiceSpec) -> Result<(), Invalid> {
    let options = &spec.container;
    for (namespace, service) in options.joined_services() {
        ensure(["net", "pid", "ipc"].contains(&namespace), "namespaces", || {
            format!("{namespace} cannot be shared with a service; only net, pid and ipc can")
        })?;
        super::validate_name(service).map_err(|invalid| Invalid { field: "namespaces", ..invalid })?;
        ensure(service != spec.name, "namespaces", || "a service cannot join its own namespace".into())?;
        let has_names = !(options.dns.is_empty() && options.hosts.is_empty() && options.hostname.is_empty());
        let has_own = has_names || !options.networks.is_empty() || spec.published_ports().next().is_some();
        ensure(namespace != "net" || !has_own, "namespaces", || {
            format!(
                "the task has the network of {service}; move networks, ports, hostname, dns and hosts to that service"
            )
        })?;
    }
    Ok(())
}

/// Validates how the container shares the node's namespaces, swap and CPUs.
fn validate_sharing(spec @ ServiceSpec { container: options, limits, .. }: &ServiceSpec) -> Result<(), Invalid> {
    validate_joining(spec)?;
    for (namespace, mode) in options.namespaces.iter().filter(|(_, mode)| !mode.starts_with(JOINED_SERVICE)) {
        let modes: &[&str] = match namespace.as_str() {
            "pid" | "uts" | "userns" => &["host"],
            "ipc" => &["host", "private", "shareable", "none"],
            "cgroupns" => &["host", "private"],
            _ => &[],
        };
        ensure(modes.contains(&mode.as_str()), "namespaces", || {
            format!("{namespace}={mode} is not supported; use one of {modes:?}")
        })?;
    }
    let (swap, memory) = (options.memory_swap_bytes, limits.memory_bytes as i64);
    ensure(swap == 0 || (memory > 0 && (swap == -1 || swap >= memory)), "memory_swap_bytes", || {
        format!(
            "{swap} includes the memory, so it needs a memory limit ({memory}) that is not higher; -1 allows any swap"
        )
    })?;
    let (swappiness, shares) = (options.memory_swappiness.unwrap_or(0), options.cpu_shares);
    ensure(swappiness <= 100, "memory_swappiness", || format!("{swappiness} is not from 0 to 100"))?;
    ensure(shares != 1 && shares <= 262_144, "cpu_shares", || format!("{shares} is not from 2 to 262144"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Device, Ulimit};

    fn problem(change: impl FnOnce(&mut ContainerOptions)) -> String {
        let mut spec = ServiceSpec::default();
        change(&mut spec.container);
        validate(&spec).map_or_else(|invalid| invalid.to_string(), |()| String::new())
    }

    #[test]
    fn mistakes_are_refused_with_the_field_and_a_valid_value() {
        let limit = |name: &str, soft, hard| Ulimit { name: name.into(), soft, hard };
        let device = |source: &str, permissions: &str| Device {
            source: source.into(),
            target: "/dev/x".into(),
            permissions: permissions.into(),
        };
        for (problem, expected) in [
            (problem(|options| options.cap_add = vec!["NET_ADMIM".into()]), "cap_add: \"NET_ADMIM\" is not"),
            (problem(|options| options.stop_signal = "SIGTREM".into()), "stop_signal: \"SIGTREM\" is not"),
            (problem(|options| options.stop_signal = "65".into()), "stop_signal: \"65\" is not"),
            (problem(|options| options.ulimits = vec![limit("nofiles", 1, 1)]), "ulimits: \"nofiles\" is not"),
            (problem(|options| options.ulimits = vec![limit("nofile", -1, 1)]), "ulimits: nofile: the soft limit -1"),
            (problem(|options| options.devices = vec![device("dev", "rwm")]), "devices: \"dev\" must be"),
            (problem(|options| options.devices = vec![device("/dev/x", "x")]), "devices: the permissions \"x\""),
            (problem(|options| drop(options.sysctls.insert("vm.swappiness".into(), "1".into()))), "sysctls: vm."),
            (problem(|options| options.dns = vec!["dns.example".into()]), "dns: \"dns.example\" is not"),
            (problem(|options| options.hosts = vec!["db=10.0.0.5".into()]), "hosts: \"db=10.0.0.5\" is not"),
            (problem(|options| options.hostname = "{{.Task.Index}}".into()), "template: the placeholder .Task.Index"),
            (problem(|options| options.workdir = "app".into()), "workdir: \"app\" must be"),
            (problem(|options| options.oom_score_adj = 1_001), "oom_score_adj: 1001 is not"),
        ] {
            assert!(problem.starts_with(expected), "{problem:?}, expected {expected:?}");
        }
    }

    #[test]
    fn dockers_own_spellings_are_accepted() {
        assert_eq!(
            problem(|options| {
                options.user = "1000:audio".into();
                options.hostname = "db-{{.Task.Slot}}".into();
                options.stop_signal = "sigusr1".into();
                options.cap_add = vec!["CAP_NET_ADMIN".into(), "sys_time".into()];
                options.cap_drop = vec!["ALL".into()];
                options.security_opts = vec!["no-new-privileges:true".into(), "apparmor=unconfined".into()];
                options.ulimits = vec![Ulimit { name: "memlock".into(), soft: -1, hard: -1 }];
                options.hosts = vec!["gateway:host-gateway".into(), "v6:::1".into()];
                options.cpuset = "0-3,7".into();
            }),
            ""
        );
    }

    #[test]
    fn the_process_driver_has_no_containers() {
        let mut spec = ServiceSpec { driver: Driver::Process, ..ServiceSpec::default() };
        assert_eq!(validate(&spec), Ok(()));
        spec.container.tty = true;
        assert!(validate(&spec).is_err());
    }
}
