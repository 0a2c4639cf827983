//! Sends each worker the ids of a few others, which it probes if no manager answers. They are sent when a session
//! starts, when a node registers, and at intervals, as `manager/src/dispatcher/peer_discovery.rs` does.

use goat_core::model::{NodeId, NodeState};

use crate::wire::ManagerMessage;
use crate::world::{LeaderEvent, World};

const PEER_WORKERS: usize = 5;
const REFRESH_INTERVAL_MS: u64 = 2_000;

/// Sends the peers now, and again at intervals.
pub(super) fn start_peer_discovery(world: &mut World, manager: usize, number: u64) {
    send_peers(world, manager, number);
    world.schedule_for_leader(manager, REFRESH_INTERVAL_MS, LeaderEvent::RefreshPeers { session: number });
}

/// Sends the peers again, if the session still exists.
pub(crate) fn refresh_peers(world: &mut World, manager: usize, number: u64) {
    if world.leadership(manager).is_some_and(|leadership| leadership.sessions.contains_key(&number)) {
        start_peer_discovery(world, manager, number);
    }
}

/// Sends the peers to all workers, because a node has registered.
pub(super) fn send_peers_to_all(world: &mut World, manager: usize) {
    let Some(leadership) = world.leadership(manager) else { return };
    for number in Vec::from_iter(leadership.sessions.keys().copied()) {
        send_peers(world, manager, number);
    }
}

fn send_peers(world: &mut World, manager: usize, number: u64) {
    let replica = &mut world.managers[manager];
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    let term = leadership.term;
    let Some(session) = leadership.sessions.get_mut(&number).filter(|session| session.assignments.is_some()) else {
        return;
    };
    let others = replica.state.nodes_after(session.node).filter(|node| node.state != NodeState::Down);
    let others: Vec<NodeId> = others.take(PEER_WORKERS).map(|node| node.id).collect();
    if session.sent_peers.as_ref() != Some(&others) {
        session.sent_peers = Some(others.clone());
        let connection = session.connection;
        world.send_to_worker(connection, term, ManagerMessage::Peers(others));
    }
}
