//! A cluster's state as one file: the format that `goatctl operator snapshot` saves and restores. Files are written and
//! read in one pass with little memory, however long they are.
//!
//! | bytes | |
//! | --- | --- |
//! | 8 | `GOATSAVE` |
//! | 4 | format version |
//! | 4 | length of the header |
//! | header | MessagePack with named fields: [`SnapshotHeader`] |
//! | per row | 4 length of key, 4 length of value, key, value; in key order |
//! | 4 | `ff ff ff ff`: no more rows |
//! | 8 | number of rows |
//! | 4 | CRC32 of all of the above |
//!
//! Numbers are little-endian. Later formats also start with the first two fields and end with the checksum, so that an
//! intact newer file can be distinguished from a damaged one. Rows are those of [`crate::state`]; each has its own
//! format version.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};

use crate::check::check_state;
use crate::model::Version;
use crate::state::{LoadError, State};

const MAGIC: [u8; 8] = *b"GOATSAVE";
/// The newest format that this build reads and writes.
pub const VERSION: u32 = 1;
const END: u32 = u32::MAX;
/// Larger than any header or row. A damaged length must not cause a huge allocation.
const MAX_PART_BYTES: u32 = 64 << 20;

/// Describes the snapshot and the cluster it was taken from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotHeader {
    /// The id of the cluster.
    pub cluster_id: String,
    /// Term and index of the last log entry that the snapshot contains.
    pub term: u64,
    pub index: u64,
    /// Creation time, by the clock of the manager that created it (Unix ms).
    #[serde(rename = "made_at_ms")]
    pub created_at_ms: u64,
    /// The version of the program that created it.
    pub program_version: String,
    /// The name of the manager that created it.
    #[serde(rename = "made_by")]
    pub created_by: String,
    pub rows: u64,
    pub services: u64,
    pub tasks: u64,
    pub nodes: u64,
    /// The largest version that a row in it may have. Unlike `index`, it keeps growing when the cluster starts a new
    /// log.
    pub newest_version: Version,
}

/// The reason why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the file is empty; use another snapshot")]
    Empty,
    #[error("not a GOAT snapshot (bad magic number)")]
    NotASnapshot,
    #[error("snapshot format {found} is newer than {VERSION}, the newest that this program reads; use a newer version")]
    Newer { found: u32 },
    #[error("the snapshot is truncated; copy it again or use another snapshot")]
    Truncated,
    #[error("the snapshot is damaged ({0}); copy it again or use another snapshot")]
    Damaged(String),
    #[error("the snapshot has invalid rows: {0}")]
    Rows(#[from] LoadError),
    #[error("the snapshot's state violates an invariant: {0}; use another snapshot and report this as a bug")]
    InvalidState(String),
    #[error("cannot read the snapshot: {0}")]
    Io(io::Error),
}

/// A snapshot that was read completely and contains a valid state.
#[derive(Debug)]
pub struct LoadedSnapshot {
    pub header: SnapshotHeader,
    /// In key order.
    pub rows: Vec<Row>,
    pub state: State,
}

/// Reads a whole file and checks its checksum, its rows and the invariants of its state.
///
/// # Errors
/// See [`Error`].
pub fn load(input: impl Read) -> Result<LoadedSnapshot, Error> {
    let mut reader = Reader::begin(input)?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row()? {
        rows.push(row);
    }
    let header = reader.header().clone();
    let state = State::from_rows(rows.iter().map(|(key, value)| (key, value)))?;
    if let Some(violation) = check_state(&state).first() {
        return Err(Error::InvalidState(violation.to_string()));
    }
    if state.cluster_id().is_none_or(|id| id.to_string() != header.cluster_id) {
        return Err(Error::Damaged("its header names another cluster than its rows".into()));
    }
    Ok(LoadedSnapshot { header, rows, state })
}

/// Key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Encodes a snapshot piece by piece into a buffer that the caller empties.
#[derive(Debug)]
pub struct Writer {
    crc: crc32fast::Hasher,
    rows: u64,
    /// Bytes that the caller has to write next.
    pub buffer: Vec<u8>,
}

impl Writer {
    pub fn begin(header: &SnapshotHeader) -> Self {
        let header = rmp_serde::to_vec_named(header).expect("a header of numbers and strings can be encoded");
        let mut writer = Self { crc: crc32fast::Hasher::new(), rows: 0, buffer: Vec::new() };
        writer.put(&MAGIC);
        writer.put(&VERSION.to_le_bytes());
        writer.put(&length(&header));
        writer.put(&header);
        writer
    }

