//! Detects two agents with one identity, as after a machine was copied with its data directory. Both would receive the
//! node's tasks, and leased tasks would run twice.
//!
//! | the other agent | the new agent is |
//! | --- | --- |
//! | has a session, and sends heartbeats that cannot have been in flight | refused: it is a copy |
//! | has a session, but is silent | admitted as the next agent on the same machine, unless the next row applies |
//! | is at another address, and the new agent's directory may be a copy | refused until the other one's lease has ended |
//! | has no session, and is at the same address | admitted, unless the address is a loopback address and says nothing |
//!
//! The third row covers a copy that reaches a new leader before the original does, or while the original is isolated.
//! An agent that restarts or reconnects in place is never delayed by it, since its directory is where managers accepted
//! it last. A machine that has rebooted with another address waits for the rest of its own last lease.

use std::time::Duration;

use goat_core::lease::LeaderLeases;
use goat_core::model::node::is_unreachable;
use goat_core::model::{NodeId, NodeState};
use goat_proto::v1;
use tokio::sync::oneshot;
use tonic::Status;
use tracing::warn;

use super::Hello;
use crate::leader::dispatcher::LeaderSessions;
use crate::leader::dispatcher::session_handle::SessionHandle;
use crate::problems::WorkerProblems;

/// Heartbeats that the older session must send after the new hello. One of them may have been in flight.
const REQUIRED_HEARTBEATS: u64 = 2;
/// Allowance for the link's delay, in addition to the heartbeats.
const MARGIN_MS: u64 = 500;

/// A question to the lease tracker: has the last lease of a node ended?
#[derive(Debug)]
pub(crate) struct LeaseQuery {
    node: NodeId,
    reply: oneshot::Sender<bool>,
}

impl LeaseQuery {
    pub(crate) fn answer(self, leases: &LeaderLeases, now_ms: u64) {
        // The worker that the question is about may have disconnected.
        let _ = self.reply.send(leases.has_lease_ended(self.node, now_ms));
    }
}

/// Refuses a worker if another agent with its identity runs, or may still hold a lease.
pub(crate) async fn refuse_duplicate_agent(
    active: &LeaderSessions,
    hello: &Hello,
    problems: &WorkerProblems,
) -> Result<(), Status> {
    refuse_live_duplicate(active, hello, problems).await?;
    refuse_possible_copy(active, hello).await
}

async fn refuse_live_duplicate(
    active: &LeaderSessions,
    hello: &Hello,
    problems: &WorkerProblems,
) -> Result<(), Status> {
    let older = active.session_of(hello.node).filter(|older| {
        let is_known = !older.agent.instance.is_empty() && !hello.instance.is_empty();
        is_known && older.agent.instance != hello.instance
    });
    let Some(older) = older else { return Ok(()) };

    let timeout = Duration::from_millis(active.policy.heartbeat_ms * REQUIRED_HEARTBEATS + MARGIN_MS);
    let is_alive = tokio::select! {
        reached = tokio::time::timeout(timeout, await_heartbeats(active, &older)) => reached.is_ok(),
        () = older.end.cancelled() => false,
    };
    if !is_alive {
        return Ok(());
    }
    // The copy may have been given another name.
    let name = active.group.view().read().node(hello.node).map_or_else(|| hello.name.clone(), |node| node.name.clone());
    warn!(node_id = %hello.node, name, address = hello.address, "two agents use one identity, refusing the newer one");
    problems.record(format!(
        "worker {name} has two agents, and the newer one (at {}) is refused: its data directory is a copy; stop that \
         agent, empty its data directory and let it join",
        hello.address
    ));
    Err(Status::already_exists(format!(
        "node {} has a session with another live agent at {}: this data directory is a copy of that agent's. Stop \
         this agent, empty its data directory and let it join",
        hello.node, older.agent.address
    )))
}

/// Returns after [`REQUIRED_HEARTBEATS`]. In a large cluster it asks for them, since their interval is long.
async fn await_heartbeats(active: &LeaderSessions, session: &SessionHandle) {
    let mut heartbeats = session.heartbeats.subscribe();
    let target = *heartbeats.borrow() + REQUIRED_HEARTBEATS;
    while *heartbeats.borrow_and_update() < target {
        if active.group.view().read().lease_scale().awaited > 1 {
            let wanted = active.message(v1::manager_message::Message::Heartbeat(v1::HeartbeatWanted {}));
            // A worker that does not read its messages counts as silent.
            let _ = session.to_worker.try_send(Ok(wanted));
        }
        heartbeats.changed().await.expect("the session has the sender");
    }
}

async fn refuse_possible_copy(active: &LeaderSessions, hello: &Hello) -> Result<(), Status> {
    if !hello.may_be_copy {
        return Ok(());
    }
    let last_address = {
        let state = active.group.view().read();
        let managers: Vec<String> = state.managers().map(|manager| manager.address.clone()).collect();
        // Every machine has the same loopback addresses.
        let is_ambiguous = is_unreachable(&hello.address, &managers);
        let node = state.node(hello.node).filter(|node| node.state != NodeState::Down);
        node.filter(|node| node.address != hello.address || is_ambiguous).map(|node| node.address.clone())
    };
    let Some(last_address) = last_address else { return Ok(()) };
    let (reply, has_lease_ended) = oneshot::channel();
    active.lease_queries.lock().push(LeaseQuery { node: hello.node, reply });
    let has_lease_ended = tokio::select! {
        answer = has_lease_ended => answer.is_ok_and(|has_ended| has_ended),
        () = active.tasks.cancelled().cancelled_owned() => {
            return Err(Status::unavailable("this manager does not lead any more"));
        }
    };
    if has_lease_ended {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "node {} was at {last_address}, and its agent there may still hold a lease: this agent, at {}, is admitted after \
         that lease, unless the other one responds",
        hello.node, hello.address
    )))
}
