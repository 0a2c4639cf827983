//! The output of services, tasks and containers. Each line is one frame: `[TIME] [DETAILS] LINE`.
//!
//! The output of a followed task continues after a change of the leader, from the last place that was sent.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use goat_core::model::{ServiceId, Task, TaskId};
use goat_core::state::State;
use goat_proto::v1;
use goat_proto::v1::control_server::Control as _;
use goat_system::clock;
use tokio::time::Instant;
use tonic::Status;

use super::request::Call;
use super::response::{self, BodySender, Channel, NS_PER_MS, Reply, frame, stream_type};
use super::{LEADER_TIMEOUT, containers, log_details, services, tasks};
use crate::api::lookup::Access;
use crate::raft::Group;

/// Tasks that one request follows at the same time. A manager relays no more streams.
const MAX_FOLLOWED_TASKS: usize = 64;
/// Interval at which new tasks are looked for, and at which a broken stream is opened again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The tasks whose output is wanted.
#[derive(Debug, Clone, Copy)]
enum Source {
    Service(ServiceId),
    Task(TaskId),
}

impl Source {
    /// Returns the tasks that have output, oldest first, and whether there may be more later.
    fn tasks(self, state: &State) -> (Vec<TaskId>, bool) {
        let has_output = |task: &&Task| task.container_id.is_some() || task.started_at_ms.is_some();
        match self {
            Self::Service(id) => {
                let mut tasks: Vec<_> = state.tasks_of_service(id).filter(has_output).collect();
                tasks.sort_by_key(|task| task.created_at_ms);
                (tasks.iter().map(|task| task.id).collect(), state.service(id).is_some())
            }
            Self::Task(id) => match state.task(id) {
                Some(task) if has_output(&task) => (vec![id], false),
                task => (Vec::new(), task.is_some_and(|task| !task.state.is_terminal())),
            },
        }
    }
}

/// One request for output.
struct LogStream {
    call: Call,
    group: Group,
    /// Without a task.
    request: v1::TaskLogsRequest,
    is_tty: bool,
    body: BodySender,
}

pub(super) async fn of_service(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let service = services::find(&group.view().read(), &call.reference, Access::Read)?.clone();
    open(call, group, Source::Service(service.id), service.spec.container.tty)
}

pub(super) async fn of_task(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let task = tasks::find(&group.view().read(), &call.reference)?.clone();
    open_task(call, group, &task)
}

pub(super) async fn of_container(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let task = containers::find(&group, &call.reference).await?;
    open_task(call, group, &task)
}

fn open_task(call: Call, group: Group, task: &Task) -> Reply {
    let is_tty = group.view().read().spec_of(task).is_some_and(|spec| spec.container.tty);
    open(call, group, Source::Task(task.id), is_tty)
}

fn open(call: Call, group: Group, source: Source, is_tty: bool) -> Reply {
    if !call.flag("stdout") && !call.flag("stderr") {
        return Err(Status::invalid_argument("Bad parameters: you must choose at least one stream"));
    }
    let service = match source {
        Source::Service(id) => Some(id),
        Source::Task(id) => group.view().read().task(id).map(|task| task.service),
    };
    service.into_iter().try_for_each(|service| crate::api::logs::authorize(&group, service))?;
    let since = call.time_ns("since")?.map(|at_ns| v1::LogPosition { at_ns, records: 0 });
    let request = v1::TaskLogsRequest {
        reference: String::new(),
        follow: call.flag("follow"),
        // As in Docker, anything but a number means all.
        tail: call.number("tail").ok(),
        timestamps: call.flag("timestamps"),
        cursor: since.map(|_| v1::LogCursor { stdout: since, stderr: since }),
        until_ms: call.time_ns("until")?.map(|at_ns| at_ns / NS_PER_MS),
    };
    let permit = call.backend.reserve_stream(call.client())?;
    response::streamed(stream_type(call.version, is_tty), |body| async move {
        let (_permit, stream) = (permit, LogStream { call, group, request, is_tty, body });
        let sent = if stream.request.follow { stream.follow(source).await } else { stream.send_all(source).await };
        if let Err(status) = sent {
            let text = format!("incomplete log stream: {}\n", status.message());
            stream.body.send(frame(Channel::Error, is_tty, text.as_bytes())).await;
        }
        Ok(())
    })
}

impl LogStream {
    /// Sends the output of one task after the other. Continues after a failure, and returns the first one.
    async fn send_all(&self, source: Source) -> Result<(), Status> {
        let (tasks, mut outcome) = (source.tasks(&self.group.view().read()).0, Ok(()));
        for task in tasks {
            outcome = outcome.and(self.send_task(task, self.request.clone()).await);
        }
        outcome
    }

