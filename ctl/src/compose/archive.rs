//! Packs a directory of a project. The same files give the same bytes, so that only a change makes a new revision.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flate2::{Compression, GzBuilder};
use goat_core::model::MAX_FILE_BYTES;
use goat_core::model::file::{KEPT_FILES_DIR, MAX_UNPACKED_BYTES, SENT_FILES_LIST};
use goat_proto::images::Hash;
use tar::{EntryType, Header};

use super::ignored::Ignored;

/// Names that belong to the repository, and that make no directory a used one.
const IGNORED: [&str; 5] = [".git", ".gitkeep", ".gitignore", ".keep", ".DS_Store"];
/// The beginnings of a database of SQLite, of its write-ahead log in both byte orders, and of its rollback journal.
const SQLITE_HEADERS: [&[u8]; 4] =
    [b"SQLite format 3\0", b"\x37\x7f\x06\x82", b"\x37\x7f\x06\x83", b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7"];
/// The endings that SQLite and DuckDB add to the name of a database for its journals.
const JOURNAL_ENDINGS: [&str; 4] = ["-wal", "-shm", "-journal", ".wal"];

/// Paths below a directory at which something else is mounted, each with whether that is a directory.
pub type Covered = BTreeMap<PathBuf, bool>;

/// The user, the group and the mode of a file in the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

/// Whether a file belongs to one of these databases. Next to the database of a task, it would be taken for that one's journal.
fn is_journal_of(databases: &BTreeSet<OsString>, name: &OsStr) -> bool {
    let database = |ending| Some(OsStr::new(name.to_str()?.strip_suffix(ending)?));
    JOURNAL_ENDINGS.into_iter().filter_map(database).any(|database| databases.contains(database))
}

/// Whether a directory has nothing to send.
pub fn is_empty(dir: &Path) -> bool {
    dir.read_dir().is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(|entry| is_ignored(&entry.path()))))
}

fn is_ignored(path: &Path) -> bool {
    path.file_name().is_some_and(|name| IGNORED.iter().any(|ignored| name == *ignored))
}

pub fn is_sqlite(data: &[u8]) -> bool {
    SQLITE_HEADERS.iter().any(|header| data.starts_with(header))
}

/// Returns the content of a file, but no more than an archive can have.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    File::open(path)?.take(MAX_UNPACKED_BYTES as u64).read_to_end(&mut data).map(|_| data)
}

/// The parts of a directory that are packed, and how.
#[derive(Debug, Clone, Copy)]
pub struct Selection<'a> {
    pub covered: &'a Covered,
    /// The directories whose files are not packed. Their subdirectories are, if they have no files.
    pub hollow: &'a BTreeSet<PathBuf>,
    pub is_writable: bool,
    /// `None` also packs what git ignores.
    pub ignored: Option<&'a Ignored<'a>>,
    /// A user and a group, and those that replace them.
    pub owners: Option<((u32, u32), (u32, u32))>,
}

impl<'a> Selection<'a> {
    pub fn read_only(covered: &'a Covered) -> Self {
        static NONE: BTreeSet<PathBuf> = BTreeSet::new();
        Self { covered, hollow: &NONE, is_writable: false, ignored: None, owners: None }
    }
}

/// A file, a link or a directory in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackedFile {
    /// Of a file's content or a link's target; `None` for a directory.
    pub hash: Option<String>,
    pub is_link: bool,
    pub access: Access,
}

/// A tar archive without compression.
#[derive(Debug, Default)]
pub struct Packed {
    plain: Vec<u8>,
    pub files: BTreeMap<PathBuf, PackedFile>,
    /// The paths that were left out since git ignores them.
    pub ignored: Vec<PathBuf>,
    /// The directories named `.git`, which are always left out.
    pub repositories: Vec<PathBuf>,
    /// The relative links whose targets exist outside of the directory. An absolute one mostly means a path of the image.
    outer_links: Vec<PathBuf>,
}

impl Packed {
    /// Returns the warning about links that arrive without their targets. `relative` is the name of the directory.
    pub fn link_warning(&self, relative: &str) -> Option<String> {
        let first = self.outer_links.first()?.display();
        Some(format!(
            "the link {relative}/{first} leads out of {relative}, and is sent without its target; unless the task has that path, \
             mount a directory that has both"
        ))
    }

    /// Returns the archive with gzip. Nodes read the comment, unless it is empty.
    pub fn compress(&self, comment: &str) -> io::Result<Vec<u8>> {
        let builder = if comment.is_empty() { GzBuilder::new() } else { GzBuilder::new().comment(comment) };
        let mut encoder = builder.write(Vec::new(), Compression::default());
        encoder.write_all(&self.plain)?;
        Some(encoder.finish()?)
            .filter(|packed| packed.len() <= MAX_FILE_BYTES && self.plain.len() <= MAX_UNPACKED_BYTES)
            .ok_or_else(too_large)
    }
}

