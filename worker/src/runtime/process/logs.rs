//! A supervised task's output, kept in two files of limited size: the newer `log` and the older `log.1`.
//!
//! A record is a line `MS o|e LENGTH`, followed by that many bytes of output: a line with its newline, or a piece of a
//! long line. The supervisor writes and the agent reads; the agent waits for the rest of an incomplete record.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::StreamExt;
use goat_core::model::FailureReason;
use goat_system::clock;
use parking_lot::Mutex;

use super::super::{Error, LogChunk, LogOptions, LogStream};
use super::ExitReceiver;

/// Maximum size of each of the two files.
const MAX_FILE_BYTES: u64 = 10 << 20;
/// Longer lines are split.
const MAX_PIECE_BYTES: usize = 16 << 10;
/// Interval of reads while the output is being followed.
const FOLLOW_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputStream {
    Stdout,
    Stderr,
}

/// Writes records, and starts a new file when one is full.
#[derive(Debug)]
pub(super) struct LogWriter {
    dir: PathBuf,
    file: File,
    bytes: u64,
}

impl LogWriter {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(dir.join("log"))?;
        let bytes = file.metadata()?.len();
        Ok(Self { dir: dir.to_owned(), file, bytes })
    }

    fn write(&mut self, stream: OutputStream, piece: &[u8]) -> io::Result<()> {
        if self.bytes >= MAX_FILE_BYTES {
            match std::fs::rename(self.dir.join("log"), self.dir.join("log.1")) {
                // The file was renamed before, but the new one could not be created.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed?,
            }
            *self = Self::open(&self.dir)?;
        }
        let letter = if stream == OutputStream::Stdout { 'o' } else { 'e' };
        let mut record = format!("{} {letter} {}\n", clock::now_ms(), piece.len()).into_bytes();
        record.extend_from_slice(piece);
        if let Err(error) = self.file.write_all(&record) {
            // An incomplete record would make everything after it unreadable.
            self.file.set_len(self.bytes)?;
            return Err(error);
        }
        self.bytes += record.len() as u64;
        Ok(())
    }
}

