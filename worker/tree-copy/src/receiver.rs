//! The receiving side of a copy. Only the receiver writes its tree.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use goat_proto::v1::file_part::Part;
use goat_proto::v1::{FileBlock, FileRange, RangeEnd, TreeEntry};
use rustix::fs::{
    self, Advice, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags,
};

use crate::blocks::{BLOCK_BYTES, BlockReader, Hashes, digest, pack};
use crate::scan::{Writers, attribute_names, kind, scan};
use crate::tree::{Location, Tree, at, path_below};

/// Known blocks in one range. They take 24 KiB of a request.
const BLOCKS_PER_RANGE: usize = 1_024;
/// Written bytes of a file after which their way to the disk begins, so that the sync at the end is short.
const WRITEBACK_BYTES: u64 = 32 << 20;

type Entries = BTreeMap<Vec<u8>, TreeEntry>;

/// The content of a file, as it is on the disk.
#[derive(Debug, Default)]
struct Content {
    /// The sender's stamp with which it was read; 0 if it has to be compared again.
    stamp: u64,
    hashes: Hashes,
}

/// A tree that is being made equal to the sender's. After an error, a new receiver continues with what is on the disk.
#[derive(Debug)]
pub struct Receiver {
    tree: Tree,
    contents: BTreeMap<Vec<u8>, Content>,
    reader: BlockReader,
}

/// One pass of a copy.
#[derive(Debug)]
pub struct Pass<'a> {
    receiver: &'a mut Receiver,
    writers: Writers,
    wanted: Entries,
    /// The entries that were as wanted before the pass, and that it has not touched.
    unchanged: Entries,
    /// The ranges whose ends have not arrived.
    ranges: VecDeque<FileRange>,
    /// The file of the first range, with the bytes that were written since its last writeback.
    file: Option<(File, u64)>,
    /// The size of the files that are compared.
    pub changed_bytes: u64,
    /// The disk space that the pass needs.
    pub growth_bytes: u64,
    pub written_bytes: u64,
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}

/// Returns an entry without the fields that differ between equal copies.
fn comparable(entry: &TreeEntry) -> TreeEntry {
    TreeEntry { allocated_bytes: 0, stamp: 0, ..entry.clone() }
}

fn has_content(entry: &TreeEntry) -> bool {
    kind(entry) == FileType::RegularFile && entry.same_as.is_empty()
}

/// Whether an entry can become the wanted one without being created again.
fn can_stay(own: &TreeEntry, wanted: &TreeEntry) -> bool {
    kind(own) == kind(wanted)
        && (own.same_as.is_empty() && wanted.same_as.is_empty())
        && own.link_target == wanted.link_target
        && own.device == wanted.device
}

impl Receiver {
    pub fn new(tree: Tree) -> Self {
        Self { tree, contents: BTreeMap::new(), reader: BlockReader::new() }
    }

    pub const fn tree(&self) -> &Tree {
        &self.tree
    }

    fn own_entries(&self) -> io::Result<Entries> {
        let mut entries = Entries::new();
        scan(&self.tree, Writers::Stopped, |entry| {
            entries.insert(entry.path.to_vec(), entry);
            Ok(())
        })?;
        Ok(entries)
    }

