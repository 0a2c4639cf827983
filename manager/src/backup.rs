//! Writes the state to a file (`goat_core::archive`) from a consistent view, while commands are still being applied.

mod files;
mod name;
pub mod schedule;

use goat_core::archive::{RowCounts, SnapshotHeader, Writer};
use goat_raft_store::Error;
use goat_system::clock;

use crate::raft::Group;

/// Approximate size of a chunk; well below the limit of a message.
const CHUNK_BYTES: usize = 256 << 10;

/// A chunk of the file, with the progress so far.
#[derive(Debug)]
pub struct Chunk {
    pub data: Vec<u8>,
    pub rows_done: u64,
    pub rows: u64,
}

/// Passes the file to `emit` in chunks, until `emit` returns `false`. Blocks.
///
/// # Errors
/// If the rows cannot be read. The chunks emitted until then are not a complete file.
pub fn write(group: &Group, emit: &mut dyn FnMut(Chunk) -> bool) -> Result<SnapshotHeader, Error> {
    let (cluster_id, made_by) = (group.cluster_id().to_string(), group.name());
    group.store().with_rows(|view| {
        let mut counts = RowCounts::default();
        for row in view.rows() {
            let (key, value) = row?;
            counts.add(&key, &value);
        }
        let applied = view.applied()?;
        let head = SnapshotHeader {
            cluster_id,
            term: applied.map_or(0, |id| id.term),
            index: applied.map_or(0, |id| id.index),
            created_at_ms: clock::now_ms(),
            program_version: env!("CARGO_PKG_VERSION").into(),
            created_by: made_by,
            rows: counts.rows,
            services: counts.services,
            tasks: counts.tasks,
            nodes: counts.nodes,
            newest_version: counts.newest_version,
        };
        let mut writer = Writer::begin(&head);
        let mut rows_done = 0;
        for row in view.rows() {
            let (key, value) = row?;
            writer.row(&key, &value);
            rows_done += 1;
            if writer.buffer.len() >= CHUNK_BYTES {
                let data = std::mem::take(&mut writer.buffer);
                if !emit(Chunk { data, rows_done, rows: counts.rows }) {
                    return Ok(head);
                }
            }
        }
        writer.end();
        emit(Chunk { data: std::mem::take(&mut writer.buffer), rows_done, rows: counts.rows });
        Ok(head)
    })
}
