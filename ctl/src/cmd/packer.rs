//! Packs local files into a tar archive, for `cp` and `volume import`. Fails if a file changes while it is read.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use tar::{Builder, EntryType, Header};

use crate::compose::archive::append_symlink;
use crate::exit::print_stderr;

pub(super) fn named(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The state in which a path was packed.
enum Version {
    /// Its names. Some file systems have no steady time for a directory.
    Directory(BTreeSet<OsString>),
    File {
        bytes: u64,
        modified: SystemTime,
    },
}

fn names_in(dir: &Path) -> io::Result<BTreeSet<OsString>> {
    dir.read_dir()?.map(|entry| Ok(entry?.file_name())).collect()
}

fn changed(path: &Path) -> io::Error {
    io::Error::other(format!("{} has changed while it was read; stop its writer first", path.display()))
}

pub(super) struct Packer<W: Write> {
    archive: Builder<W>,
    /// The packed directory, by a path without links.
    root: PathBuf,
    owner: Option<(u32, u32)>,
    /// The first name of each file that has several, by its device and its inode.
    first_names: HashMap<(u64, u64), PathBuf>,
    versions: Vec<(PathBuf, Version)>,
}

impl<W: Write> Packer<W> {
    pub(super) fn new(output: W, root: PathBuf, owner: Option<(u32, u32)>) -> Self {
        Self { archive: Builder::new(output), root, owner, first_names: HashMap::new(), versions: Vec::new() }
    }

    /// Writes the end of the archive.
    pub(super) fn finish(self) -> io::Result<W> {
        self.archive.into_inner()
    }

    /// The archive lacks data that has moved from a path that was not yet read to one that was.
    pub(super) fn check_is_unchanged(&self, began: SystemTime) -> io::Result<()> {
        for (path, version) in &self.versions {
            let is_unchanged = match version {
                Version::Directory(names) => names_in(path).map_err(named(path))? == *names,
                Version::File { bytes, modified } => {
                    let found = path.metadata().map_err(named(path))?;
                    let is_new = (began..=SystemTime::now()).contains(modified);
                    found.len() == *bytes && found.modified()? == *modified && !is_new
                }
            };
            if !is_unchanged {
                return Err(changed(path));
            }
        }
        Ok(())
    }

    /// Adds a file, a link, or a directory with all that it contains. Follows no link. A directory with an empty name adds only its contents.
    pub(super) fn add(&mut self, path: &Path, name: &Path, found: &Metadata) -> io::Result<()> {
        // No recursion, since a deep tree would overflow the stack.
        let mut unvisited = self.add_entry(path, name, found)?;
        while let Some((path, name)) = unvisited.pop() {
            unvisited.extend(self.add_entry(&path, &name, &path.symlink_metadata().map_err(named(&path))?)?);
        }
        Ok(())
    }

    /// Returns the paths in a directory and their names in the archive, the last one first.
    fn add_entry(&mut self, path: &Path, name: &Path, found: &Metadata) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let mut header = Header::new_gnu();
        header.set_metadata(found);
        // The header has no room for a time before 1970.
        header.set_mtime(found.mtime().try_into().unwrap_or(0));
        if let Some((user, group)) = self.owner {
            header.set_uid(user.into());
            header.set_gid(group.into());
        }
        if found.is_dir() {
            if name != Path::new("") {
                self.archive.append_data(&mut header, name, io::empty())?;
            }
            let names = names_in(path).map_err(named(path))?;
            self.versions.push((path.to_owned(), Version::Directory(names.clone())));
            // Only a long name would keep its `./`, and tar would then set the time of its directory too early.
            let name = name.strip_prefix(".").unwrap_or(name);
            return Ok(names.iter().rev().map(|child| (path.join(child), name.join(child))).collect());
        } else if found.is_symlink() {
            let target = path.read_link().map_err(named(path))?;
            if let Ok(real) = path.canonicalize()
                && (real.is_dir() || target.is_relative())
                && !real.starts_with(&self.root)
            {
                print_stderr(&format!(
                    "warning: {} is sent as a link, without the files of {}",
                    path.display(),
                    real.display()
                ));
            }
            append_symlink(&mut self.archive, &mut header, name, target.as_os_str().as_encoded_bytes())?;
        } else if !found.is_file() {
            print_stderr(&format!("warning: {} is a socket, a pipe or a device, and is left out", path.display()));
        } else if let Some(first) = self.first_names.get(&(found.dev(), found.ino())) {
            header.set_entry_type(EntryType::Link);
            header.set_size(0);
            self.archive.append_link(&mut header, name, first)?;
        } else {
            let mut content = File::open(path).map_err(named(path))?.take(found.len());
            self.archive.append_data(&mut header, name, &mut content).map_err(named(path))?;
            if content.limit() > 0 || content.get_ref().metadata()?.modified()? != found.modified()? {
                return Err(changed(path));
            }
            self.versions.push((path.to_owned(), Version::File { bytes: found.len(), modified: found.modified()? }));
            if found.nlink() > 1 {
                self.first_names.insert((found.dev(), found.ino()), name.to_owned());
            }
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deep_tree_is_packed_whole() {
        let dir = tempfile::tempdir().expect("created");
        std::fs::create_dir_all(dir.path().join("d/".repeat(900))).expect("created");
        let mut packer = Packer::new(Vec::new(), dir.path().into(), None);
        packer.add(dir.path(), Path::new("."), &dir.path().metadata().expect("found")).expect("packed");
        let archive = packer.finish().expect("finished");
        assert_eq!(tar::Archive::new(&archive[..]).entries().expect("readable").count(), 901);
    }

    #[test]
    fn a_change_of_what_was_already_read_fails_the_import() {
        for name in ["old", "new"] {
            let dir = tempfile::tempdir().expect("created");
            std::fs::write(dir.path().join("old"), "").expect("written");
            let mut packer = Packer::new(io::sink(), dir.path().into(), None);
            packer.add(dir.path(), Path::new("."), &dir.path().metadata().expect("found")).expect("packed");
            assert!(packer.check_is_unchanged(SystemTime::UNIX_EPOCH).is_err(), "a file is newer than the import");
            packer.check_is_unchanged(SystemTime::now()).expect("nothing has changed");
            std::fs::write(dir.path().join(name), "mail").expect("written");
            assert!(
                packer
                    .check_is_unchanged(SystemTime::now())
                    .is_err_and(|error| error.to_string().contains("has changed"))
            );
        }
    }
}
