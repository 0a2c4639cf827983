//! The DNS server that answers while no agent runs. It is a separate process with copies of the agent's sockets.
//!
//! ```text
//! agent       binds ─► starts a standby ─► serves ─► ends
//! standby              copies the sockets, waits ───► serves from networks.json ─────────────► ends
//! next agent                                          copies the sockets, serves ─► starts its own standby
//! ```
//! The sockets are never closed in between, so a query that arrives during a change waits in them. The copies are made
//! with `pidfd_getfd`, which needs Linux 5.6 and the right to trace processes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use goat_core::model::NodeId;
use nix::sys::signal::Signal;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{Socket, Type};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{Server, Sockets};
use crate::network::plan::rules::DNS_SERVER_PORT;
use crate::network::plan::view::View;
use crate::network::{AUDIT_INTERVAL, Networks, SavedTable, TABLE_FILE, wait_for};
use crate::persistence::durable;
use crate::runtime::agent_command;
use crate::runtime::host::Host;
use crate::runtime::process::Process;

/// The file that names the current standby. Any other one ends.
const PROCESS_FILE: &str = "dns-standby.json";
/// The subcommand of `goat-worker`. The data directory, the node and the gateways follow.
const COMMAND: &str = "dns-standby";
/// The line that a standby prints when it has the sockets. Any other line is an error message.
const READY: &str = "ready";
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a standby that serves reads its files again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

fn current_standby(dir: &Path) -> Option<Process> {
    durable::read::<Process>(&dir.join(PROCESS_FILE)).ok().flatten().filter(Process::exists)
}

/// Ends the standby of a node whose directory is unknown, since another node may get its gateways. Blocks.
pub(crate) fn end_standby_of(node: NodeId) {
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        let Some(process) = Process::from_pid(pid) else { continue };
        if std::fs::read(entry.path().join("cmdline")).is_ok_and(|cmdline| is_standby_of(&cmdline, node)) {
            process.signal(Signal::SIGTERM);
        }
    }
}

fn is_standby_of(cmdline: &[u8], node: NodeId) -> bool {
    let word = |at: usize| cmdline.split(|byte| *byte == 0).nth(at);
    word(1) == Some(COMMAND.as_bytes()) && word(3) == Some(node.to_string().as_bytes())
}

/// Returns copies of the DNS sockets of another process, by gateway.
fn copy_sockets(pid: i32) -> io::Result<BTreeMap<Ipv4Addr, Sockets>> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
    let (mut udp, mut tcp) = (BTreeMap::new(), BTreeMap::new());
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten() {
        let is_socket = entry.path().read_link().is_ok_and(|target| target.to_string_lossy().starts_with("socket:"));
        let number = entry.file_name().to_string_lossy().parse().ok().filter(|_| is_socket);
        let socket = match number.map(|number| pidfd_getfd(&process, number, PidfdGetfdFlags::empty())) {
            // The process may have closed it since it was listed.
            None | Some(Err(rustix::io::Errno::BADF)) => continue,
            Some(copy) => Socket::from(copy?),
        };
        let address = socket.local_addr().ok().and_then(|address| address.as_socket_ipv4());
        let Some(address) = address.filter(|address| address.port() == DNS_SERVER_PORT) else { continue };
        if socket.r#type()? == Type::DGRAM {
            udp.insert(*address.ip(), socket);
        } else if socket.is_listener()? {
            tcp.insert(*address.ip(), socket);
        }
    }
    let pair = |(gateway, udp): (Ipv4Addr, Socket)| {
        Some((gateway, Sockets { udp: udp.into(), tcp: tcp.remove(&gateway)?.into() }))
    };
    Ok(udp.into_iter().filter_map(pair).collect())
}

/// The agent's side: starts and replaces standbys.
#[derive(Debug)]
pub(crate) struct StandbySupervisor {
    /// The data directory.
    pub dir: PathBuf,
    /// The `goat-worker` program.
    pub program: PathBuf,
    pub node: NodeId,
}

impl StandbySupervisor {
    /// Returns the sockets of an earlier agent's standby. Ends a standby whose sockets cannot be copied, to free its ports.
    pub fn inherit_sockets(&self) -> BTreeMap<Ipv4Addr, Sockets> {
        let Some(standby) = current_standby(&self.dir) else { return BTreeMap::new() };
        copy_sockets(standby.pid).unwrap_or_else(|error| {
            warn!(%error, "the sockets of the standby DNS server cannot be taken over");
            standby.signal(Signal::SIGTERM);
            BTreeMap::new()
        })
    }

