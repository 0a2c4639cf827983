//! `service logs`: the output of all tasks of a service, each line with the name of its task.
//!
//! With `--follow`, tasks that start later are included: replacements, moved tasks and new replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{LocalBoxStream, SelectAll};
use goat_proto::v1::{ListTasksRequest, LogChunk, Task, TaskLogsRequest};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::CommandContext;
use crate::describe::task_name;
use crate::exit::{Failure, print_stderr};
use crate::output::pipe::{Piece, Pipe};

/// Interval of checks for new tasks while following.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Managers limit the number of open logs.
const MAX_TASKS: usize = 100;
/// A longer line is printed in parts.
const MAX_LINE_BYTES: usize = 64 << 10;

/// Options of the output.
#[derive(Debug, Clone, Copy)]
pub struct LogOptions {
    pub follow: bool,
    pub tail: Option<u32>,
    pub timestamps: bool,
}

/// A part of a task's output, or the end of its stream.
type Event = (String, Option<Result<LogChunk, Status>>);

pub async fn logs(context: &CommandContext, reference: String, options: LogOptions) -> Result<(), Failure> {
    if context.out.is_json() {
        return Err(Failure::usage("the output of tasks cannot be printed as JSON").with_hint("omit -o json"));
    }
    let mut reader = Reader { context, options, pipe: Pipe::new(), tasks: BTreeMap::new(), open: SelectAll::new() };
    let read = reader.run(&reference).await;
    reader.pipe.finish().await?;
    read
}

struct Reader<'a> {
    context: &'a CommandContext,
    options: LogOptions,
    pipe: Pipe,
    /// All tasks whose output was opened, by id.
    tasks: BTreeMap<String, TaskOutput>,
    open: SelectAll<LocalBoxStream<'static, Event>>,
}

#[derive(Debug, Default)]
struct TaskOutput {
    /// `web.1 on w2 | `
    prefix: String,
    /// Incomplete lines of standard output and standard error.
    partial: [Vec<u8>; 2],
    is_open: bool,
}

