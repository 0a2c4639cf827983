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
use crate::scan::{Writers, attribute_names, is_local, kind, scan};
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

impl Content {
    /// Gives the file its size, and keeps the hashes true. A file that has shrunk has had data beyond its new end.
    fn set_size(&mut self, file: &File, size_bytes: u64, reader: &mut BlockReader) -> io::Result<()> {
        let is_cut = file.metadata()?.len() > size_bytes;
        file.set_len(size_bytes)?;
        if !is_cut {
            return Ok(());
        }
        // Forget the block with the new end, and all after it.
        let last = size_bytes / BLOCK_BYTES;
        let forgotten = self.hashes.split_off(&last);
        // The beginning of that block is left, unless the file ends right before it, or it is a hole.
        let has_partial_block = !size_bytes.is_multiple_of(BLOCK_BYTES) && forgotten.contains_key(&last);
        if has_partial_block {
            self.hashes.insert(last, reader.hash(file, last)?);
        }
        Ok(())
    }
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

fn allocated_bytes(entries: &Entries) -> u64 {
    entries.values().fold(0, |sum, entry| sum.saturating_add(entry.allocated_bytes))
}

/// Returns the offset of a block in its file; `None` unless the block is in the range, and its data is in the block.
fn checked_offset(range: &FileRange, FileBlock { number, extents }: &FileBlock) -> Option<u64> {
    let offset = number.checked_mul(BLOCK_BYTES)?;
    let is_requested = (range.first..range.end).contains(number);
    let fits_into_file = offset < i64::MAX as u64 - BLOCK_BYTES;
    let is_inside = extents.iter().all(|extent| u64::from(extent.offset) + extent.data.len() as u64 <= BLOCK_BYTES);
    (is_requested && fits_into_file && is_inside).then_some(offset)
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
    pub fn prepare(&mut self, mut entries: Vec<TreeEntry>, writers: Writers) -> io::Result<Pass<'_>> {
        // A sender of an earlier release lists some of them.
        for entry in &mut entries {
            entry.attributes.retain(|attribute| !is_local(&attribute.name));
        }
        let wanted: Entries = entries.into_iter().map(|entry| (entry.path.to_vec(), entry)).collect();
        let has_root =
            wanted.get(&b""[..]).is_some_and(|root| kind(root) == FileType::Directory && root.same_as.is_empty());
        if !has_root {
            return Err(invalid("the sender's tree has no root"));
        }
        let mut own = self.own_entries()?;
        self.remove_outdated(&mut own, &wanted)?;
        let growth_bytes = allocated_bytes(&wanted).saturating_sub(allocated_bytes(&own));
        // Hard links are created last, since one may come before its file in the order of paths.
        let missing = wanted.values().filter(|entry| !own.contains_key(&entry.path[..]));
        let (links, others): (Vec<_>, Vec<_>) = missing.partition(|entry| !entry.same_as.is_empty());
        for entry in others.into_iter().chain(links) {
            at(&entry.path, self.create(entry))?;
        }
        // A directory never counts as unchanged: each new or removed entry changes its time.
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

    /// Removes the entries that cannot become wanted ones, from the disk and from `own`.
    fn remove_outdated(&mut self, own: &mut Entries, wanted: &Entries) -> io::Result<()> {
        let is_outdated = |entry: &&TreeEntry| match wanted.get(&entry.path[..]) {
            Some(wanted) => !can_stay(entry, wanted),
            None => true,
        };
        // In reverse order, the contents of a directory come before it.
        let outdated: Vec<TreeEntry> = own.values().rev().filter(is_outdated).cloned().collect();
        for entry in outdated {
            let Location { dir, name } = self.tree.locate(&entry.path)?;
            let flags = if kind(&entry) == FileType::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
            at(&entry.path, fs::unlinkat(dir, name, flags).map_err(Into::into))?;
            own.remove(&entry.path[..]);
        }
        self.contents.retain(|path, _| own.contains_key(path));
        Ok(())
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
            // An earlier receiver has written this file.
            if !contents.contains_key(path) {
                let hashes = at(path, tree.open_file(path, OFlags::RDONLY).and_then(|file| reader.hash_all(&file)))?;
                contents.insert(path.clone(), Content { stamp: 0, hashes });
            }
            let content = &contents[path];
            let is_current = content.stamp != 0 && content.stamp == entry.stamp;
            if is_current {
                continue;
            }
            self.unchanged.remove(path);
            self.changed_bytes = self.changed_bytes.saturating_add(entry.allocated_bytes.min(entry.size_bytes));
            // The ranges cover the whole file. The last one has no end, since the file may have grown.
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
        match self.file.take() {
            Some(open) => Ok(open),
            None => Ok((self.receiver.tree.open_file(&range.path, OFlags::RDWR)?, 0)),
        }
    }

    fn write_block(&mut self, range: &FileRange, block: &FileBlock) -> io::Result<()> {
        let Some(start) = checked_offset(range, block) else {
            return Err(invalid("the sender has sent a block that was not requested"));
        };
        let FileBlock { number, extents } = block;
        let (file, mut unflushed) = self.open(range)?;
        let Receiver { contents, reader, .. } = &mut *self.receiver;
        let content = contents.entry(range.path.to_vec()).or_default();
        let bytes: u64 = extents.iter().map(|extent| extent.data.len() as u64).sum();
        // The file is no version of the sender's until its last range has ended.
        content.stamp = 0;
        // Old data must not stay between the extents.
        let had_data = content.hashes.remove(number).is_some();
        if had_data && bytes < BLOCK_BYTES {
            fs::fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, BLOCK_BYTES)?;
        }
        for extent in extents {
            file.write_all_at(&extent.data, start + u64::from(extent.offset))?;
        }
        // The hash is that of the bytes in the file, so that it also checks the write.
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
        let Receiver { contents, reader, .. } = &mut *self.receiver;
        let content = contents.entry(range.path.to_vec()).or_default();
        // The copy must have the blocks that the sender has read, unless the sender has found no file.
        let is_gone = end.digest.is_empty();
        if !is_gone && digest(content.hashes.range(range.first..range.end)) != end.digest {
            return Err(invalid("the copy differs from what the sender has read"));
        }
        // A file that has changed since the scan gets no stamp, so that the next pass compares it again.
        let Some(entry) = self.wanted.get_mut(&range.path[..]) else { return Ok(()) };
        let has_changed = is_gone || end.size_bytes != entry.size_bytes;
        if has_changed {
            if self.writers == Writers::Stopped {
                return Err(io::Error::other("it has changed, although no task should write it"));
            }
            entry.stamp = 0;
        }
        // The path may have led to another file. The renaming of a directory changes no stamp below it.
        if end.stamp != entry.stamp && end.stamp != 0 {
            entry.stamp = 0;
        }
        let is_last_range = range.end == u64::MAX;
        if !is_last_range {
            self.file = Some((file, unflushed));
            return Ok(());
        }
        // The file is complete. Later passes skip it as long as the sender's stamp is the same.
        if !has_changed {
            content.set_size(&file, end.size_bytes, reader)?;
            content.stamp = entry.stamp;
        }
        Ok(())
    }