/// Whether a directory has a file or a link that git does not ignore, at any depth. One that cannot be read may have.
/// Without `ignored`, all files count.
pub fn has_files(dir: &Path, ignored: Option<&Ignored<'_>>) -> bool {
    let Ok(names) = names_in(dir) else { return dir.exists() };
    let skipped = ignored.map(|ignored| ignored.among(dir, &names)).unwrap_or_default();
    let mut paths = names.iter().filter(|name| !skipped.contains(*name)).map(|name| dir.join(name));
    paths.any(|path| !path.symlink_metadata().is_ok_and(|found| found.is_dir()) || has_files(&path, ignored))
}

/// Returns the sorted names in a directory, except those of the repository.
fn names_in(dir: &Path) -> io::Result<Vec<OsString>> {
    let mut names = dir.read_dir()?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !is_ignored(Path::new(name)));
    names.sort();
    Ok(names)
}

/// Packs a directory. A read-only one gets the mount points of what covers parts of it, and may be missing.
pub fn pack(dir: &Path, selection: &Selection<'_>) -> io::Result<Packed> {
    let mut packer = Packer::new(dir, *selection);
    if dir.exists() || selection.is_writable {
        packer.add_children(Path::new(""))?;
    }
    let mut points = Covered::new();
    for (path, is_dir) in selection.covered.iter().filter(|_| !selection.is_writable) {
        let parents =
            path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty() && !dir.join(parent).exists());
        points.extend(parents.map(|parent| (parent.to_owned(), true)).chain([(path.clone(), *is_dir)]));
    }
    for (path, is_dir) in points {
        packer.add(&path, if is_dir { EntryType::Directory } else { EntryType::Regular }, Access(0, 0, 0o755), &[])?;
    }
    packer.finish()
}

/// Returns an archive with gzip whose root is a file.
pub fn pack_file(content: &[u8]) -> io::Result<Vec<u8>> {
    let covered = Covered::new();
    let mut packer = Packer::new(Path::new(""), Selection::read_only(&covered));
    packer.add(Path::new("."), EntryType::Regular, Access(0, 0, 0o444), content)?;
    packer.finish()?.compress("")
}

/// Keeps each byte of the target. `Builder::append_link` drops repeated slashes and `/.`.
pub fn append_symlink(
    archive: &mut tar::Builder<impl Write>,
    header: &mut Header,
    name: &Path,
    target: &[u8],
) -> io::Result<()> {
    let room = header.as_old().linkname.len();
    if target.len() > room {
        let mut long = Header::new_gnu();
        long.set_entry_type(EntryType::GNULongLink);
        long.set_size(target.len() as u64 + 1);
        archive.append_data(&mut long, "@LongLink", target.chain(io::repeat(0).take(1)))?;
    }
    header.set_link_name_literal(&target[..target.len().min(room)])?;
    archive.append_data(header, name, io::empty())
}

struct Packer<'a> {
    archive: tar::Builder<Vec<u8>>,
    dir: &'a Path,
    selection: Selection<'a>,
    packed: Packed,
}

impl<'a> Packer<'a> {
    fn new(dir: &'a Path, selection: Selection<'a>) -> Self {
        Self { archive: tar::Builder::new(Vec::new()), dir, selection, packed: Packed::default() }
    }

    fn finish(self) -> io::Result<Packed> {
        Ok(Packed { plain: self.archive.into_inner()?, ..self.packed })
    }

