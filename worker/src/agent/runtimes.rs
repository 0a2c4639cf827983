//! The runtimes at the start of the agent, and the tasks that they run already.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::Driver;
use goat_system::task_set::TaskSet;
use tokio::sync::watch;
use tracing::warn;

use super::Error;
use crate::config::Config;
use crate::persistence::identity::Identity;
use crate::resources::inventory::NodeHealth;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::process::ProcessRuntime;
use crate::runtime::{self, ObservedTask, Runtime, Runtimes};
use crate::task::TaskRecord;

/// Time limit for the first listing of a runtime. A runtime that answers later is listed then.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses to start if a live task needs a runtime that is not enabled.
pub(super) fn check_runtimes(config: &Config, records: &[TaskRecord]) -> Result<(), Error> {
    let is_missing = |task: &&TaskRecord| !task.state.is_terminal() && !config.runtimes.contains(&task.meta.driver);
    match records.iter().find(is_missing) {
        Some(record) => Err(Error::RuntimeNotEnabled { task: record.meta.task, driver: record.meta.driver }),
        None => Ok(()),
    }
}

/// Creates the enabled runtimes.
pub(super) fn runtimes(
    config: &Config,
    identity: &Identity,
    supervisor: PathBuf,
    tasks: &TaskSet,
) -> Result<Runtimes, Error> {
    let mut runtimes: Vec<Arc<dyn Runtime>> = Vec::new();
    for driver in &config.runtimes {
        runtimes.push(match driver {
            Driver::Docker => Arc::new(
                DockerRuntime::new(identity.node_id(), &config.docker_host, identity.root())
                    .with_docker_config(config.docker_config.clone())
                    .with_pull_stall(config.pull_stall_after),
            ),
            Driver::Process => Arc::new(ProcessRuntime::new(identity.root(), supervisor.clone(), tasks)?),
        });
    }
    Ok(Runtimes::new(runtimes))
}

/// Lists the tasks that exist. `None` if a runtime does not answer; the agent starts all the same, since the runtime
/// may come up later.
pub(super) async fn list_existing_tasks(
    runtimes: &Runtimes,
    health: &watch::Sender<NodeHealth>,
) -> Result<Option<Vec<ObservedTask>>, Error> {
    let mut all = Some(Vec::new());
    for runtime in runtimes.iter() {
        let listing = tokio::time::timeout(FIRST_LIST_TIMEOUT, async {
            runtime.ping().await?;
            runtime.list().await
        });
        let no_answer = |_| Err(runtime::Error::Unreachable { problem: "no answer to the first listing".into() });
        match listing.await.unwrap_or_else(no_answer) {
            Ok(observed) => all = all.map(|all: Vec<ObservedTask>| all.into_iter().chain(observed).collect()),
            Err(error @ runtime::Error::Unsupported { .. }) => return Err(Error::Runtime(error)),
            Err(error) => {
                warn!(driver = ?runtime.driver(), %error, "the runtime does not answer yet");
                health.send_modify(|health| _ = health.runtimes_down.insert(runtime.driver()));
                all = None;
            }
        }
    }
    Ok(all)
}
