//! `job`: the runs of services whose tasks run to completion.

use std::time::Duration;

use goat_proto::v1::{
    ListRunsRequest, ListTasksRequest, Run, Service, StartRunRequest, StopRunRequest, TaskLogsRequest,
};

use super::service::{converge, name_or_reference};
use super::{service, task};
use crate::cli::{ConvergeFlags, JobCommand, ListFlags, ReadFlags, WaitFlags};
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, format_duration, local_time, or_dash};
use crate::rows::{JobRow, RunRow, is_job, name_of};
use crate::wait::ChangeKind;

pub async fn run(context: &CommandContext, command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Ls(flags) => ls(context, &flags).await,
        JobCommand::Runs { reference, read } => runs(context, reference, &read).await,
        JobCommand::Run { reference, message, wait } => start(context, reference, message, wait).await,
        JobCommand::Stop { reference } => stop(context, reference).await,
        JobCommand::Logs { reference, run, timestamps } => print_logs(context, reference, run, timestamps).await,
    }
}

async fn ls(context: &CommandContext, flags: &ListFlags) -> Result<(), Failure> {
    let mut jobs = service::list(context, &flags.read).await?;
    jobs.retain(is_job);
    jobs.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    if flags.quiet {
        return context.out.names(jobs.iter().map(|job| &job.id));
    }
    let line = |job: &Service| {
        let row = JobRow::from(job);
        let run = job.run.as_ref();
        vec![
            row.id,
            row.name,
            or_dash(row.schedule.as_deref().unwrap_or_default()),
            run.map_or_else(|| "-".into(), |run| run.number.to_string()),
            run.map_or_else(|| "not started yet".into(), |run| run.state.clone()),
            run.map_or_else(|| "-".into(), |run| age(run.started_at_ms)),
            job.next_run_at_ms.map_or_else(|| "-".into(), local_time),
        ]
    };
    let header = ["ID", "NAME", "SCHEDULE", "RUN", "STATE", "STARTED", "NEXT RUN"];
    context.out.list(&jobs, JobRow::from, &header, line)
}

async fn runs(context: &CommandContext, reference: String, read: &ReadFlags) -> Result<(), Failure> {
    let request = ListRunsRequest { read: read.options(), reference };
    let reply = context.client.unary(request, Control::list_runs).await?;
    context.note_staleness(read, reply.read);
    let line = |run: &Run| {
        let took = run.finished_at_ms.map(|finished_ms| format_duration(finished_ms.saturating_sub(run.started_at_ms)));
        vec![
            run.number.to_string(),
            run.due_at_ms.map_or_else(|| "-".into(), local_time),
            local_time(run.started_at_ms),
            or_dash(&took.unwrap_or_default()),
            run.state.clone(),
            or_dash(&run.author),
            if run.error.is_empty() { run.message.clone() } else { run.error.clone() },
        ]
    };
    let header = ["RUN", "SCHEDULED", "STARTED", "TOOK", "STATE", "BY", ""];
    context.out.list(reply.runs.iter().rev(), RunRow::from, &header, line)
}

async fn start(context: &CommandContext, reference: String, message: String, wait: WaitFlags) -> Result<(), Failure> {
    let request = StartRunRequest { request_id: new_request_id(), reference: reference.clone(), message };
    let reply = context.client.unary(request, Control::start_run).await?;
    let flags = ConvergeFlags { wait, monitor: Duration::ZERO };
    converge(context, &reply, name_or_reference(&reply.name, &reference), (ChangeKind::Run, &flags)).await
}

async fn stop(context: &CommandContext, reference: String) -> Result<(), Failure> {
    let request = StopRunRequest { request_id: new_request_id(), reference: reference.clone() };
    let reply = context.client.unary(request, Control::stop_run).await?;
    context.out.line(format_args!("the run of {} was stopped", name_or_reference(&reply.name, &reference)))
}

async fn print_logs(
    context: &CommandContext,
    reference: String,
    run: Option<u32>,
    timestamps: bool,
) -> Result<(), Failure> {
    let list = ListTasksRequest { service: reference.clone(), all: true, ..ListTasksRequest::default() };
    let mut tasks = context.client.list_tasks(list).await?.tasks;
    let last = tasks.iter().map(|task| task.run).max().unwrap_or_default();
    let run = run.unwrap_or(last);
    // A pending task has no output.
    tasks.retain(|task| task.run == run && !task.node.is_empty());
    if tasks.is_empty() || run == 0 {
        let hint =
            format!("`goatctl job runs {reference}` lists the runs; only the last tasks of each replica are kept");
        return Err(Failure::failed(format!("no output of run {run} of {reference}")).with_hint(hint));
    }
    tasks.sort_by_key(|task| (task.slot, task.attempt));
    for task in &tasks {
        if tasks.len() > 1 {
            print_stderr(&format!("==> {}.{} on {} ({})", task.service, task.slot, task.node, task.state));
        }
        task::logs(context, TaskLogsRequest { reference: task.id.clone(), timestamps, ..Default::default() }).await?;
    }
    Ok(())
}