    pub fn row(&mut self, key: &[u8], value: &[u8]) {
        self.put(&length(key));
        self.put(&length(value));
        self.put(key);
        self.put(value);
        self.rows += 1;
    }

    /// Encodes the end of the snapshot. The buffer then contains the last bytes.
    pub fn end(&mut self) {
        self.put(&END.to_le_bytes());
        self.put(&self.rows.to_le_bytes());
        let crc = self.crc.clone().finalize();
        self.buffer.extend_from_slice(&crc.to_le_bytes());
    }

    fn put(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.buffer.extend_from_slice(bytes);
    }
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).expect("rows and headers are far below 4 GiB").to_le_bytes()
}

/// Reads a snapshot. Nothing that it returned may be relied on until [`Reader::next_row`] has returned `None`: only
/// then has the checksum been verified.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    crc: crc32fast::Hasher,
    header: SnapshotHeader,
    rows: u64,
    has_ended: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn begin(input: R) -> Result<Self, Error> {
        let mut reader =
            Self { input, crc: crc32fast::Hasher::new(), header: SnapshotHeader::default(), rows: 0, has_ended: false };
        let mut magic = [0; 8];
        let mut begun = (&mut reader.input).take(1);
        if begun.read(&mut magic[..1]).map_err(Error::Io)? == 0 {
            return Err(Error::Empty);
        }
        reader.crc.update(&magic[..1]);
        match reader.fill(&mut magic[1..]) {
            Err(Error::Truncated) => return Err(Error::NotASnapshot),
            read => read?,
        }
        if magic != MAGIC {
            return Err(Error::NotASnapshot);
        }
        let found = reader.number()?;
        if found > VERSION {
            return Err(Error::Newer { found });
        }
        let header = reader.number()?;
        let header = reader.bytes(header)?;
        reader.header = rmp_serde::from_slice(&header).map_err(|error| Error::Damaged(error.to_string()))?;
        Ok(reader)
    }

    pub const fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// Returns the next row, or `None` after the last one if the checksum is correct.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn next_row(&mut self) -> Result<Option<Row>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let key = self.number()?;
        if key == END {
            self.check_end()?;
            self.has_ended = true;
            return Ok(None);
        }
        let value = self.number()?;
        let row = (self.bytes(key)?, self.bytes(value)?);
        self.rows += 1;
        Ok(Some(row))
    }

    fn check_end(&mut self) -> Result<(), Error> {
        let mut rows = [0; 8];
        self.fill(&mut rows)?;
        let expected = self.crc.clone().finalize();
        let found = self.number()?;
        if found != expected {
            return Err(Error::Damaged("its checksum does not match".into()));
        }
        let rows = u64::from_le_bytes(rows);
        if rows != self.rows || rows != self.header.rows {
            return Err(Error::Damaged(format!("{} rows, expected {}", self.rows, self.header.rows)));
        }
        match self.input.read(&mut [0]) {
            Ok(0) => Ok(()),
            Ok(_) => Err(Error::Damaged("data after its end".into())),
            Err(error) => Err(Error::Io(error)),
        }
    }

    fn number(&mut self) -> Result<u32, Error> {
        let mut bytes = [0; 4];
        self.fill(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }

    fn bytes(&mut self, length: u32) -> Result<Vec<u8>, Error> {
        if length > MAX_PART_BYTES {
            return Err(Error::Damaged(format!("a part of {length} bytes, over the limit of {MAX_PART_BYTES}")));
        }
        // `take` and `read_to_end` allocate no more memory than there is input, even if the length is wrong.
        let mut bytes = Vec::new();
        let read = (&mut self.input).take(length.into()).read_to_end(&mut bytes).map_err(Error::Io)?;
        if read < length as usize {
            return Err(Error::Truncated);
        }
        self.crc.update(&bytes);
        Ok(bytes)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        match self.input.read_exact(bytes) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(Error::Truncated),
            Err(error) => return Err(Error::Io(error)),
        }
        self.crc.update(bytes);
        Ok(())
    }
}

/// Counts of rows for a snapshot's header.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RowCounts {
    pub rows: u64,
    pub services: u64,
    pub tasks: u64,
    pub nodes: u64,
    pub newest_version: Version,
}

impl RowCounts {
    /// Counts a row.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        use crate::state::{Table, newest_version_in};
        self.newest_version = newest_version_in(key, value).unwrap_or(self.newest_version);
        self.rows += 1;
        match Table::of(key) {
            Some(Table::Service) => self.services += 1,
            Some(Table::Task) => self.tasks += 1,
            Some(Table::Node) => self.nodes += 1,
            _ => {}
        }
    }
}
