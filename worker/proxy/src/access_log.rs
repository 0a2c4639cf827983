//! The access log: a file with one line of JSON for each request. A slow or full disk costs lines, and delays no request.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use serde::Serialize;

use crate::status::Meters;

/// The size at which the file becomes `NAME.1`, which replaces the previous one.
const MAX_FILE_BYTES: u64 = 64 << 20;
const MAX_QUEUED_LINES: usize = 16_384;
/// The beginning of a path or a host that is logged.
pub(crate) const MAX_FIELD_CHARS: usize = 512;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The query is left out, since it may contain secrets.
#[derive(Debug, Serialize)]
pub(crate) struct Entry {
    pub time: String,
    pub client: IpAddr,
    pub method: String,
    pub host: String,
    pub path: String,
    pub protocol: String,
    pub is_tls: bool,
    pub status: u16,
    pub bytes: u64,
    pub duration_us: u64,
    pub service: String,
    pub attempts: u32,
}

/// The writer ends with the last clone.
#[derive(Debug, Clone)]
pub(crate) struct AccessLog {
    entries: SyncSender<Box<Entry>>,
    meters: Arc<Meters>,
}

impl AccessLog {
    pub fn start(path: PathBuf, meters: Arc<Meters>) -> Self {
        let (entries, queue) = sync_channel::<Box<Entry>>(MAX_QUEUED_LINES);
        let log = Self { entries, meters: meters.clone() };
        std::thread::spawn(move || {
            while let Ok(first) = queue.recv() {
                let batch: Vec<_> = [first].into_iter().chain(queue.try_iter().take(MAX_QUEUED_LINES)).collect();
                if append(&path, &batch).is_err() {
                    meters.dropped_log_lines.fetch_add(batch.len() as u64, Ordering::Relaxed);
                }
                std::thread::sleep(WRITE_INTERVAL);
            }
        });
        log
    }

    pub fn write(&self, entry: Box<Entry>) {
        if self.entries.try_send(entry).is_err() {
            self.meters.dropped_log_lines.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Opens the file each time, since another proxy or logrotate may have renamed it.
fn append(path: &Path, entries: &[Box<Entry>]) -> io::Result<()> {
    let mut lines = Vec::new();
    for entry in entries {
        serde_json::to_writer(&mut lines, entry)?;
        lines.push(b'\n');
    }
    let mut file: File = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(&lines)?;
    if file.metadata()?.len() >= MAX_FILE_BYTES {
        fs::rename(path, path.with_extension("log.1"))?;
    }
    Ok(())
}
