//! The files that Redis keeps in its directory. Everything here blocks.

use std::path::{Path, PathBuf};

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
