//! `stats`: the resources that running tasks use, as their workers measure them now.

use futures::StreamExt;
use goat_core::model::TaskState;
use goat_proto::v1::{GetUsageRequest, ListTasksRequest, Task, TaskUsage};
use serde_json::json;

use crate::client::{Client, TaskOperationsClient};
use crate::command_context::CommandContext;
use crate::describe::task_name;
use crate::exit::{Failure, print_stderr};
use crate::output::format_bytes;

/// Each measurement takes a second, and is one of the streams that a worker may have.
const CONCURRENT_TASKS: usize = 16;

pub async fn stats(context: &CommandContext, service: Option<String>, node: Option<String>) -> Result<(), Failure> {
    let request =
        ListTasksRequest { service: service.unwrap_or_default(), node: node.unwrap_or_default(), ..Default::default() };
    let mut tasks = context.client.list_tasks(request).await?.tasks;
    tasks.retain(|task| task.state() == Some(TaskState::Running));
    tasks.sort_by(|a, b| (&a.service, a.slot).cmp(&(&b.service, b.slot)));
    let measured = futures::stream::iter(&tasks).map(|task| measure(context, task)).buffered(CONCURRENT_TASKS);
    let measured = measured.collect::<Vec<_>>().await.into_iter().flatten();
    let header = ["TASK", "NODE", "CPU", "MEMORY", "DISK READ / WRITTEN", "NET IN / OUT", "THREADS"];
    context.out.list(measured, json_row, &header, row)
}

/// Prints why a task cannot be measured; the others are shown nevertheless.
async fn measure<'a>(context: &CommandContext, task: &'a Task) -> Option<(&'a Task, TaskUsage)> {
    let usage = usage_of(&context.client, task).await;
    Some((task, usage.map_err(|problem| print_stderr(&format!("{}: {problem}", task_name(task)))).ok()?))
}

pub async fn usage_of(client: &Client, task: &Task) -> Result<TaskUsage, String> {
    let usage = client.operate(GetUsageRequest { task: task.id.clone() }, TaskOperationsClient::get_usage).await;
    usage.map_err(|failure| failure.message)
}

fn row((task, usage): (&Task, TaskUsage)) -> Vec<String> {
    let pair = |first, second| format!("{} / {}", format_bytes(first), format_bytes(second));
    vec![
        task_name(task),
        task.node.clone(),
        format!("{:.1}%", usage.cpu_millis as f64 / 10.0),
        format_bytes(usage.memory_bytes),
        pair(usage.read_bytes, usage.written_bytes),
        pair(usage.received_bytes, usage.sent_bytes),
        usage.threads.to_string(),
    ]
}

fn json_row((task, usage): (&Task, TaskUsage)) -> serde_json::Value {
    json!({
        "id": task.id,
        "service": task.service,
        "slot": task.slot,
        "node": task.node,
        "cpu_millis": usage.cpu_millis,
        "memory_bytes": usage.memory_bytes,
        "read_bytes": usage.read_bytes,
        "written_bytes": usage.written_bytes,
        "received_bytes": usage.received_bytes,
        "sent_bytes": usage.sent_bytes,
        "threads": usage.threads,
    })
}
