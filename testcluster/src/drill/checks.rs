//! Checks of the cluster's state through the managers and the runtime.

use std::collections::BTreeSet;
use std::time::Duration;

use goat_proto::v1;

use crate::Error;
use crate::cli::control::ControlClient;
use crate::client::Client;
use crate::cluster::Condition;
use crate::cluster::layout::Member;
use crate::cluster::leftovers::{self, LiveTask};
use crate::patience::Patience;

/// Name prefix of the recorders' services, which have no tasks and are ignored.
const RECORDER: &str = "rec-";
/// Interval between full health checks.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Checks of one cluster.
#[derive(Debug, Clone)]
pub struct Checks {
    pub control: ControlClient,
    pub client: Client,
}

impl Checks {
    /// Waits until the cluster is healthy.
    pub async fn wait_until_healthy(&self, within: Duration) -> Result<(), Error> {
        let check = async || self.find_unhealthy().await?.map_or(Ok(()), |why| Err(Error::failed(why)));
        let healthy = Patience::new(within, HEALTH_CHECK_INTERVAL).retry(check).await;
        healthy.map_err(|why| Error::failed(format!("the cluster is not healthy after {} s: {why}", within.as_secs())))
    }

    /// Returns the reason why the cluster is not healthy, or `None` if it is. It is healthy if every member is running
    /// and up to date and every slot has exactly one task.
    pub async fn find_unhealthy(&self) -> Result<Option<String>, Error> {
        let peers = self.client.peers().await?;
        let layout = self.control.layout();
        let is_spare = |name: &str| matches!(layout.find(name), Ok(Member::Manager(_))) && layout.spares > 0;
        for member in self.control.status().await?.members {
            let is_member = peers.iter().any(|peer| peer.name == member.name);
            if member.condition != Condition::Running && (is_member || !is_spare(&member.name)) {
                return Ok(Some(format!("{} is not running", member.name)));
            }
        }
        let is_settled = |peer: &v1::Peer| {
            let votes = peer.role == "leader" || peer.role == "follower";
            match peer.standing.as_str() {
                "voter" => votes,
                "learner" => peer.role == "learner",
                _ => false,
            }
        };
        if let Some(peer) = peers.iter().find(|peer| !is_settled(peer)) {
            return Ok(Some(format!("{} is a {2} instead of a {1}", peer.name, peer.standing, peer.role)));
        }
        let last = peers.iter().map(|peer| peer.applied_index).max().unwrap_or(0);
        if let Some(peer) = peers.iter().find(|peer| !peer.reachable) {
            return Ok(Some(format!("{} is unreachable", peer.name)));
        }
        // Followers are always a few entries behind during writes.
        if let Some(peer) = peers.iter().find(|peer| peer.applied_index + 200 < last) {
            return Ok(Some(format!("{} has applied {} entries of {last}", peer.name, peer.applied_index)));
        }
        let nodes = self.client.nodes().await?;
        let workers = usize::from(self.control.layout().workers);
        if nodes.len() != workers {
            return Ok(Some(format!("{} of {workers} workers have joined", nodes.len())));
        }
        if let Some(node) = nodes.iter().find(|node| node.state != "ready") {
            return Ok(Some(format!("{} is {}", node.name, node.state)));
        }
        self.find_unfilled_slot().await
    }

    /// Returns the reason why not every slot has exactly one running task according to both the managers and the
    /// runtime, or `None` if every slot has.
    pub async fn find_unfilled_slot(&self) -> Result<Option<String>, Error> {
        let services = self.client.services().await?;
        let tasks = self.client.tasks(false).await?;
        let wanted =
            services.iter().filter_map(|service| Some((service.spec.as_ref()?.name.clone(), service.replicas_desired)));
        for (service, replicas) in wanted.filter(|(name, _)| !name.starts_with(RECORDER)) {
            let own: Vec<_> = tasks.iter().filter(|task| task.service == service).collect();
            let running: Vec<_> = own.iter().filter(|task| task.state == "running").collect();
            let slots: BTreeSet<_> = running.iter().map(|task| task.slot).collect();
            if running.len() != slots.len() {
                return Ok(Some(format!("{service} has two running tasks in one slot")));
            }
            if slots.len() != replicas as usize {
                return Ok(Some(format!("{service} has {} of {replicas} tasks running", slots.len())));
            }
            if let Some(other) = own.iter().find(|task| is_live(task) && task.state != "running") {
                return Ok(Some(format!("{service}.{} also has a task that is {}", other.slot, other.state)));
            }
        }
        let reported: BTreeSet<_> = tasks
            .into_iter()
            .filter(|task| task.state == "running")
            .map(|task| LiveTask { service: task.service, slot: task.slot, node: task.node, task: task.id })
            .collect();
        let live: BTreeSet<_> = leftovers::live(self.control.layout()).await?.into_iter().collect();
        let show = |task: &LiveTask| format!("{}.{} on {} ({})", task.service, task.slot, task.node, task.task);
        if let Some(task) = reported.difference(&live).next() {
            return Ok(Some(format!("the managers report {} as running, but it is not", show(task))));
        }
        Ok(live
            .difference(&reported)
            .next()
            .map(|task| format!("{} is running, but the managers do not report it", show(task))))
    }
}

fn is_live(task: &v1::Task) -> bool {
    !matches!(task.state.as_str(), "complete" | "failed" | "stopped" | "rejected" | "lost")
}
