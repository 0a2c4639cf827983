//! Places in a task's output. Each chunk carries the place after it, so that a client can continue there with another request.
//!
//! Runtimes return one record at a time, which begins with its time. A place is such a time with a count of the records that
//! have it. Standard output and standard error have a place each, since they are not ordered by time among each other.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use futures::{StreamExt, stream};
use goat_proto::logs::pad;
use goat_proto::v1::{self, LogCursor, LogPosition, LogsWanted};

use super::{Chunks, MAX_CHUNK_BYTES, MAX_MERGED, split_chunk};
use crate::runtime::{Error, LogChunk, LogOptions, LogStream};

const NS_PER_MS: u64 = 1_000_000;
/// RFC 3339 with nanoseconds, and a blank.
const MAX_TIME_BYTES: usize = 31;

/// A time (Unix ns) and a number of records.
type Position = (u64, u32);

/// Selects the requested records.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The last records that were read, and the last ones that the client has, of standard output and standard error.
    read: [Position; 2],
    sent: [Position; 2],
    /// Whether the requested place was passed. From then on no record is skipped, even if the clock is set back.
    has_caught_up: [bool; 2],
    has_begun: bool,
    follows_gap: bool,
    is_tail: bool,
    keeps_times: bool,
    until_ns: u64,
}

impl Reader {
    /// Returns the reader, and the options with which the runtime must open the output.
    pub(super) fn new(wanted: &LogsWanted, now_ms: u64) -> (Self, LogOptions) {
        let cursor = wanted.cursor.unwrap_or_default();
        let sent = match wanted.tail {
            Some(0) => [(now_ms * NS_PER_MS, 0); 2],
            _ => [cursor.stdout, cursor.stderr].map(|at| at.map_or((0, 0), |at| (at.at_ns, at.records))),
        };
        let until_ms = wanted.until_ms.unwrap_or(u64::MAX);
        let follow = wanted.follow && until_ms > now_ms;
        // The other stream's next record is not much older than the newest record that was sent.
        let since_ms = (sent[0].0.max(sent[1].0) / NS_PER_MS).saturating_sub(60_000);
        let reader = Self {
            sent,
            is_tail: wanted.tail.is_some(),
            keeps_times: wanted.timestamps,
            until_ns: until_ms.saturating_mul(NS_PER_MS),
            ..Self::default()
        };
        (reader, LogOptions { follow, tail: wanted.tail, timestamps: true, since_ms })
    }

    pub(super) fn read(mut self, output: LogStream) -> Chunks {
        // A client that wants only new output needs a place before there is any.
        let first = (self.is_tail && self.sent[0].0 > 0)
            .then(|| Ok(pad(v1::LogChunk { cursor: Some(self.cursor()), ..Default::default() })));

        stream::iter(first)
            .chain(output.ready_chunks(MAX_MERGED).flat_map(move |records| stream::iter(self.chunks(records))))
            .boxed()
    }

    fn cursor(&self) -> LogCursor {
        let [stdout, stderr] = self.sent.map(|(at_ns, records)| Some(LogPosition { at_ns, records }));
        LogCursor { stdout, stderr }
    }

    /// Merges the selected records into chunks that end where a record ends.
    fn chunks(&mut self, records: Vec<Result<LogChunk, Error>>) -> Vec<Result<v1::LogChunk, String>> {
        let (mut merged, mut error) = (Vec::<(bool, Vec<u8>, LogCursor)>::new(), None);
        for record in
            records.into_iter().map_while(|record| record.map_err(|found| error = Some(found.to_string())).ok())
        {
            let Some(data) = self.select(&record) else { continue };
            match merged.last_mut() {
                Some((is_stderr, last, cursor))
                    if *is_stderr == record.is_stderr && last.len() + data.len() <= MAX_CHUNK_BYTES =>
                {
                    last.extend_from_slice(&data);
                    *cursor = self.cursor();
                }
                _ => merged.push((record.is_stderr, data.into(), self.cursor())),
            }
        }
        let chunks = merged.into_iter().flat_map(|(is_stderr, data, cursor)| {
            split_chunk(LogChunk { is_stderr, data: data.into() })
                .map(move |chunk| v1::LogChunk { cursor: Some(cursor), ..chunk })
        });
        chunks
            .map(|chunk| Ok(pad(v1::LogChunk { follows_gap: std::mem::take(&mut self.follows_gap), ..chunk })))
            .chain(error.map(Err))
            .collect()
    }

    /// Returns the data of a record that the client wants and does not have.
    fn select(&mut self, record: &LogChunk) -> Option<Bytes> {
        let at = usize::from(record.is_stderr);
        let (at_ns, time_bytes) = parse_time(&record.data).unwrap_or((self.read[at].0, 0));
        if !std::mem::replace(&mut self.has_begun, true) {
            let (newest_ns, records) = self.sent[0].max(self.sent[1]);
            self.follows_gap = records > 0 && at_ns > newest_ns;
            if self.is_tail {
                self.sent = self.sent.map(|sent| sent.max((at_ns, 0)));
            }
        }
        self.read[at] = (at_ns, if self.read[at].0 == at_ns { self.read[at].1.saturating_add(1) } else { 1 });
        self.has_caught_up[at] |= self.read[at] > self.sent[at];
        if !self.has_caught_up[at] || at_ns > self.until_ns {
            return None;
        }
        self.sent[at] = self.read[at];
        Some(record.data.slice(if self.keeps_times { 0 } else { time_bytes }..))
    }
}

/// Returns the time at the beginning of a record (Unix ns), and its length with the blank after it.
fn parse_time(data: &[u8]) -> Option<(u64, usize)> {
    let end = data.iter().take(MAX_TIME_BYTES).position(|byte| *byte == b' ')?;
    let time = humantime::parse_rfc3339(std::str::from_utf8(&data[..end]).ok()?).ok()?;
    Some((time.duration_since(UNIX_EPOCH).ok()?.as_nanos() as u64, end + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second, whether it is standard error, and the text.
    const RECORDS: [(u32, bool, &str); 6] =
        [(1, false, "a"), (3, false, "b"), (2, true, "c"), (3, false, "d"), (3, false, "e"), (4, true, "f")];

    fn read(records: &[(u32, bool, &str)], cursor: Option<LogCursor>) -> Vec<v1::LogChunk> {
        let record = |(second, is_stderr, text): &(u32, bool, &str)| {
            Ok(LogChunk { is_stderr: *is_stderr, data: format!("2026-01-01T00:00:0{second}.000Z {text}").into() })
        };
        Reader::new(&LogsWanted { cursor, ..Default::default() }, 0)
            .0
            .chunks(records.iter().map(record).collect())
            .into_iter()
            .flatten()
            .collect()
    }

    #[test]
    fn reading_continues_after_any_record_without_loss_or_repetition() {
        for end in 0..=RECORDS.len() {
            let mut chunks = read(&RECORDS[..end], None);
            chunks.extend(read(&RECORDS, chunks.last().and_then(|chunk| chunk.cursor)));
            assert!(chunks.iter().all(|chunk| !chunk.follows_gap));
            assert_eq!(chunks.into_iter().flat_map(|chunk| chunk.data).collect::<Vec<_>>(), b"abcdef", "{end}");
        }
    }

    #[test]
    fn output_that_was_rotated_away_is_reported() {
        assert!(read(&RECORDS[3..], read(&RECORDS[..1], None)[0].cursor)[0].follows_gap);
    }

    #[test]
    fn a_clock_that_is_set_back_hides_nothing() {
        assert_eq!(read(&[(5, false, "a"), (1, false, "b")], None)[0].data, "ab");
    }
}
