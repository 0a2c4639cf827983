//! The watchdog's lock file: locked as long as the watchdog lives, and its description.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use crate::persistence::durable;
use crate::runtime::process::Process;

/// The lock may be held for a moment by an agent that checks whether a watchdog is running.
const LOCK_TRIES: u32 = 100;
const LOCK_WAIT: Duration = Duration::from_millis(10);

/// The Docker daemon of an agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerDaemon {
    /// Absolute path of its socket.
    pub socket: String,
    /// Whether the agent runs containers. Otherwise there may be no daemon, and the watchdog must not wait for one.
    pub is_used: bool,
}

/// The contents of the lock file: the watchdog that holds it. The package's scripts read the socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LockOwner {
    pub process: Process,
    pub version: String,
    /// The program's file as the kernel reports it.
    pub program: PathBuf,
    #[serde(default)]
    pub docker: DockerDaemon,
}

fn lock_path(root: &Path) -> PathBuf {
    root.join("watchdog.lock")
}

/// Locks the file and describes this process in it.
pub(super) fn acquire_lock(root: &Path, docker: &DockerDaemon) -> Result<Flock<File>, Error> {
    let path = lock_path(root);
    let io = |source| Error::Io { path: path.clone(), source };
    let mut file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path).map_err(io)?;
    for _ in 0..LOCK_TRIES {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(mut lock) => {
                let process = Process::from_pid(std::process::id() as i32);
                let process = process.ok_or_else(|| io(io::ErrorKind::NotFound.into()))?;
                let program = std::fs::read_link("/proc/self/exe").map_err(io)?;
                let version = env!("CARGO_PKG_VERSION").into();
                let owner = LockOwner { process, version, program, docker: docker.clone() };
                let text = serde_json::to_vec(&owner).expect("serializing to memory is infallible");
                lock.set_len(0).and_then(|()| lock.rewind()).and_then(|()| lock.write_all(&text)).map_err(io)?;
                return Ok(lock);
            }
            Err((file, _)) => file,
        };
        std::thread::sleep(LOCK_WAIT);
    }
    Err(Error::Locked { path })
}

/// The watchdog that holds the lock; `None` if it is free, `Some(None)` if the owner has not written its data yet.
pub(super) fn lock_owner(root: &Path) -> Option<Option<LockOwner>> {
    let mut file = File::open(lock_path(root)).ok()?;
    let mut text = String::new();
    let read = file.read_to_string(&mut text);
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(_free) => None,
        Err(_) => Some(read.ok().and_then(|_| serde_json::from_str(&text).ok())),
    }
}

/// Why the watchdog cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] durable::Error),
    #[error("another watchdog holds {path}")]
    Locked { path: PathBuf },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}
