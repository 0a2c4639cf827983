//! Standard output: tables and pages for people, JSON and plain IDs for scripts.
//!
//! No other module writes to it, so that a closed pipe always ends the command silently.

pub(crate) mod pipe;

use std::fmt::Display;
use std::io::{IsTerminal, Write};

use comfy_table::presets::NOTHING;
use comfy_table::{Cell, Color, ContentArrangement, Table};
use goat_system::clock::now_ms;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;

use crate::exit::Failure;
use crate::terminal::{printable, printable_line};

/// Maximum length of the last column on a terminal; `inspect` shows the full text.
const MAX_PROBLEM_CHARS: usize = 72;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Table,
    Json,
}

/// Prints the results of a command in the selected format.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: Format,
    is_terminal: bool,
    is_coloured: bool,
}

/// Serializes a value as JSON on one line.
pub fn json_text(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::failed(error.to_string()))
}

impl Output {
    pub fn new(format: Format) -> Self {
        let is_terminal = std::io::stdout().is_terminal();
        // https://no-color.org: the variable must be set and not empty.
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { format, is_terminal, is_coloured: is_terminal && !no_color }
    }

    pub fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Prints a line, with its control characters escaped.
    pub fn line(&self, line: impl Display) -> Result<(), Failure> {
        Ok(writeln!(std::io::stdout().lock(), "{}", printable(&line.to_string()))?)
    }

    /// Writes bytes unchanged and flushes them.
    pub fn bytes(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(bytes)?;
        Ok(stdout.flush()?)
    }

    /// Prints a value as an indented JSON document.
    pub fn json(&self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(value).map_err(|error| Failure::failed(error.to_string()))?;
        self.line(text)
    }

    /// Prints the result of a command as JSON, or else as a line.
    pub fn json_or_line(&self, value: &impl Serialize, line: impl Display) -> Result<(), Failure> {
        if self.is_json() { self.json(value) } else { self.line(line) }
    }

    /// Prints items as a JSON array, or else as a table.
    pub fn list<T, J: Serialize>(
        &self,
        items: impl IntoIterator<Item = T>,
        to_json: impl Fn(T) -> J,
        header: &[&str],
        to_row: impl Fn(T) -> Vec<String>,
    ) -> Result<(), Failure> {
        match self.is_json() {
            true => self.json(&items.into_iter().map(to_json).collect::<Vec<_>>()),
            false => self.table(header, items.into_iter().map(to_row).collect()),
        }
    }

    /// Prints one name per line.
    pub fn names(&self, names: impl IntoIterator<Item = impl Display>) -> Result<(), Failure> {
        names.into_iter().try_for_each(|name| self.line(name))
    }

    /// Prints a table without borders. On a terminal, states are colored.
    pub fn table(&self, header: &[&str], rows: Vec<Vec<String>>) -> Result<(), Failure> {
        let mut table = Table::new();
        table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
        if self.is_coloured {
            table.enforce_styling();
        } else {
            table.force_no_tty();
        }
        table.set_header(header);
        for row in rows {
            let last = row.len().saturating_sub(1);
            // Only color the first state of a row, which is the current one; the second is the desired one.
            let mut state = None;
            let cells = row.into_iter().enumerate().map(|(at, text)| {
                if at == last {
                    return Cell::new_owned(self.shortened(&text));
                }
                let color = color(&text).filter(|_| self.is_coloured && state.is_none());
                state = state.or(color);
                let cell = Cell::new_owned(printable_line(&text));
                if let Some(color) = color { cell.fg(color) } else { cell }
            });
            table.add_row(cells.collect::<Vec<_>>());
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 3));
        }
        // The cells are escaped already, and the colors must not be.
        self.bytes(format!("{}\n", table.trim_fmt()).as_bytes())
    }

    /// Prints keys and values. Further lines of a value are indented below the first.
    pub fn page(&self, entries: &[(&str, String)]) -> Result<(), Failure> {
        let width = entries.iter().map(|(key, _)| key.chars().count()).max().unwrap_or(0) + 2;
        for (key, value) in entries {
            let mut lines = value.lines();
            let first = lines.next().unwrap_or("-");
            self.line(format_args!("{:<width$}{first}", format!("{key}:")))?;
            for line in lines {
                self.line(format_args!("{:<width$}{line}", ""))?;
            }
        }
        Ok(())
    }

    fn shortened(&self, text: &str) -> String {
        let line = printable_line(text);
        if !self.is_terminal || line.chars().count() <= MAX_PROBLEM_CHARS {
            return line;
        }
        line.chars().take(MAX_PROBLEM_CHARS - 1).chain(['…']).collect()
    }
}

