//! Reads and writes the files of Raft snapshots, in the format of [`goat_row_file`].

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::types::SnapshotMeta;

const BUFFER_BYTES: usize = 256 << 10;

/// The header of a snapshot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) cluster_id: Option<String>,
    pub(super) meta: SnapshotMeta,
}

impl goat_row_file::Header for Header {
    const MAGIC: [u8; 8] = *b"GOATSNAP";
}

/// Writes a snapshot. The file is valid only after [`Self::finish`].
pub(super) struct Writer<'a> {
    path: &'a Path,
    file: &'a File,
    encoder: goat_row_file::Writer,
}

impl<'a> Writer<'a> {
    pub(super) fn begin(file: &'a File, path: &'a Path, header: &Header) -> Self {
        Self { path, file, encoder: goat_row_file::Writer::begin(header) }
    }

    pub(super) fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.encoder.row(key, value);
        if self.encoder.buffer.len() < BUFFER_BYTES { Ok(()) } else { self.flush() }
    }

    /// Writes the trailer and syncs the file.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        self.encoder.end();
        self.flush()?;
        self.file.sync_all().map_err(Error::io("sync", self.path))
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.file.write_all(&self.encoder.buffer).map_err(Error::io("write", self.path))?;
        self.encoder.buffer.clear();
        Ok(())
    }
}

/// A reader with its own position, so that several readers can share one open file.
struct PositionedReader<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for PositionedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

/// Verifies a whole file, and returns its header and its length in bytes.
pub(super) fn verify(file: &File, path: &Path) -> Result<(Header, u64), Error> {
    let len_bytes = file.metadata().map_err(Error::io("read", path))?.len();
    Ok((read(file, path, |_, _| Ok(()))?, len_bytes))
}

/// Calls `visit` for each row, and returns the header. The checksum is verified after the last row.
pub(super) fn read(
    file: &File,
    path: &Path,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<Header, Error> {
    let input = BufReader::with_capacity(BUFFER_BYTES, PositionedReader { file, offset: 0 });
    let mut reader = goat_row_file::Reader::<_, Header>::begin(input).map_err(|error| read_error(path, error))?;
    while let Some((key, value)) = reader.next_row().map_err(|error| read_error(path, error))? {
        visit(&key, &value)?;
    }
    Ok(reader.header().clone())
}

fn read_error(path: &Path, error: goat_row_file::Error) -> Error {
    use goat_row_file::Error::{Damaged, Empty, Io, Newer, NotASnapshot, Truncated};
    match error {
        Io(error) => Error::io("read", path)(error),
        Newer { found } => Error::NewerFormat { path: path.to_path_buf(), found, supported: goat_row_file::VERSION },
        Empty | Truncated => Error::snapshot(path, "it is truncated"),
        NotASnapshot => Error::snapshot(path, "wrong magic number"),
        Damaged(problem) => Error::snapshot(path, problem),
    }
}
