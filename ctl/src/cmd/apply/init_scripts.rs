//! The official images of databases run their init scripts only in an empty volume. After a failure, the next task skips the rest.

use std::time::Duration;

use goat_core::model::TaskState;
use goat_core::model::volume::has_exclusive_data;
use goat_proto::v1::{ListTasksRequest, Task, TaskLogsRequest};

use crate::client::Client;
use crate::cmd::last_output;
use crate::compose::Stack;
use crate::exit::print_stderr;

/// Their entrypoints print the path of each script, and then a line with the second text.
const DIRECTORY: &str = "/docker-entrypoint-initdb.d/";
const END: &str = " init process ";
/// The scripts come first in a log, and `psql` prints a line for each statement.
const MAX_LOG_BYTES: usize = 4 << 20;
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Names the services whose present revision has begun with a task that failed in its init scripts.
pub(super) async fn warn(client: &Client, stack: &Stack) {
    for spec in stack.services.iter().map(|it| &it.spec).filter(|spec| has_exclusive_data(spec) && !spec.runs_once()) {
        let request = ListTasksRequest { service: spec.name.clone(), all: true, ..ListTasksRequest::default() };
        // The rollout has its result, so a failed read must not end the command.
        let tasks = client.find_tasks(request).await.ok().flatten().unwrap_or_default().tasks;
        let newest = tasks.iter().map(|task| task.spec_version).max();
        let has_failed = |it: &&Task| it.state() == Some(TaskState::Failed) && it.exit_code.is_some();
        let failed = tasks.iter().filter(|task| Some(task.spec_version) == newest).filter(has_failed);
        let Some(first) = failed.min_by_key(|task| task.created_at_ms) else { continue };
        let request = TaskLogsRequest { reference: first.id.clone(), ..Default::default() };
        let output = last_output::read(client, request, LOG_TIMEOUT, MAX_LOG_BYTES).await;
        if ends_in_scripts(&String::from_utf8_lossy(&output)) {
            print_stderr(&format!(
                "warning: a task of {} has failed in the scripts of {DIRECTORY}, and the next one skips the rest of them; read \
                 `goatctl task logs {}`, and check the data; the scripts run again only in an empty volume",
                spec.name, first.id
            ));
        }
    }
}

fn ends_in_scripts(output: &str) -> bool {
    output.rsplit_once(DIRECTORY).is_some_and(|(_, rest)| !rest.contains(END))
}

#[cfg(test)]
mod tests {
    use super::ends_in_scripts;

    #[test]
    fn a_failure_after_the_end_of_the_scripts_is_none_of_theirs() {
        let running = "docker-entrypoint.sh: running /docker-entrypoint-initdb.d/dump.sql\n";
        assert!(ends_in_scripts(&format!("{running}ERROR: role \"shop\" does not exist\n")));
        for end in
            ["PostgreSQL init process complete; ready for start up.", "MySQL init process done. Ready for start up."]
        {
            assert!(!ends_in_scripts(&format!("{running}{end}\nFATAL: out of memory\n")));
        }
        assert!(!ends_in_scripts("FATAL: out of memory\n"));
    }
}