fn color(text: &str) -> Option<Color> {
    match text {
        "running" | "ready" | "leader" => Some(Color::Green),
        "failed" | "rejected" | "lost" | "down" => Some(Color::Red),
        "pending" | "assigned" | "preparing" | "starting" | "disconnected" | "drain" => Some(Color::Yellow),
        _ => None,
    }
}

/// Formats Unix milliseconds as RFC 3339 in UTC; `None` for 0, which means never.
pub fn rfc3339(at_ms: u64) -> Option<String> {
    timestamp(at_ms).map(|at| at.to_string())
}

/// Formats Unix milliseconds in the local time zone, with milliseconds.
pub fn local_time(at_ms: u64) -> String {
    match timestamp(at_ms) {
        Some(at) => at.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S%.3f").to_string(),
        None => "-".into(),
    }
}

fn timestamp(at_ms: u64) -> Option<Timestamp> {
    let at_ms = i64::try_from(at_ms).ok().filter(|at_ms| *at_ms > 0)?;
    Timestamp::from_millisecond(at_ms).ok()
}

/// Formats the time since a point in time, as in `5m ago`.
pub fn age(at_ms: u64) -> String {
    if at_ms == 0 { "-".into() } else { age_between(at_ms, now_ms()) }
}

/// Formats the time until a point in time, rounded up, as in `in 5m`; `None` if it has passed.
pub fn time_until(at_ms: u64) -> Option<String> {
    let ms = at_ms.checked_sub(now_ms()).filter(|ms| *ms > 0)?;
    Some(format!("in {}", format_duration(ms.div_ceil(1_000) * 1_000)))
}

fn age_between(at_ms: u64, now_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(at_ms) / 1_000;
    match seconds {
        // Also covers times in the future, since the clocks of the machines differ slightly.
        0 => "now".into(),
        1..60 => format!("{seconds}s ago"),
        60..3_600 => format!("{}m ago", seconds / 60),
        3_600..172_800 => format!("{}h ago", seconds / 3_600),
        _ => format!("{}d ago", seconds / 86_400),
    }
}

/// Formats a duration in milliseconds, as in `1m 30s`.
pub fn format_duration(ms: u64) -> String {
    humantime::format_duration(std::time::Duration::from_millis(ms)).to_string()
}

/// Formats a number of bytes with a binary unit.
pub fn format_bytes(bytes: u64) -> String {
    bytesize::ByteSize::b(bytes).display().iec().to_string()
}

/// Formats thousandths of a CPU as a decimal number.
pub fn format_cpus(millis: u64) -> String {
    let text = format!("{}.{:03}", millis / 1_000, millis % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Replaces an empty cell with a dash, to distinguish it from a missing one.
pub fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".into() } else { text.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_shown_in_one_unit() {
        let age = |seconds: u64| age_between(1, 1 + seconds * 1_000);
        assert_eq!([age(0), age(59), age(60), age(3_599)], ["now", "59s ago", "1m ago", "59m ago"]);
        assert_eq!([age(3_600), age(172_799), age(172_800)], ["1h ago", "47h ago", "2d ago"]);
        assert_eq!(age_between(9_000, 1_000), "now");
    }

    #[test]
    fn amounts_are_shown_without_trailing_zeros() {
        assert_eq!(
            [format_cpus(0), format_cpus(500), format_cpus(2_000), format_cpus(1_250)],
            ["0", "0.5", "2", "1.25"]
        );
        assert_eq!(format_bytes(64 << 20), "64.0 MiB");
        assert_eq!(format_duration(90_000), "1m 30s");
    }

    #[test]
    fn times_are_formatted_in_utc_and_zero_is_none() {
        assert_eq!(rfc3339(1_700_000_000_123).as_deref(), Some("2023-11-14T22:13:20.123Z"));
        assert_eq!(rfc3339(0), None);
        assert_eq!(rfc3339(u64::MAX), None);
    }
}
