//! The last output of a failed task, for the error message.

use std::time::Duration;

use goat_proto::v1::{Task, TaskLogsRequest};
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, Control};
use crate::describe::task_name;

/// Maximum number of lines, and of characters per line.
const MAX_LINES: u32 = 10;
const MAX_LINE_CHARS: usize = 200;
/// Maximum number of bytes to read.
const MAX_BYTES: usize = 64 << 10;
/// Maximum time to spend, since the result of the command is already known.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a heading and the last lines, each after a newline; empty if no output is available.
pub async fn of(client: &Client, task: &Task) -> String {
    if task.started_at_ms.is_none() && task.container_id.is_empty() {
        return String::new();
    }
    let request = TaskLogsRequest { reference: task.id.clone(), tail: Some(MAX_LINES), ..Default::default() };
    let output = read(client, request, TIMEOUT, MAX_BYTES).await;
    let lines = format_lines(&String::from_utf8_lossy(&output));
    if lines.is_empty() {
        return String::new();
    }
    format!("\n  last output of {} (task {}, on {}):{lines}", task_name(task), task.id, task.node)
}

/// Reads as much of a task's output as arrives in time, until it has `max_bytes`.
pub async fn read(client: &Client, request: TaskLogsRequest, within: Duration, max_bytes: usize) -> Vec<u8> {
    let deadline = Instant::now() + within;
    let mut output = Vec::new();
    let opened = client.stream(request, Control::task_logs);
    let Ok(Ok(mut chunks)) = timeout_at(deadline, opened).await else { return output };
    while output.len() < max_bytes
        && let Ok(Ok(Some(chunk))) = timeout_at(deadline, chunks.message()).await
    {
        output.extend_from_slice(&chunk.data);
    }
    output
}

/// Formats the last lines, without control characters that could move the terminal's cursor.
fn format_lines(output: &str) -> String {
    let lines: Vec<&str> = output.lines().collect();
    let last = &lines[lines.len().saturating_sub(MAX_LINES as usize)..];
    let shown = last.iter().map(|line| {
        let plain: String = line.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_LINE_CHARS).collect();
        let more = if line.chars().count() > MAX_LINE_CHARS { "…" } else { "" };
        format!("\n    | {}{more}", plain.trim_end())
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_is_limited_and_contains_no_control_characters() {
        assert_eq!(format_lines(""), "");
        assert_eq!(format_lines("one\ntwo\x1b[2J\r\n"), "\n    | one\n    | two [2J");
        let many: String = (0..100).map(|line| format!("line {line}\n")).collect();
        assert_eq!(format_lines(&many).lines().count(), 11);
        assert!(format_lines(&many).contains("line 90") && !format_lines(&many).contains("line 89"));
        assert_eq!(format_lines(&"x".repeat(10_000)).chars().count(), "\n    | ".len() + MAX_LINE_CHARS + 1);
    }
}
