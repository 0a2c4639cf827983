//! `service logs`: the output of all tasks of a service, each line with the name of its task.
//!
//! With `--follow`, tasks that start later are included: replacements, moved tasks and new replicas. The attempts of a
//! slot are printed one after the other. After a lost connection, the output continues at the place of the last chunk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use goat_proto::v1::{ListTasksRequest, Task, TaskLogsRequest};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;
use tonic::{Code, Response, Status};

use super::task::advance;
use crate::cli::LogFlags;
use crate::client::{Client, Control};
use crate::command_context::CommandContext;
use crate::describe::{has_ended, task_name};
use crate::exit::{Exit, Failure, print_stderr};
use crate::output::pipe::{Piece, Pipe};

/// Interval of checks for new tasks while following.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Managers limit the number of open logs.
const MAX_TASKS: usize = 100;
/// A longer line is printed in parts.
const MAX_LINE_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
struct TaskOutput {
    /// `web.1 on w2 | `
    prefix: String,
    /// Incomplete lines of standard output and standard error.
    partial: [Vec<u8>; 2],
}

pub async fn logs(context: &CommandContext, reference: String, flags: LogFlags) -> Result<(), Failure> {
    if context.out.is_json() {
        return Err(Failure::usage("the output of tasks cannot be printed as JSON").with_hint("omit -o json"));
    }
    let reader = Reader { client: &context.client, flags, pipe: Mutex::new(Pipe::new()) };
    let read = reader.run(reference).await;
    reader.pipe.into_inner().finish().await?;
    read
}

struct Reader<'a> {
    client: &'a Client,
    flags: LogFlags,
    pipe: Mutex<Pipe>,
}

/// A task whose output has not been read to its end.
struct Source {
    task: Task,
    request: TaskLogsRequest,
    output: TaskOutput,
    has_warned: bool,
}

