//! Finds a further archive in a dump. tar and pg_restore end after the first one, and succeed.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use goat_core::volumes::pg_restore;

use super::{MAX_UNREAD_BYTES, is_pg_restore};
use crate::transfers::sizes::{START_OF_POSTGRES_TAR, TAR_BLOCK_BYTES};

const START_OF_POSTGRES_ARCHIVE: &[u8] = b"PGDMP\x01";
const START_OF_GZIP: &[u8] = &[0x1f, 0x8b, 8];
/// The end of a dump that may pass for padding, or that gunzip, a pipe and pg_restore read ahead.
const END_BYTES: u64 = 8 * MAX_UNREAD_BYTES;

/// Returns the failure of a load whose command has stopped at the end of the first archive. Blocks.
pub(super) fn find_skipped(dump: &Path, command_line: &str) -> io::Result<Option<&'static str>> {
    if command_line.contains("cat >") {
        return Ok(None);
    }
    let calls = pg_restore::calls(&[command_line.to_owned()]);
    if matches!(&calls[..], [call] if is_pg_restore(call)) && ends_with_further_archive(File::open(dump)?)? {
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

/// Damage or padding of gzip ends the content.
fn next_block(content: &mut impl Read) -> Vec<u8> {
    let mut block = Vec::new();
    let _ = content.take(TAR_BLOCK_BYTES).read_to_end(&mut block);
    block
}

fn ends_with_further_archive(mut dump: File) -> io::Result<bool> {
    let first = first_block(&mut dump)?;
    // An archive of `pg_dump -Ft` has its mark after the header of its first file.
    let after_mark = |first: &[u8]| if first.starts_with(START_OF_POSTGRES_TAR) { TAR_BLOCK_BYTES + 1 } else { 1 };
    let mut end = Vec::new();
    if first.starts_with(START_OF_GZIP) {
        let mut content = MultiGzDecoder::new(dump);
        end = [next_block(&mut content), next_block(&mut content)].concat();
        end.drain(..end.len().min(after_mark(&end) as usize));
        while content.by_ref().take(END_BYTES).read_to_end(&mut end).is_ok_and(|bytes| bytes > 0) {
            end.drain(..end.len().saturating_sub(END_BYTES as usize));
        }
    } else {
        dump.seek(SeekFrom::Start(dump.metadata()?.len().saturating_sub(END_BYTES).max(after_mark(&first))))?;
        dump.read_to_end(&mut end)?;
    }
    Ok(end.windows(START_OF_POSTGRES_ARCHIVE.len()).any(|bytes| bytes == START_OF_POSTGRES_ARCHIVE))
}

/// Whether the command has one tar, without the option to read on.
fn reads_one_tar(command_line: &str) -> bool {
    let words = Vec::from_iter(command_line.split_whitespace());
    let is_tar = |word: &&str| Path::new(word).ends_with("tar");
    let [_, arguments] = words.split(is_tar).collect::<Vec<_>>()[..] else { return false };
    let reads_on = |(at, word): (usize, &&str)| match word.strip_prefix("--") {
        Some(name) => name.starts_with("ignore-z"),
        None => (at == 0 || word.starts_with('-')) && word.contains('i') && !word.contains('/'),
    };
    !arguments.iter().enumerate().any(reads_on)
}

fn has_further_tar(mut dump: File) -> io::Result<bool> {
    Ok(if first_block(&mut dump)?.starts_with(START_OF_GZIP) {
        let mut first = tar::Archive::new(MultiGzDecoder::new(dump));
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

    /// Returns the verdict, which is the same with gzip.
    fn is_skipped(content: &[u8], command_line: &str) -> bool {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(content).expect("it is in memory");
        let padded = [encoder.finish().expect("it is in memory"), vec![0; 512]].concat();
        let [plain, packed] = [content, &padded].map(|data| {
            let dump = tempfile::NamedTempFile::new().expect("a temporary file");
            std::fs::write(&dump, data).expect("there is space");
            find_skipped(dump.path(), command_line).expect("it can be read").is_some()
        });
        assert_eq!(plain, packed, "{command_line}");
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
            ("sh -c gunzip | /bin/tar xf - --strip-components 1", false),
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
