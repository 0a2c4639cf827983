//! The list of processes that the supervisor started, on disk, so that the next supervisor can kill exactly these if
//! this one is killed.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use goat_system::atomic_file::{self, Durability};
use nix::sys::signal::Signal;

use super::process::ProcessId;
use crate::Error;

/// Maximum time from SIGKILL until a process has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// `processes.json`.
#[derive(Debug)]
pub struct PidFile {
    path: PathBuf,
    processes: Vec<ProcessId>,
}

impl PidFile {
    /// Opens the file of a cluster directory. The list is empty if the file does not exist.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let path = dir.join("processes.json");
        let processes = match std::fs::read(&path) {
            // The file is damaged. Nothing may be killed on a guess.
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(Error::io("read", &path)(error)),
        };
        Ok(Self { path, processes })
    }

    /// Adds a started process.
    pub fn add(&mut self, id: ProcessId) -> Result<(), Error> {
        self.processes.retain(ProcessId::is_alive);
        self.processes.push(id);

        let text = serde_json::to_vec(&self.processes).expect("the list can be serialized");
        atomic_file::replace(&self.path, &text, Durability::Process).map_err(Error::io("write", &self.path))
    }

    /// Kills the processes that are still running, waits until they have ended, and returns their number.
    pub fn sweep(&mut self) -> usize {
        let left: Vec<_> = self.processes.drain(..).filter(ProcessId::is_alive).collect();
        for id in &left {
            id.signal(Signal::SIGKILL);
        }
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while left.iter().any(ProcessId::is_alive) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        left.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_kills_only_processes_in_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("started");
        let id = ProcessId::of(child.id() as i32).expect("it runs");
        let own = ProcessId::of(std::process::id() as i32).expect("it runs");
        let mut pid_file = PidFile::open(dir.path()).expect("opened");
        pid_file.add(ProcessId { start_ticks: own.start_ticks + 1, ..own }).expect("written");
        pid_file.add(id.clone()).expect("written");
        assert_eq!(PidFile::open(dir.path()).expect("opened").sweep(), 1);
        assert!(!child.wait().expect("it ends").success());
        assert!(!id.is_alive());
    }
}
