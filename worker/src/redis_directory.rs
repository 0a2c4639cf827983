//! The files that Redis keeps in its directory, and the processes that use them. Everything here blocks.

use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use goat_core::model::ServiceSpec;
use goat_core::model::redis::{self, PROGRAMS};

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Whether Redis has not completed this dump. Until then, it has the id of the process in its name.
pub(crate) fn is_unfinished(dump: &Path) -> bool {
    let id = dump.file_stem().and_then(|stem| stem.to_str()?.strip_prefix("temp-"));
    id.is_some_and(|id| id.parse::<u32>().is_ok())
}

fn dump_paths(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(dir).filter(|path| path.extension().is_some_and(|it| it == "rdb") && !is_unfinished(path))
}

fn dumps(dir: &Path) -> impl Iterator<Item = Metadata> + use<> {
    dump_paths(dir).filter_map(|path| path.symlink_metadata().ok())
}

pub(crate) fn dump_names(dir: &Path) -> Vec<OsString> {
    dump_paths(dir).filter_map(|path| Some(path.file_name()?.to_owned())).collect()
}

/// Returns the parts of the append-only file. From version 7 on, they are in a directory of their own.
fn logs(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let below = entries(dir).filter(|path| !path.is_symlink()).flat_map(|path| entries(&path));
    entries(dir).chain(below).filter(|path| path.extension().is_some_and(|it| it == "aof" || it == "manifest"))
}

/// Returns the size of the largest dump.
pub(crate) fn dump_bytes(dir: &Path) -> Option<u64> {
    dumps(dir).map(|dump| dump.len()).max()
}

/// Returns the time of the newest dump.
pub(crate) fn dump_time(dir: &Path) -> Option<SystemTime> {
    dumps(dir).filter_map(|dump| dump.modified().ok()).max()
}

/// The paths in its directory at which a server looks for its append-only file. Empty if they are not known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogPaths(Vec<PathBuf>);

impl LogPaths {
    /// A config file may rename the append-only file.
    pub(crate) fn of_spec(spec: &ServiceSpec) -> Self {
        let is_usual = redis::has_all_settings(spec) && !redis::renames_log(spec);
        if is_usual { Self::with_parts(Path::new("appendonlydir"), "appendonly.aof") } else { Self::default() }
    }

    /// `process` is the directory of a server in `/proc`.
    pub(crate) fn of_process(process: &Path) -> Self {
        let dir = process.join("cwd").read_link().ok();
        let of_file = |file: PathBuf| Self::of_open_file(file.strip_prefix(dir.as_ref()?).ok()?);
        open_files(process).into_iter().flatten().find_map(of_file).unwrap_or_default()
    }

    /// From version 7 on, a server writes `DIRECTORY/NAME.NUMBER.incr.aof`, and before that just `NAME`.
    fn of_open_file(file: &Path) -> Option<Self> {
        let (dir, name) = (file.parent()?, file.file_name()?.to_str()?);
        if let Some((name, _number)) = name.strip_suffix(".incr.aof").and_then(|rest| rest.rsplit_once('.')) {
            return Some(Self::with_parts(dir, name));
        }
        let is_single = dir.as_os_str().is_empty() && name.ends_with(".aof") && !name.starts_with("temp-");
        is_single.then(|| Self(vec![name.into()]))
    }

    /// Such a server also takes over the single file of an earlier version.
    fn with_parts(dir: &Path, name: &str) -> Self {
        Self(vec![dir.join(format!("{name}.manifest")), name.into()])
    }

    pub(crate) fn first(&self) -> Option<&PathBuf> {
        self.0.first()
    }

    /// If the paths are not known, any append-only file counts.
    pub(crate) fn are_in(&self, dir: &Path) -> bool {
        match self.0.is_empty() {
            true => logs(dir).next().is_some(),
            false => self.0.iter().any(|path| dir.join(path).symlink_metadata().is_ok()),
        }
    }
}

/// Whether there is a dump and no append-only file. A server with `appendonly yes` then starts empty.
pub(crate) fn has_only_dump(dir: &Path, logs: &LogPaths) -> bool {
    dump_bytes(dir).is_some() && !logs.are_in(dir)
}

