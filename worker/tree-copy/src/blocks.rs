//! The blocks of files, and their hashes. Only blocks with data have a hash, so a hole costs nothing, however large it is.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use goat_proto::v1::file_part::Part;
use goat_proto::v1::{Extent, FileBlock, FileRange, RangeEnd};
use rustix::fs::{self, OFlags, SeekFrom};
use rustix::io::Errno;
use twox_hash::XxHash3_128;

use crate::scan::stamp;
use crate::tree::{Tree, at, is_gone};

pub const BLOCK_BYTES: u64 = 128 << 10;
/// The size of a block's number and hash in a request.
const KNOWN_BYTES: usize = 24;

/// The hashes of a file's blocks, by their numbers.
pub(crate) type Hashes = BTreeMap<u64, u128>;

pub(crate) fn pack<'a>(hashes: impl Iterator<Item = (&'a u64, &'a u128)>) -> Vec<u8> {
    hashes.flat_map(|(number, hash)| number.to_le_bytes().into_iter().chain(hash.to_le_bytes())).collect()
}

fn unpack(bytes: &[u8]) -> Hashes {
    let known = |item: &[u8; KNOWN_BYTES]| {
        let (number, hash) = item.split_first_chunk()?;
        Some((u64::from_le_bytes(*number), u128::from_le_bytes(hash.try_into().ok()?)))
    };
    bytes.as_chunks().0.iter().filter_map(known).collect()
}

/// Returns the hash of a list of hashes.
pub(crate) fn digest<'a>(hashes: impl Iterator<Item = (&'a u64, &'a u128)>) -> Vec<u8> {
    XxHash3_128::oneshot(&pack(hashes)).to_le_bytes().into()
}

/// Reads blocks.
#[derive(Debug)]
pub(crate) struct BlockReader {
    buffer: Vec<u8>,
}

impl BlockReader {
    pub fn new() -> Self {
        Self { buffer: vec![0; BLOCK_BYTES as usize] }
    }

    /// Returns a block's content. It is shorter at the end of the file.
    fn read(&mut self, file: &File, number: u64) -> io::Result<&[u8]> {
        let mut length = 0;
        while length < self.buffer.len() {
            match file.read_at(&mut self.buffer[length..], number * BLOCK_BYTES + length as u64)? {
                0 => break,
                bytes => length += bytes,
            }
        }
        Ok(&self.buffer[..length])
    }

    pub fn hash(&mut self, file: &File, number: u64) -> io::Result<u128> {
        self.read(file, number).map(hash)
    }

    /// Returns the hashes of all blocks with data.
    pub fn hash_all(&mut self, file: &File) -> io::Result<Hashes> {
        let mut hashes = Hashes::new();
        for_each_block(file, 0..u64::MAX, |number| {
            hashes.insert(number, self.hash(file, number)?);
            Ok(())
        })?;
        Ok(hashes)
    }
}

/// Zeros at the end do not count, so that the hash is the same before and after a file has got its size.
fn hash(content: &[u8]) -> u128 {
    let words = content.rchunks_exact(16).take_while(|word| **word == [0; 16]).count();
    let content = &content[..content.len() - 16 * words];
    XxHash3_128::oneshot(&content[..content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)])
}

/// Returns the first stretch of data at or after an offset.
fn next_data(file: &File, offset: u64) -> io::Result<Option<Range<u64>>> {
    let found =
        fs::seek(file, SeekFrom::Data(offset)).and_then(|start| Ok(start..fs::seek(file, SeekFrom::Hole(start))?));
    match found {
        Err(Errno::NXIO) => Ok(None),
        // A writer may have made a hole there between the two calls.
        found => Ok(found.map(|data| Some(data.start..data.end.max(data.start + 1)))?),
    }
}

/// Calls `visit` for each of these blocks that has data.
fn for_each_block(file: &File, numbers: Range<u64>, mut visit: impl FnMut(u64) -> io::Result<()>) -> io::Result<()> {
    let mut next = numbers.start;
    while next < numbers.end
        && let Some(data) = next_data(file, next.saturating_mul(BLOCK_BYTES).min(i64::MAX as u64))?
    {
        next = data.end.div_ceil(BLOCK_BYTES);
        (data.start / BLOCK_BYTES..next.min(numbers.end)).try_for_each(&mut visit)?;
    }
    Ok(())
}

/// Cuts the holes out of a block's content. Bytes that a writer has put there since it was read are left to the next pass.
fn extents(file: &File, number: u64, content: &[u8]) -> io::Result<Vec<Extent>> {
    let extent = |range: Range<usize>| Extent { offset: range.start as u32, data: content[range].to_vec().into() };
    // Finding the end of a stretch may walk the whole file, and a block without a zero page has no hole.
    const PAGE_BYTES: usize = 512;
    if !content.chunks(PAGE_BYTES).any(|page| page.iter().all(|byte| *byte == 0)) {
        return Ok(vec![extent(0..content.len())]);
    }
    let start = number * BLOCK_BYTES;
    let within = |offset: u64| (offset - start).min(content.len() as u64) as usize;
    let mut stretches = Vec::new();
    let mut end = 0;
    while end < content.len() {
        let data = match next_data(file, start + end as u64)? {
            Some(data) => within(data.start)..within(data.end),
            // The rest of the file is a hole.
            None => content.len()..content.len(),
        };
        // A writer has made this hole after the block was read.
        let is_outdated = content[end..data.start].iter().any(|byte| *byte != 0);
        stretches.push(if is_outdated { end..data.end } else { data.clone() });
        end = data.end;
    }
    Ok(stretches.into_iter().filter(|range| !range.is_empty()).map(extent).collect())
}

/// Passes the blocks of a range that the receiver lacks to `send`, and then the range's end. `send` gets `None` for each block that
/// the receiver has, so that it can notice that the receiver is gone.
pub fn send_range(
    tree: &Tree,
    range: &FileRange,
    mut send: impl FnMut(Option<Part>) -> io::Result<()>,
) -> io::Result<()> {
    let file = match tree.open_file(&range.path, OFlags::RDONLY) {
        Err(error) if is_gone(&error) => return send(Some(Part::End(RangeEnd::default()))),
        file => at(&range.path, file)?,
    };
    let known = unpack(&range.known);
    let mut present = Hashes::new();
    let mut reader = BlockReader::new();
    // A file that grows must not keep the pass from ending.
    let end = range.end.min(file.metadata()?.len().div_ceil(BLOCK_BYTES));
    let sent = for_each_block(&file, range.first..end, |number| {
        let content = reader.read(&file, number)?;
        let hash = hash(content);
        if known.get(&number) == Some(&hash) {
            present.insert(number, hash);
            return send(None);
        }
        let extents = extents(&file, number, content)?;
        // A writer may have cut the file, or made the block a hole, since its data was found.
        let has_data = extents.iter().any(|extent| !extent.data.is_empty());
        if !has_data {
            return Ok(());
        }
        present.insert(number, hash);
        send(Some(Part::Block(FileBlock { number, extents })))
    });
    at(&range.path, sent)?;
    // The receiver's other blocks become holes.
    for number in known.keys().copied().filter(|number| !present.contains_key(number)) {
        send(Some(Part::Block(FileBlock { number, extents: Vec::new() })))?;
    }
    let stat = fs::fstat(&file)?;
    let end = RangeEnd {
        digest: digest(present.iter()).into(),
        size_bytes: stat.st_size.unsigned_abs(),
        stamp: stamp(&stat),
    };
    send(Some(Part::End(end)))
}
