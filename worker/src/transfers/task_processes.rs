//! Searches the processes of a task, as far as the agent can see them.

use std::path::{Path, PathBuf};

use super::job::{Error, Job, blocking};
use crate::runtime::docker::processes_of;
use crate::task::TaskMeta;

pub(super) async fn container_of(job: &Job<'_>, task: &TaskMeta) -> Result<Option<String>, Error> {
    let containers = job.machine.volumes().task_containers().await?;
    Ok(containers.into_iter().find(|it| it.task == Some(task.task)).map(|it| it.container_id))
}

/// Returns the directory in `/proc` of a wanted process.
pub(super) async fn find(container_id: String, is_wanted: fn(&Path) -> bool) -> Result<Option<PathBuf>, Error> {
    blocking(move || Ok(processes_of(&container_id)?.into_iter().find(|process| is_wanted(process)))).await
}
