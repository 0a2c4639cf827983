//! Writes files atomically: after a crash a file has its old contents or its new ones, never a mixture.
//!
//! Everything here blocks; async callers use `spawn_blocking`.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::disk_wait;

/// The mode of every written file: these files hold keys, or data that could contain secrets.
const MODE: u32 = 0o600;

/// The failure that a replaced file survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The new contents survive a power loss. The file and its directory are synced.
    Machine,
    /// The new contents survive a crash of this process, but may be lost with the machine.
    Process,
}

/// Replaces the file with mode 0600. Only one process may write a given file at a time.
///
/// # Errors
/// The first system call that failed. The old file is then unchanged, unless only the directory could not be synced.
pub fn replace(path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    disk_wait::in_place(|| write_and_rename(path, bytes, durability))
}

fn write_and_rename(path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    let temporary = temporary_path(path);
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(MODE).open(&temporary)?;
    // An interrupted call, or a person, may have left the file with another mode.
    file.set_permissions(Permissions::from_mode(MODE))?;
    file.write_all(bytes)?;
    if durability == Durability::Machine {
        sync(&file)?;
    }
    fs::rename(&temporary, path)?;
    if durability == Durability::Machine { sync_parent(path) } else { Ok(()) }
}

/// A file that is written in pieces and gets its name when it is complete. An incomplete file is deleted when dropped.
#[derive(Debug)]
pub struct TempFile {
    pub file: File,
    path: PathBuf,
}

impl TempFile {
    /// Creates a file with mode 0600. Fails if the file exists.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(path)?;
        Ok(Self { file, path: path.to_owned() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the file durable at `path`, and replaces a file that exists there.
    pub fn persist(self, path: &Path) -> io::Result<()> {
        sync(&self.file)?;
        fs::rename(&self.path, path)?;
        sync_parent(path)
    }

    /// Makes the file durable at `path`. Fails if a file exists there.
    pub fn persist_new(self, path: &Path) -> io::Result<()> {
        sync(&self.file)?;
        match fs::hard_link(&self.path, path) {
            Ok(()) => drop(self),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
            // Some file systems do not support links.
            Err(_) => fs::rename(&self.path, path)?,
        }
        sync_parent(path)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Fails after a rename.
        let _ = fs::remove_file(&self.path);
    }
}

/// Makes the creations, renames and removals in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    sync(&File::open(dir)?)
}

fn sync(file: &File) -> io::Result<()> {
    disk_wait::in_place(|| file.sync_all())
}

/// Makes the creation, renaming or removal of a file durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_dir(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// `NAME.new` next to the file.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name: OsString = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_is_private_and_leaves_nothing_next_to_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key.pem");
        fs::write(dir.path().join("key.pem.new"), "left by a crash").expect("written");
        for (text, durability) in [("one", Durability::Machine), ("two", Durability::Process)] {
            replace(&path, text.as_bytes(), durability).expect("replaced");
            assert_eq!(fs::read_to_string(&path).expect("read"), text);
        }
        assert_eq!(fs::metadata(&path).expect("metadata").permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1);
    }

    #[test]
    fn a_temporary_file_replaces_another_file_only_on_request_and_is_never_left() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("backup");
        let written = |text: &str| {
            let mut temporary = TempFile::create(&dir.path().join("partial")).expect("the previous one is gone");
            temporary.file.write_all(text.as_bytes()).expect("written");
            temporary
        };
        drop(written("incomplete"));
        written("one").persist_new(&path).expect("persisted");
        written("two").persist_new(&path).expect_err("the file exists");
        assert_eq!(fs::read(&path).expect("read"), b"one");
        written("three").persist(&path).expect("persisted");
        assert_eq!(fs::read(&path).expect("read"), b"three");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1);
    }

    #[test]
    fn the_old_contents_stay_if_the_new_ones_cannot_be_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.json");
        replace(&path, b"old", Durability::Machine).expect("replaced");
        fs::create_dir(dir.path().join("node.json.new")).expect("created");
        replace(&path, b"new", Durability::Machine).expect_err("a directory cannot be written to");
        assert_eq!(fs::read(&path).expect("read"), b"old");
    }
}
