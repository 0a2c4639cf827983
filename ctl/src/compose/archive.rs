//! Packs a directory of a project. The same files give the same bytes, so that only a change makes a new revision.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use goat_core::model::MAX_FILE_BYTES;
use goat_core::model::file::MAX_UNPACKED_BYTES;
use tar::{EntryType, Header};

/// Names that belong to the repository, and that make no directory a used one.
const IGNORED: [&str; 5] = [".git", ".gitkeep", ".gitignore", ".keep", ".DS_Store"];
const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

/// Paths below a directory at which something else is mounted, each with whether that is a directory.
pub type Covered = BTreeMap<PathBuf, bool>;

/// The user, the group and the mode of a file in the container.
#[derive(Debug, Clone, Copy)]
pub struct Access(pub u32, pub u32, pub u32);

impl Access {
    /// The owner of a file that everybody can read and nobody can write does not matter, and differs between machines.
    pub fn of(metadata: &Metadata, is_writable: bool) -> Self {
        let mode = metadata.mode() & 0o1777;
        let is_public = mode & 0o004 != 0 && (mode & 0o100 == 0 || mode & 0o001 != 0);
        if is_public && !is_writable { Self(0, 0, mode & 0o1755) } else { Self(metadata.uid(), metadata.gid(), mode) }
    }
}

fn too_large() -> io::Error {
    let (packed, plain) = (MAX_FILE_BYTES >> 10, MAX_UNPACKED_BYTES >> 20);
    io::Error::other(format!("it is over the limit of {plain} MiB, and of {packed} KiB when compressed"))
}

/// Whether a directory has nothing to send.
pub fn is_empty(dir: &Path) -> bool {
    dir.read_dir().is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(|entry| is_ignored(&entry.path()))))
}

fn is_ignored(path: &Path) -> bool {
    path.file_name().is_some_and(|name| IGNORED.iter().any(|ignored| name == *ignored))
}

/// Returns the content of a file, but no more than an archive can have.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    File::open(path)?.take(MAX_UNPACKED_BYTES as u64).read_to_end(&mut data).map(|_| data)
}

/// Returns a tar archive with gzip. A read-only one gets the mount points of what covers parts of it.
pub fn pack(dir: &Path, covered: &Covered, is_writable: bool) -> io::Result<Vec<u8>> {
    let mut packer = Packer { archive: tar::Builder::new(Vec::new()), dir, covered, is_writable };
    packer.add_children(Path::new(""))?;
    let mut points = Covered::new();
    for (path, is_dir) in covered.iter().filter(|_| !is_writable) {
        let parents = path.ancestors().skip(1).filter(|parent| !dir.join(parent).exists());
        points.extend(parents.map(|parent| (parent.to_owned(), true)).chain([(path.clone(), *is_dir)]));
    }
    for (path, is_dir) in points {
        packer.add(&path, if is_dir { EntryType::Directory } else { EntryType::Regular }, Access(0, 0, 0o755), &[])?;
    }
    compress(&packer.archive.into_inner()?)
}

/// Returns an archive whose root is a file.
pub fn pack_file(content: &[u8]) -> io::Result<Vec<u8>> {
    let mut packer = Packer {
        archive: tar::Builder::new(Vec::new()),
        dir: Path::new(""),
        covered: &Covered::new(),
        is_writable: false,
    };
    packer.add(Path::new("."), EntryType::Regular, Access(0, 0, 0o444), content)?;
    compress(&packer.archive.into_inner()?)
}

fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(plain)?;
    Some(encoder.finish()?)
        .filter(|packed| packed.len() <= MAX_FILE_BYTES && plain.len() <= MAX_UNPACKED_BYTES)
        .ok_or_else(too_large)
}

struct Packer<'a> {
    archive: tar::Builder<Vec<u8>>,
    dir: &'a Path,
    covered: &'a Covered,
    is_writable: bool,
}

impl Packer<'_> {
    /// `data` is the content of a file, or the target of a link.
    fn add(&mut self, path: &Path, kind: EntryType, Access(user, group, mode): Access, data: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_uid(user.into());
        header.set_gid(group.into());
        header.set_mode(mode);
        header.set_size(if kind.is_file() { data.len() as u64 } else { 0 });
        match kind {
            EntryType::Symlink => self.archive.append_link(&mut header, path, &*String::from_utf8_lossy(data))?,
            _ => self.archive.append_data(&mut header, path, data)?,
        }
        if self.archive.get_ref().len() > MAX_UNPACKED_BYTES { Err(too_large()) } else { Ok(()) }
    }

    fn add_children(&mut self, parent: &Path) -> io::Result<()> {
        let named = |path: &Path, error: io::Error| io::Error::other(format!("./{}: {error}", path.display()));
        let listed =
            self.dir.join(parent).read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let mut names: Vec<_> = listed.map_err(|error| named(parent, error))?;
        names.sort();
        let covered = self.covered;
        for path in
            names.iter().map(|name| parent.join(name)).filter(|path| !is_ignored(path) && !covered.contains_key(path))
        {
            let Some((kind, access, data)) = self.read(&path).map_err(|error| named(&path, error))? else { continue };
            self.add(&path, kind, access, &data)?;
            if kind.is_dir() {
                self.add_children(&path)?;
            }
        }
        Ok(())
    }

    /// Returns `None` for a socket, a pipe or a device.
    fn read(&self, path: &Path) -> io::Result<Option<(EntryType, Access, Vec<u8>)>> {
        let (path, mut data) = (self.dir.join(path), Vec::new());
        let metadata = path.symlink_metadata()?;
        let kind = if metadata.is_dir() {
            EntryType::Directory
        } else if metadata.is_symlink() {
            data = path.read_link()?.into_os_string().into_encoded_bytes();
            EntryType::Symlink
        } else if metadata.is_file() {
            data = read_file(&path)?;
            EntryType::Regular
        } else {
            return Ok(None);
        };
        // A later version would replace the file below the journal that the task has written.
        if self.is_writable && data.starts_with(SQLITE_HEADER) {
            return Err(io::Error::other("a database cannot be sent with each revision"));
        }
        Ok(Some((kind, Access::of(&metadata, self.is_writable), data)))
    }
}
