//! `machine rm`. The worker leaves last, since its labels say how to reach the machine.

use goat_core::model::ManagerRole;

use super::members::{Members, destination_of};
use super::remote::Remote;
use crate::cli::{SshFlags, WaitFlags};
use crate::client::address::DEFAULT_PORT;
use crate::cmd::manager;
use crate::cmd::node;
use crate::cmd::node_removal::{self, RemovalOptions};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};

/// `name` may be a destination, for a machine that has left the cluster already. Returns the addresses that its manager had.
pub(super) async fn run(
    context: &CommandContext,
    name: &str,
    force: bool,
    flags: &SshFlags,
) -> Result<Vec<String>, Failure> {
    let client = &context.client;
    let members = Members::read(&context.client).await?;
    let named =
        members.machines().find(|(known, node, _)| *known == name || node.and_then(destination_of) == Some(name));
    let destination = named.map_or(Some(name), |(_, node, _)| node.and_then(destination_of));
    let opened = match destination {
        Some(destination) => Remote::open(destination, flags, None).await,
        None => Err(Failure::failed(format!("the SSH destination of {name} is not known"))),
    };
    let cluster = client.get_status().await?.cluster_id;
    let own = opened.and_then(|remote| {
        let is_named = named.and_then(|(_, node, _)| node).is_none_or(|node| remote.is_node(node));
        match is_named && (remote.fact("cluster") == cluster || members.manager_on(&remote).is_some()) {
            true => Ok(remote),
            false => Err(remote.failure("it does not have the data of this member", "see `goatctl machine ls`")),
        }
    });
    let (remote, node, manager) = match (own, named) {
        (Ok(remote), _) => {
            let node = members.node_on(&remote);
            let manager = members.manager_on(&remote);
            (Some(remote), node, manager)
        }
        (Err(_), Some((_, node, manager))) if force => (None, node, manager),
        (Err(failure), Some(_)) => return Err(failure.with_hint("if the machine is lost, add --force")),
        (Err(failure), None) => {
            return Err(failure.with_hint(format!("no machine is named {name}; see `goatctl machine ls`")));
        }
    };
    if manager.is_some() && members.managers.len() == 1 {
        return Err(Failure::failed(format!("{name} has the last manager")).with_hint("add another machine first"));
    }
    let wait = WaitFlags { detach: false, wait_timeout: flags.wait_timeout, quiet: false };
    let live_node = node.filter(|node| node.state == "ready");
    if let Some(node) = live_node {
        node::confirm_data_loss(context, &node.id, force).await?;
        let drain = node::Drain { deadline: None, force, is_leaving: true };
        // The managers do not know which command asks.
        let with_own_command = |mut failure: Failure| {
            failure.message = failure.message.replace("cluster leave --force", &format!("machine rm {name} --force"));
            failure
        };
        if !node::drain_until_empty(context, &node.id, drain, &wait).await.map_err(with_own_command)? {
            return Err(Failure::failed(format!("interrupted before {name} was empty, so nothing was removed"))
                .with_hint("repeat the command to continue"));
        }
    }
    if let Some(peer) = manager {
        manager::set_role(context, peer.id.to_string(), ManagerRole::Removed, false, &wait).await?;
    }
    if let Some(node) = node {
        let options =
            RemovalOptions { force: force && live_node.is_none(), powered_off: false, abandons_volumes: force };
        node_removal::rm(context, vec![node.id.clone()], options).await?;
    }
    let mut addresses: Vec<_> = manager.map(|peer| peer.address.clone()).into_iter().collect();
    let Some(remote) = remote else {
        print_stderr(&format!("warning: GOAT's files stay on {name}"));
        return Ok(addresses);
    };
    let hint = format!("repeat it as `goatctl machine rm {}`", remote.ssh.destination);
    remote.ssh.step(&["uninstall"], &[]).await.map_err(|failure| failure.with_hint(hint))?;
    remote.say("GOAT is removed; Docker, volumes and backups stay");
    addresses.extend(remote.ssh.host_name().await.map(|host| format!("{host}:{DEFAULT_PORT}")));
    Ok(addresses)
}
