//! The network namespace of the Docker daemon, which is usually the agent's own.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;

use nix::sched::{CloneFlags, setns};
use tokio::net::UnixStream;

/// The machine as the Docker daemon sees it.
#[derive(Debug)]
pub(crate) struct Host {
    /// `None` for the agent's own namespace.
    namespace: Option<File>,
}

impl Host {
    pub const OWN: Self = Self { namespace: None };

    /// Finds the namespace of the process behind a daemon's socket.
    pub async fn of_daemon(socket: &str) -> io::Result<Self> {
        // A daemon in another namespace of processes has no id here. The agent then must run in the host's network.
        let pid = UnixStream::connect(socket).await?.peer_cred()?.pid().filter(|pid| *pid > 0);
        let Some(pid) = pid else { return Ok(Self::OWN) };
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        let is_own = namespace.metadata()?.ino() == fs::metadata("/proc/self/ns/net")?.ino();
        Ok(Self { namespace: (!is_own).then_some(namespace) })
    }

    #[cfg(test)]
    pub const fn in_namespace(namespace: File) -> Self {
        Self { namespace: Some(namespace) }
    }

    /// Whether the daemon and the agent share their network.
    pub const fn is_own_namespace(&self) -> bool {
        self.namespace.is_none()
    }

    /// Calls a quick function in the namespace. The sockets and processes that it creates stay there.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let Some(namespace) = &self.namespace else { return work() };
        let runtime = tokio::runtime::Handle::current();
        let in_namespace = || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            let _runtime = runtime.enter();
            work()
        };
        let result = std::thread::scope(|scope| scope.spawn(in_namespace).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
