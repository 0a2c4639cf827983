//! The file format of Raft snapshots and of backups. Files are written and read in one pass with little memory.
//!
//! | bytes | |
//! | --- | --- |
//! | 8 | [`Header::MAGIC`] |
//! | 4 | format version |
//! | 4 | length of the header |
//! | header | MessagePack with named fields |
//! | per row | 4 length of key, 4 length of value, key, value; in key order |
//! | 4 | `ff ff ff ff`: no more rows |
//! | 8 | number of rows |
//! | 4 | CRC32 of all of the above |
//!
//! Numbers are little-endian. Later formats also start with the first two fields and end with the checksum, so that an
//! intact newer file can be distinguished from a damaged one.
#![forbid(unsafe_code)]

use std::io::{self, Read};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The newest format that this build reads and writes.
pub const VERSION: u32 = 1;
const END: u32 = u32::MAX;
/// Larger than any header or row. A damaged length must not cause a huge allocation.
const MAX_PART_BYTES: u32 = 64 << 20;
/// The CRC32 of any bytes that end with their own CRC32.
const CRC_RESIDUE: u32 = 0x2144_df1c;

/// The header of one kind of file.
pub trait Header: Default + Serialize + DeserializeOwned {
    /// The first bytes of the file.
    const MAGIC: [u8; 8];

    /// Returns the number of rows, if the header states it.
    fn rows(&self) -> Option<u64> {
        None
    }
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

    #[error("cannot read the snapshot: {0}")]
    Io(io::Error),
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
    pub fn begin<H: Header>(header: &H) -> Self {
        let header = rmp_serde::to_vec_named(header).expect("a header of numbers and strings can be encoded");
        let mut writer = Self { crc: crc32fast::Hasher::new(), rows: 0, buffer: Vec::new() };
        writer.put(&H::MAGIC);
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
pub struct Reader<R, H> {
    input: R,
    crc: crc32fast::Hasher,
    header: H,
    rows: u64,
    has_ended: bool,
}

impl<R: Read, H: Header> Reader<R, H> {
    /// Reads the header.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn begin(input: R) -> Result<Self, Error> {
        let mut reader = Self { input, crc: crc32fast::Hasher::new(), header: H::default(), rows: 0, has_ended: false };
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
        if magic != H::MAGIC {
            return Err(Error::NotASnapshot);
        }
        let found = reader.number()?;
        if found > VERSION {
            reader.check_remainder()?;
            return Err(Error::Newer { found });
        }
        let header = reader.number()?;
        let header = reader.bytes(header)?;
        reader.header = rmp_serde::from_slice(&header).map_err(|error| Error::Damaged(error.to_string()))?;
        Ok(reader)
    }

    pub const fn header(&self) -> &H {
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

    /// Verifies the checksum of a file whose structure is unknown.
    fn check_remainder(mut self) -> Result<(), Error> {
        let mut buffer = [0; 8 << 10];
        loop {
            match self.input.read(&mut buffer).map_err(Error::Io)? {
                0 => break,
                read => self.crc.update(&buffer[..read]),
            }
        }
        match self.crc.finalize() {
            CRC_RESIDUE => Ok(()),
            _ => Err(Error::Damaged("its checksum does not match".into())),
        }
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
        if let Some(stated) = self.header.rows().into_iter().chain([rows]).find(|stated| *stated != self.rows) {
            return Err(Error::Damaged(format!("{} rows, expected {stated}", self.rows)));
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
