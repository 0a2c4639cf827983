//! Notices a load that writes the file of a running Redis. That server does not read it, and overwrites it when it stops.
//!
//! Redis keeps the file closed, so inotify watches its working directory during the load.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::runtime::docker::container_processes;
use crate::transfers::job::{Error, Machine, blocking};

const SERVERS: [&str; 3] = ["redis-server", "valkey-server", "keydb-server"];

#[derive(Debug)]
pub(super) struct FileWatch {
    events: OwnedFd,
    /// A path in `/proc`, which ends with the server.
    dir: PathBuf,
}

/// Returns `None` if the agent sees no such server among the users of the volume.
pub(super) async fn watch(machine: &Machine, name: &str) -> Result<Option<FileWatch>, Error> {
    let users = machine.volumes().users_of(name).await?;
    blocking(move || {
        let is_server = |pid: i32| {
            std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| SERVERS.contains(&it.trim()))
        };
        let mut server = None;
        container_processes(Path::new("/proc"), |pid, container| {
            if server.is_none() && users.iter().any(|user| user.container_id == container) && is_server(pid) {
                server = Some(pid);
            }
        })?;
        let Some(pid) = server else { return Ok(None) };
        Ok(Some(FileWatch::new(format!("/proc/{pid}/cwd").into())?))
    })
    .await
}

impl FileWatch {
    fn new(dir: PathBuf) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&events, dir.as_path(), WatchFlags::CLOSE | WatchFlags::MOVE)?;
        Ok(Self { events, dir })
    }

    /// Whether another program has written the file, nothing has read it since, and the server still runs.
    pub fn is_ignored(&self) -> bool {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&self.events, &mut buffer);
        let mut is_unread = false;
        let mut own_rename = None;
        while let Ok(event) = reader.next() {
            let kind = event.events();
            if kind.contains(ReadFlags::QUEUE_OVERFLOW) {
                return false;
            }
            let Some(file) = event.file_name() else { continue };
            if kind.contains(ReadFlags::MOVED_FROM) && file.to_bytes().starts_with(b"temp-") {
                // The server saves by renaming temp-PID.rdb.
                own_rename = Some(event.cookie());
            } else if file.to_bytes() == b"dump.rdb" && own_rename != Some(event.cookie()) {
                is_unread = kind.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::MOVED_TO);
            }
        }
        is_unread && self.dir.exists()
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
            ("echo >dump.rdb; echo >temp-1.rdb; mv temp-1.rdb dump.rdb", true),
            ("echo >temp-1.rdb; mv temp-1.rdb dump.rdb", false),
            ("echo >dump.rdb; cat dump.rdb >/dev/null", false),
            ("echo >appendonly.aof", false),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let watch = FileWatch::new(dir.path().to_owned()).expect("it is watched");
            let status = std::process::Command::new("sh").args(["-c", script]).current_dir(dir.path()).status();
            assert!(status.expect("sh runs").success());
            assert_eq!(watch.is_ignored(), is_ignored, "{script}");
        }
    }
}
