//! Separate Docker daemons for the workers of a cluster, so that a drill can kill or pause one without affecting the
//! machine's daemon and the other workers. Requires root.
//!
//! Each daemon runs in its own network namespace, since a daemon takes control of the bridge, addresses and firewall of
//! its namespace. Its directories are below the cluster's directory, and it uses its own namespaces in containerd, in
//! case the machine runs one. A daemon that is killed with SIGKILL leaves its containers and their shims running, as on
//! a real machine; [`kill_all_leftovers`] ends those.
//!
//! One more namespace has the switch that connects the daemons' namespaces. It has no link to the machine's network.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::process::Command;
use tokio::time::Instant;

use super::layout::{Layout, Member};
use super::process::{ProcessId, command_lines, parent_of};
use super::runtime::docker_of;
use super::{echo, programs, volumes};
use crate::Error;
use crate::patience::Patience;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const IP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time from SIGKILL until the kernel has removed the process.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of all daemons of a cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct DaemonOptions {
    /// Containers keep running while their daemon is down.
    pub is_live_restore: bool,
    /// Size of a separate file system for each daemon's data.
    pub disk_mib: Option<u32>,
}

/// Returns the first requirement for daemons that this machine lacks.
pub fn missing_requirement() -> Option<&'static str> {
    if !nix::unistd::geteuid().is_root() {
        return Some("root");
    }
    ["dockerd", "ip", "nsenter"].into_iter().find(|name| !programs::is_there(name))
}

/// The name of the network namespace and of the daemon's containerd namespace.
pub fn namespace(layout: &Layout, n: u8) -> String {
    format!("goat-{}-d{n}", layout.subnet)
}

/// Creates the directory, volume and network namespace of a daemon before its first start.
pub async fn prepare(layout: &Layout, options: DaemonOptions, n: u8) -> Result<(), Error> {
    let dir = layout.daemon_dir(n);
    std::fs::create_dir_all(&dir).map_err(Error::io("make", &dir))?;
    if let Some(mib) = options.disk_mib {
        volumes::mount(&data_root(layout, n), mib)?;
    }
    // Keeps the daemon from reading the machine's configuration file.
    let config = dir.join("daemon.json");
    std::fs::write(&config, "{}").map_err(Error::io("write", &config))?;
    let name = namespace(layout, n);
    ip(&["netns", "add", &name]).await?;
    ip(&["-n", &name, "link", "set", "lo", "up"]).await?;
    connect_to_switch(layout, n).await
}

/// Returns the address of a daemon's namespace, from a range for documentation (RFC 5737).
pub const fn address(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, n)
}

/// The same for IPv6 (RFC 3849).
pub const fn ipv6_address(n: u8) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, n as u16)
}

/// The name of the switch's namespace. Clients there reach all daemons.
pub fn switch_namespace(layout: &Layout) -> String {
    format!("goat-{}-switch", layout.subnet)
}

