//! `manager`: lists the managers and changes their roles.
//!
//! `manager rm --compromised`: removes a manager and invalidates all credentials on its disk: the manager's
//! certificate, the key of the certificate authority and both join tokens. The disk also contains the environment
//! variables of all services. The manager is removed before new secrets are generated, so that it never receives them.

use std::path::Path;
use std::time::Duration;

use goat_core::model::ManagerRole;
use goat_proto::v1::{Peer, SetManagerAddressRequest, SetManagerReply, SetManagerRequest};
use serde_json::json;

use super::authority;
use crate::cli::WaitFlags;
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Exit, Failure, print_stderr};
use crate::rows::{PeerRow, name_of};
use crate::wait::Polling;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn ls(context: &CommandContext, quiet: bool) -> Result<(), Failure> {
    let out = context.out;
    let peers = context.client.list_peers().await?;
    if quiet {
        return out.names(peers.iter().map(|peer| &peer.name));
    }
    let last = peers.iter().map(|peer| peer.last_log_index).max().unwrap_or(0);
    let row = |peer: &Peer| {
        let or_unknown = |text: String| if peer.reachable { text } else { "-".into() };
        vec![
            peer.id.to_string(),
            peer.name.clone(),
            role_text(peer),
            peer.address.clone(),
            if peer.reachable { "yes".into() } else { "no".into() },
            or_unknown(last.saturating_sub(peer.last_log_index).to_string()),
            or_unknown(milliseconds(peer.round_trip_us)),
            or_unknown(milliseconds(peer.fsync_us)),
            or_unknown(peer.version.clone()),
        ]
    };
    let header = ["ID", "NAME", "ROLE", "ADDRESS", "REACHABLE", "ENTRIES BEHIND", "ROUND TRIP", "FSYNC", "VERSION"];
    out.list(&peers, PeerRow::from, &header, row)
}

/// Formats an average as ms; `-` if it is unknown.
fn milliseconds(us: u64) -> String {
    match us {
        0 => "-".into(),
        us if us < 10_000 => format!("{:.1} ms", us as f64 / 1_000.0),
        us => format!("{} ms", us / 1_000),
    }
}

/// Current role, with the change that is in progress.
fn role_text(peer: &Peer) -> String {
    let becomes = match (peer.role.as_str(), peer.standing.as_str()) {
        (_, "removed") => ", being removed",
        ("leader" | "follower", "learner") => ", being demoted",
        ("learner", "voter") => ", catching up",
        _ => "",
    };
    format!("{}{becomes}", peer.role)
}

pub fn is_voter(peer: &Peer) -> bool {
    peer.role == "leader" || peer.role == "follower"
}

fn is_reached(role: ManagerRole, peer: Option<&Peer>) -> bool {
    match (role, peer) {
        (ManagerRole::Removed, None) => true,
        (ManagerRole::Voter, Some(peer)) => is_voter(peer),
        (ManagerRole::Learner, Some(peer)) => peer.role == "learner",
        _ => false,
    }
}

pub async fn set_role(
    context: &CommandContext,
    reference: String,
    role: ManagerRole,
    force: bool,
    wait: &WaitFlags,
) -> Result<(), Failure> {
    let standing = role.as_str();
    let (accepted, done) = match role {
        ManagerRole::Voter => ("will become a voter", "is a voter"),
        ManagerRole::Learner => ("will become a learner", "is a learner"),
        ManagerRole::Removed => ("will be removed", "removed"),
    };
    let request = SetManagerRequest { request_id: new_request_id(), reference, standing: standing.into(), force };
    let reply = context.client.unary(request, Control::set_manager).await?;
    if !wait.quiet && !reply.advice.is_empty() {
        print_stderr(&format!("warning: {}", reply.advice));
    }
    if wait.quiet {
        return context.out.line(format_args!("{}", reply.id));
    }
    if !wait.detach {
        wait_for_role(context, &reply, role, wait.wait_timeout).await?;
    }
    let shown = json!({ "id": reply.id, "name": reply.name, "standing": standing, "settled": !wait.detach });
    context.out.json_or_line(&shown, format_args!("{}  {}", reply.name, if wait.detach { accepted } else { done }))
}