    /// Begins a pass with the sender's entries: removes those that the sender lacks, and creates the others, files without content.
    pub fn prepare(&mut self, entries: Vec<TreeEntry>, writers: Writers) -> io::Result<Pass<'_>> {
        let wanted: Entries = entries.into_iter().map(|entry| (entry.path.to_vec(), entry)).collect();
        if wanted.get(&b""[..]).is_none_or(|root| kind(root) != FileType::Directory || !root.same_as.is_empty()) {
            return Err(invalid("the sender's tree has no root"));
        }
        let mut own = self.own_entries()?;
        let outdated = own.values().rev().filter(|own| wanted.get(&own.path[..]).is_none_or(|it| !can_stay(own, it)));
        for entry in outdated.cloned().collect::<Vec<_>>() {
            let Location { dir, name } = self.tree.locate(&entry.path)?;
            let flags = if kind(&entry) == FileType::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            at(&entry.path, fs::unlinkat(dir, name, flags).map_err(Into::into))?;
            own.remove(&entry.path[..]);
        }
        self.contents.retain(|path, _| own.contains_key(path));
        let allocated =
            |entries: &Entries| entries.values().fold(0, |sum: u64, entry| sum.saturating_add(entry.allocated_bytes));
        let growth_bytes = allocated(&wanted).saturating_sub(allocated(&own));
        // A hard link may come before its file in the order of paths.
        let (links, others): (Vec<_>, Vec<_>) = wanted.values().partition(|entry| !entry.same_as.is_empty());
        for entry in others.into_iter().chain(links).filter(|entry| !own.contains_key(&entry.path[..])) {
            at(&entry.path, self.create(entry))?;
        }
        own.retain(|path, own| kind(own) != FileType::Directory && comparable(own) == comparable(&wanted[path]));
        let mut pass = Pass {
            receiver: self,
            writers,
            wanted,
            unchanged: own,
            ranges: VecDeque::new(),
            file: None,
            changed_bytes: 0,
            growth_bytes,
            written_bytes: 0,
        };
        pass.find_ranges()?;
        Ok(pass)
    }

    /// Creates an entry that only its owner can use, until it gets its metadata.
    fn create(&mut self, entry: &TreeEntry) -> io::Result<()> {
        let Location { dir, name } = self.tree.locate(&entry.path)?;
        if !entry.same_as.is_empty() {
            let first = self.tree.locate(&entry.same_as)?;
            return Ok(fs::linkat(first.dir, first.name, dir, name, AtFlags::empty())?);
        }
        if has_content(entry) {
            self.contents.insert(entry.path.to_vec(), Content::default());
        }
        Ok(match kind(entry) {
            FileType::Directory => fs::mkdirat(dir, name, Mode::RWXU),
            FileType::Symlink => fs::symlinkat(&entry.link_target[..], dir, name),
            other => fs::mknodat(dir, name, other, Mode::RUSR | Mode::WUSR, entry.device),
        }?)
    }
}