impl Reader<'_> {
    async fn run(&self, service: String) -> Result<(), Failure> {
        let request = ListTasksRequest { service, all: true, ..ListTasksRequest::default() };
        let (tasks, known) = watch::channel(self.client.list_tasks(request.clone()).await?.tasks);
        let poll = async {
            loop {
                sleep(POLL_INTERVAL).await;
                self.client.expect_interruptions();
                match self.client.list_tasks(request.clone()).await {
                    Ok(listed) => drop(tasks.send_replace(listed.tasks)),
                    Err(failure) if failure.exit == Exit::Unreachable => {}
                    Err(failure) => return Err(failure),
                }
            }
        };
        tokio::select! {
            result = self.read_slots(known) => result,
            result = poll, if self.flags.follow => result,
        }
    }

    async fn read_slots(&self, mut known: watch::Receiver<Vec<Task>>) -> Result<(), Failure> {
        let (mut slots, mut readers, mut tail) = (BTreeSet::new(), FuturesUnordered::new(), self.flags.tail);
        loop {
            let new: Vec<u32> =
                known.borrow_and_update().iter().map(|task| task.slot).filter(|slot| slots.insert(*slot)).collect();
            if slots.len() > MAX_TASKS {
                let problem =
                    format!("the service has {} tasks, and the output of {MAX_TASKS} can be shown", slots.len());
                return Err(Failure::usage(problem).with_hint("use `goatctl task logs SERVICE.SLOT`"));
            }
            readers.extend(new.into_iter().map(|slot| self.read_slot(slot, known.clone(), tail)));
            // A task that starts later has no earlier output to skip.
            tail = None;
            tokio::select! {
                Some(result) = readers.next() => result?,
                Ok(()) = known.changed(), if self.flags.follow => {}
                else => return Ok(()),
            }
        }
    }

    async fn read_slot(
        &self,
        slot: u32,
        mut known: watch::Receiver<Vec<Task>>,
        mut tail: Option<u32>,
    ) -> Result<(), Failure> {
        // By the id of the task; `None` once its output is complete.
        let mut sources: BTreeMap<String, Option<Source>> = BTreeMap::new();
        loop {
            let has_output =
                |task: &&Task| task.slot == slot && (task.started_at_ms.is_some() || has_own_container(task));
            let tasks: Vec<Task> = known.borrow_and_update().iter().filter(has_output).cloned().collect();
            sources.retain(|id, source| {
                let is_known = tasks.iter().any(|task| task.id == *id);
                if let Some(source) = source.as_mut().filter(|_| !is_known) {
                    source.warn("the task was deleted; its last lines may be missing");
                }
                is_known
            });
            for task in tasks {
                let has_ended = has_ended(&task.state);
                let entry = sources
                    .entry(task.id.clone())
                    .or_insert_with(|| Some(Source::new(task, LogFlags { tail, ..self.flags })));
                let Some(source) = entry else { continue };
                // A stream also ends when Docker restarts. Only one that began after the task's end is complete.
                if self.copy(source).await? && (has_ended || !self.flags.follow) {
                    self.finish(&mut source.output).await?;
                    *entry = None;
                }
            }
            tail = None;
            if !self.flags.follow || known.changed().await.is_err() {
                return Ok(());
            }
        }
    }

    /// Prints one stream. Returns `false` if another stream may get further.
    async fn copy(&self, source: &mut Source) -> Result<bool, Failure> {
        // A worker that is away must not delay the next attempt of the slot, so the client does not retry for it.
        let opened = self.client.unary(source.request.clone(), async |control: &mut Control, request| {
            match control.task_logs(request).await {
                Err(status) if !status.metadata().contains_key(goat_proto::WORKER_AWAY) && !is_denial(&status) => {
                    Err(status)
                }
                reply => Ok(Response::new(reply.map(Response::into_inner))),
            }
        });
        let mut chunks = match opened.await {
            Ok(Ok(chunks)) => chunks,
            Ok(Err(status)) => return source.is_final(&status, self.flags.follow),
            Err(failure) => {
                source.warn(&failure.message);
                return Ok(false);
            }
        };
        loop {
            let chunk = match chunks.message().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => return Ok(true),
                Err(status) => return source.is_final(&status, self.flags.follow),
            };
            advance(&mut source.request, &chunk, &source.output.prefix);
            let is_stderr = chunk.stream == "stderr";
            if let Some(lines) = source.output.complete_lines(is_stderr, &chunk.data) {
                self.pipe.lock().await.write(Piece::new(is_stderr, lines)).await?;
            }
        }
    }

    async fn finish(&self, output: &mut TaskOutput) -> Result<(), Failure> {
        for is_stderr in [false, true] {
            if let Some(rest) = output.rest(is_stderr) {
                self.pipe.lock().await.write(Piece::new(is_stderr, rest)).await?;
            }
        }
        Ok(())
    }
}

impl Source {
    fn new(task: Task, flags: LogFlags) -> Self {
        let output =
            TaskOutput { prefix: format!("{} on {} | ", task_name(&task), task.node), ..TaskOutput::default() };
        Self { request: flags.request(task.id.clone()), task, output, has_warned: false }
    }

    /// Whether an error ends the output. It is printed then. A denial ends the command.
    fn is_final(&mut self, status: &Status, is_followed: bool) -> Result<bool, Failure> {
        if is_denial(status) {
            return Err(Failure::from_status(status));
        }
        let is_final = !is_followed || status.code() == Code::FailedPrecondition;
        if is_final {
            self.warn(status.message());
        }
        Ok(is_final)
    }

    fn warn(&mut self, problem: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            print_stderr(&format!("{} (attempt {}): {problem}", task_name(&self.task), self.task.attempt));
        }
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

fn is_denial(status: &Status) -> bool {
    status.code() == Code::PermissionDenied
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

/// Whether a task has a container that may have output. That of a successor may never be started.
fn has_own_container(task: &Task) -> bool {
    !task.container_id.is_empty() && (!task.is_successor || task.exit_code.is_some())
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
