//! Unpacks a dump while it passes, and keeps both ends of its content. gzip succeeds whatever the program before it has written.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::write::MultiGzDecoder;

use crate::transfers::job::{Error, blocking};

/// The length of each end.
const KEPT_BYTES: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Ends {
    pub first: Vec<u8>,
    pub last: Vec<u8>,
}

impl Write for Ends {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.first.extend(data.iter().take(KEPT_BYTES - self.first.len()));
        self.last.extend_from_slice(data);
        self.last.drain(..self.last.len().saturating_sub(KEPT_BYTES));
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Holds `None` once the dump has turned out to have another format.
#[derive(Debug)]
pub(super) struct Decoder(Option<MultiGzDecoder<Ends>>);

impl Decoder {
    pub fn new() -> Self {
        Self(Some(MultiGzDecoder::new(Ends::default())))
    }

    pub async fn add(&mut self, data: Bytes) -> Result<(), Error> {
        if let Some(mut decoder) = self.0.take() {
            self.0 = blocking(move || Ok(decoder.write_all(&data).is_ok().then_some(decoder))).await?;
        }
        Ok(())
    }

    /// Returns `None` unless the whole dump was in the format of gzip.
    pub fn finish(self) -> Option<Ends> {
        self.0?.finish().ok()
    }
}
