//! Unpacks a dump while it passes, and keeps both ends of its content. gzip succeeds whatever the program before it has written.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::write::GzDecoder;

use crate::transfers::job::{Error, blocking};

/// The length of the last part.
const KEPT_BYTES: usize = 200;
/// The magic number and the only compression method of RFC 1952.
pub const MAGIC: [u8; 3] = [0x1f, 0x8b, 8];

#[derive(Debug, Default)]
pub(super) struct Ends {
    pub first: Vec<u8>,
    pub last: Vec<u8>,
}

impl Write for Ends {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.first.extend(data.iter().take(super::FIRST_BYTES - self.first.len()));
        self.last.extend_from_slice(data);
        self.last.drain(..self.last.len().saturating_sub(KEPT_BYTES));
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A series of gzip members. Zeros may follow the last one, since tar pads its output.
#[derive(Debug)]
struct Members {
    last: GzDecoder<Ends>,
    is_padded: bool,
}

impl Members {
    fn unpack(mut self, mut data: &[u8]) -> io::Result<Self> {
        while !data.is_empty() && !self.is_padded {
            // A complete member takes no more bytes.
            match self.last.write(data)? {
                0 if data[0] == 0 => self.is_padded = true,
                0 => self.last = GzDecoder::new(self.last.finish()?),
                taken => data = &data[taken..],
            }
        }
        if data.iter().all(|byte| *byte == 0) { Ok(self) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

#[derive(Debug)]
pub(super) struct Decoder {
    magic: Vec<u8>,
    /// `None` once the dump has turned out to be damaged, or to have another format.
    members: Option<Members>,
}

impl Decoder {
    pub fn new() -> Self {
        Self { magic: Vec::new(), members: Some(Members { last: GzDecoder::new(Ends::default()), is_padded: false }) }
    }

    pub async fn add(&mut self, data: Bytes) -> Result<(), Error> {
        self.magic.extend(data.iter().take(MAGIC.len() - self.magic.len()));
        if let Some(members) = self.members.take() {
            self.members = blocking(move || Ok(members.unpack(&data).ok())).await?;
        }
        Ok(())
    }

    /// Returns the beginning of the content so far; `None` if the dump has another format, or is damaged.
    pub fn first(&self) -> Option<&[u8]> {
        Some(&self.members.as_ref().filter(|_| self.magic == MAGIC)?.last.get_ref().first)
    }

    /// Returns `None` if the dump has another format. Fails if it only begins in that of gzip.
    pub fn finish(self) -> Result<Option<Ends>, Error> {
        let ends = self.members.and_then(|members| members.last.finish().ok());
        if ends.is_none() && self.magic == MAGIC {
            return Err(Error::permanent(
                "the dump is compressed by gzip, but is cut short, damaged or mixed with other output; check the command's \
                 output with `gzip -t`, or leave the compression to restic",
            ));
        }
        Ok(ends)
    }
}
