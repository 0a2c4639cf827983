//! A cluster's state as one file, which `goatctl operator snapshot` saves and restores. The format is that of
//! [`goat_row_file`]. The rows are those of [`crate::state`]; each has its own format version.

use std::io::Read;

use serde::{Deserialize, Serialize};

use crate::check::check_consistency;
use crate::model::Version;
use crate::state::{self, State};

pub use goat_row_file::{Error, Row, Writer};

/// Reads a saved snapshot.
pub type Reader<R> = goat_row_file::Reader<R, SnapshotHeader>;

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

impl goat_row_file::Header for SnapshotHeader {
    const MAGIC: [u8; 8] = *b"GOATSAVE";

    fn rows(&self) -> Option<u64> {
        Some(self.rows)
    }
}

/// The reason why a file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    File(#[from] Error),
    #[error("the snapshot has invalid rows: {0}")]
    Rows(#[from] state::LoadError),
    #[error("the snapshot's state violates an invariant: {0}; use another snapshot and report this as a bug")]
    InvalidState(String),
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
/// See [`LoadError`].
pub fn load(input: impl Read) -> Result<LoadedSnapshot, LoadError> {
    let mut reader = Reader::begin(input)?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row()? {
        rows.push(row);
    }
    let header = reader.header().clone();
    let state = State::from_rows(rows.iter().map(|(key, value)| (key, value)))?;
    if let Some(violation) = check_consistency(&state).first() {
        return Err(LoadError::InvalidState(violation.to_string()));
    }
    if state.cluster_id().is_none_or(|id| id.to_string() != header.cluster_id) {
        return Err(Error::Damaged("its header names another cluster than its rows".into()).into());
    }
    Ok(LoadedSnapshot { header, rows, state })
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
