//! `operator raft`: shows the Raft group and transfers leadership.

use goat_proto::v1::{ListPeersRequest, Peer, TransferLeaderRequest};
use serde_json::json;

use super::CommandContext;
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
    let (client, out) = (&context.client, context.out);
    let reply = client.unary(ListPeersRequest {}, async |control, request| control.list_peers(request).await).await?;
    if quiet {
        return out.names(reply.peers.iter().map(|peer| &peer.name));
    }
    if out.is_json() {
        return out.json(&reply.peers.iter().map(PeerRow::from).collect::<Vec<_>>());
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
    out.table(&header, reply.peers.iter().map(peer_cells).collect())
}

pub async fn transfer_leader(context: &CommandContext, to: String) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    let request = TransferLeaderRequest { to };
    let reply = client.unary(request, async |control, request| control.transfer_leader(request).await).await?;
    if out.is_json() {
        return out.json(&json!({ "leader": reply.leader, "term": reply.term }));
    }
    out.line(format_args!("{} is the leader, term {}", reply.leader, reply.term))
}