    /// Sets the metadata, and writes everything to the disk. Without writers, also compares the tree with the sender's entries.
    pub fn finish(self) -> io::Result<()> {
        if !self.ranges.is_empty() {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the sender has not sent all files"));
        }
        let tree = &self.receiver.tree;
        // The contents of a directory come before it. A hard link shares the metadata of its file.
        for (path, entry) in self.wanted.iter().rev() {
            let is_hard_link = !entry.same_as.is_empty();
            if !is_hard_link && !self.unchanged.contains_key(path) {
                at(path, set_metadata(tree, entry))?;
            }
        }
        tree.sync()?;
        if self.writers == Writers::Running {
            return Ok(());
        }
        // This was the last pass: each entry of either tree must be the same in the other one.
        let own = self.receiver.own_entries()?;
        for path in self.wanted.keys().chain(own.keys()) {
            if own.get(path).map(comparable) != self.wanted.get(path).map(comparable) {
                return at(path, Err(invalid("the file system has not kept its owner, mode, time or attributes")));
            }
        }
        Ok(())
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
        fs::lsetxattr(&path, &attribute.name[..], &attribute.value, XattrFlags::empty()).map_err(|error| {
            let text = format!("its attribute \"{}\" cannot be set: {error}", attribute.name.escape_ascii());
            io::Error::new(error.kind(), text)
        })?;
    }
    if kind(entry) != FileType::Symlink {
        fs::chmodat(&dir, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?;
    }
    let modified = Timespec { tv_sec: entry.modified_s, tv_nsec: entry.modified_ns.into() };
    let times = Timestamps { last_access: modified, last_modification: modified };
    Ok(fs::utimensat(&dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
