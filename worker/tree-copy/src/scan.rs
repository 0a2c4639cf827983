//! Lists the entries of a tree.
//!
//! A file's stamp comes from its inode and its time of change, which no program can set. That time misses two kinds of writes: those
//! within one tick of the file system's clock, and those to a mapped page that is dirty already. So a scan next to writers first
//! syncs the file system, which protects all mapped pages again, and gives no stamp to files that have changed since shortly before.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use goat_proto::v1::{ExtendedAttribute, TreeEntry};
use rustix::fs::{self, AtFlags, Dir, FileType, OFlags, Stat};
use rustix::io::Errno;

use crate::tree::{Tree, at, is_gone, path_below};

/// Maximum number of entries. The receiver keeps them in memory, with about 1 KiB each.
pub const MAX_ENTRIES: usize = 2_000_000;
/// Longer than a tick of any supported file system's clock.
const CLOCK_TICK: Duration = Duration::from_secs(2);
/// The kernel's limit of an attribute's value, and of the list of names.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;
/// Attributes that belong to a machine: each labels files by its own policy, and XFS lists each ACL under a second name.
pub const LOCAL_ATTRIBUTES: [&str; 3] = ["security.selinux", "trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT"];

/// Whether programs may write a tree while it is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    Running,
    Stopped,
}

struct Scanner {
    /// Files that have changed at this time or later get no stamp (Unix s).
    stable_before_s: i64,
    /// The first path of each file with several.
    linked: HashMap<(u64, u64), Vec<u8>>,
    buffer: Vec<u8>,
}

/// Passes each entry to `visit`, a directory before its contents, in an order that depends only on the names.
pub fn scan(tree: &Tree, writers: Writers, mut visit: impl FnMut(TreeEntry) -> io::Result<()>) -> io::Result<()> {
    let stable_before_s = match writers {
        Writers::Stopped => i64::MAX,
        Writers::Running if tree.is_in_memory()? => 0,
        Writers::Running => {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            tree.sync()?;
            now.saturating_sub(CLOCK_TICK).as_secs().try_into().unwrap_or(0)
        }
    };
    let mut scanner = Scanner { stable_before_s, linked: HashMap::new(), buffer: vec![0; MAX_ATTRIBUTE_BYTES] };
    let root = tree.locate(b"")?;
    visit(at(b"", scanner.entry(&root.dir, root.name, b""))?)?;
    let is_skipped = |error: &io::Error| writers == Writers::Running && is_gone(error);
    let mut dirs = vec![Vec::new()];
    while let Some(dir_path) = dirs.pop() {
        let (dir, names) = match read_dir(tree, &dir_path) {
            Err(error) if is_skipped(&error) => continue,
            listed => at(&dir_path, listed)?,
        };
        for name in names {
            let path = if dir_path.is_empty() { name.clone() } else { [&dir_path, &b"/"[..], &name].concat() };
            let entry = match scanner.entry(&dir, OsStr::from_bytes(&name), &path) {
                Err(error) if is_skipped(&error) => continue,
                entry => at(&path, entry)?,
            };
            if kind(&entry) == FileType::Directory {
                dirs.push(path);
            }
            visit(entry)?;
        }
    }
    Ok(())
}

pub(crate) fn kind(entry: &TreeEntry) -> FileType {
    FileType::from_raw_mode(entry.mode)
}

fn read_dir(tree: &Tree, path: &[u8]) -> io::Result<(OwnedFd, Vec<Vec<u8>>)> {
    let dir = tree.open_entry(path, OFlags::DIRECTORY)?;
    let mut names = Dir::read_from(&dir)?
        .map(|entry| Ok(entry?.file_name().to_bytes().to_vec()))
        .collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !matches!(&name[..], b"." | b".."));
    names.sort();
    Ok((dir, names))
}

impl Scanner {
    #[allow(clippy::unnecessary_cast, reason = "the types of `Stat` depend on the architecture")]
    fn entry(&mut self, dir: &OwnedFd, name: &OsStr, path: &[u8]) -> io::Result<TreeEntry> {
        let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let mut entry = TreeEntry { path: path.to_vec().into(), mode: stat.st_mode, ..TreeEntry::default() };
        let inode = (stat.st_dev as u64, stat.st_ino as u64);
        if let Some(first) =
            self.linked.get(&inode).filter(|_| stat.st_nlink > 1 && kind(&entry) != FileType::Directory)
        {
            return Ok(TreeEntry { same_as: first.clone().into(), ..entry });
        }
        match kind(&entry) {
            FileType::RegularFile => {
                entry.size_bytes = stat.st_size as u64;
                entry.allocated_bytes = (stat.st_blocks as u64).saturating_mul(512);
                entry.stamp = if (stat.st_ctime as i64) < self.stable_before_s { stamp(&stat) } else { 0 };
            }
            FileType::Symlink => entry.link_target = fs::readlinkat(dir, name, Vec::new())?.into_bytes().into(),
            FileType::BlockDevice | FileType::CharacterDevice => entry.device = stat.st_rdev as u64,
            _ => {}
        }
        entry.attributes = attributes(&path_below(dir, name), &mut self.buffer)?;
        if stat.st_nlink > 1 && kind(&entry) != FileType::Directory {
            self.linked.insert(inode, path.to_vec());
        }
        Ok(TreeEntry {
            user_id: stat.st_uid,
            group_id: stat.st_gid,
            modified_s: stat.st_mtime as i64,
            modified_ns: stat.st_mtime_nsec as u32,
            ..entry
        })
    }
}

/// Never 0.
pub(crate) fn stamp(stat: &Stat) -> u64 {
    let mut hasher = DefaultHasher::new();
    (stat.st_ino, stat.st_size, stat.st_ctime, stat.st_ctime_nsec).hash(&mut hasher);
    hasher.finish() | 1
}

pub(crate) fn is_local(attribute: &[u8]) -> bool {
    LOCAL_ATTRIBUTES.iter().any(|name| name.as_bytes() == attribute)
}

/// Returns the names of an entry's extended attributes, sorted.
pub(crate) fn attribute_names(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let bytes = match fs::llistxattr_query(path) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
        bytes => bytes?,
    };
    let mut list = vec![0_u8; bytes.max(MAX_ATTRIBUTE_BYTES)];
    let bytes = fs::llistxattr(path, &mut list[..])?;
    let names = list[..bytes].split(|byte| *byte == 0).filter(|name| !name.is_empty() && !is_local(name));
    let mut names: Vec<Vec<u8>> = names.map(<[u8]>::to_vec).collect();
    names.sort();
    Ok(names)
}

fn attributes(path: &Path, buffer: &mut [u8]) -> io::Result<Vec<ExtendedAttribute>> {
    let mut found = Vec::new();
    for name in attribute_names(path)? {
        match fs::lgetxattr(path, &name[..], &mut *buffer) {
            Err(Errno::NODATA) => {}
            bytes => found.push(ExtendedAttribute { value: buffer[..bytes?].to_vec().into(), name: name.into() }),
        }
    }
    Ok(found)
}