    /// Removes the record of the standby, which then ends instead of serving.
    pub fn dismiss(&self) -> Result<(), durable::Error> {
        durable::remove(&self.dir.join(PROCESS_FILE))
    }

    /// Keeps a standby for the gateways on which the agent serves. The standby begins to serve when this is dropped.
    pub async fn run(&self, host: &Host, networks: &Networks) {
        let (mut gateways, mut has_warned) = (BTreeSet::new(), false);
        let mut running: Option<(Child, ChildStdin)> = None;
        loop {
            let ended = async {
                match &mut running {
                    Some((child, _)) => _ = child.wait().await,
                    None => std::future::pending().await,
                }
                sleep(AUDIT_INTERVAL).await;
            };
            tokio::select! {
                () = wait_for(&networks.names, |now| now.ready != gateways) => {}
                () = ended => {}
            }
            gateways = networks.names.borrow().ready.clone();
            let earlier = current_standby(&self.dir);
            let started = if gateways.is_empty() { Ok(None) } else { self.start(host, &gateways).await.map(Some) };
            earlier.inspect(|earlier| earlier.signal(Signal::SIGTERM));
            running = started.unwrap_or_else(|error| {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(%error, "no standby DNS server runs: names will not resolve while this agent restarts");
                }
                None
            });
        }
    }

    async fn start(&self, host: &Host, gateways: &BTreeSet<Ipv4Addr>) -> io::Result<(Child, ChildStdin)> {
        let mut command = agent_command(&self.program);
        command.arg(COMMAND).arg(&self.dir).arg(self.node.to_string());
        command.args(gateways.iter().map(Ipv4Addr::to_string)).current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = host.enter(|| command.spawn())?;
        let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let line = timeout(START_TIMEOUT, BufReader::new(stdout).lines().next_line()).await??.unwrap_or_default();
        let process = child.id().and_then(|pid| Process::from_pid(pid as i32)).filter(|_| line == READY);
        let process = process.ok_or_else(|| io::Error::other(format!("it did not start: {line}")))?;
        durable::write_unsynced(&self.dir.join(PROCESS_FILE), &process).map_err(io::Error::other)?;
        Ok((child, stdin))
    }
}

/// Runs a standby. It serves from the end of its standard input until it is replaced, or until its networks are removed.
pub fn run(dir: &Path, node: NodeId, gateways: &[Ipv4Addr]) -> io::Result<()> {
    let copied = copy_sockets(nix::unistd::getppid().as_raw());
    writeln!(io::stdout(), "{}", copied.as_ref().map_or_else(ToString::to_string, |_| READY.into()))?;
    let mut sockets = copied?;
    sockets.retain(|gateway, _| gateways.contains(gateway));
    io::copy(&mut io::stdin(), &mut io::sink())?;
    let (networks, host) = (Networks::default(), Host::OWN);
    let reload = || {
        let saved = durable::read::<SavedTable>(&dir.join(TABLE_FILE)).ok().flatten().unwrap_or_default();
        let view = View::with_liveness(&saved.entries, node, &saved.liveness);
        let is_needed = view.networks.iter().any(|local| gateways.contains(&local.gateway));
        networks.view.send_replace(Arc::new(view));
        is_needed && current_standby(dir).is_some_and(|current| current.pid == std::process::id() as i32)
    };
    if !reload() {
        return Ok(());
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        // Without a handler, the process could end between a query and its answer.
        let mut terminate = signal(SignalKind::terminate())?;
        let servers = sockets.into_values().map(|sockets| Server::new(&host, &networks, sockets).map(Server::run));
        let mut serving = std::pin::pin!(join_all(servers.collect::<io::Result<Vec<_>>>()?));
        loop {
            tokio::select! {
                _ = &mut serving => return Ok(()),
                _ = terminate.recv() => return Ok(()),
                () = sleep(RELOAD_INTERVAL) => if !reload() { return Ok(()) },
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_is_recognized_by_its_command_and_node() {
        let node = NodeId::from_bits(1);
        let cmdline = |command: &str| ["goat-worker", command, "/data", &node.to_string(), "10.0.0.1"].join("\0");
        assert!(is_standby_of(cmdline("dns-standby").as_bytes(), node));
        assert!(!is_standby_of(cmdline("dns-standby").as_bytes(), NodeId::from_bits(2)));
        assert!(!is_standby_of(cmdline("watchdog").as_bytes(), node));
    }
}
