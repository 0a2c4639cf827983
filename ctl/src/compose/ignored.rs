//! The files of a project that git ignores. They are what a local run has left, and must not reach the data of the cluster.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::field::Field;

/// The key below the top-level `x-goat` with the paths that are sent although git ignores them.
pub const KEY: &str = "send_ignored";

#[derive(Debug)]
pub struct Ignored<'a> {
    project_dir: &'a Path,
    /// The paths of [`KEY`].
    wanted: Vec<PathBuf>,
    /// Whether the project is an ignored directory of another repository, whose rules are not meant for its files.
    is_project_ignored: OnceCell<bool>,
    /// The first error of git.
    failure: OnceCell<String>,
}

impl<'a> Ignored<'a> {
    pub fn new(root: &Field<'_>, project_dir: &'a Path) -> Self {
        let items = root.get("x-goat").and_then(|options| options.get(KEY)).map(|list| list.one_or_more());
        let wanted = items.iter().flatten().filter_map(|item| Some(item.resolve(&item.text()?))).collect();
        Self { project_dir, wanted, is_project_ignored: OnceCell::new(), failure: OnceCell::new() }
    }

    /// Returns those of some entries of a directory that must not be sent.
    pub fn among(&self, dir: &Path, names: &[OsString]) -> BTreeSet<OsString> {
        let is_foreign = || !self.project_dir.join(".git").exists() && self.git_ignores(&resolved(self.project_dir));
        let mut inner = dir.ancestors().take_while(|parent| parent.starts_with(self.project_dir));
        // A generated file in an ignored directory may mount the tracked ones next to that.
        if *self.is_project_ignored.get_or_init(is_foreign)
            && !inner.any(|parent| parent.join(".git").exists())
            && (dir.starts_with(self.project_dir) || self.git_ignores(&resolved(dir)))
        {
            return BTreeSet::new();
        }
        let is_wanted = |path: PathBuf| self.wanted.iter().any(|it| path.starts_with(it) || it.starts_with(&path));
        let mut ignored = self.ask_git(dir, names);
        ignored.retain(|name| !is_wanted(dir.join(name)));
        ignored
    }

    /// Whether nothing in a directory may be sent, since git ignores the directory itself.
    pub fn has_directory(&self, dir: &Path) -> bool {
        let Some((parent, name)) = dir.parent().zip(dir.file_name()) else { return false };
        !dir.join(".git").exists() && !self.among(parent, &[name.to_owned()]).is_empty()
    }

    /// Returns why git could not tell which files of a directory it ignores, unless all of them are to be sent.
    pub fn failure_for(&self, dir: &Path) -> Option<String> {
        let is_wanted = self.wanted.iter().any(|wanted| dir.starts_with(wanted));
        self.failure.get().filter(|_| !is_wanted).map(|error| format!("`git check-ignore` fails: {error}"))
    }

    fn git_ignores(&self, path: &Path) -> bool {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return false };
        !self.ask_git(parent, &[name.to_owned()]).is_empty()
    }

    fn ask_git(&self, dir: &Path, names: &[OsString]) -> BTreeSet<OsString> {
        // A link may lead into a repository, or out of one. git answers in the first case, and fails in the second.
        let has_repository = |dir: &Path| dir.ancestors().any(|parent| parent.join(".git").exists());
        if names.is_empty() || !(has_repository(dir) || has_repository(&resolved(dir))) {
            return BTreeSet::new();
        }
        check_ignore(dir, names).unwrap_or_else(|error| {
            self.failure.get_or_init(|| error.to_string());
            BTreeSet::new()
        })
    }
}

/// Returns a path without links; the path itself if it does not exist.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// git runs in the directory itself, which may belong to a submodule.
fn check_ignore(dir: &Path, names: &[OsString]) -> io::Result<BTreeSet<OsString>> {
    let mut input = tempfile::tempfile()?;
    // Without the prefix, a leading colon would have a meaning.
    input.write_all(&names.iter().flat_map(|name| [b"./", name.as_bytes(), b"\0"]).collect::<Vec<_>>().concat())?;
    input.rewind()?;
    let mut git = Command::new("git");
    // A hook of git has these for its own working directory.
    for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        git.env_remove(variable);
    }
    let output = git.args(["check-ignore", "-z", "--stdin"]).current_dir(dir).stdin(input).output()?;
    // 1 means that nothing is ignored.
    if !matches!(output.status.code(), Some(0 | 1)) {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default()));
    }
    let paths = output.stdout.split(|byte| *byte == 0).filter_map(|path| path.strip_prefix(b"./"));
    Ok(paths.map(|name| std::ffi::OsStr::from_bytes(name).to_owned()).collect())
}