impl Reader<'_> {
    async fn run(&mut self, reference: &str) -> Result<(), Failure> {
        self.open_new_tasks(reference, self.options.tail).await?;
        let mut next_poll = Instant::now() + POLL_INTERVAL;
        loop {
            tokio::select! {
                Some((task, event)) = self.open.next() => self.handle(task, event).await?,
                () = sleep_until(next_poll), if self.options.follow => {
                    // A task that has started since the last check has no earlier output to skip.
                    self.open_new_tasks(reference, None).await?;
                    next_poll = Instant::now() + POLL_INTERVAL;
                }
                else => return Ok(()),
            }
        }
    }

    /// Opens the output of the newest task of each slot, unless it was opened before.
    async fn open_new_tasks(&mut self, reference: &str, tail: Option<u32>) -> Result<(), Failure> {
        let request = ListTasksRequest { service: reference.to_owned(), all: true, ..ListTasksRequest::default() };
        let mut newest: BTreeMap<u32, Task> = BTreeMap::new();
        for task in self.context.client.list_tasks(request).await?.tasks {
            let is_newer = newest.get(&task.slot).is_none_or(|other| other.attempt < task.attempt);
            // A pending task has no output.
            if is_newer && !task.node.is_empty() && (task.started_at_ms.is_some() || !task.container_id.is_empty()) {
                newest.insert(task.slot, task);
            }
        }
        if newest.len() > MAX_TASKS {
            let problem = format!("the service has {} tasks, and the output of {MAX_TASKS} can be shown", newest.len());
            return Err(Failure::usage(problem).with_hint("use `goatctl task logs SERVICE.SLOT`"));
        }
        for task in newest.into_values() {
            let tail = match self.tasks.get(&task.id) {
                Some(known) if known.is_open => continue,
                // Its connection was lost: the position in the output is unknown.
                Some(_) => Some(0),
                None => tail,
            };
            self.open_task(&task, tail).await?;
        }
        Ok(())
    }

    async fn open_task(&mut self, task: &Task, tail: Option<u32>) -> Result<(), Failure> {
        let LogOptions { follow, timestamps, .. } = self.options;
        let (id, request) = (task.id.clone(), TaskLogsRequest { reference: task.id.clone(), follow, tail, timestamps });
        let opened = self.context.client.stream(request, async |control, request| control.task_logs(request).await);
        let chunks = match opened.await {
            Ok(chunks) => chunks,
            // Its container was removed, or its node is away. The others are shown nevertheless.
            Err(failure) => {
                print_stderr(&format!("{}: {}", task_name(task), failure.message));
                self.tasks.insert(id, TaskOutput { is_open: true, ..TaskOutput::default() });
                return Ok(());
            }
        };
        let prefix = format!("{} on {} | ", task_name(task), task.node);
        self.tasks.insert(id.clone(), TaskOutput { prefix, is_open: true, ..TaskOutput::default() });
        let end = futures::stream::once(std::future::ready((id.clone(), None)));
        self.open.push(chunks.map(move |chunk| (id.clone(), Some(chunk))).chain(end).boxed_local());
        Ok(())
    }

    async fn handle(&mut self, id: String, event: Option<Result<LogChunk, Status>>) -> Result<(), Failure> {
        let Some(task) = self.tasks.get_mut(&id) else { return Ok(()) };
        match event {
            Some(Ok(chunk)) => {
                let is_stderr = chunk.stream == "stderr";
                if let Some(lines) = task.complete_lines(is_stderr, &chunk.data) {
                    self.pipe.write(Piece::new(is_stderr, lines)).await?;
                }
            }
            Some(Err(status)) => {
                print_stderr(&format!("{}{}; some lines may be missing", task.prefix, status.message()));
                // Opened again with the next check, if the task still exists.
                task.is_open = !self.options.follow;
            }
            None => {
                for is_stderr in [false, true] {
                    if let Some(rest) = task.rest(is_stderr) {
                        self.pipe.write(Piece::new(is_stderr, rest)).await?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl TaskOutput {
    /// Adds output, and returns all complete lines with their prefix.
    fn complete_lines(&mut self, is_stderr: bool, data: &[u8]) -> Option<Vec<u8>> {
        let partial = &mut self.partial[usize::from(is_stderr)];
        partial.extend(data);
        let end = match partial.iter().rposition(|byte| *byte == b'\n') {
            Some(at) => at + 1,
            None if partial.len() > MAX_LINE_BYTES => partial.len(),
            None => return None,
        };
        let rest = partial.split_off(end);
        Some(with_prefix(&self.prefix, &std::mem::replace(partial, rest)))
    }

    /// Returns a last line without a newline.
    fn rest(&mut self, is_stderr: bool) -> Option<Vec<u8>> {
        let rest = std::mem::take(&mut self.partial[usize::from(is_stderr)]);
        (!rest.is_empty()).then(|| with_prefix(&self.prefix, &rest))
    }
}

fn with_prefix(prefix: &str, lines: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(lines.len() + prefix.len());
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        out.extend(prefix.as_bytes());
        out.extend(line);
    }
    if !out.ends_with(b"\n") {
        out.push(b'\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_printed_whole_with_the_name_of_their_task() {
        let mut task = TaskOutput { prefix: "web.1 | ".into(), ..TaskOutput::default() };
        let mut lines = |is_stderr, data: &str| {
            task.complete_lines(is_stderr, data.as_bytes()).map(|lines| String::from_utf8(lines).expect("text"))
        };
        assert_eq!(lines(false, "one\ntw"), Some("web.1 | one\n".into()));
        assert_eq!(lines(true, "err"), None, "the streams are separate");
        assert_eq!(lines(false, "o\n\nthree"), Some("web.1 | two\nweb.1 | \n".into()));
        assert_eq!(lines(false, &"x".repeat(MAX_LINE_BYTES)).map(|line| line.len()), Some(MAX_LINE_BYTES + 5 + 9));
        assert_eq!(task.rest(true), Some(b"web.1 | err\n".to_vec()));
        assert_eq!(task.rest(false), None);
    }
}
