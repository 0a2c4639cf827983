//! The directories of one case, and the checks of their contents, which use nothing of the copy's code.
//!
//! ```text
//! source/                 the tree of the honest sender
//! guarded/1/2/target/     the tree of the receiver
//! guarded/1/2/outside/    the aim of hostile paths and links
//! ```
//! No path of a script goes more than two levels up, so even a receiver with a bug writes nothing outside of `guarded`.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use goat_tree_copy::{BLOCK_BYTES, Receiver, Tree};

use super::script::Script;

const TARGET: &str = "guarded/1/2/target";
const OUTSIDE: &str = "guarded/1/2/outside";
/// `d-` sorts between `d` and its contents.
const PATHS: [&str; 8] = ["a", "a", "b", "d", "d-", "d/a", "d/e", "d/e/a"];
const LINK_TARGETS: [&str; 3] = ["a", "../outside", "../outside/file"];
/// Offsets and sizes, mostly at the limits of blocks and pages.
const POSITIONS: [u64; 8] = [0, 1, 4_096, 5_000, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES + 7];

/// The properties of an entry that a copy keeps.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    mode: u32,
    owner: (u32, u32),
    modified: (i64, i64),
    /// The number of names; 0 for a directory.
    names: u64,
    link_target: Option<PathBuf>,
    /// The size and the checksum of a regular file.
    content: Option<(usize, u32)>,
}

impl Entry {
    fn read(path: &Path, found: &Metadata) -> Self {
        let content = found.is_file().then(|| fs::read(path).expect("a file can be read"));
        Self {
            mode: found.mode(),
            owner: (found.uid(), found.gid()),
            modified: (found.mtime(), found.mtime_nsec()),
            names: if found.is_dir() { 0 } else { found.nlink() },
            link_target: fs::read_link(path).ok(),
            content: content.map(|bytes| (bytes.len(), crc32fast::hash(&bytes))),
        }
    }
}

/// Describes all entries of a directory by their relative paths, except for the tree at `skipped`.
fn describe<T>(root: &Path, skipped: Option<&Path>, read: impl Fn(&Path, &Metadata) -> T) -> BTreeMap<PathBuf, T> {
    let mut entries = BTreeMap::new();
    let mut paths = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        let found = path.symlink_metadata().expect("a listed entry exists");
        if found.is_dir() {
            let children = fs::read_dir(&path).expect("a directory can be listed").flatten().map(|child| child.path());
            paths.extend(children.filter(|child| Some(child.as_path()) != skipped));
        }
        entries.insert(path.strip_prefix(root).expect("it is below the root").to_owned(), read(&path, &found));
    }
    entries
}

/// The entries around the target, each with its time of change, which also shows changes of attributes.
type Surroundings = BTreeMap<PathBuf, (Entry, i64, i64)>;

fn surroundings(dir: &Path) -> Surroundings {
    let read = |path: &Path, found: &Metadata| (Entry::read(path, found), found.ctime(), found.ctime_nsec());
    describe(&dir.join("guarded"), Some(&dir.join(TARGET)), read)
}

pub(super) struct Sandbox {
    dir: tempfile::TempDir,
    surroundings: Surroundings,
    /// Grows with each change of the source.
    pub version: u64,
}

impl Sandbox {
    pub fn new() -> Self {
        // Each pass syncs its whole file system, which is slow on a disk.
        let dir = tempfile::tempdir_in("/dev/shm").expect("a temporary directory can be created");
        for name in ["source", TARGET, OUTSIDE] {
            fs::create_dir_all(dir.path().join(name)).expect("a directory can be created");
        }
        fs::write(dir.path().join(OUTSIDE).join("file"), "secret").expect("a file can be written");
        Self { surroundings: surroundings(dir.path()), dir, version: 1 }
    }

    pub fn source(&self) -> Tree {
        Tree::open(&self.dir.path().join("source")).expect("the source exists")
    }

    /// Returns a receiver that knows nothing about the target.
    pub fn receiver(&self) -> Receiver {
        Receiver::new(Tree::open(&self.dir.path().join(TARGET)).expect("the target exists"))
    }

    /// The absolute path of the directory next to the target.
    pub fn outside(&self) -> PathBuf {
        self.dir.path().join(OUTSIDE)
    }

    /// Makes one change, as a task would.
    pub fn change_source(&mut self, script: &mut Script<'_>) {
        self.version += 1;
        // Many changes are impossible, as a write to a directory.
        let _ = self.try_change(script);
    }

    fn try_change(&self, script: &mut Script<'_>) -> io::Result<()> {
        let source = self.dir.path().join("source");
        let path = source.join(script.pick(&PATHS));
        let other = source.join(script.pick(&PATHS));
        let action = script.up_to(11);
        // Links lead out of the source, so they are removed instead of followed.
        if let Some(link) = path.ancestors().chain(other.ancestors().skip(1)).find(|path| path.is_symlink()) {
            return fs::remove_file(link);
        }
        fs::create_dir_all(path.parent().expect("it is below the source"))?;
        let open = || File::options().write(true).create(true).truncate(false).open(&path);
        match action {
            0..=4 => {
                let data = vec![script.up_to(3) as u8; script.pick(&POSITIONS) as usize];
                open()?.write_all_at(&data, script.pick(&POSITIONS))
            }
            5 | 6 => open()?.set_len(script.pick(&POSITIONS)),
            7 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
            8 => fs::hard_link(other, &path),
            9 => fs::rename(other, &path),
            10 => symlink(script.pick(&LINK_TARGETS), &path),
            _ => fs::set_permissions(&path, Permissions::from_mode(script.pick(&[0o700, 0o755, 0o1777]))),
        }
    }

    pub fn assert_copied(&self) {
        let entries = |name| describe(&self.dir.path().join(name), None, Entry::read);
        assert_eq!(entries(TARGET), entries("source"), "the target differs from the source");
    }

    pub fn assert_outside_is_untouched(&self) {
        assert_eq!(surroundings(self.dir.path()), self.surroundings, "something outside of the target has changed");
    }
}
