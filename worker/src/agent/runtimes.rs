//! The runtimes at the start of the agent, and the tasks that they run already.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::Driver;
use goat_core::model::image::architecture;
use goat_core::model::network::{
    FURTHER_SLICES_LABEL, NETWORKS_LABEL, PROXY_ONLY, USED_SUBNETS_LABEL, WIREGUARD_KEY_LABEL,
};
use goat_core::model::node::{ARCHITECTURE_LABEL, FINDINGS_LABEL, FORMAT_LABEL};
use goat_core::model::validate::node::MAX_LABELS;
use goat_system::task_set::TaskSet;
use tokio::sync::watch;
use tracing::warn;

use super::Error;
use crate::check::can_configure_kernel;
use crate::config::Config;
use crate::images::Images;
use crate::network::kernel::wireguard::KeyPair;
use crate::network::machine;
use crate::persistence::identity::Identity;
use crate::reconciler::Limits;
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
    images: &Images,
    tasks: &TaskSet,
) -> Result<Runtimes, Error> {
    let mut runtimes: Vec<Arc<dyn Runtime>> = Vec::new();
    for driver in &config.runtimes {
        runtimes.push(match driver {
            Driver::Docker => Arc::new(
                DockerRuntime::new(identity.node_id(), &config.docker_host, identity.root())
                    .with_docker_config(config.docker_config.clone())
                    .with_containerd_root(config.containerd_root.clone())
                    .with_pushed_images(images.clone())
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

/// Adds labels for the machine's platform, with Docker's names for it, for the agent's support of networks, and for the
/// findings of the check.
pub(super) async fn with_platform(
    config: &Config,
    identity: &Identity,
    findings: Option<String>,
) -> BTreeMap<String, String> {
    let (mut labels, arch) = (config.labels.clone(), architecture(std::env::consts::ARCH));
    let (networks, key) = match can_configure_kernel(config) {
        true => ("vxlan", KeyPair::load_or_generate(identity).await),
        false => (PROXY_ONLY, None),
    };
    let platform = [("node.platform.os", std::env::consts::OS), (ARCHITECTURE_LABEL, arch), (NETWORKS_LABEL, networks)];
    // Managers refuse a node with too many labels.
    if labels.len() + platform.len() <= MAX_LABELS {
        labels.extend(platform.map(|(label, value)| (label.to_owned(), value.to_owned())));
    }
    for (label, value) in [
        (FORMAT_LABEL, Some(goat_core::codec::FORMAT.to_string())),
        (WIREGUARD_KEY_LABEL, key.map(|key| key.public)),
        (USED_SUBNETS_LABEL, machine::used_subnets().await),
        (FINDINGS_LABEL, findings),
        (
            "node.publish_address",
            (config.publish_address != config.address).then(|| config.publish_address.to_string()),
        ),
        (FURTHER_SLICES_LABEL, Some(true.to_string())),
    ] {
        labels.extend(value.filter(|_| labels.len() < MAX_LABELS).map(|value| (label.to_owned(), value)));
    }
    labels
}

pub(super) const fn limits(config: &Config) -> Limits {
    Limits { max_concurrent_starts: config.max_concurrent_starts, runtime_down_after: config.runtime_down_after }
}