async fn connect_to_switch(layout: &Layout, n: u8) -> Result<(), Error> {
    let (switch, name, mut lines) = (switch_namespace(layout), namespace(layout, n), Vec::new());
    if n == 1 {
        lines.push(format!("netns add {switch}"));
        lines.push(format!("-n {switch} link add switch up type bridge"));
        lines.push(format!("-n {switch} address add {}/24 dev switch", address(254)));
    }
    lines.push(format!("-n {switch} link add d{n} up master switch type veth peer name eth0 netns {name}"));
    lines.push(format!("-n {name} address add {}/24 dev eth0", address(n)));
    lines.push(format!("-n {name} link set eth0 up"));
    for line in lines {
        ip(&line.split(' ').collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// Gives the daemons' namespaces and the switch their IPv6 addresses. Only some machines have IPv6.
pub async fn add_ipv6_addresses(layout: &Layout) -> Result<(), Error> {
    let daemons = (1..=layout.workers).map(|n| (namespace(layout, n), n, "eth0"));
    for (name, n, interface) in daemons.chain([(switch_namespace(layout), 254, "switch")]) {
        ip(&["-n", &name, "address", "replace", &format!("{}/64", ipv6_address(n)), "dev", interface, "nodad"]).await?;
    }
    Ok(())
}

/// Plugs in or pulls the cable of a daemon's namespace. Its agent keeps its links to managers.
pub async fn set_link(layout: &Layout, n: u8, is_up: bool) -> Result<(), Error> {
    ip(&["-n", &switch_namespace(layout), "link", "set", &format!("d{n}"), if is_up { "up" } else { "down" }]).await
}

/// The directory of the daemon's images and containers.
pub fn data_root(layout: &Layout, n: u8) -> PathBuf {
    layout.daemon_dir(n).join("root")
}

/// Returns a command that runs a program in the daemon's network namespace.
pub fn command_in_namespace(layout: &Layout, n: u8, program: &str) -> Command {
    let mut command = Command::from(programs::command("nsenter"));
    command.arg(format!("--net=/run/netns/{}", namespace(layout, n))).arg(program);
    command
}

/// Returns the program and arguments that start the daemon.
pub fn command(layout: &Layout, options: DaemonOptions, n: u8) -> (PathBuf, Vec<String>) {
    let (dir, name) = (layout.daemon_dir(n), namespace(layout, n));
    let at = |what: &str| dir.join(what).display().to_string();
    let mut args = vec![format!("--net=/run/netns/{name}"), "dockerd".into()];
    let mut add = |flag: &str, value: String| args.extend([format!("--{flag}"), value]);
    add("config-file", at("daemon.json"));
    add("data-root", data_root(layout, n).display().to_string());
    add("exec-root", at("exec"));
    add("pidfile", at("dockerd.pid"));
    add("host", format!("unix://{}", at("docker.sock")));
    add("containerd-namespace", name.clone());
    add("containerd-plugins-namespace", format!("{name}-plugins"));
    add("bip", "172.31.0.1/16".into());
    if options.is_live_restore {
        args.push("--live-restore".into());
    }
    (PathBuf::from("nsenter"), args)
}

/// Waits until the containerd of a killed daemon has exited; it dies with its daemon. If it is a zombie when the next
/// daemon starts, that daemon takes it for running, waits for it in vain, and exits.
pub async fn wait_for_containerd_exit(layout: &Layout, n: u8) {
    let file = layout.daemon_dir(n).join("exec/containerd/containerd.pid");
    let Ok(pid) = std::fs::read_to_string(file) else { return };
    let (process, deadline) = (Path::new("/proc").join(pid.trim()), Instant::now() + EXIT_TIMEOUT);
    while process.exists() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the daemon answers.
pub async fn wait_until_ready(layout: &Layout, n: u8) -> Result<(), Error> {
    let patience = Patience::new(READY_TIMEOUT, POLL_INTERVAL);
    loop {
        // Creating the client fails until the socket exists.
        if let Ok(client) = docker_of(layout, Member::Worker(n))
            && let Ok(Ok(_)) = tokio::time::timeout(PING_TIMEOUT, client.ping()).await
        {
            return Ok(());
        }
        let log = layout.log_path(&format!("d{n}"));
        let seconds = READY_TIMEOUT.as_secs();
        patience.pause(format!("dockerd d{n} does not answer after {seconds} s; see {}", log.display())).await?;
    }
}

/// Waits until all daemons are ready, and builds the image of echo on each.
pub async fn provide_images(layout: &Layout, binaries: &Path) -> Result<(), Error> {
    for n in 1..=layout.workers {
        wait_until_ready(layout, n).await?;
        echo::ensure_image_at(&docker_of(layout, Member::Worker(n))?, binaries).await?;
    }
    Ok(())
}

/// Ends everything that the daemons left: containers, shims and network namespaces. The daemons themselves must already
/// be dead. Mounts remain until `volumes::unmount_all`.
pub async fn kill_all_leftovers(layout: &Layout) {
    if !layout.has_daemons || is_subnet_reused(layout) {
        return;
    }
    kill_leftovers(layout, 1..=layout.workers).await;
    for n in 1..=layout.workers {
        // It may never have been created, or was already deleted.
        let _ = ip(&["netns", "delete", &namespace(layout, n)]).await;
    }
    let _ = ip(&["netns", "delete", &switch_namespace(layout)]).await;
}

/// Whether a cluster in another directory runs daemons under the names that this ended one has had.
fn is_subnet_reused(ended: &Layout) -> bool {
    let name = namespace(ended, 1);
    let dir = format!("{}/", ended.dir.display());
    command_lines().iter().any(|(pid, args)| {
        args.first().is_some_and(|program| program.ends_with("dockerd"))
            && args.iter().any(|arg| arg.ends_with(&name))
            && !args.iter().any(|arg| arg.contains(&dir))
            && shares_namespace_names(*pid)
    })
}

/// Whether a process sees the same `/run/netns`. With a private one, another cluster can have the same subnet and names.
fn shares_namespace_names(pid: i32) -> bool {
    let identity = |path: &str| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity("/run/netns").is_some_and(|own| identity(&format!("/proc/{pid}/root/run/netns")) == Some(own))
}

/// Kills everything that a dead daemon had started, including containers that were just starting, as a power failure of
/// its machine would.
pub async fn power_off(layout: &Layout, n: u8) {
    kill_leftovers(layout, n..=n).await;
}

async fn kill_leftovers(layout: &Layout, daemons: RangeInclusive<u8>) {
    daemons.clone().for_each(|n| kill_tunnel(layout, n));
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while Instant::now() < deadline {
        let left: Vec<_> = daemons.clone().flat_map(|n| leftover_processes(layout, n)).collect();
        if left.is_empty() {
            return;
        }
        left.iter().for_each(|process| process.signal(Signal::SIGKILL));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Kills the `wireguard-go` that an agent has started in a daemon's namespace, and removes its socket.
fn kill_tunnel(layout: &Layout, n: u8) {
    let inode = |path: String| std::fs::metadata(path).ok().map(|found| found.ino());
    let Some(own) = inode(format!("/run/netns/{}", namespace(layout, n))) else { return };
    for (pid, args) in command_lines() {
        if let [program, interface] = &args[..]
            && program.ends_with("wireguard-go")
            && inode(format!("/proc/{pid}/ns/net")) == Some(own)
        {
            ProcessId::of(pid).inspect(|process| process.signal(Signal::SIGKILL));
            let _ = std::fs::remove_file(format!("/run/wireguard/{interface}.sock"));
        }
    }
}

/// Returns the processes left by a daemon: containerd, the shims, their children (the containers), and the registry.
fn leftover_processes(layout: &Layout, n: u8) -> Vec<ProcessId> {
    let (dir, name) = (layout.daemon_dir(n), namespace(layout, n));
    let is_its = |pid: i32, args: &[String]| {
        let program = args.first().and_then(|program| Path::new(program).file_name()?.to_str()).unwrap_or_default();
        let is_part = ["containerd", "dockerd", "docker-registry"].contains(&program);
        let is_part = is_part || program.starts_with("containerd-shim");
        // Only the name identifies the shims of the machine's containerd, and the processes of a directory that was moved.
        is_part
            && args.iter().any(|arg| (*arg == name && shares_namespace_names(pid)) || Path::new(arg).starts_with(&dir))
    };
    let all = command_lines();
    let parts: Vec<i32> = all.iter().filter(|(pid, args)| is_its(*pid, args)).map(|(pid, _)| *pid).collect();
    let children = all.iter().map(|(pid, _)| *pid).filter(|pid| parent_of(*pid).is_some_and(|of| parts.contains(&of)));
    children.chain(parts.iter().copied()).filter_map(ProcessId::of).filter(ProcessId::is_alive).collect()
}

async fn ip(args: &[&str]) -> Result<(), Error> {
    let mut command = Command::from(programs::command("ip"));
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    let ran = tokio::time::timeout(IP_TIMEOUT, command.output()).await;
    let output = ran
        .map_err(|_| Error::failed(format!("`ip {}` timed out", args.join(" "))))?
        .map_err(Error::io("run", Path::new("ip")))?;
    programs::stdout_of(&format!("`ip {}`", args.join(" ")), &output).map(drop)
}