    async fn follow(&self, source: Source) -> Result<(), Status> {
        let (mut known, mut open, mut request) = (BTreeSet::new(), FuturesUnordered::new(), self.request.clone());
        loop {
            let (tasks, may_grow) = source.tasks(&self.group.view().read());
            for task in tasks.iter().copied().filter(|task| !known.contains(task)) {
                if self.has_ended(task) {
                    self.send_task(task, v1::TaskLogsRequest { follow: false, ..request.clone() }).await?;
                } else {
                    open.push(self.send_task(task, request.clone()));
                }
            }
            if open.len() > MAX_FOLLOWED_TASKS {
                let problem =
                    format!("{} tasks are over the limit of {MAX_FOLLOWED_TASKS}; follow single tasks", open.len());
                return Err(Status::resource_exhausted(problem));
            }
            if (open.is_empty() && !may_grow)
                || request.until_ms.is_some_and(|until_ms| until_ms < clock::now_ms() && open.is_empty())
            {
                return Ok(());
            }
            // Later tasks are sent from their first line.
            (known, request.tail) = (tasks.into_iter().collect(), None);
            tokio::select! {
                Some(ended) = open.next() => ended?,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn details(&self, task: TaskId) -> Option<String> {
        self.call.flag("details").then(|| log_details::of(&self.group.view().read(), task)).flatten()
    }

    fn has_ended(&self, task: TaskId) -> bool {
        self.group.view().read().task(task).is_none_or(|task| task.state.is_terminal())
    }

    /// Nodes remove the containers of tasks that have ended, so that the failure of such a task's stream is not an error.
    async fn send_task(&self, task: TaskId, mut request: v1::TaskLogsRequest) -> Result<(), Status> {
        request.reference = task.to_string();
        let mut failing_since = None;
        loop {
            let before = request.cursor;
            let Err(status) = self.send_until_broken(task, &mut request).await else { return Ok(()) };
            let since = failing_since.filter(|_| request.cursor == before).unwrap_or_else(Instant::now);
            if self.has_ended(task) && status.code() != tonic::Code::ResourceExhausted {
                if status.metadata().contains_key(goat_proto::WORKER_AWAY) {
                    self.warn_of_absent_task(task, &status).await;
                }
                return Ok(());
            }
            if !request.follow || since.elapsed() > LEADER_TIMEOUT || status.code() == tonic::Code::ResourceExhausted {
                return Err(Status::new(status.code(), format!("task {task}: {}", status.message())));
            }
            failing_since = Some(since);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a warning as a line of the task's standard error. An error would fail every request while a node is down.
    async fn warn_of_absent_task(&self, task: TaskId, status: &Status) {
        let details = self.details(task);
        let time = self.request.timestamps.then(|| {
            format!("{} ", humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_millis(clock::now_ms())))
        });
        let line = format!(
            "{}{}warning: the output of task {task} is missing: {}\n",
            time.unwrap_or_default(),
            details.unwrap_or_default(),
            status.message()
        );
        if self.call.flag("stderr") {
            self.body.send(frame(Channel::Stderr, self.is_tty, line.as_bytes())).await;
        }
    }

    /// Moves the request's cursor past the output that was sent.
    async fn send_until_broken(&self, task: TaskId, request: &mut v1::TaskLogsRequest) -> Result<(), Status> {
        let details = self.details(task);
        let chunks = self.call.backend.control.task_logs(tonic::Request::new(request.clone()));
        let mut chunks = self.call.context.clone().scope(chunks).await?.into_inner();
        let mut time = request.timestamps.then(Vec::new);
        while let Some(chunk) = chunks.next().await.transpose()? {
            if chunk.cursor.is_some() {
                (request.cursor, request.tail) = (chunk.cursor, None);
            }
            if !chunk.data.is_empty() && self.call.flag(&chunk.stream) {
                self.body.send(frames(&chunk, self.is_tty, details.as_deref().unwrap_or_default(), &mut time)).await;
            }
        }
        Ok(())
    }
}

/// `time` is that of the last line, if lines have one. The rest of a line that was split gets it again.
fn frames(chunk: &v1::LogChunk, is_tty: bool, details: &str, time: &mut Option<Vec<u8>>) -> Vec<u8> {
    let (mut out, channel) = (Vec::new(), if chunk.stream == "stderr" { Channel::Stderr } else { Channel::Stdout });
    for mut line in chunk.data.split_inclusive(|byte| *byte == b'\n') {
        let first = line.split_inclusive(|byte| *byte == b' ').next().unwrap_or_default();
        let is_time = || str::from_utf8(first).is_ok_and(|text| humantime::parse_rfc3339(text.trim_end()).is_ok());
        if let Some(time) = time.as_mut().filter(|_| is_time()) {
            (*time, line) = (first.to_vec(), &line[first.len()..]);
        }
        out.extend(frame(channel, is_tty, &[time.as_deref().unwrap_or_default(), details.as_bytes(), line].concat()));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_has_a_frame_with_its_time_before_the_details() {
        let data = "2026-01-02T03:04:05.000000006Z a\nrest".into();
        let chunk = v1::LogChunk { data, stream: "stderr".into(), ..Default::default() };
        let sent = frames(&chunk, false, "k=v ", &mut Some(Vec::new()));
        let expected = "\x02\0\0\0\0\0\0\x252026-01-02T03:04:05.000000006Z k=v a\n\
                        \x02\0\0\0\0\0\0\x272026-01-02T03:04:05.000000006Z k=v rest";
        assert_eq!(String::from_utf8_lossy(&sent), expected);
    }
}
