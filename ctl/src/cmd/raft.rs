//! `operator raft`: shows the Raft group and transfers leadership.

use goat_proto::v1::{Peer, TransferLeaderRequest};
use serde_json::json;

use crate::client::Control;
use crate::command_context::CommandContext;
use crate::exit::Failure;
use crate::rows::PeerRow;

fn peer_cells(peer: &Peer) -> Vec<String> {
    let timeout_text = |ms: u64| if ms == 0 { "-".into() } else { format!("{ms} ms") };
    let or_unknown = |text: String| if peer.reachable { text } else { "-".into() };
    vec![
        peer.id.to_string(),
        peer.name.clone(),
        peer.address.clone(),
        peer.role.clone(),
        if peer.reachable { "yes".into() } else { "no".into() },
        or_unknown(peer.term.to_string()),
        or_unknown(peer.last_log_index.to_string()),
        or_unknown(peer.applied_index.to_string()),
        timeout_text(peer.silence_limit_ms),
        timeout_text(peer.append_timeout_ms),
        or_unknown(peer.version.clone()),
        or_unknown(peer.format.to_string()),
    ]
}

pub async fn list_peers(context: &CommandContext, quiet: bool) -> Result<(), Failure> {
    let peers = context.client.list_peers().await?;
    if quiet {
        return context.out.names(peers.iter().map(|peer| &peer.name));
    }
    let header = [
        "ID",
        "NAME",
        "ADDRESS",
        "ROLE",
        "REACHABLE",
        "TERM",
        "LAST LOG INDEX",
        "APPLIED INDEX",
        "LEADER LOST AFTER",
        "APPEND TIMEOUT",
        "VERSION",
        "FORMAT",
    ];
    context.out.list(&peers, PeerRow::from, &header, peer_cells)
}

pub async fn transfer_leader(context: &CommandContext, to: String) -> Result<(), Failure> {
    let reply = context.client.unary(TransferLeaderRequest { to }, Control::transfer_leader).await?;
    let line = format!("{} is the leader, term {}", reply.leader, reply.term);
    context.out.json_or_line(&json!({ "leader": reply.leader, "term": reply.term }), line)
}
