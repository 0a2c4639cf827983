//! `network trace`: the way of a connection, as the worker at its beginning reports it.

use goat_core::model::TaskState;
use goat_proto::v1::{ListTasksRequest, NetworkTrace, TraceHop, TraceIngressRequest, TraceRequest};
use serde_json::json;

use crate::client::{NodeOperationsClient, TaskOperationsClient};
use crate::command_context::CommandContext;
use crate::exit::Failure;

/// The source that stands for a client of an ingress port.
const OUTSIDE: &str = "outside";

pub async fn run(context: &CommandContext, from: &str, to: &str) -> Result<(), Failure> {
    // An operation goes to the manager that has answered the last request.
    context.client.get_status().await?;
    let trace = if from == OUTSIDE {
        let no_port = || Failure::usage(format!("{to:?} has no port")).with_hint("name a node and a port, as in w1:80");
        let (node, port) = to.split_once(':').ok_or_else(no_port)?;
        let request = TraceIngressRequest { node: node.into(), port: port.into() };
        context.client.operate(request, NodeOperationsClient::trace_ingress).await?
    } else {
        let request = TraceRequest { task: task_of(context, from).await, destination: to.into() };
        context.client.operate(request, TaskOperationsClient::trace).await?
    };
    print(context, &trace)?;
    match trace.delivered {
        true => Ok(()),
        false => Err(Failure::failed(format!("no connection from {from} would reach a task at {to}"))),
    }
}

/// Returns the running task with the lowest slot if the reference names a service, else the reference.
async fn task_of(context: &CommandContext, reference: &str) -> String {
    if reference.contains('.') {
        return reference.to_owned();
    }
    let request = ListTasksRequest { service: reference.to_owned(), ..Default::default() };
    // The manager reports the error again when it gets the reference.
    let tasks = context.client.list_tasks(request).await.map(|reply| reply.tasks).unwrap_or_default();
    let best = tasks.into_iter().min_by_key(|task| (task.state() != Some(TaskState::Running), task.slot));
    best.map_or_else(|| reference.to_owned(), |task| task.id)
}

fn print(context: &CommandContext, trace: &NetworkTrace) -> Result<(), Failure> {
    if context.out.is_json() {
        let hop = |TraceHop { step, detail, problem }: &TraceHop| json!({ "step": step, "detail": detail, "problem": (!problem.is_empty()).then_some(problem) });
        let hops: Vec<_> = trace.hops.iter().map(hop).collect();
        return context.out.json(&json!({ "delivered": trace.delivered, "hops": hops }));
    }
    for TraceHop { step, detail, problem } in &trace.hops {
        context.out.line(format_args!("{step:<10}  {detail}"))?;
        if !problem.is_empty() {
            context.out.line(format_args!("{:<10}  └ {problem}", ""))?;
        }
    }
    Ok(())
}
