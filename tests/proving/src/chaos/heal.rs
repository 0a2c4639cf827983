//! Ends the effects of all faults after a schedule, and restores the number of managers.

use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::cluster::{Condition, daemons, volumes};
use goat_testcluster::patience::Patience;

use super::environment::Environment;
use super::{membership, stress};

/// Time limit for restoring the membership.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum number of managers after healing.
const VOTERS: usize = 3;

/// Undoes all faults. The cluster has to recover from their consequences by itself.
///
/// # Errors
/// If a member cannot be started, or the membership is not restored in time.
pub async fn heal(env: &Environment<'_>) -> anyhow::Result<()> {
    env.cluster.heal()?;
    env.record_exits(false).await;
    let layout = env.cluster.layout();
    for n in 1..=layout.workers {
        let worker = layout.data_dir_of(&format!("w{n}"))?;
        for dir in [daemons::data_root(layout, n), worker] {
            // Usually the disk was not filled.
            let _ = volumes::empty(&dir);
        }
    }
    for manager in env.members() {
        let _ = volumes::empty(&layout.data_dir_of(&manager)?);
    }
    for member in env.cluster.status().await {
        let is_spare = member.name.starts_with('m') && !env.state().members.contains(&member.name);
        match member.condition {
            Condition::Frozen => env.cluster.thaw(&member.name).await?,
            Condition::Stopped | Condition::Ended(_) if !is_spare => env.cluster.start(&member.name).await?,
            _ => {}
        }
    }
    let restored = Patience::new(MEMBERS_TIMEOUT, POLL_INTERVAL).retry(async || restore_membership(env).await).await;
    restored.context("the membership was not restored after everything was healed")?;
    stress::end_stress(env).await?;
    for n in 1..=layout.workers {
        env.client.set_availability(&format!("w{n}"), "active").await?;
    }
    Ok(())
}

/// Makes one change towards the required membership. An error describes what is still wrong.
async fn restore_membership(env: &Environment<'_>) -> anyhow::Result<()> {
    let peers = env.client.peers().await?;
    let status = env.cluster.status().await;
    let is_running =
        |name: &str| status.iter().any(|member| member.name == name && member.condition == Condition::Running);
    for peer in &peers {
        if peer.standing == "removed" {
            anyhow::bail!("{} is removed, but still a member", peer.name);
        }
        if !is_running(&peer.name) {
            // The manager was added, but its process was not started, or not started again.
            if let Err(error) = env.cluster.start(&peer.name).await {
                env.record(format!("{}: {error}", peer.name));
            }
            anyhow::bail!("{} is a member, but not running", peer.name);
        }
        if peer.standing == "learner" {
            env.client.set_manager(&peer.name, "voter").await?;
            anyhow::bail!("{} was not a voter", peer.name);
        }
    }
    let names: std::collections::BTreeSet<String> = peers.iter().map(|peer| peer.name.clone()).collect();
    for member in status.iter().filter(|member| member.name.starts_with('m') && !names.contains(&member.name)) {
        if member.condition == Condition::Running {
            let _ = env.cluster.kill(&member.name, false).await;
        }
    }
    env.state().members.clone_from(&names);
    if names.len() < VOTERS {
        let layout = env.cluster.layout();
        let spare = (1..=layout.managers).map(|n| format!("m{n}")).find(|name| !names.contains(name));
        membership::add(env, &spare.context("no spare manager is left")?).await?;
    }
    let votes = |role: &str| role == "leader" || role == "follower";
    match peers.iter().find(|peer| !votes(&peer.role)) {
        None => Ok(()),
        Some(peer) => anyhow::bail!("{} is {}", peer.name, peer.role),
    }
}
