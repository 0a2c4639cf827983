//! Starts the watchdog, replaces one of another version or with another Docker daemon, and reports whether one is
//! running.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use goat_core::model::{Driver, NodeId};
use goat_system::task_set::TaskSet;
use nix::sys::signal::Signal;
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::watchdog_lock::{DockerDaemon, LockOwner, lock_owner};
use crate::config::Config;
use crate::persistence::identity::Identity;
use crate::runtime;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for a new watchdog to acquire its lock, or for an old one to release it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Keeps a watchdog running as long as the agent runs. The watchdog outlives the agent.
#[derive(Debug)]
pub struct WatchdogSupervisor {
    root: PathBuf,
    node: NodeId,
    docker: DockerDaemon,
    /// The agent's own program, which also contains the watchdog.
    program: PathBuf,
    tasks: TaskSet,
    is_alive: watch::Sender<bool>,
}

impl WatchdogSupervisor {
    pub fn new(identity: &Identity, config: &Config, program: PathBuf, tasks: &TaskSet) -> Self {
        let is_used = config.runtimes.contains(&Driver::Docker);
        Self {
            root: identity.root().to_owned(),
            node: identity.node_id(),
            docker: DockerDaemon { socket: config.docker_host.clone(), is_used },
            program,
            tasks: tasks.child("watchdog"),
            is_alive: watch::Sender::new(false),
        }
    }

    /// Whether a watchdog is running. Leased tasks must not be started without one.
    pub fn is_alive(&self) -> watch::Receiver<bool> {
        self.is_alive.subscribe()
    }

    /// Never returns.
    pub async fn run(self) {
        let mut has_reported = false;
        loop {
            let is_alive = self.ensure().await;
            if !is_alive && !has_reported {
                error!("the watchdog cannot be started: leased tasks are not started until one runs");
            }
            has_reported = !is_alive;
            self.is_alive.send_if_modified(|alive| std::mem::replace(alive, is_alive) != is_alive);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn ensure(&self) -> bool {
        match lock_owner(&self.root) {
            Some(Some(owner)) if self.is_current(&owner) => true,
            Some(Some(owner)) => {
                info!(
                    version = owner.version,
                    "replacing the watchdog of an agent with another version or Docker daemon"
                );
                owner.process.signal(Signal::SIGTERM);
                if !self.wait_until(|owner| owner.is_none()).await {
                    // The old watchdog does its work as well as its version can.
                    warn!("the watchdog of the earlier agent does not exit");
                    return true;
                }
                self.start().await
            }
            // The new watchdog has the lock but has not written its data yet.
            Some(None) => self.wait_until(|owner| matches!(owner, Some(Some(_)))).await,
            None => self.start().await,
        }
    }

    /// Whether the watchdog has this agent's version, program and Docker daemon.
    fn is_current(&self, owner: &LockOwner) -> bool {
        let program = std::fs::read_link("/proc/self/exe").ok();
        owner.version == env!("CARGO_PKG_VERSION")
            && owner.docker == self.docker
            && Some(&owner.program) == program.as_ref()
            && std::fs::read_link(format!("/proc/{}/exe", owner.process.pid)).ok() == program
    }

    async fn start(&self) -> bool {
        let child = runtime::agent_command(&self.program)
            .arg("watchdog")
            .arg(&self.root)
            .arg("--node")
            .arg(self.node.to_string())
            .arg("--docker-host")
            .arg(&self.docker.socket)
            .args((!self.docker.is_used).then_some("--docker-unused"))
            .stdin(Stdio::null())
            .current_dir("/")
            .spawn();
        match child {
            Ok(mut child) => {
                // Reaps the watchdog when it has ended.
                self.tasks.spawn("reap-watchdog", async move {
                    let _ = child.wait().await;
                });
                self.wait_until(|owner| matches!(owner, Some(Some(_)))).await
            }
            Err(error) => {
                warn!(%error, "the watchdog cannot be started");
                false
            }
        }
    }

    async fn wait_until(&self, is_reached: impl Fn(&Option<Option<LockOwner>>) -> bool) -> bool {
        let deadline = tokio::time::Instant::now() + CHANGE_TIMEOUT;
        while !is_reached(&lock_owner(&self.root)) {
            if tokio::time::Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }
}
