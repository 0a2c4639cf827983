//! `machine upgrade`. The cluster is frozen meanwhile, so that a slow restart of an agent or of the only manager stops no task.

use std::time::Duration;

use goat_proto::v1::FreezeRequest;

use super::members::{Members, destination_of};
use super::remote::{Programs, Remote};
use crate::cli::SshFlags;
use crate::client::{Client, Control, new_request_id};
use crate::cmd::manager::is_voter;
use crate::exit::{Failure, print_stderr};
use crate::values::duration_ms;

/// The length of the freeze for one machine. If a machine dies meanwhile, its tasks move this much later.
const FREEZE: Duration = Duration::from_secs(60);
/// Workers get the longer lease with the answer to their next heartbeat.
const LEASE_DELIVERY: Duration = Duration::from_secs(2);

fn destinations(members: &Members, given: Vec<String>) -> Result<Vec<String>, Failure> {
    if !given.is_empty() {
        let resolve = |name: String| members.node_named(&name).and_then(destination_of).map_or(name, str::to_owned);
        return Ok(given.into_iter().map(resolve).collect());
    }
    let of_machine = |(name, node, _): (&str, Option<_>, _)| {
        node.and_then(destination_of).map(str::to_owned).ok_or_else(|| {
            Failure::usage(format!("the SSH destination of {name} is not known"))
                .with_hint("name all machines once, as in `goatctl machine upgrade root@a root@b root@c`")
        })
    };
    members.machines().map(of_machine).collect()
}

async fn freeze(client: &Client, stop: bool) -> Result<(), Failure> {
    let request = FreezeRequest { request_id: new_request_id(), for_ms: duration_ms(FREEZE), stop };
    client.unary(request, Control::freeze).await.map(drop)
}

pub(super) async fn run(
    client: &Client,
    given: Vec<String>,
    programs: &Programs,
    flags: &SshFlags,
) -> Result<(), Failure> {
    let mut remaining = Vec::new();
    let members = Members::read(client).await?;
    for destination in destinations(&members, given)? {
        let remote = Remote::open(&destination, flags, None).await?;
        if members.node_on(&remote).is_none() && members.manager_on(&remote).is_none() {
            return Err(
                remote.failure("it is no member of this cluster", "see `goatctl machine ls`, or use `machine add`")
            );
        }
        remaining.push(remote);
    }
    // A freeze of the user stays as it is.
    let may_freeze = !client.get_status().await?.is_frozen;
    let mut has_frozen = false;
    let upgraded = async {
        while !remaining.is_empty() {
            let members = Members::read(client).await?;
            // Followers, then workers, then the leader. The last one is taken.
            let rank = |remote: &Remote| {
                members.manager_on(remote).map_or(1, |peer| if peer.role == "leader" { 0 } else { 2 })
            };
            remaining.sort_by_key(rank);
            let Some(remote) = remaining.pop() else { break };
            if install(&remote, &members, programs).await? && may_freeze {
                freeze(client, false).await?;
                has_frozen = true;
                tokio::time::sleep(LEASE_DELIVERY).await;
            }
            restart(client, &remote, &members, programs).await?;
        }
        Ok(())
    };
    let outcome: Result<(), Failure> = upgraded.await;
    if has_frozen {
        // It ends by itself otherwise.
        let _ = freeze(client, true).await;
    }
    let names: Vec<_> = remaining.iter().map(|remote| remote.ssh.destination.as_str()).collect();
    let unchanged = if names.is_empty() { String::new() } else { format!("\nnot changed: {}", names.join(", ")) };
    outcome.map_err(|failure| failure.with_detail(&unchanged))?;
    let newest = Members::read(client).await?.managers.iter().map(|peer| peer.format).min();
    if newest > Some(client.get_status().await?.format) {
        print_stderr("`goatctl cluster upgrade` now enables the new features; afterwards there is no way back");
    }
    Ok(())
}

/// Replaces the files of the programs. Returns whether a process is outdated.
async fn install(remote: &Remote, members: &Members, programs: &Programs) -> Result<bool, Failure> {
    let own = members.manager_on(remote);
    let roles = [own.map(|_| &programs.manager), members.node_on(remote).map(|_| &programs.worker)];
    let outdated: Vec<_> = roles.into_iter().flatten().filter(|program| !remote.runs(program)).collect();
    // A machine that an earlier upgrade has broken can be repaired, but no second manager is put at risk.
    let away = members
        .managers
        .iter()
        .find(|peer| !peer.reachable && own.is_some_and(|own| own.reachable && own.id != peer.id));
    if let Some(peer) = away.filter(|_| !outdated.is_empty()) {
        let text = format!("not upgraded, because the manager {} is unreachable", peer.name);
        return Err(remote.failure(&text, "bring that one back, upgrade it first, or remove it"));
    }
    for program in &outdated {
        remote.install(program).await?;
    }
    Ok(!outdated.is_empty())
}

async fn restart(client: &Client, remote: &Remote, before: &Members, programs: &Programs) -> Result<(), Failure> {
    let manager = before.manager_on(remote);
    let node = before.node_on(remote);
    if let Some(known) = manager {
        if !remote.runs(&programs.manager) {
            remote.run_service("restart", &programs.manager).await?;
        }
        let applied = before.managers.iter().map(|peer| peer.applied_index).max().unwrap_or(0);
        let has_caught_up = |members: &Members| {
            let now =
                members.managers.iter().find(|peer| peer.id == known.id && peer.reachable && peer.problem.is_empty());
            now.is_some_and(|now| now.applied_index >= applied && (is_voter(now) || !is_voter(known)))
        };
        Members::wait_until(client, remote, "the manager to catch up", has_caught_up).await?;
    }
    if let Some(known) = node {
        if !remote.runs(&programs.worker) {
            remote.run_service("restart", &programs.worker).await?;
        }
        let conditions = |node: &goat_proto::v1::Node| node.inventory.clone().unwrap_or_default().conditions;
        let is_healthy = |members: &Members| {
            let now = members.node_on(remote).filter(|now| now.state == "ready");
            now.is_some_and(|now| conditions(now).iter().all(|condition| conditions(known).contains(condition)))
        };
        let members =
            Members::wait_until(client, remote, "the worker to be ready without a new condition", is_healthy).await?;
        members.link(client, remote, manager.map(|peer| peer.name.as_str())).await?;
    }
    remote.say("is up to date and healthy");
    Ok(())
}
