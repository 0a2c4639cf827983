//! Asks the nodes of a renamed service whether they could start a task. If none could, neither the new service would run, nor the
//! old one after a rollback.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use goat_core::model::{ServiceSpec, TaskState};
use goat_proto::v1::{CheckLogServerRequest, ListTasksRequest, Task};
use tonic::transport::Channel;
use tonic::{Code, Response};

use crate::client::{Client, TaskOperationsClient};
use crate::exit::Failure;

/// The number of tasks whose nodes are asked.
const MAX_TASKS: usize = 8;
/// The answers of an older manager or worker, to a deployer who may not enter the task, and about a task that has ended.
const NO_VERDICT: [Code; 5] =
    [Code::Unimplemented, Code::Unknown, Code::PermissionDenied, Code::NotFound, Code::FailedPrecondition];

/// Fails if no node with a task of `old` can start one of `heirs`. Waits for an agent that is not connected, until its node is down.
pub(super) async fn check(client: &Client, old: &ServiceSpec, heirs: &[&ServiceSpec]) -> Result<(), Failure> {
    let request = ListTasksRequest { service: old.name.clone(), ..ListTasksRequest::default() };
    let tasks = client.find_tasks(request).await?.map(|reply| reply.tasks).unwrap_or_default();
    let running = tasks.iter().filter(|task| task.state() == Some(TaskState::Running)).take(MAX_TASKS);
    let keeps_log_server = heirs.iter().all(|new| has_same_log_server(new, old));
    let mut answers: FuturesUnordered<_> = running.map(|task| ask(client, task, keeps_log_server)).collect();
    let mut verdict = Ok(());
    while let Some(answer) = answers.next().await {
        verdict = answer;
        if verdict.is_ok() {
            break;
        }
    }
    verdict.map_err(|problem| {
        Failure::failed(format!("nothing was changed, since no task could start in place of {}: {problem}", old.name))
            .with_hint(format!("repeat the command when that is mended; --force removes {} anyway", old.name))
    })
}

fn has_same_log_server(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    a.container.log_driver == b.container.log_driver && a.container.log_options == b.container.log_options
}

async fn ask(client: &Client, task: &Task, keeps_log_server: bool) -> Result<(), String> {
    let call = async |operations: &mut TaskOperationsClient<Channel>, request| {
        operations.check_log_server(request).await?.into_inner().message().await.map(Response::new)
    };
    let request = CheckLogServerRequest { task: task.id.clone() };
    match client.unary_unless(&NO_VERDICT, request, call).await {
        Ok(Some(Some(check))) if keeps_log_server && !check.problem.is_empty() => {
            Err(format!("on {}, {}", task.node, check.problem))
        }
        Ok(_) => Ok(()),
        Err(failure) => Err(format!("{} does not answer: {}", task.node, failure.message)),
    }
}