    /// `data` is the content of a file, or the target of a link.
    fn add(&mut self, path: &Path, kind: EntryType, Access(user, group, mode): Access, data: &[u8]) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_uid(user.into());
        header.set_gid(group.into());
        header.set_mode(mode);
        header.set_size(if kind.is_file() { data.len() as u64 } else { 0 });
        match kind {
            EntryType::Symlink => append_symlink(&mut self.archive, &mut header, path, data)?,
            _ => self.archive.append_data(&mut header, path, data)?,
        }
        let hash = (!kind.is_dir()).then(|| Hash::of(data).to_string());
        let file = PackedFile { hash, is_link: kind.is_symlink(), access: Access(user, group, mode) };
        self.packed.files.insert(path.to_owned(), file);
        if self.archive.get_ref().len() > MAX_UNPACKED_BYTES { Err(too_large()) } else { Ok(()) }
    }

    fn add_children(&mut self, parent: &Path) -> io::Result<()> {
        let named = |path: &Path, error: io::Error| io::Error::other(format!("./{}: {error}", path.display()));
        let Selection { covered, hollow, ignored, .. } = self.selection;
        let dir = self.dir.join(parent);
        let mut names = names_in(&dir).map_err(|error| named(parent, error))?;
        names.retain(|name| !covered.contains_key(&parent.join(name)));
        // An export brings these into the project, and no worker merges them.
        if self.selection.is_writable && parent.as_os_str().is_empty() {
            names.retain(|name| name != SENT_FILES_LIST && name != KEPT_FILES_DIR);
        }
        if dir.join(".git").is_dir() {
            self.packed.repositories.push(parent.join(".git"));
        }
        let skipped = ignored.map(|ignored| ignored.among(&dir, &names)).unwrap_or_default();
        for name in names {
            let path = parent.join(&name);
            if (skipped.contains(&name) || is_journal_of(&skipped, &name)) && !hollow.contains(&path) {
                self.packed.ignored.push(path);
                continue;
            }
            // The list of a volume's files is JSON.
            if self.selection.is_writable && name.to_str().is_none() {
                return Err(named(&path, io::Error::other("its name is not UTF-8; rename it")));
            }
            let Some((kind, access, data)) = self.read(&path).map_err(|error| named(&path, error))? else { continue };
            self.add(&path, kind, access, &data)?;
            if kind.is_symlink() && !data.starts_with(b"/") && self.leads_outside(&path) {
                self.packed.outer_links.push(path.clone());
            }
            if kind.is_dir() && !hollow.contains(&path) {
                self.add_children(&path)?;
            } else if kind.is_dir() && !has_files(&self.dir.join(&path), ignored) {
                // Programs expect the empty directories of their project. What git ignores there is data, and needs no warning.
                let named = self.packed.ignored.len();
                self.add_children(&path)?;
                self.packed.ignored.truncate(named);
            }
        }
        Ok(())
    }

    /// Whether the next step of a link exists, and is outside of the directory. That step may be a link, too.
    fn leads_outside(&self, link: &Path) -> bool {
        let link = self.dir.join(link);
        let is_outside = || {
            let target = link.parent()?.join(link.read_link().ok()?);
            let parent = if target.is_dir() { &target } else { target.parent()? };
            Some(target.exists() && !parent.canonicalize().ok()?.starts_with(self.dir.canonicalize().ok()?))
        };
        is_outside().unwrap_or(false)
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
        if self.selection.is_writable && is_sqlite(&data) {
            return Err(io::Error::other(
                "a database cannot be sent with each revision, but `goatctl volume import` carries it into a volume once",
            ));
        }
        let Access(user, group, mode) = Access::of(&metadata, self.selection.is_writable);
        let (user, group) = match self.selection.owners {
            Some((from, to)) if from == (user, group) => to,
            _ => (user, group),
        };
        Ok(Some((kind, Access(user, group, mode), data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_relative_link_to_a_path_outside_gets_a_warning() {
        let cases = [
            ("../archive/cert", true),
            ("../archive", true),
            ("../missing", false),
            ("/bin/sh", false),
            ("python", false),
        ];
        for (target, is_named) in cases {
            let project = tempfile::tempdir().expect("created");
            let [live, archive] = ["live", "archive"].map(|name| project.path().join(name));
            std::fs::create_dir(&live).and(std::fs::create_dir(&archive)).expect("created");
            std::fs::write(archive.join("cert"), "").expect("written");
            std::os::unix::fs::symlink("/bin/sh", live.join("python")).expect("linked");
            std::os::unix::fs::symlink(target, live.join("cert")).expect("linked");
            let packed = pack(&live, &Selection::read_only(&Covered::new())).expect("packed");
            assert_eq!(
                packed.link_warning("live").is_some_and(|text| text.contains("live/cert")),
                is_named,
                "{target}"
            );
            assert_eq!(packed.outer_links.len(), usize::from(is_named), "{target}");
        }
    }

    #[test]
    fn the_records_of_an_exported_volume_are_not_sent_back() {
        let dir = tempfile::tempdir().expect("created");
        std::fs::create_dir(dir.path().join(KEPT_FILES_DIR)).expect("created");
        for name in [SENT_FILES_LIST, ".goat-kept/page", "page"] {
            std::fs::write(dir.path().join(name), "text").expect("written");
        }
        let covered = Covered::new();
        let packed =
            pack(dir.path(), &Selection { is_writable: true, ..Selection::read_only(&covered) }).expect("packed");
        assert!(packed.files.contains_key(Path::new("page")));
        assert!(packed.files.keys().all(|path| !path.to_string_lossy().contains(".goat-")));
    }

    #[test]
    fn the_target_of_a_link_is_sent_byte_for_byte() {
        let dir = tempfile::tempdir().expect("created");
        std::os::unix::fs::symlink("a//b/.", dir.path().join("link")).expect("linked");
        let packed = pack(dir.path(), &Selection::read_only(&Covered::new())).expect("packed");
        let mut archive = tar::Archive::new(&packed.plain[..]);
        let link = archive.entries().expect("opened").next().expect("listed").expect("read");
        assert_eq!(link.link_name_bytes().as_deref(), Some(&b"a//b/."[..]));
    }
}
