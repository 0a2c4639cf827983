//! Finds a further archive in a dump. tar and pg_restore end after the first one, and succeed.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

use bzip2::read::MultiBzDecoder;
use flate2::read::MultiGzDecoder;
use goat_core::volumes::pg_restore;
use lzma_rust2::XzReader;

use super::is_pg_restore;
use crate::transfers::dump::gzip;
use crate::transfers::sizes::{START_OF_POSTGRES_TAR, TAR_BLOCK_BYTES};

/// The part of the header of pg_dump that is compared.
const HEADER_BYTES: usize = 10;
const CHUNK_BYTES: u64 = 1 << 20;
/// The memory for a dump of xz, of which `xz -9` needs half. zstd has the same limit.
const MAX_XZ_KIB: u32 = 128 << 10;

/// Returns the failure of a load whose command has stopped at the end of the first archive. Blocks.
pub(super) fn find_skipped(dump: &Path, command_line: &str) -> io::Result<Option<&'static str>> {
    if command_line.replace("> ", ">").contains("cat >/dev/null") {
        return Ok(None);
    }
    let calls = pg_restore::calls(&[command_line.to_owned()]);
    if matches!(&calls[..], [call] if is_pg_restore(call)) && has_further_pg_dump(File::open(dump)?)? {
        return Ok(Some(
            "the dump has several archives of pg_dump, and pg_restore has loaded only the first; back up several databases with \
             pg_dumpall, or add `&& cat >/dev/null` to the script if the first is enough",
        ));
    }
    Ok((reads_one_tar(command_line) && has_further_tar(File::open(dump)?)?).then_some(
        "the dump has several archives of tar, which has unpacked only the first; load it with `--ignore-zeros` of GNU tar, and \
         let one tar pack all directories",
    ))
}

/// Returns the first block of a dump, and leaves the file at its beginning.
pub(super) fn first_block(dump: &mut File) -> io::Result<Vec<u8>> {
    let block = next_block(dump);
    dump.rewind().map(|()| block)
}

/// Returns the content of a compressed dump, and `None` for any other.
fn decompressed(dump: &mut File) -> io::Result<Option<Box<dyn Read>>> {
    let (start, file) = (first_block(dump)?, dump.try_clone()?);
    Ok(Some(match start[..] {
        _ if start.starts_with(&gzip::MAGIC) => Box::new(MultiGzDecoder::new(file)),
        // The mark of the first block follows, so that a tar archive whose first name begins with BZh is not meant.
        [b'B', b'Z', b'h', _, 0x31, 0x41, 0x59, 0x26, ..] => Box::new(MultiBzDecoder::new(file)),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
            Box::new(XzReader::new_mem_limit(BufReader::new(file), true, MAX_XZ_KIB))
        }
        // pzstd begins with a frame that is skipped.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => Box::new(zstd::Decoder::new(file)?),
        _ => return Ok(None),
    }))
}

/// Damage or padding of a compressed dump ends the content.
fn next_block(content: &mut impl Read) -> Vec<u8> {
    let mut block = Vec::new();
    let _ = content.take(TAR_BLOCK_BYTES).read_to_end(&mut block);
    block
}

/// Searches all of it: a command that copies the dump to a file has read both archives, however large they are.
fn has_further_pg_dump(mut dump: File) -> io::Result<bool> {
    let mut content = decompressed(&mut dump)?.unwrap_or_else(|| Box::new(dump));
    let mut unseen = next_block(&mut content);
    // An archive of `pg_dump -Ft` has its mark after the header of its first file.
    if unseen.starts_with(START_OF_POSTGRES_TAR) {
        unseen = next_block(&mut content);
    }
    if !unseen.get(..HEADER_BYTES).is_some_and(is_postgres_header) {
        return Ok(false);
    }
    unseen.remove(0);
    loop {
        let has_more = content.by_ref().take(CHUNK_BYTES).read_to_end(&mut unseen).is_ok_and(|bytes| bytes > 0);
        let is_found = unseen.windows(HEADER_BYTES).any(is_postgres_header);
        if is_found || !has_more {
            return Ok(is_found);
        }
        unseen.drain(..unseen.len().saturating_sub(HEADER_BYTES));
    }
}

/// The mark, a version 1.N.0, and the sizes of an integer and an offset.
const fn is_postgres_header(bytes: &[u8]) -> bool {
    matches!(bytes, [b'P', b'G', b'D', b'M', b'P', 1, _, 0, 4, 8])
}

/// Whether the command has one tar, without the option to read on.
fn reads_one_tar(command_line: &str) -> bool {
    let words = Vec::from_iter(command_line.split([' ', '\n', '|', ';', '&']).filter(|word| !word.is_empty()));
    let is_tar = |word: &&str| Path::new(word).ends_with("tar");
    let [_, arguments] = words.split(is_tar).collect::<Vec<_>>()[..] else { return false };
    let reads_on = |(at, word): (usize, &&str)| match word.strip_prefix("--") {
        Some(name) => name.starts_with("ignore-z"),
        None => (at == 0 || word.starts_with('-')) && word.contains('i') && !word.contains('/'),
    };
    !arguments.iter().enumerate().any(reads_on)
}

