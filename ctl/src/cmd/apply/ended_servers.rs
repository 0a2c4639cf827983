//! A server that ends with 0 and has no policy that restarts it counts as converged. Unlike `docker compose up`, `apply` leaves it so.

use goat_core::model::{RestartCondition, TaskState};
use goat_proto::v1::{ListTasksRequest, Task};

use crate::client::Client;
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::volume::steps::ended_server_warning;
use crate::compose::Stack;
use crate::exit::print_stderr;

/// Names the servers of a stack whose tasks have all ended, the last one without an error.
pub(super) async fn warn(client: &Client, stack: &Stack) {
    let servers = stack
        .services
        .iter()
        .map(|it| &it.spec)
        .filter(|spec| spec.is_evidently_server() && !spec.runs_once() && has_tasks(spec));
    for spec in
        servers.filter(|spec| matches!(spec.restart.condition, RestartCondition::No | RestartCondition::OnFailure))
    {
        let request = ListTasksRequest { service: spec.name.clone(), all: true, ..ListTasksRequest::default() };
        // The rollout has its result, so a failed read must not end the command.
        let tasks = client.find_tasks(request).await.ok().flatten().unwrap_or_default().tasks;
        let has_served = |task: &Task| task.state() == Some(TaskState::Complete) && task.started_at_ms.is_some();
        let have_ended = tasks.iter().all(|task| task.state().is_some_and(TaskState::is_terminal));
        if have_ended && tasks.iter().max_by_key(|task| task.created_at_ms).is_some_and(has_served) {
            print_stderr(&ended_server_warning(&spec.name));
        }
    }
}
