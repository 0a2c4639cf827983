//! Membership changes while clients write: demote and promote, replace, add, remove.

use goat_testcluster::patience::Patience;

use super::{FaultInjector, POLL_INTERVAL, TIMEOUT, Target};

impl FaultInjector<'_> {
    /// Waits until every member votes and is reachable. Membership changes are refused before that.
    pub(crate) async fn wait_until_all_vote(&self) -> anyhow::Result<()> {
        for name in &self.members {
            self.wait_for_role(name, &["follower", "leader"]).await?;
        }
        Ok(())
    }

    pub(super) async fn demote(&mut self, name: &str) -> anyhow::Result<()> {
        self.client.set_manager(name, "learner").await?;
        self.wait_for_role(name, &["learner"]).await?;
        self.client.set_manager(name, "voter").await?;
        self.wait_for_role(name, &["follower", "leader"]).await
    }

    pub(super) async fn replace(&mut self, name: &str) -> anyhow::Result<()> {
        self.remove(name).await?;
        self.read_log(name)?;
        self.rejoin(name).await
    }

    /// Replaces a manager whose data directory is damaged, so that its log cannot be read.
    pub(crate) async fn replace_damaged(&mut self, name: &str) -> anyhow::Result<()> {
        self.remove(name).await?;
        self.rejoin(name).await
    }

    async fn rejoin(&mut self, name: &str) -> anyhow::Result<()> {
        self.cluster.join(name).await?;
        self.wait_for_role(name, &["follower", "leader"]).await?;
        self.members.push(name.to_owned());
        Ok(())
    }

    pub(super) async fn resize(&mut self) -> anyhow::Result<()> {
        let layout = self.cluster.layout();
        let spare = (1..=layout.managers).map(|n| format!("m{n}")).find(|name| !self.members.contains(name));
        match spare {
            Some(name) => {
                self.rejoin(&name).await?;
                self.record(format!("{name} has joined"));
            }
            None => {
                let name = self.select(Target::Follower).await?.remove(0);
                self.remove(&name).await?;
                self.read_log(&name)?;
            }
        }
        Ok(())
    }

    async fn remove(&mut self, name: &str) -> anyhow::Result<()> {
        self.client.set_manager(name, "removed").await?;
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        while self.client.peers().await?.iter().any(|peer| peer.name == name) {
            patience.pause(format!("{name} is still a member")).await?;
        }
        self.members.retain(|member| member != name);
        // The manager may have exited by itself.
        let _ = self.cluster.kill(name, false).await;
        self.record(format!("{name} is removed"));
        Ok(())
    }

    async fn wait_for_role(&self, name: &str, roles: &[&str]) -> anyhow::Result<()> {
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        loop {
            let peers = self.client.peers().await?;
            if peers.iter().any(|peer| peer.name == name && peer.reachable && roles.contains(&peer.role.as_str())) {
                return Ok(());
            }
            patience.pause(format!("{name} is not a {}", roles.join(" or "))).await?;
        }
    }
}