fn has_further_tar(mut dump: File) -> io::Result<bool> {
    Ok(if let Some(content) = decompressed(&mut dump)? {
        let mut first = tar::Archive::new(content);
        first.entries()?.raw(true).all(|entry| entry.is_ok()) && begins_tar(first.into_inner())
    } else {
        let mut first = tar::Archive::new(dump);
        first.entries_with_seek()?.raw(true).all(|entry| entry.is_ok()) && begins_tar(first.into_inner())
    })
}

/// Whether a header follows the padding.
fn begins_tar(rest: impl Read) -> bool {
    let mut rest = BufReader::new(rest);
    let blocks = std::iter::repeat_with(|| next_block(&mut rest));
    let mut whole = blocks.take_while(|block| block.len() as u64 == TAR_BLOCK_BYTES);
    whole.find(|block| block.iter().any(|byte| *byte != 0)).is_some_and(|block| {
        let header = tar::Header::from_byte_slice(&block);
        header.as_ustar().is_some() || header.as_gnu().is_some()
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const START_OF_POSTGRES_ARCHIVE: &[u8] = b"PGDMP\x01\x0e\x00\x04\x08";

    /// Returns the content as gzip, bzip2, xz and zstd pack it.
    fn compressed(content: &[u8]) -> io::Result<[Vec<u8>; 4]> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        let mut xz = lzma_rust2::XzWriter::new(Vec::new(), lzma_rust2::XzOptions::with_preset(0))?;
        gzip.write_all(content).and(bzip2.write_all(content)).and(xz.write_all(content))?;
        Ok([gzip.finish()?, bzip2.finish()?, xz.finish()?, zstd::encode_all(content, 1)?])
    }

    /// Returns the verdict, which is the same for a compressed dump, also in two parts and with padding.
    fn is_skipped(content: &[u8], command_line: &str) -> bool {
        let verdict = |data: &[u8]| {
            let dump = tempfile::NamedTempFile::new().expect("a temporary file");
            std::fs::write(&dump, data).expect("there is space");
            find_skipped(dump.path(), command_line).expect("it can be read").is_some()
        };
        let [firsts, seconds] =
            <[_; 2]>::from(content.split_at(content.len() / 2)).map(|half| compressed(half).expect("it is in memory"));
        let plain = verdict(content);
        for (first, second) in firsts.into_iter().zip(seconds) {
            let packed = [first, second, vec![0; 512]].concat();
            assert_eq!(verdict(&packed), plain, "{command_line} with {:x?}", &packed[..4]);
        }
        plain
    }

    fn tar_with(content: &[u8]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, "file", content).expect("it is in memory");
        [builder.into_inner().expect("it is in memory"), vec![0; 4096]].concat()
    }

    #[test]
    fn a_second_archive_does_not_pass_for_padding() {
        let small = [START_OF_POSTGRES_ARCHIVE, &[7; 5_000]].concat();
        let large = [START_OF_POSTGRES_ARCHIVE, &vec![7; 2_000_000]].concat();
        for first in [&small, &large] {
            let both = [first.as_slice(), &small].concat();
            assert!(!is_skipped(first, "pg_restore -d app") && is_skipped(&both, "pg_restore -d app"));
            assert!(!is_skipped(&both, "sh -c pg_restore -d app && cat >/dev/null"));
        }
        assert!(is_skipped(&large.repeat(2), "sh -c cat >/tmp/d && pg_restore -j2 -d app /tmp/d"));
        assert!(!is_skipped(&tar_with(&small), "sh -c tar -x && pg_restore -d app file"));
    }

    #[test]
    fn the_mark_in_a_tar_archive_of_pg_dump_begins_no_second_one() {
        let archive = [&b"toc.dat"[..], &[0; 505], START_OF_POSTGRES_ARCHIVE, b"rows"].concat();
        assert_eq!([1, 2].map(|count| is_skipped(&archive.repeat(count), "pg_restore -d app")), [false, true]);
    }

    #[test]
    fn only_a_tar_that_reads_on_unpacks_two_archives() {
        let archive = tar_with(b"rows");
        for (command_line, is_whole) in [
            ("tar -C /data/files -x", false),
            ("sh -c gunzip|/bin/tar xf - --strip-components 1", false),
            ("sh -c cat >/tmp/d && tar -xf /tmp/d", false),
            ("tar -xi", true),
            ("tar xif -", true),
            ("tar -x --ignore-zeros", true),
            ("sh -c tar -x && tar -x", true),
            ("load.sh", true),
        ] {
            assert_eq!(is_skipped(&archive.repeat(2), command_line), !is_whole, "{command_line}");
        }
        for single in [tar_with(&archive.repeat(2)), archive, b"rows".repeat(999)] {
            assert!(!is_skipped(&single, "tar -x"));
        }
    }
}
