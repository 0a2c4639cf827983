//! `lease.json`: the lease, for the watchdog and the next agent.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use goat_core::lease::WorkerLease;
use goat_system::clock;
use serde::{Deserialize, Serialize};

use crate::persistence::durable::Error;

/// The file's fixed size: the text is padded with spaces.
const FILE_BYTES: usize = 256;
const READ_TRIES: u32 = 10;

pub(super) fn path(root: &Path) -> PathBuf {
    root.join(LeaseFile::NAME)
}

/// The contents of `lease.json`. Times are ms of CLOCK_BOOTTIME.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LeaseFile {
    pub(super) boot_id: String,
    pub(super) sent_ms: u64,
    pub(super) ttl_ms: u64,
    #[serde(rename = "sheltered_until_ms")]
    pub(super) extended_until_ms: u64,
    /// The lease scale of the grant; 0 from earlier versions.
    #[serde(default)]
    pub(super) scale: u32,
}

impl LeaseFile {
    /// The file's name in the data directory.
    pub const NAME: &str = "lease.json";

    /// Reads the lease. `None` if no agent has written one in this boot of the machine.
    pub fn read(root: &Path) -> Result<Option<Self>, Error> {
        let path = path(root);
        let io_error = |source| Error::Io { path: path.clone(), source };
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error(error)),
        };
        Self::read_from(&file, &path)
    }

    /// Reads the lease from an open file. `path` is only for errors.
    pub fn read_from(file: &File, path: &Path) -> Result<Option<Self>, Error> {
        let io_error = |source| Error::Io { path: path.to_owned(), source };
        let mut before = Vec::new();
        for _ in 0..READ_TRIES {
            let mut bytes = vec![0; FILE_BYTES];
            let read = file.read_at(&mut bytes, 0).map_err(io_error)?;
            bytes.truncate(read);
            // Two equal reads: nobody was writing.
            if bytes == before {
                return Self::parse(&bytes, path);
            }
            before = bytes;
        }
        Err(Error::Damaged { path: path.to_owned(), problem: "its contents keep changing".into() })
    }

    fn parse(bytes: &[u8], path: &Path) -> Result<Option<Self>, Error> {
        if bytes.trim_ascii().is_empty() {
            return Ok(None);
        }
        let file: Self = serde_json::from_slice(bytes)
            .map_err(|error| Error::Damaged { path: path.to_owned(), problem: error.to_string() })?;
        let boot_id = clock::boot_id();
        Ok((file.boot_id == boot_id && !boot_id.is_empty()).then_some(file))
    }

    pub(super) fn write(&self, file: &File) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(self).expect("serializing to memory is infallible");
        bytes.resize(FILE_BYTES, b' ');
        file.write_all_at(&bytes, 0)
    }

    pub(super) const fn lease(&self) -> WorkerLease {
        WorkerLease { sent_ms: self.sent_ms, ttl_ms: self.ttl_ms }
    }

    /// When a leased task must have stopped.
    pub fn end_ms(&self, may_be_extended: bool) -> u64 {
        let end_ms = self.lease().deadline_ms();
        if may_be_extended { end_ms.max(self.extended_until_ms) } else { end_ms }
    }
}
