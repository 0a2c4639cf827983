//! A running Redis. Unless it has an append-only file, it keeps its newest keys in memory until it stops.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use goat_core::model::{ServiceSpec, redis};
use goat_tree_copy::Tree;
use procfs::FromRead;
use procfs::process::Status;
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::process::Signal;
use rustix::thread::{self, CapabilitySet, CapabilitySets, Gid, Uid};

use super::job::{Error, Machine, blocking, mebibytes};
use super::space;
use crate::redis_directory::{LogPaths, dump_bytes, writes_log};
use crate::runtime::VolumeUser;
use crate::runtime::docker::container_processes;

/// Main programs that do nothing for their children on a stop signal, unless they have a trap.
const DEAF_PROGRAMS: [&str; 7] = ["sh", "ash", "bash", "dash", "busybox", "sleep", "tail"];
/// These pass the signal on to their child, and end with it.
const INITS: [&str; 5] = ["docker-init", "tini", "tini-static", "dumb-init", "catatonit"];

#[derive(Debug)]
pub(super) struct Server<'a> {
    /// Its directory in `/proc`.
    process: PathBuf,
    pub container: &'a VolumeUser,
    /// Whether it writes an append-only file.
    pub has_log: bool,
}

impl<'a> Server<'a> {
    /// Returns the servers that the agent sees in these containers. Blocks.
    pub fn all_in(users: &'a [VolumeUser]) -> io::Result<Vec<Self>> {
        let mut servers = Vec::new();
        container_processes(Path::new("/proc"), |pid, container| {
            if let Some(user) = users.iter().find(|user| user.container_id == container) {
                servers.extend(Self::read(format!("/proc/{pid}").into(), user));
            }
        })?;
        Ok(servers)
    }

    /// `None` for another program, and for one that has ended.
    fn read(process: PathBuf, container: &'a VolumeUser) -> Option<Self> {
        let has_log = writes_log(&process)?;
        Some(Self { process, container, has_log })
    }

    /// Whether the next server with the same command reads an append-only file. `config set` does not change that.
    pub fn next_reads_log(&self) -> bool {
        redis::reads_log(&spec_with(&self.container.command)).unwrap_or(self.has_log)
    }

    pub fn log_paths(&self) -> LogPaths {
        LogPaths::of_process(&self.process)
    }

    /// Returns the directory of its files, as a path that ends with the server.
    pub fn dir(&self) -> PathBuf {
        self.process.join("cwd")
    }

    /// Returns its directory as a part of this volume. `None` for another place: an application may have a Redis in its container
    /// that is meant to save nothing.
    pub fn part_of(&self, name: &str) -> Option<PathBuf> {
        self.container.part_of(name, &self.dir().read_link().ok()?)
    }

    /// Returns the name of the container's main program if the stop signal ends with that.
    fn deaf_parent(own: &Status) -> Option<String> {
        let status_of = |pid: i32| Status::from_file(format!("/proc/{pid}/status")).ok();
        let depth = |status: &Status| status.nspid.as_ref().map_or(0, Vec::len);
        let parents = std::iter::successors(status_of(own.ppid), |it| status_of(it.ppid));
        let in_container = parents.take_while(|it| depth(own) > 1 && depth(it) == depth(own));
        let main = in_container.filter(|it| !INITS.contains(&it.name.as_str())).last()?;
        let has_trap = main.sigcgt & (1 << (Signal::TERM.as_raw() - 1)) != 0;
        // The process of a script has the name of that file.
        let program = std::fs::read_link(format!("/proc/{}/exe", main.pid)).ok()?;
        let is_deaf = DEAF_PROGRAMS.iter().any(|name| program.ends_with(name) || main.name == *name);
        (is_deaf && !has_trap).then_some(main.name)
    }

    /// Describes why it could not write its next dump, with the remedy. `None` also if it has ended.
    fn obstacle(&self) -> Option<String> {
        let status = Status::from_file(self.process.join("status")).ok()?;
        if let Some(parent) = Self::deaf_parent(&status) {
            return Some(format!(
                "it runs below `{parent}`, which passes on no signal; run `redis-cli save` in the task and start the server with `exec`"
            ));
        }
        match create_file_as(&File::open(self.dir()).ok()?, &status) {
            Err(Errno::ACCESS | Errno::PERM) => {
                return Some(format!("its user {} may not write its directory; give that to this user", status.euid));
            }
            Err(Errno::NOSPC | Errno::DQUOT) => return Some("its disk takes no new file; delete some there".into()),
            Ok(()) | Err(_) => {}
        }
        let disk = Tree::open(&self.dir()).ok()?;
        let last_bytes = dump_bytes(&self.dir()).unwrap_or(0);
        let needed_bytes = next_dump_bytes(last_bytes, status.rssanon? << 10, space::reserve_bytes(&disk).ok()?);
        let free_bytes = disk.free_bytes().ok()?;
        (free_bytes < needed_bytes).then(|| {
            format!("it may need {}, and {} MiB are free; free some space", mebibytes(needed_bytes), free_bytes >> 20)
        })
    }
}

