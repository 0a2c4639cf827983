//! `task ls` and `task inspect`, and how tasks are shown.
//!
//! `task logs`: prints a task's output, standard error of the task to standard error.
//!
//! `rebalance` and `task stop`: moving tasks by replacing them.

use std::time::Duration;

use goat_proto::v1::{
    GetTaskRequest, ListTasksRequest, LogChunk, PlanRebalanceRequest, ServiceReply, StopTaskRequest, Task, TaskDetail,
    TaskLogsRequest, TaskMove,
};
use serde_json::json;
use tokio::time::sleep;

use super::ending_tasks::warn_about_stop;
use super::service::wait_until_converged;
use crate::cli::{ConvergeFlags, ListTasksArgs, ReadFlags};
use crate::client::{Control, is_connection_lost, new_request_id};
use crate::command_context::CommandContext;
use crate::describe::{due_ms, leaving_reason, problem, since_ms, spec_page, task_name};
use crate::exit::{Failure, print_stderr};
use crate::output::pipe::Pipe;
use crate::output::{age, local_time, or_dash, time_until};
use crate::rows::{TaskPage, TaskRow, spec_of};
use crate::wait::{ChangeKind, WaitOutcome};

const HEADER: [&str; 8] = ["ID", "NAME", "NODE", "STATE", "DESIRED", "SINCE", "ATTEMPT", "PROBLEM"];

/// Delay before the stream is opened again, in case a manager ends every stream immediately.
const REOPEN_DELAY: Duration = Duration::from_millis(500);

pub async fn ls(context: &CommandContext, args: ListTasksArgs) -> Result<(), Failure> {
    let ListTasksArgs { all, service, node, state, list: flags } = args;
    let request = ListTasksRequest {
        read: flags.read.options(),
        service: service.unwrap_or_default(),
        node: node.unwrap_or_default(),
        // A filter by state also applies to ended tasks.
        all: all || state.is_some(),
        page: String::new(),
    };
    let reply = context.client.list_tasks(request).await?;
    context.note_staleness(&flags.read, reply.read);
    let mut tasks = reply.tasks;
    tasks.retain(|task| state.as_ref().is_none_or(|state| *state == task.state));
    print_tasks(context, tasks, flags.quiet)
}

/// Prints tasks by service and slot, with `quiet` only their ids.
pub(super) fn print_tasks(context: &CommandContext, mut tasks: Vec<Task>, quiet: bool) -> Result<(), Failure> {
    let out = context.out;
    tasks.sort_by(|a, b| (&a.service, a.slot, b.attempt).cmp(&(&b.service, b.slot, a.attempt)));
    if quiet {
        return out.names(tasks.iter().map(|task| &task.id));
    }
    out.list(&tasks, TaskRow::from, &HEADER, row)
}

pub async fn inspect(context: &CommandContext, reference: String, read: &ReadFlags) -> Result<(), Failure> {
    let request = GetTaskRequest { read: read.options(), reference };
    let detail = context.client.unary(request, Control::get_task).await?;
    if context.out.is_json() {
        return context.out.json(&TaskPage::new(&detail)?);
    }
    context.out.page(&page(&detail)?)
}

fn page(detail: &TaskDetail) -> Result<Vec<(&'static str, String)>, Failure> {
    let task = detail.task.clone().unwrap_or_default();
    let time = |at_ms: Option<u64>| at_ms.map(|at_ms| format!("{} ({})", local_time(at_ms), age(at_ms)));
    let filters = detail.filters.iter().map(|count| format!("{} {}", count.nodes, count.text));
    let history = detail.history.iter().map(|task| before(task).trim_end().to_owned());
    let due = |at_ms| format!("{} ({})", local_time(at_ms), time_until(at_ms).unwrap_or_else(|| "now".into()));
    let entries = [
        ("ID", task.id.clone()),
        ("Name", task_name(&task)),
        ("Service", format!("{} ({})", task.service, task.service_id)),
        ("Node", if task.node.is_empty() { "-".into() } else { format!("{} ({})", task.node, task.node_id) }),
        ("State", format!("{}, desired {}", task.state, task.desired)),
        ("Problem", problem(&task)),
        ("Leaving node", leaving_reason(&task)),
        ("Excluded nodes", filters.collect::<Vec<_>>().join("\n")),
        ("Attempt", format!("{}, cause: {}", task.attempt, task.cause)),
        ("Created", time(Some(task.created_at_ms)).unwrap_or_default()),
        ("Next attempt", due_ms(&task).map(due).unwrap_or_default()),
        ("Started", time(task.started_at_ms).unwrap_or_default()),
        ("Ended", time(task.finished_at_ms).unwrap_or_default()),
        ("Container", task.container_id.clone()),
        ("Fencing token", if task.fencing_token == 0 { String::new() } else { task.fencing_token.to_string() }),
        ("Earlier tasks", history.collect::<Vec<_>>().join("\n")),
    ];
    let mut page: Vec<_> = entries.into_iter().filter(|(_, value): &(_, String)| !value.is_empty()).collect();
    page.extend(spec_page(&spec_of(detail.spec.as_ref())?));
    Ok(page)
}

