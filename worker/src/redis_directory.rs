//! The files that Redis keeps in its directory, and the processes that use them. Everything here blocks.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const PROGRAMS: [&str; 3] = ["redis-server", "valkey-server", "keydb-server"];

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the size of the largest dump.
pub(crate) fn dump_bytes(dir: &Path) -> Option<u64> {
    let dumps = entries(dir).filter(|path| path.extension().is_some_and(|it| it == "rdb"));
    dumps.filter_map(|path| Some(path.symlink_metadata().ok()?.len())).max()
}

/// Whether there is a dump and no append-only file. A server with `appendonly yes` then starts empty.
pub(crate) fn has_only_dump(dir: &Path) -> bool {
    let is_log = |path: PathBuf| path.extension().is_some_and(|it| it == "aof" || it == "manifest");
    // From version 7 on, the file is in a directory of its own.
    let holds_log = |path: PathBuf| is_log(path.clone()) || (!path.is_symlink() && entries(&path).any(is_log));
    dump_bytes(dir).is_some() && !entries(dir).any(holds_log)
}

/// Whether an append-only file may be out of sight. An agent that is not root may be unable to read it, and a link leads elsewhere in
/// the container.
pub(crate) fn may_hide_log(dir: &Path) -> bool {
    let usual = dir.join("appendonlydir");
    usual.is_symlink() || (usual.exists() && usual.read_dir().is_err())
}

/// Whether the server with this directory in `/proc` writes an append-only file. `None` for another program, and for one that has ended.
pub(crate) fn writes_log(process: &Path) -> Option<bool> {
    if !PROGRAMS.contains(&std::fs::read_to_string(process.join("comm")).ok()?.trim()) {
        return None;
    }
    let mut open = process.join("fd").read_dir().ok()?.flatten().filter_map(|it| it.path().read_link().ok());
    Some(open.any(|file| file.extension().is_some_and(|it| it == "aof")))
}

/// Whether a server runs in this directory without an append-only file. One that is there then lacks the newer keys.
pub(crate) fn has_server_without_log(dir: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let Some(own) = identity(dir) else { return false };
    entries(Path::new("/proc")).any(|it| writes_log(&it) == Some(false) && identity(&it.join("cwd")) == Some(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_may_be_behind_a_link_but_not_in_an_empty_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let logs = dir.path().join("appendonlydir");
        assert!(!has_only_dump(dir.path()));
        std::fs::write(dir.path().join("dump.rdb"), "keys").expect("written");
        std::fs::create_dir(&logs).expect("created");
        assert!(has_only_dump(dir.path()) && !may_hide_log(dir.path()));
        std::fs::remove_dir(&logs).expect("it is empty");
        std::os::unix::fs::symlink("/only/in/the/container", &logs).expect("linked");
        assert!(has_only_dump(dir.path()) && may_hide_log(dir.path()));
    }
}