impl Pass<'_> {
    fn find_ranges(&mut self) -> io::Result<()> {
        let Receiver { tree, contents, reader } = &mut *self.receiver;
        for (path, entry) in self.wanted.iter().filter(|(_, entry)| has_content(entry)) {
            if !contents.contains_key(path) {
                let hashes = at(path, tree.open_file(path, OFlags::RDONLY).and_then(|file| reader.hash_all(&file)))?;
                contents.insert(path.clone(), Content { stamp: 0, hashes });
            }
            let content = &contents[path];
            if content.stamp != 0 && content.stamp == entry.stamp {
                continue;
            }
            self.unchanged.remove(path);
            self.changed_bytes = self.changed_bytes.saturating_add(entry.allocated_bytes.min(entry.size_bytes));
            let mut first = 0;
            for end in content.hashes.keys().copied().step_by(BLOCKS_PER_RANGE).skip(1).chain([u64::MAX]) {
                let known = pack(content.hashes.range(first..end)).into();
                self.ranges.push_back(FileRange { path: entry.path.clone(), first, end, known });
                first = end;
            }
        }
        Ok(())
    }

    /// Returns the ranges whose parts are still needed, in the order in which they must arrive.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = &FileRange> {
        self.ranges.iter()
    }

    pub fn write(&mut self, part: Part) -> io::Result<()> {
        let range =
            self.ranges.front().cloned().ok_or_else(|| invalid("the sender has sent more than was requested"))?;
        let written = match part {
            Part::Block(block) => self.write_block(&range, &block),
            Part::End(end) => self.end_range(&range, &end),
        };
        at(&range.path, written)
    }

    fn open(&mut self, range: &FileRange) -> io::Result<(File, u64)> {
        self.file.take().map_or_else(|| Ok((self.receiver.tree.open_file(&range.path, OFlags::RDWR)?, 0)), Ok)
    }

    fn write_block(&mut self, range: &FileRange, FileBlock { number, extents }: &FileBlock) -> io::Result<()> {
        let is_inside = extents.iter().all(|extent| u64::from(extent.offset) + extent.data.len() as u64 <= BLOCK_BYTES);
        let start = number.checked_mul(BLOCK_BYTES).filter(|start| *start < i64::MAX as u64 - BLOCK_BYTES);
        let start = start.filter(|_| is_inside && (range.first..range.end).contains(number));
        let start = start.ok_or_else(|| invalid("the sender has sent a block that was not requested"))?;
        let (file, mut unflushed) = self.open(range)?;
        let Receiver { contents, reader, .. } = &mut *self.receiver;
        let content = contents.entry(range.path.to_vec()).or_default();
        let bytes: u64 = extents.iter().map(|extent| extent.data.len() as u64).sum();
        content.stamp = 0;
        if content.hashes.remove(number).is_some() && bytes < BLOCK_BYTES {
            fs::fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, BLOCK_BYTES)?;
        }
        for extent in extents {
            file.write_all_at(&extent.data, start + u64::from(extent.offset))?;
        }
        if bytes > 0 {
            content.hashes.insert(*number, reader.hash(&file, *number)?);
        }
        self.written_bytes += bytes;
        unflushed += bytes;
        if unflushed >= WRITEBACK_BYTES {
            fs::fadvise(&file, 0, None, Advice::DontNeed)?;
            unflushed = 0;
        }
        self.file = Some((file, unflushed));
        Ok(())
    }

    fn end_range(&mut self, range: &FileRange, end: &RangeEnd) -> io::Result<()> {
        self.ranges.pop_front();
        let (file, unflushed) = self.open(range)?;
        let content = self.receiver.contents.entry(range.path.to_vec()).or_default();
        let is_gone = end.digest.is_empty();
        if !is_gone && digest(content.hashes.range(range.first..range.end)) != end.digest {
            return Err(invalid("the copy differs from what the sender has read"));
        }
        let Some(entry) = self.wanted.get_mut(&range.path[..]) else { return Ok(()) };
        let has_changed = is_gone || end.size_bytes != entry.size_bytes;
        if has_changed && self.writers == Writers::Stopped {
            return Err(io::Error::other("it has changed, although no task should write it"));
        }
        if has_changed {
            entry.stamp = 0;
        }
        if range.end < u64::MAX {
            self.file = Some((file, unflushed));
        } else if !has_changed {
            // A file that shrank while it was read may have had blocks beyond its end.
            let is_cut = file.metadata()?.len() > end.size_bytes;
            file.set_len(end.size_bytes)?;
            content.stamp = entry.stamp;
            if is_cut {
                let last = end.size_bytes / BLOCK_BYTES;
                let had_last =
                    content.hashes.split_off(&last).contains_key(&last) && !end.size_bytes.is_multiple_of(BLOCK_BYTES);
                content.hashes.extend(
                    had_last.then(|| self.receiver.reader.hash(&file, last)).transpose()?.map(|hash| (last, hash)),
                );
            }
        }
        Ok(())
    }

    /// Sets the metadata, and writes everything to the disk. Without writers, also compares the tree with the sender's entries.
    pub fn finish(self) -> io::Result<()> {
        if !self.ranges.is_empty() {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the sender has not sent all files"));
        }
        let tree = &self.receiver.tree;
        let changed = self
            .wanted
            .iter()
            .rev()
            .filter(|(path, entry)| entry.same_as.is_empty() && !self.unchanged.contains_key(*path));
        for (path, entry) in changed {
            at(path, set_metadata(tree, entry))?;
        }
        tree.sync()?;
        if self.writers == Writers::Running {
            return Ok(());
        }
        let own = self.receiver.own_entries()?;
        let differs = |path: &&Vec<u8>| own.get(*path).map(comparable) != self.wanted.get(*path).map(comparable);
        let different = self.wanted.keys().chain(own.keys()).find(differs);
        different.map_or(Ok(()), |path| {
            at(path, Err(invalid("the file system has not kept its owner, mode, time or attributes")))
        })
    }
}

/// A new owner clears capabilities and set-id bits, and an access list changes the mode, so the order matters.
fn set_metadata(tree: &Tree, entry: &TreeEntry) -> io::Result<()> {
    let Location { dir, name } = tree.locate(&entry.path)?;
    if [entry.user_id, entry.group_id].contains(&u32::MAX) {
        return Err(invalid("its owner is not valid"));
    }
    let owner = Some(Uid::from_raw(entry.user_id));
    fs::chownat(&dir, name, owner, Some(Gid::from_raw(entry.group_id)), AtFlags::SYMLINK_NOFOLLOW)?;
    let path = path_below(&dir, name);
    for own in attribute_names(&path)?.iter().filter(|own| entry.attributes.iter().all(|wanted| wanted.name != **own)) {
        fs::lremovexattr(&path, &own[..])?;
    }
    for attribute in &entry.attributes {
        fs::lsetxattr(&path, &attribute.name[..], &attribute.value, XattrFlags::empty())?;
    }
    if kind(entry) != FileType::Symlink {
        fs::chmodat(&dir, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?;
    }
    let modified = Timespec { tv_sec: entry.modified_s, tv_nsec: entry.modified_ns.into() };
    let times = Timestamps { last_access: modified, last_modification: modified };
    Ok(fs::utimensat(&dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