/// Whether the append-only file has writes that no dump has. One with the size of the dump is taken for a copy of it.
pub(crate) fn has_newer_log(dir: &Path) -> bool {
    let (time, bytes) = (dump_time(dir), dump_bytes(dir));
    let mut logs = logs(dir).filter_map(|path| path.symlink_metadata().ok());
    logs.any(|log| log.modified().ok() > time && Some(log.len()) != bytes)
}

/// Whether an append-only file may be out of sight. An agent that is not root may be unable to read it, and a link leads elsewhere in
/// the container.
pub(crate) fn may_hide_log(dir: &Path) -> bool {
    let usual = dir.join("appendonlydir");
    usual.is_symlink() || (usual.exists() && usual.read_dir().is_err())
}

fn open_files(process: &Path) -> Option<impl Iterator<Item = PathBuf> + use<>> {
    Some(process.join("fd").read_dir().ok()?.flatten().filter_map(|it| it.path().read_link().ok()))
}

/// Whether the server with this directory in `/proc` writes an append-only file. `None` for another program, and for one that has ended.
pub(crate) fn writes_log(process: &Path) -> Option<bool> {
    if !PROGRAMS.contains(&std::fs::read_to_string(process.join("comm")).ok()?.trim()) {
        return None;
    }
    // A Sentinel has no keys. It shows that mode in its title.
    if std::fs::read_to_string(process.join("cmdline")).is_ok_and(|title| title.contains("[sentinel]")) {
        return None;
    }
    let mut open = open_files(process)?;
    // While a server loads the first part of that file, it has no other one open.
    Some(open.any(|file| [".aof", ".base.rdb"].iter().any(|end| file.to_string_lossy().ends_with(end))))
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
    fn a_dump_that_was_broken_off_is_none() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("temp-7.rdb"), "half").expect("written");
        assert_eq!(dump_time(dir.path()), None);
        std::fs::write(dir.path().join("temp-sensors.rdb"), "keys").expect("written");
        assert!(dump_time(dir.path()).is_some());
    }

    #[test]
    fn the_open_file_of_a_server_shows_where_it_looks_for_its_log() {
        for (file, paths) in [
            ("logs/keys.aof.12.incr.aof", &["logs/keys.aof.manifest", "keys.aof"][..]),
            ("keys.aof", &["keys.aof"]),
            ("temp-rewriteaof-7.aof", &[]),
            ("logs/keys.aof.1.base.aof", &[]),
            ("redis.log", &[]),
        ] {
            let found = LogPaths::of_open_file(Path::new(file)).unwrap_or_default();
            assert_eq!(found, LogPaths(paths.iter().map(PathBuf::from).collect()), "{file}");
        }
    }

    #[test]
    fn a_config_file_may_put_the_log_anywhere() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("logs")).expect("created");
        std::fs::write(dir.path().join("logs/appendonly.aof.manifest"), "parts").expect("written");
        for (config, is_found) in [("", false), ("/etc/redis.conf", true)] {
            let script = format!("redis-server {config} --appendonly yes --dbfilename keys.rdb");
            let spec = ServiceSpec { args: vec![script], ..ServiceSpec::default() };
            assert_eq!(LogPaths::of_spec(&spec).are_in(dir.path()), is_found, "{config}");
        }
    }

    #[test]
    fn a_log_may_be_behind_a_link_but_not_in_an_empty_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let logs = dir.path().join("appendonlydir");
        assert!(!has_only_dump(dir.path(), &LogPaths::default()));
        std::fs::write(dir.path().join("dump.rdb"), "keys").expect("written");
        std::fs::create_dir(&logs).expect("created");
        assert!(has_only_dump(dir.path(), &LogPaths::default()) && !may_hide_log(dir.path()));
        std::fs::remove_dir(&logs).expect("it is empty");
        std::os::unix::fs::symlink("/only/in/the/container", &logs).expect("linked");
        assert!(has_only_dump(dir.path(), &LogPaths::default()) && may_hide_log(dir.path()));
    }
}