/// Copies the output until the end of the pipe. What cannot be written (if the disk is full) is dropped, so that a task
/// never waits for its log.
pub(super) fn copy_output(mut pipe: impl Read, stream: OutputStream, writer: &Mutex<LogWriter>) {
    let mut buffer = vec![0; MAX_PIECE_BYTES];
    let mut filled = 0;
    loop {
        let bytes = match pipe.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(_) => break,
        };
        filled += bytes;
        let mut done = 0;
        while let Some(end) = buffer[done..filled].iter().position(|byte| *byte == b'\n') {
            let _ = writer.lock().write(stream, &buffer[done..=done + end]);
            done += end + 1;
        }
        if done == 0 && filled == buffer.len() {
            let _ = writer.lock().write(stream, &buffer);
            done = filled;
        }
        buffer.copy_within(done..filled, 0);
        filled -= done;
    }
    if filled > 0 {
        let _ = writer.lock().write(stream, &buffer[..filled]);
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct LogRecord {
    at_ms: u64,
    is_stderr: bool,
    data: Vec<u8>,
}

/// Removes complete records from the front of `bytes`. Lines that are not a header are skipped: an earlier version may
/// have left incomplete records.
fn parse(bytes: &mut Vec<u8>) -> Vec<LogRecord> {
    let mut records = Vec::new();
    let mut done = 0;
    while let Some(line) = bytes[done..].iter().position(|byte| *byte == b'\n') {
        let start = done + line + 1;
        let Some((at_ms, is_stderr, length)) = parse_header(&bytes[done..done + line]) else {
            done = start;
            continue;
        };
        let Some(data) = bytes.get(start..start + length) else { break };
        records.push(LogRecord { at_ms, is_stderr, data: data.to_vec() });
        done = start + length;
    }
    bytes.drain(..done);
    records
}

/// The time (ms), whether it is standard error, and the length of the data.
fn parse_header(line: &[u8]) -> Option<(u64, bool, usize)> {
    let mut words = std::str::from_utf8(line).ok()?.split(' ');
    let at_ms = words.next()?.parse().ok()?;
    let is_stderr = match words.next()? {
        "o" => false,
        "e" => true,
        _ => return None,
    };
    let length = words.next()?.parse().ok().filter(|length| *length <= MAX_PIECE_BYTES)?;
    words.next().is_none().then_some((at_ms, is_stderr, length))
}

/// Reads the log from the start and follows it across file rotations.
struct LogReader {
    dir: PathBuf,
    file: Option<File>,
    buffer: Vec<u8>,
}

impl LogReader {
    /// Returns the records written since the last call. Blocks.
    fn read(&mut self) -> io::Result<Vec<LogRecord>> {
        let mut records = Vec::new();
        loop {
            if self.file.is_none() {
                self.file = open(&self.dir.join("log"))?;
            }
            let Some(file) = &mut self.file else { return Ok(records) };
            let inode = file.metadata()?.ino();
            // Checked before reading: if the file is renamed now, it is read to its end below, or in the next call.
            let is_current = std::fs::metadata(self.dir.join("log")).is_ok_and(|current| current.ino() == inode);
            file.read_to_end(&mut self.buffer)?;
            records.extend(parse(&mut self.buffer));
            if is_current {
                return Ok(records);
            }
            self.buffer.clear();
            match self.next_file(inode)? {
                Some(next) => self.file = Some(next),
                None => return Ok(records),
            }
        }
    }

    /// The file after this one. Two rotations may have happened since the last read.
    fn next_file(&self, inode: u64) -> io::Result<Option<File>> {
        for name in ["log.1", "log"] {
            if let Some(file) = open(&self.dir.join(name))?
                && file.metadata()?.ino() != inode
            {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// Returns all records, starting with the older file.
    fn read_all(&mut self) -> io::Result<Vec<LogRecord>> {
        self.file = open(&self.dir.join("log.1"))?;
        self.read()
    }
}

/// `None` if the file does not exist.
fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Streams a task's output. With `ended` the output is followed until the task has ended.
pub(super) fn read(dir: PathBuf, options: LogOptions, ended: Option<ExitReceiver>) -> LogStream {
    let follower =
        LogFollower { reader: Some(LogReader { dir, file: None, buffer: Vec::new() }), ended, is_first: true };
    let batches = futures::stream::unfold(Some(follower), move |follower| async move {
        let mut follower = follower?;
        match follower.next(options.tail).await {
            Ok(Some(records)) => Some((Ok(records), Some(follower))),
            Ok(None) => None,
            Err(error) => Some((Err(Error::failed(FailureReason::LogsUnreadable, error.to_string())), None)),
        }
    });
    let pieces = batches.flat_map(move |batch| {
        let pieces = match batch {
            Ok(records) => records.into_iter().map(|record| Ok(chunk(record, options.timestamps))).collect(),
            Err(error) => vec![Err(error)],
        };
        futures::stream::iter(pieces)
    });
    pieces.boxed()
}

struct LogFollower {
    /// `None` while a read is in progress.
    reader: Option<LogReader>,
    ended: Option<ExitReceiver>,
    is_first: bool,
}

impl LogFollower {
    /// Returns the next records, possibly none, or `None` at the end.
    async fn next(&mut self, tail: Option<u32>) -> io::Result<Option<Vec<LogRecord>>> {
        if self.is_first {
            self.is_first = false;
            return self.read(LogReader::read_all).await.map(|records| Some(tail_records(records, tail)));
        }
        let Some(ended) = &mut self.ended else { return Ok(None) };
        // If the task has ended, the next read is the last one: nothing that was written before the end is missed.
        let is_over = ended.wait_for(Option::is_some);
        let is_last = tokio::time::timeout(FOLLOW_POLL, is_over).await.is_ok();
        if is_last {
            self.ended = None;
        }
        self.read(LogReader::read).await.map(Some)
    }

    async fn read(
        &mut self,
        read: impl FnOnce(&mut LogReader) -> io::Result<Vec<LogRecord>> + Send + 'static,
    ) -> io::Result<Vec<LogRecord>> {
        let Some(mut reader) = self.reader.take() else {
            return Ok(Vec::new());
        };
        let reading = tokio::task::spawn_blocking(move || (read(&mut reader), reader));
        let (records, reader) = reading.await.map_err(io::Error::other)?;
        self.reader = Some(reader);
        records
    }
}

fn tail_records(mut records: Vec<LogRecord>, tail: Option<u32>) -> Vec<LogRecord> {
    match tail {
        Some(lines) => records.split_off(records.len().saturating_sub(lines as usize)),
        None => records,
    }
}

fn chunk(record: LogRecord, timestamps: bool) -> LogChunk {
    let mut data = Vec::new();
    if timestamps {
        let time = UNIX_EPOCH + Duration::from_millis(record.at_ms);
        data.extend_from_slice(format!("{} ", humantime::format_rfc3339_millis(time)).as_bytes());
    }
    data.extend_from_slice(&record.data);
    LogChunk { is_stderr: record.is_stderr, data: Bytes::from(data) }
}

#[cfg(test)]
mod tests;
