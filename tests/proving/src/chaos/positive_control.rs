//! Positive controls: violations that are caused on purpose during the faults. The checks must detect them.

use std::time::Duration;

use anyhow::Context as _;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters as query;
use goat_testcluster::cluster::layout::Member;
use goat_testcluster::cluster::leftovers;
use goat_testcluster::cluster::process::{ProcessId, command_lines};
use goat_testcluster::cluster::runtime::docker_of;
use goat_testcluster::echo;
use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::PositiveControl;
use super::causes::CauseKind;
use super::environment::Environment;
use super::fault::Fault;
use super::services::STOP;

/// Longer than the leader waits before it replaces a lost worker's tasks.
const UNFENCED: Duration = Duration::from_secs(25);
/// Time limit for finding a running instance.
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than the allowed time without an accepted write.
const FREEZE_TIME: Duration = Duration::from_secs(4);

impl Environment<'_> {
    /// Causes the violation. Returns when its cause is over.
    pub(super) async fn cause_violation(&self, control: PositiveControl) -> anyhow::Result<()> {
        match control {
            PositiveControl::SecondContainer => self.second_container().await,
            PositiveControl::NoFence => self.no_fence().await,
            // Applied after the schedule.
            PositiveControl::FrozenLeader => Ok(()),
        }
    }

    /// Freezes the leader for some seconds.
    pub(super) async fn freeze_leader(&self) -> anyhow::Result<()> {
        let leader = self.client.status().await?.leader;
        self.record(format!("control: {leader} is frozen"));
        self.cluster.freeze(&leader).await?;
        tokio::time::sleep(FREEZE_TIME).await;
        Ok(self.cluster.thaw(&leader).await?)
    }

    /// Finds a running instance of the service that must never have two instances of a slot.
    async fn instance(&self) -> anyhow::Result<(Member, leftovers::Labels)> {
        let deadline = Instant::now() + INSTANCE_TIMEOUT;
        let layout = self.cluster.layout();
        loop {
            for worker in layout.members().filter(|member| matches!(member, Member::Worker(_))) {
                let containers = leftovers::containers_of(layout, worker, false).await.unwrap_or_default();
                let is_stop =
                    |labels: &leftovers::Labels| labels.get("io.goat.service").is_some_and(|name| name == STOP);
                if let Some((_, labels)) = containers.into_iter().find(|(_, labels)| is_stop(labels)) {
                    return Ok((worker, labels));
                }
            }
            anyhow::ensure!(Instant::now() < deadline, "no instance of {STOP} is running");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn second_container(&self) -> anyhow::Result<()> {
        let layout = self.cluster.layout();
        let (worker, mut labels) = self.instance().await?;
        let other = layout.members().find(|member| matches!(member, Member::Worker(_)) && *member != worker);
        let other = other.context("the cluster has only one worker")?;
        let node = leftovers::node_id(&layout.data_dir(other)).context("the worker has not joined")?;
        labels.insert("io.goat.node".into(), node);
        let body =
            ContainerCreateBody { image: Some(echo::image().into()), labels: Some(labels), ..Default::default() };
        let docker = docker_of(layout, other)?;
        let container = docker.create_container(None::<query::CreateContainerOptions>, body).await?;
        docker.start_container(&container.id, None::<query::StartContainerOptions>).await?;
        self.record(format!("control: a second container of {STOP} was started on {}", other.name()));
        Ok(())
    }

    async fn no_fence(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + INSTANCE_TIMEOUT;
        let (worker, resources) = loop {
            let (worker, _) = self.instance().await?;
            if let Some(resources) = self.reserve(&Fault::KillMachine(worker.name())) {
                break (worker, resources);
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "every worker with an instance of {STOP} is in use by another fault"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let name = worker.name();
        let cause = self.causes.begin(CauseKind::Agent, &name);
        self.cluster.kill(&name, false).await?;
        let dir = self.cluster.layout().data_dir(worker);
        for (pid, args) in command_lines() {
            let belongs_to_worker = args.iter().any(|arg| std::path::Path::new(arg).starts_with(&dir));
            if belongs_to_worker && args.get(1).is_some_and(|verb| verb == "watchdog") {
                ProcessId::of(pid).into_iter().for_each(|watchdog| watchdog.signal(Signal::SIGKILL));
            }
        }
        self.record(format!(
            "control: the agent of {name} and its watchdog were killed, but its machine keeps running"
        ));
        tokio::time::sleep(UNFENCED).await;
        self.cluster.start(&name).await?;
        self.causes.end(cause);
        self.release(&resources);
        Ok(())
    }
}