/// Changes a manager's address and waits until the leader has updated the membership.
pub async fn set_address(
    context: &CommandContext,
    reference: String,
    address: String,
    force: bool,
    wait: &WaitFlags,
) -> Result<(), Failure> {
    let request = SetManagerAddressRequest { request_id: new_request_id(), reference, address: address.clone(), force };
    let reply = context.client.unary(request, Control::set_manager_address).await?;
    if wait.quiet {
        return context.out.line(format_args!("{}", reply.id));
    }
    let polling = Polling::new(wait.wait_timeout, POLL_INTERVAL);
    let is_there = |peer: &Peer| peer.id == reply.id && peer.address == address && (peer.reachable || force);
    let list = async || context.client.list_peers().await.map_err(|failure| failure.after_acceptance(&reply.name));
    while !wait.detach && !list().await?.iter().any(is_there) {
        if polling.has_timed_out() {
            let message = format!("{} is not reachable at {address} yet", reply.name);
            return Err(Failure::new(Exit::TimedOut, message).after_acceptance("see `goatctl manager ls`"));
        }
        polling.pause().await;
    }
    let shown = json!({ "id": reply.id, "name": reply.name, "address": address, "settled": !wait.detach });
    context.out.json_or_line(&shown, format_args!("{}  address changed to {address}", reply.name))
}

async fn wait_for_role(
    context: &CommandContext,
    reply: &SetManagerReply,
    role: ManagerRole,
    within: Duration,
) -> Result<(), Failure> {
    // A leader transfers leadership first, during which no manager answers.
    context.client.expect_interruptions();
    let polling = Polling::new(within, POLL_INTERVAL);
    loop {
        let peers = context.client.list_peers().await.map_err(|failure| failure.after_acceptance(&reply.name))?;
        let peer = peers.iter().find(|peer| peer.id == reply.id);
        if is_reached(role, peer) {
            return Ok(());
        }
        if polling.has_timed_out() {
            let now = peer.map_or_else(|| "not a member".to_owned(), |peer| format!("still a {}", peer.role));
            let unreached = peer.is_some_and(|peer| !peer.reachable);
            let why = if unreached { ", and it is unreachable: is it running?" } else { "" };
            return Err(Failure::new(Exit::TimedOut, format!("{} is {now}{why}", reply.name))
                .after_acceptance("the leader keeps trying; see `goatctl manager ls`"));
        }
        polling.pause().await;
    }
}

/// `file`: the user's own credentials, which are renewed in the process.
pub async fn rm(
    context: &CommandContext,
    reference: String,
    force: bool,
    wait: &WaitFlags,
    file: Option<&Path>,
) -> Result<(), Failure> {
    if wait.detach {
        let problem = "--compromised has to wait: the manager must be removed before the new authority is created";
        return Err(Failure::usage(problem).with_hint("omit --detach"));
    }
    let Some(file) = file else {
        return Err(Failure::usage("an unencrypted cluster has no credentials to replace: omit --compromised"));
    };
    set_role(context, reference, ManagerRole::Removed, force, wait).await?;
    for role in ["manager", "worker"] {
        authority::get_join_token(&context.client, role, true).await?;
        print_stderr(&format!(
            "replaced the join token for {role}s; `goatctl cluster join-token {role}` prints the new one"
        ));
    }
    authority::rotate(context, wait, Some(file)).await?;
    let services = context.client.list_services(None).await?.services;
    let has_environment =
        |service: &&goat_proto::v1::Service| service.spec.as_ref().is_some_and(|spec| !spec.env.is_empty());
    let names: Vec<&str> = services.iter().filter(has_environment).map(name_of).collect();
    if !names.is_empty() {
        print_stderr(&format!(
            "the disk of the removed manager contains the environment variables of the following services. Replace \
             any secrets among them at their source, then with `goatctl service update --env`: {}",
            names.join(", ")
        ));
    }
    print_stderr("the credentials of other users are now invalid; create new ones with `goatctl cluster issue-client`");
    Ok(())
}
