//! Stores the most recent log lines in memory, with a size limit. Bug reports include them, wherever the log output
//! itself goes.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::Subscriber;
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::registry::LookupSpan;

const MAX_LINES: usize = 4_000;
const MAX_BYTES: usize = 1 << 20;
/// Maximum length of one line; longer lines are truncated.
const MAX_LINE_BYTES: usize = 4 << 10;

/// The most recent log lines. Clones share the same lines.
#[derive(Debug, Clone, Default)]
pub struct LogBuffer(Arc<Mutex<Lines>>);

#[derive(Debug, Default)]
struct Lines {
    lines: VecDeque<String>,
    bytes: usize,
}

impl Lines {
    fn push(&mut self, mut line: String) {
        if line.len() > MAX_LINE_BYTES {
            line.truncate(line.floor_char_boundary(MAX_LINE_BYTES));
            line.push_str(" (cut)");
        }
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > MAX_LINES || self.bytes > MAX_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len());
        }
    }
}

impl LogBuffer {
    /// Returns a layer that stores the events that pass its filters, as text.
    pub fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_subscriber::fmt::layer().with_ansi(false).with_target(false).with_writer(self.clone())
    }

    /// Returns the lines, oldest first.
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().lines.iter().cloned().collect()
    }
}

/// Collects the text of one event and stores it when dropped.
#[derive(Debug)]
pub struct LineWriter {
    buffer: LogBuffer,
    text: Vec<u8>,
}

impl Write for LineWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LineWriter {
    fn drop(&mut self) {
        let text = String::from_utf8_lossy(&self.text);
        self.buffer.0.lock().push(text.trim_end().to_owned());
    }
}

impl MakeWriter<'_> for LogBuffer {
    type Writer = LineWriter;

    fn make_writer(&self) -> LineWriter {
        LineWriter { buffer: self.clone(), text: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn an_event_becomes_a_line_with_its_fields() {
        let buffer = LogBuffer::default();
        let subscriber = tracing_subscriber::registry().with(buffer.layer());
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(node_id = 7, "a worker reconnected");
            tracing::warn!("nothing");
        });
        let lines = buffer.lines();
        assert_eq!(lines.len(), 2);
        assert!(lines[0].ends_with("INFO a worker reconnected node_id=7"), "{lines:?}");
    }

    #[test]
    fn the_oldest_lines_are_removed_first_and_long_lines_are_truncated() {
        let buffer = LogBuffer::default();
        for number in 0..MAX_LINES + 10 {
            buffer.0.lock().push(format!("line {number}"));
        }
        let lines = buffer.lines();
        assert_eq!((lines.len(), lines[0].as_str()), (MAX_LINES, "line 10"));
        for _ in 0..MAX_LINES {
            buffer.0.lock().push("ä".repeat(MAX_LINE_BYTES));
        }
        let (lines, bytes) = (buffer.lines(), buffer.0.lock().bytes);
        assert!(bytes <= MAX_BYTES && lines.iter().map(String::len).sum::<usize>() == bytes, "{bytes}");
        assert!(lines.iter().all(|line| line.len() < MAX_LINE_BYTES + 10 && line.ends_with(" (cut)")));
    }
}
