//! Notices a load that writes the file of a running Redis. That server does not read it, and overwrites it when it stops.
//!
//! Redis keeps the file closed, so inotify watches its working directory during the load.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::redis_directory::is_unfinished;
use crate::transfers::job::{Error, Machine, blocking};
use crate::transfers::redis_server::Server;

/// The parts of a command that bring a dump into the append-only file, in lower case.
const LOG_REWRITES: [&str; 3] = ["appendonly.aof", "bgrewriteaof", "appendonly yes"];

/// The state of dump.rdb after the writes of other programs than the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileState {
    Unchanged,
    Unread,
    Read,
}

/// The fate of a dump.rdb that a load may have written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The command has not written the file, or has made a server without an append-only file read it.
    Unsuspicious,
    /// Only the words of the command suggest that the next server gets the data.
    Unconfirmed,
    /// The data does not reach this server and the next one.
    Ignored,
}

#[derive(Debug)]
pub(super) struct FileWatch {
    events: OwnedFd,
    /// A path in `/proc`, which ends with the server.
    dir: PathBuf,
    /// See [`Server::has_log`].
    has_log: bool,
    /// An application may have a cache in its container, next to its volume.
    pub is_of_volume: bool,
}

/// Returns `None` if the agent sees no such server among the users of the volume.
pub(super) async fn watch(machine: &Machine, name: &str) -> Result<Option<FileWatch>, Error> {
    let users = machine.volumes().users_of(name).await?;
    let name = name.to_owned();
    blocking(move || {
        let servers = Server::all_in(&users)?;
        let of_volume = servers.iter().find(|it| it.part_of(&name).is_some());
        let Some(server) = of_volume.or_else(|| servers.first()) else { return Ok(None) };
        Ok(Some(FileWatch { is_of_volume: of_volume.is_some(), ..FileWatch::new(server.dir(), server.has_log)? }))
    })
    .await
}

impl FileWatch {
    fn new(dir: PathBuf, has_log: bool) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&events, dir.as_path(), WatchFlags::CLOSE | WatchFlags::MOVE)?;
        Ok(Self { events, dir, has_log, is_of_volume: true })
    }

    pub fn outcome(&self, command: &str) -> Outcome {
        let command = command.to_lowercase();
        // A command may stop the server after its own end.
        let is_replaced = command.contains("shutdown nosave") || !self.dir.exists();
        let is_reloaded = command.contains("reload");
        let keeps_log = self.has_log && !LOG_REWRITES.iter().any(|words| command.contains(words));
        match self.state() {
            FileState::Unchanged => Outcome::Unsuspicious,
            // inotify does not tell which program has read the file.
            FileState::Read if !self.has_log && is_reloaded => Outcome::Unsuspicious,
            FileState::Read if !is_replaced && !is_reloaded && command.contains("-check-rdb") => Outcome::Ignored,
            FileState::Unread if !is_replaced => Outcome::Ignored,
            FileState::Read | FileState::Unread if keeps_log => Outcome::Ignored,
            FileState::Read | FileState::Unread => Outcome::Unconfirmed,
        }
    }

    fn state(&self) -> FileState {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&self.events, &mut buffer);
        let mut state = FileState::Unchanged;
        let mut own_rename = None;
        while let Ok(event) = reader.next() {
            let kind = event.events();
            if kind.contains(ReadFlags::QUEUE_OVERFLOW) {
                return FileState::Unchanged;
            }
            let Some(file) = event.file_name() else { continue };
            if kind.contains(ReadFlags::MOVED_FROM) && file.to_str().is_ok_and(|it| is_unfinished(Path::new(it))) {
                // The server saves by renaming temp-PID.rdb.
                own_rename = Some(event.cookie());
            } else if file.to_bytes() == b"dump.rdb" && own_rename != Some(event.cookie()) {
                if kind.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::MOVED_TO) {
                    state = FileState::Unread;
                } else if state == FileState::Unread {
                    state = FileState::Read;
                }
            }
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_ignored_unless_the_server_has_saved_or_read_it() {
        for (script, is_ignored) in [
            ("echo >dump.rdb", true),
            ("echo >new; mv new dump.rdb", true),
            ("echo >temp-load.rdb; mv temp-load.rdb dump.rdb", true),
            ("echo >dump.rdb; echo >temp-1.rdb; mv temp-1.rdb dump.rdb", true),
            ("echo >temp-1.rdb; mv temp-1.rdb dump.rdb", false),
            ("echo >dump.rdb; cat dump.rdb >/dev/null", false),
            ("echo >dump.rdb; cat dump.rdb >/dev/null; : redis-check-rdb", true),
            ("echo >appendonly.aof", false),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let watch = FileWatch::new(dir.path().to_owned(), false).expect("it is watched");
            let status = std::process::Command::new("sh").args(["-c", script]).current_dir(dir.path()).status();
            assert!(status.expect("sh runs").success());
            assert_eq!(watch.outcome(script) == Outcome::Ignored, is_ignored, "{script}");
        }
    }

    #[test]
    fn the_next_server_reads_the_file_only_without_an_append_only_file() {
        for (has_log, command, outcome) in [
            (false, "redis-cli SHUTDOWN NOSAVE", Outcome::Unconfirmed),
            (true, "redis-cli shutdown nosave", Outcome::Ignored),
            (true, "rm -r appendonlydir; redis-cli shutdown nosave", Outcome::Ignored),
            (true, "redis-cli config set appendonly no; redis-cli shutdown nosave", Outcome::Ignored),
            (true, "redis-cli debug reload nosave", Outcome::Ignored),
            (false, "redis-cli debug reload nosave", Outcome::Unsuspicious),
            (true, "redis-cli debug reload nosave; redis-cli bgrewriteaof", Outcome::Unconfirmed),
            (true, "ln dump.rdb appendonly.aof; redis-cli shutdown nosave", Outcome::Unconfirmed),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let watch = FileWatch::new(dir.path().to_owned(), has_log).expect("it is watched");
            std::fs::write(dir.path().join("dump.rdb"), "").expect("written");
            if command.contains("reload") {
                std::fs::read(dir.path().join("dump.rdb")).expect("read");
            }
            assert_eq!(watch.outcome(command), outcome, "{command}");
        }
    }
}
