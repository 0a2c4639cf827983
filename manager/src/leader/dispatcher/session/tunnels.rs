//! Shows in `goatctl status` that a worker's probes do not pass a tunnel.

use goat_core::model::{NodeId, NodeState};
use goat_proto::v1;

use super::Session;

pub(super) fn record_blocked(session: &Session<'_>, blocked: v1::BlockedTunnel) {
    let group = &session.active.group;
    let state = group.view().read();
    let ready = |id| state.node(id).filter(|node| node.state == NodeState::Ready).map(|node| node.name.as_str());
    let (Some(own), Some(other)) = (ready(session.entry.node), ready(NodeId::from_bits(blocked.node))) else { return };
    // Both nodes report the same text.
    let (first, second, port) = (own.min(other), own.max(other), blocked.udp_port);
    session.problems.record_frequent(format!(
        "no packets pass the tunnel between {first} and {second}, so their tasks do not reach each other; allow UDP port \
         {port} in both directions"
    ));
}
