//! The official images of databases run their init scripts only in an empty volume. After a failure, the next task skips the rest.

use goat_core::model::TaskState;
use goat_proto::v1::ListTasksRequest;

use crate::client::Client;
use crate::compose::plan::{Effect, PlannedService};
use crate::exit::print_stderr;

const DIRECTORY: &str = "/docker-entrypoint-initdb.d";

/// Names the new services that run after a task with init scripts has failed.
pub(super) async fn warn(client: &Client, planned: &[PlannedService]) {
    for spec in planned.iter().filter(|it| it.effect == Effect::Created).filter_map(PlannedService::new_spec) {
        let mut targets = spec.mounts.iter().map(|it| &it.target).chain(spec.files.iter().map(|it| &it.target));
        if !targets.any(|target| target.starts_with(DIRECTORY)) {
            continue;
        }
        let request = ListTasksRequest { service: spec.name.clone(), all: true, ..ListTasksRequest::default() };
        // The rollout has succeeded, so a failed read must not end the command.
        let tasks = client.find_tasks(request).await.ok().flatten().unwrap_or_default().tasks;
        if let Some(failed) = tasks.iter().find(|it| it.state() == Some(TaskState::Failed) && it.exit_code.is_some()) {
            print_stderr(&format!(
                "warning: a task of {} has failed, and the next one skips the scripts of {DIRECTORY} that had not run; read \
                 `goatctl logs {}`, and check the data; the scripts run again only in an empty volume",
                spec.name, failed.id
            ));
        }
    }
}
