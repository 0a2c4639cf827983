//! The socket through which tasks on a manager's machine reach the cluster's Docker API.
//!
//! A mount of a socket does not follow a new file, so the socket must outlive the agent. A process of its own keeps it open,
//! and the next agent copies it from there. Connections wait in the kernel meanwhile.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::NodeId;
use goat_system::task_set::TaskSet;
use nix::sys::signal::Signal;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tokio::sync::{Notify, Semaphore, watch};
use tracing::warn;

use super::{TaskFiles, api_proxy, remove_dir};
use crate::persistence::durable;
use crate::runtime::process::Process;
use crate::runtime::{Error, agent_command};
use crate::task::files::{API_DIR, ApiSocket, check_private, node_dir, with_private_dir};

const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the keeper looks for the socket's file.
const KEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The socket is opened when the first task needs it.
#[derive(Debug, Default)]
pub(super) struct Demand {
    is_needed: Notify,
    is_open: watch::Sender<bool>,
}

impl TaskFiles {
    /// Starts to serve each socket once it is needed. `daemon` is the socket of this machine's Docker, and `program` is
    /// `goat-worker`.
    pub fn serve_docker_api(&self, daemon: &str, program: &Path, tasks: &TaskSet) {
        let Some(source) = self.source.clone() else { return };
        let tunnels = Arc::new(Semaphore::new(api_proxy::MAX_TUNNELS));
        for socket in ApiSocket::ALL {
            let path = socket.path(self.node);
            let demands = self.api.clone();
            if path.exists() {
                demands[socket as usize].is_needed.notify_one();
            }
            let daemon = PathBuf::from(daemon);
            let program = program.to_owned();
            let reachable = (socket == ApiSocket::Admin).then(|| daemon.clone());
            let proxy = api_proxy::Proxy::new(source.clone(), reachable, tunnels.clone(), tasks.child("docker-api"));
            tasks.spawn_duty("docker-api", async move {
                let demand = &demands[socket as usize];
                let listener = loop {
                    demand.is_needed.notified().await;
                    match open(&path, &daemon, &program) {
                        Ok(listener) => break listener,
                        Err(error) => warn!(%error, "the socket with the cluster's Docker API cannot be opened"),
                    }
                };
                demand.is_open.send_replace(true);
                Arc::new(proxy).serve(listener).await;
            });
        }
    }

    /// Waits until a container can mount the socket.
    pub async fn wait_for_docker_api(&self, socket: ApiSocket) -> Result<(), Error> {
        let demand = &self.api[socket as usize];
        demand.is_needed.notify_one();
        let mut is_open = demand.is_open.subscribe();
        let opened = tokio::time::timeout(OPEN_TIMEOUT, is_open.wait_for(|is_open| *is_open)).await;
        let problem = "the socket with the cluster's Docker API cannot be opened; see the agent's log";
        opened.map(drop).map_err(|_| Error::Unreachable { problem: problem.into() })
    }
}

fn open(path: &Path, daemon: &Path, program: &Path) -> io::Result<tokio::net::UnixListener> {
    let record = path.with_extension("json");
    let listener = with_private_dir(path.parent().expect("it is in a directory"), || {
        let keeper = durable::read::<Process>(&record).ok().flatten().filter(Process::exists);
        if let Some(listener) = keeper.as_ref().and_then(|keeper| copy_input(keeper.pid).ok()) {
            return Ok(listener.into());
        }
        keeper.inspect(|keeper| keeper.signal(Signal::SIGTERM));
        if fs::remove_file(path).is_ok() {
            warn!("the socket with the cluster's Docker API was lost: restart the tasks that mount it");
        }
        let listener = bind_like(path, daemon)?;
        let mut command = agent_command(program);
        command.arg("keep-socket").arg(path).current_dir("/").process_group(0);
        command.stdin(OwnedFd::from(listener.try_clone()?)).stdout(Stdio::null()).stderr(Stdio::null());
        let keeper = command.spawn()?.id().and_then(|pid| Process::from_pid(pid as i32));
        durable::write_unsynced(&record, &keeper.ok_or(io::ErrorKind::NotFound)?).map_err(io::Error::other)?;
        Ok(listener)
    })?;
    listener.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(listener)
}

/// Returns a copy of a process's standard input.
fn copy_input(pid: i32) -> io::Result<OwnedFd> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
    Ok(pidfd_getfd(&process, 0, PidfdGetfdFlags::empty())?)
}

/// Admits the same users of containers as the daemon's socket. On the machine, the directory keeps them out.
fn bind_like(path: &Path, daemon: &Path) -> io::Result<UnixListener> {
    let model = fs::metadata(daemon)?;
    let listener = UnixListener::bind(path)?;
    if nix::unistd::geteuid().is_root() {
        chown(path, Some(model.uid()), Some(model.gid()))?;
    }
    fs::set_permissions(path, Permissions::from_mode(model.mode() & 0o777))?;
    Ok(listener)
}

/// Runs the keeper, whose standard input is the socket.
pub fn keep_open(path: &Path) {
    while path.exists() {
        std::thread::sleep(KEEP_INTERVAL);
    }
}

/// Removes the socket, which ends its keeper.
pub fn remove(node: NodeId) {
    if check_private(&node_dir(node)).is_ok() {
        remove_dir(&node_dir(node).join(API_DIR));
    }
}