/// Returns a spec with the command of a server's container. The entrypoint of the official images adds the program to bare options.
fn spec_with(command: &str) -> ServiceSpec {
    let command = command.replacen("docker-entrypoint.sh --", "redis-server --", 1);
    ServiceSpec { args: vec![command], ..ServiceSpec::default() }
}

/// Estimates a dump. It is often far smaller than the memory, and Redis takes no more writes once a dump has failed.
fn next_dump_bytes(last_bytes: u64, memory_bytes: u64, margin_bytes: u64) -> u64 {
    memory_bytes.min(last_bytes.saturating_mul(2).saturating_add(margin_bytes))
}

/// Creates a file without a name, which ends at once, with the ids and capabilities of a process. Does nothing if the agent cannot
/// take those.
fn create_file_as(dir: &File, status: &Status) -> Result<(), Errno> {
    let take_ids = || {
        thread::set_thread_groups(&Vec::from_iter(status.groups.iter().map(|id| Gid::from_raw(*id))))?;
        thread::set_thread_res_gid(None, Gid::from_raw(status.egid), None)?;
        thread::set_thread_res_uid(None, Uid::from_raw(status.euid), None)?;
        let own = thread::capabilities(None)?;
        let effective = own.permitted & CapabilitySet::from_bits_retain(status.capeff);
        thread::set_capabilities(None, CapabilitySets { effective, ..own })
    };
    let create = || match take_ids() {
        Ok(()) => openat(dir, ".", OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR).map(drop),
        Err(_) => Ok(()),
    };
    // The ids end with the thread.
    std::thread::scope(|scope| scope.spawn(create).join()).unwrap_or(Ok(()))
}

/// Returns the ids of the containers whose config files turn on the append-only file. A variable in a command may turn it off again.
async fn with_configured_log(machine: &Machine, users: &[VolumeUser]) -> Vec<String> {
    let mut found = Vec::new();
    for user in users.iter().filter(|user| !user.command.contains('$')) {
        let mut config = redis::Config::of(spec_with(&user.command));
        while let Some(path) = config.next_file() {
            config.add(machine.volumes().redis_config(&user.container_id, &path).await.as_deref());
        }
        found.extend(redis::has_log(&config.into_spec()).then(|| user.container_id.clone()));
    }
    found
}

/// Fails if a server could not write the dump that it makes as it stops. It would go on serving until it is killed.
/// Also fails if the next one would read an old append-only file.
pub(super) async fn check_can_save(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    let name = name.to_owned();
    let writers = Vec::from_iter(users.iter().filter(|user| user.can_write).cloned());
    let configured = with_configured_log(machine, &writers).await;
    blocking(move || {
        for server in Server::all_in(&writers)?.iter().filter(|it| it.part_of(&name).is_some()) {
            if server.next_reads_log() && !server.has_log {
                return Err(Error::permanent(format!(
                    "Redis in {} has stopped writing the append-only file that its command names, so the next task would lack the \
                     keys since then; run `redis-cli config set appendonly yes` in the task, or remove the option",
                    server.container.name
                )));
            }
            if configured.contains(&server.container.container_id) && !server.has_log {
                return Err(Error::permanent(format!(
                    "Redis in {} writes no append-only file although its config file has `appendonly yes`, so the next task would lack \
                     its keys; run `redis-cli config set appendonly yes` in the task, or correct that file",
                    server.container.name
                )));
            }
            if !server.next_reads_log()
                && let Some(obstacle) = server.obstacle()
            {
                return Err(Error::permanent(format!(
                    "Redis in {} could not save its keys as it stops: {obstacle}, or scale its service to 0 to give up the keys \
                     since its last save",
                    server.container.name
                )));
            }
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_official_entrypoint_starts_a_server_with_bare_options() {
        for (command, log) in [
            ("docker-entrypoint.sh --save ''", Some(false)),
            ("tini -- docker-entrypoint.sh --appendonly yes", Some(true)),
            ("docker-entrypoint.sh /etc/redis.conf", None),
            ("run.sh --save ''", None),
        ] {
            assert_eq!(redis::reads_log(&spec_with(command)), log, "{command}");
        }
    }

    #[test]
    fn a_dump_may_have_grown_but_not_beyond_the_memory() {
        for (last, memory, expected) in [(67, 85, 85), (1_000, 8_000, 2_050), (0, 8, 8), (900, 8, 8)] {
            assert_eq!(next_dump_bytes(last, memory, 50), expected, "{last} {memory}");
        }
    }
}
