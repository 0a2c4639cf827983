//! Membership changes during other faults. A change that cannot be completed is left to the healing phase. A manager's
//! disk is erased only after all other managers know that it is no longer a member.

use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::cluster::layout::manager_index;
use goat_testcluster::patience::Patience;

use super::causes::CauseKind;
use super::environment::Environment;
use super::fault::Fault;

const TIMEOUT: Duration = Duration::from_secs(15);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn change_members(env: &Environment<'_>, fault: &Fault) -> anyhow::Result<()> {
    match fault {
        Fault::TransferLeader => {
            // The transfer may be refused for good reasons.
            match env.client.transfer_leader("").await {
                Ok(reply) => env.record(format!("{} is the leader now, term {}", reply.leader, reply.term)),
                Err(error) => env.record(format!("the leadership was not transferred: {error}")),
            }
            Ok(())
        }
        Fault::Demote(name) => {
            env.client.set_manager(name, "learner").await?;
            let demoted = wait_for_role(env, name, &["learner"]).await;
            env.client.set_manager(name, "voter").await?;
            demoted
        }
        Fault::Replace(name) => {
            remove(env, name).await?;
            add(env, name).await
        }
        _ => {
            let members = env.members();
            let layout = env.cluster.layout();
            let spare = (1..=layout.managers).map(|n| format!("m{n}")).find(|name| !members.contains(name));
            match spare {
                Some(name) => add(env, &name).await,
                None => remove(env, members.last().context("the cluster has managers")?).await,
            }
        }
    }
}

pub(super) async fn add(env: &Environment<'_>, name: &str) -> anyhow::Result<()> {
    // A data directory must not be erased while another manager still relies on it.
    wait_until_removed(env, name).await?;
    env.cluster.join(name).await?;
    env.state().members.insert(name.to_owned());
    wait_for_role(env, name, &["follower", "leader"]).await?;
    env.record(format!("{name} has joined"));
    Ok(())
}

pub(super) async fn remove(env: &Environment<'_>, name: &str) -> anyhow::Result<()> {
    let cause = env.causes.begin(CauseKind::Manager, name);
    env.client.set_manager(name, "removed").await?;
    wait_until_removed(env, name).await?;
    env.state().members.remove(name);
    // The manager may have exited by itself.
    let _ = env.cluster.kill(name, false).await;
    env.causes.end(cause);
    env.record(format!("{name} is removed"));
    Ok(())
}

async fn wait_until_removed(env: &Environment<'_>, name: &str) -> anyhow::Result<()> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    while !is_removed_everywhere(env, name).await? {
        patience.pause(format!("some managers still have {name} as a member")).await?;
    }
    Ok(())
}

/// Whether no other manager has it in its configuration. Only then does nobody rely on its disk.
async fn is_removed_everywhere(env: &Environment<'_>, name: &str) -> anyhow::Result<bool> {
    let client = env.client.with_limits(RPC_TIMEOUT, RPC_TIMEOUT);
    for member in env.members().iter().filter(|member| *member != name) {
        let Ok(peers) = client.peers_of(manager_index(member)?).await else { return Ok(false) };
        if peers.iter().any(|peer| peer.name == name) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Waits until the leader reports the manager in one of the roles.
async fn wait_for_role(env: &Environment<'_>, name: &str, roles: &[&str]) -> anyhow::Result<()> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    let client = env.client.with_limits(RPC_TIMEOUT, RPC_TIMEOUT);
    loop {
        let peers = client.peers().await.unwrap_or_default();
        if peers.iter().any(|peer| peer.name == name && roles.contains(&peer.role.as_str())) {
            return Ok(());
        }
        patience.pause(format!("{name} is not yet a {}", roles.join(" or "))).await?;
    }
}
