//! A running Redis. Unless it has an append-only file, it keeps its newest keys in memory until it stops.

use std::io;
use std::path::{Path, PathBuf};

use goat_tree_copy::Tree;

use super::job::{Error, blocking, mebibytes};
use super::space;
use crate::runtime::VolumeUser;
use crate::runtime::docker::container_processes;

const PROGRAMS: [&str; 3] = ["redis-server", "valkey-server", "keydb-server"];

#[derive(Debug)]
pub(super) struct Server {
    /// Its directory in `/proc`.
    process: PathBuf,
    container: String,
    /// Whether it has an append-only file. The next server reads that in place of the dump.
    pub has_log: bool,
}

impl Server {
    /// Returns the servers that the agent sees in these containers. Blocks.
    pub fn all_in(users: &[VolumeUser]) -> io::Result<Vec<Self>> {
        let mut servers = Vec::new();
        container_processes(Path::new("/proc"), |pid, container| {
            if let Some(user) = users.iter().find(|user| user.container_id == container) {
                servers.extend(Self::read(format!("/proc/{pid}").into(), &user.name));
            }
        })?;
        Ok(servers)
    }

    /// `None` for another program, and for one that has ended.
    fn read(process: PathBuf, container: &str) -> Option<Self> {
        if !PROGRAMS.contains(&std::fs::read_to_string(process.join("comm")).ok()?.trim()) {
            return None;
        }
        let mut open = process.join("fd").read_dir().ok()?.flatten().filter_map(|it| it.path().read_link().ok());
        let has_log = open.any(|file| file.extension().is_some_and(|it| it == "aof"));
        Some(Self { process, container: container.to_owned(), has_log })
    }

    /// Returns the directory of its files, as a path that ends with the server.
    pub fn dir(&self) -> PathBuf {
        self.process.join("cwd")
    }

    /// Returns the bytes that its next dump may need and those that are free, if the latter are fewer. `None` also if it has ended.
    fn shortage(&self) -> Option<(u64, u64)> {
        let disk = Tree::open(&self.dir()).ok()?;
        let status = std::fs::read_to_string(self.process.join("status")).ok()?;
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        let memory_bytes = memory.trim_end_matches("kB").trim().parse::<u64>().ok()? << 10;
        let last_bytes = self.dir().join("dump.rdb").metadata().map_or(0, |file| file.len());
        // A dump can be far smaller than the memory, so that counts only on a disk that is nearly full.
        let needed_bytes = last_bytes.max(memory_bytes.min(space::reserve_bytes(&disk).ok()?));
        let free_bytes = disk.free_bytes().ok()?;
        (free_bytes < needed_bytes).then_some((needed_bytes, free_bytes))
    }
}

/// Fails if a server has no room for the dump that it writes as it stops. It would go on serving until it is killed.
pub(super) async fn check_can_save(users: &[VolumeUser]) -> Result<(), Error> {
    let writers = Vec::from_iter(users.iter().filter(|user| user.can_write).cloned());
    blocking(move || {
        for server in Server::all_in(&writers)?.iter().filter(|server| !server.has_log) {
            if let Some((needed_bytes, free_bytes)) = server.shortage() {
                return Err(Error::permanent(format!(
                    "Redis in {} has no room to save its keys as it stops: it may need {}, and {} MiB are free; free some space on its \
                     node, or scale its service to 0 to give up the keys since its last save",
                    server.container,
                    mebibytes(needed_bytes),
                    free_bytes >> 20
                )));
            }
        }
        Ok(())
    })
    .await
}
