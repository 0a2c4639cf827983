//! A cluster and its control socket, hosted by this process.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_system::task_set::TaskSet;
use tokio_util::sync::CancellationToken;

use super::control;
use crate::Error;
use crate::client::Client;
use crate::cluster::layout::Member;
use crate::cluster::{Cluster, Options};

const STOP_GRACE: Duration = Duration::from_secs(3);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running cluster that serves its control socket.
#[derive(Debug)]
pub struct SupervisedCluster {
    pub cluster: Arc<Cluster>,
    tasks: TaskSet,
    /// Cancelled when the cluster was stopped through the control socket.
    pub down: CancellationToken,
}

impl SupervisedCluster {
    pub async fn start(options: Options) -> Result<Self, Error> {
        let cluster = Arc::new(Cluster::up(options).await?);
        let supervised = Self { cluster, tasks: TaskSet::new("supervisor"), down: CancellationToken::new() };
        match control::serve(supervised.cluster.clone(), &supervised.tasks, &supervised.down) {
            Ok(()) => Ok(supervised),
            Err(error) => {
                supervised.end(true).await?;
                Err(error)
            }
        }
    }

    /// The background tasks, which run until the cluster is stopped.
    pub const fn tasks(&self) -> &TaskSet {
        &self.tasks
    }

    pub fn dir(&self) -> PathBuf {
        self.cluster.layout().dir.clone()
    }

    /// Waits until there is a leader. Fails immediately if a manager exits by itself, with the end of its log.
    pub async fn wait_for_leader(&self) -> Result<Client, Error> {
        let client = self.cluster.client()?.with_limits(Duration::from_millis(500), Duration::from_secs(1));
        let has_leader = async || Ok(client.status().await.is_ok_and(|status| !status.leader.is_empty()));
        self.wait_for_members("no leader was elected", has_leader).await?;
        self.cluster.client()
    }

    /// Waits until all workers are ready, so that new tasks are spread over all of them.
    pub async fn wait_for_workers(&self, client: &Client) -> Result<(), Error> {
        let workers = usize::from(self.cluster.layout().workers);
        let are_ready =
            async || Ok(client.nodes().await?.iter().filter(|node| node.state == "ready").count() >= workers);
        self.wait_for_members("not all workers were ready", are_ready).await
    }

    /// Waits until a condition holds, while no member exits. `problem` is the beginning of the error after the timeout.
    async fn wait_for_members(&self, problem: &str, holds: impl AsyncFn() -> Result<bool, Error>) -> Result<(), Error> {
        let wait = async {
            while !holds().await? {
                self.check_members().await?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::time::timeout(LEADER_TIMEOUT, wait).await.unwrap_or_else(|_| {
            let seconds = LEADER_TIMEOUT.as_secs();
            let logs = self.dir().join("logs");
            Err(Error::failed(format!("{problem} within {seconds} s; see the logs in {}", logs.display())))
        })
    }

    /// Waits until all replicas of a service are running.
    pub async fn wait_for_service(&self, client: &Client, name: &str) -> Result<(), Error> {
        let is_it = |service: &goat_proto::v1::Service| service.spec.as_ref().is_some_and(|spec| spec.name == name);
        let runs = async {
            loop {
                let services = client.services().await?;
                if services.iter().any(|found| is_it(found) && found.replicas_running >= found.replicas_desired) {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        match tokio::time::timeout(LEADER_TIMEOUT, runs).await {
            Ok(result) => result,
            Err(_) => {
                let seconds = LEADER_TIMEOUT.as_secs();
                let why = self.describe_service(client, name).await;
                Err(Error::failed(format!("{name} did not run within {seconds} s:\n  {}", why.join("\n  "))))
            }
        }
    }

    /// Describes the state of each task of a service and the end of each worker's log, since the cluster may be gone
    /// before anyone can inspect it.
    async fn describe_service(&self, client: &Client, name: &str) -> Vec<String> {
        let mut lines = match client.tasks(true).await {
            Err(error) => vec![format!("cannot list its tasks: {error}")],
            Ok(tasks) => tasks.iter().filter(|task| task.service == name).map(describe_task).collect(),
        };
        if lines.is_empty() {
            lines.push("it has no tasks".into());
        }
        for worker in self.cluster.layout().all_workers().map(Member::name) {
            lines.push(format!("log of {worker}:"));
            lines.extend(self.log_end(&worker).into_iter().map(|line| format!("  {line}")));
        }
        lines
    }

    fn log_end(&self, member: &str) -> Vec<String> {
        const LINES: usize = 5;
        let text = std::fs::read_to_string(self.cluster.layout().log_path(member)).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].iter().map(|line| (*line).to_owned()).collect()
    }

    async fn check_members(&self) -> Result<(), Error> {
        for member in self.cluster.status().await {
            if let crate::cluster::Condition::Ended(how) = member.condition {
                let last = self.log_end(&member.name).join("\n  ");
                return Err(Error::failed(format!("{} exited by itself ({how}):\n  {last}", member.name)));
            }
        }
        Ok(())
    }

    /// Stops the cluster, unless it was already stopped through the socket.
    pub async fn end(self, keep: bool) -> Result<(), Error> {
        let is_down = self.down.is_cancelled();
        self.tasks.stop(STOP_GRACE).await;
        if is_down { Ok(()) } else { self.cluster.down(keep).await }
    }
}

fn describe_task(task: &goat_proto::v1::Task) -> String {
    let goat_proto::v1::Task { slot, attempt, state, desired, node, reason, error, .. } = task;
    let at = if node.is_empty() { String::new() } else { format!(" on {node}") };
    let why: Vec<_> = [reason, error].into_iter().filter(|text| !text.is_empty()).map(String::as_str).collect();
    format!("slot {slot}, attempt {attempt}{at}: {state} (desired: {desired}). {}", why.join(": "))
}
