//! Ends the effects of all faults after a schedule, and restores the number of managers.

use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::cluster::{Condition, daemons, volumes};
use tokio::time::Instant;

use super::environment::Environment;

/// Time limit for restoring the membership.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum number of managers after healing.
const VOTERS: usize = 3;

impl Environment<'_> {
    /// Undoes all faults. The cluster has to recover from their consequences by itself.
    ///
    /// # Errors
    /// If a member cannot be started, or the membership is not restored in time.
    pub async fn heal(&self) -> anyhow::Result<()> {
        self.cluster.heal()?;
        self.record_exits(false).await;
        let layout = self.cluster.layout();
        for n in 1..=layout.workers {
            let worker = layout.data_dir(layout.find(&format!("w{n}"))?);
            for dir in [daemons::data_root(layout, n), worker] {
                // Usually the disk was not filled.
                let _ = volumes::empty(&dir);
            }
        }
        for manager in self.members() {
            let _ = volumes::empty(&layout.data_dir(layout.find(&manager)?));
        }
        for member in self.cluster.status().await {
            let is_spare = member.name.starts_with('m') && !self.state().members.contains(&member.name);
            match member.condition {
                Condition::Frozen => self.cluster.thaw(&member.name).await?,
                Condition::Stopped | Condition::Ended(_) if !is_spare => self.cluster.start(&member.name).await?,
                _ => {}
            }
        }
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        loop {
            let Err(why) = self.restore_membership().await else { break };
            if Instant::now() >= deadline {
                return Err(why.context("the membership was not restored after everything was healed"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.end_stress().await?;
        for n in 1..=layout.workers {
            self.client.set_availability(&format!("w{n}"), "active").await?;
        }
        Ok(())
    }

    /// Makes one change towards the required membership. An error describes what is still wrong.
    async fn restore_membership(&self) -> anyhow::Result<()> {
        let peers = self.client.peers().await?;
        let status = self.cluster.status().await;
        let is_running =
            |name: &str| status.iter().any(|member| member.name == name && member.condition == Condition::Running);
        for peer in &peers {
            if peer.standing == "removed" {
                anyhow::bail!("{} is removed, but still a member", peer.name);
            }
            if !is_running(&peer.name) {
                // The manager was added, but its process was not started, or not started again.
                if let Err(error) = self.cluster.start(&peer.name).await {
                    self.record(format!("{}: {error}", peer.name));
                }
                anyhow::bail!("{} is a member, but not running", peer.name);
            }
            if peer.standing == "learner" {
                self.client.set_manager(&peer.name, "voter").await?;
                anyhow::bail!("{} was not a voter", peer.name);
            }
        }
        let names: std::collections::BTreeSet<String> = peers.iter().map(|peer| peer.name.clone()).collect();
        for member in status.iter().filter(|member| member.name.starts_with('m') && !names.contains(&member.name)) {
            if member.condition == Condition::Running {
                let _ = self.cluster.kill(&member.name, false).await;
            }
        }
        self.state().members.clone_from(&names);
        if names.len() < VOTERS {
            let layout = self.cluster.layout();
            let spare = (1..=layout.managers).map(|n| format!("m{n}")).find(|name| !names.contains(name));
            self.add(&spare.context("no spare manager is left")?).await?;
        }
        let votes = |role: &str| role == "leader" || role == "follower";
        match peers.iter().find(|peer| !votes(&peer.role)) {
            None => Ok(()),
            Some(peer) => anyhow::bail!("{} is {}", peer.name, peer.role),
        }
    }
}