/// Formats an earlier task of the slot as one line.
fn before(task: &Task) -> String {
    let (node, age) = (or_dash(&task.node), age(since_ms(task)));
    format!("{}  {} ({})  {node}  {}  {age}  {}", task.id, task.attempt, task.cause, task.state, problem(task))
}

/// A row of the table with [`HEADER`].
fn row(task: &Task) -> Vec<String> {
    vec![
        task.id.clone(),
        task_name(task),
        or_dash(&task.node),
        task.state.clone(),
        task.desired.clone(),
        age(since_ms(task)),
        task.attempt.to_string(),
        problem(task),
    ]
}

pub async fn logs(context: &CommandContext, mut request: TaskLogsRequest) -> Result<(), Failure> {
    let client = &context.client;
    if context.out.is_json() {
        return Err(Failure::usage("the output of a task cannot be printed as JSON").with_hint("omit -o json"));
    }
    let mut pipe = Pipe::new();
    loop {
        let mut chunks = client.stream(request.clone(), Control::task_logs).await?;
        let broken = loop {
            match chunks.message().await {
                Ok(Some(chunk)) => {
                    advance(&mut request, &chunk, "");
                    pipe.write(chunk.into()).await?
                }
                // The task has ended, and its output is complete.
                Ok(None) => return pipe.finish().await,
                Err(status) => break status,
            }
        };
        if !is_connection_lost(&broken) {
            // Print the remaining output before the error.
            pipe.finish().await?;
            return Err(Failure::from_status(&broken));
        }
        if !request.follow {
            pipe.finish().await?;
            return Err(
                Failure::failed("the connection was lost before the end of the output").with_hint("repeat the command")
            );
        }

        client.expect_interruptions();
        sleep(REOPEN_DELAY).await;
    }
}

/// Changes a request so that it continues after a chunk.
pub(super) fn advance(request: &mut TaskLogsRequest, chunk: &LogChunk, prefix: &str) {
    if chunk.follows_gap {
        print_stderr(&format!("{prefix}lines may be missing here: the node has rotated its log files meanwhile"));
    }
    // An older worker sends no place, and can only continue with new output.
    (request.cursor, request.tail) = (chunk.cursor, chunk.cursor.is_none().then_some(0));
}

pub async fn stop_task(context: &CommandContext, reference: String) -> Result<(), Failure> {
    let reply = request_stop(context, reference.clone(), false).await?;
    warn_about_stop(&context.client, &reply.id).await;
    context.out.line(format_args!("{reference} is being stopped"))
}

/// Replaces the task of one slot, and waits for the new one.
pub async fn restart(context: &CommandContext, reference: String, flags: &ConvergeFlags) -> Result<(), Failure> {
    let request = StopTaskRequest { request_id: new_request_id(), reference, moved: true, restart: true };
    let reply = context.client.unary(request, Control::stop_task).await?;
    warn_about_stop(&context.client, &reply.id).await;
    super::service::converge(context, &reply, &reply.name, (ChangeKind::Scale, flags)).await
}

async fn request_stop(context: &CommandContext, reference: String, moved: bool) -> Result<ServiceReply, Failure> {
    let request = StopTaskRequest { request_id: new_request_id(), reference, moved, restart: false };
    context.client.unary(request, Control::stop_task).await
}

pub async fn rebalance(context: &CommandContext, dry_run: bool, flags: &ConvergeFlags) -> Result<(), Failure> {
    if flags.wait.detach && !dry_run {
        let hint = "use --dry-run to list the moves";
        return Err(Failure::usage("tasks are moved one at a time, which needs this command").with_hint(hint));
    }
    let moves = context.client.unary(PlanRebalanceRequest::default(), Control::plan_rebalance).await?.moves;
    let to_json = |moved: &TaskMove| json!({ "task": moved.task_id, "service": moved.service, "slot": moved.slot, "from": moved.from, "to": moved.to });
    let row =
        |moved: &TaskMove| vec![format!("{}.{}", moved.service, moved.slot), moved.from.clone(), moved.to.clone()];
    if moves.is_empty() && !context.out.is_json() {
        context.out.line("nothing to do: the tasks of all services are spread evenly")?;
    } else {
        context.out.list(&moves, to_json, &["TASK", "FROM", "TO"], row)?;
    }
    if dry_run {
        return Ok(());
    }
    for moved in moves {
        let reply = match request_stop(context, moved.task_id, true).await {
            Ok(reply) => reply,
            Err(failure) => {
                print_stderr(&format!("note: {}.{} is left alone: {}", moved.service, moved.slot, failure.message));
                continue;
            }
        };
        let (outcome, _) = wait_until_converged(context, &reply, &moved.service, (ChangeKind::Scale, flags)).await?;
        if outcome == WaitOutcome::Detached {
            return Ok(());
        }
    }
    Ok(())
}
