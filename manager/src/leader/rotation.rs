//! Advances a rotation of the certificate authority, on the leader: takes the next step once every member has followed
//! the last.

use std::time::Duration;

use futures::future::join_all;
use goat_core::model::NodeState;
use goat_core::state::command::Action;
use goat_core::state::{Rotation, Security};
use tracing::{info, warn};

use crate::leader::dispatcher::SessionManager;
use crate::raft::Group;
use crate::raft::transport::peers;
use crate::security::issue::desired_trust_digest;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Advances rotations until it is cancelled.
pub async fn run(group: Group, sessions: SessionManager) {
    let mut logged = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let security = group.view().read().security().cloned();
        let Some(security) = security.filter(|security| security.rotation() != Rotation::None) else { continue };
        let waiting = members_behind(&group, &sessions, &security).await;
        if !waiting.is_empty() {
            if logged.as_ref() != Some(&waiting) {
                info!(
                    waiting_for = waiting.join(", "),
                    "the rotation of the certificate authority is waiting for members"
                );
                logged = Some(waiting);
            }
            continue;
        }
        let action = Action::AdvanceRotation { seen_version: security.version };
        match group.propose_locally(action).await {
            Ok(_) => info!(step = ?security.rotation(), "advanced the rotation of the certificate authority"),
            Err(error) => warn!(%error, "cannot advance the rotation of the certificate authority, retrying"),
        }
    }
}

/// The members whose trust configuration is not the desired one yet. Only on the leader, since workers report theirs to
/// it alone. Nodes that are down are not waited for, and have to join again when they return.
pub async fn members_behind(group: &Group, sessions: &SessionManager, security: &Security) -> Vec<String> {
    let Ok(wanted) = desired_trust_digest(security) else {
        return vec!["(the authority's certificate is unreadable)".into()];
    };
    let asked = group.members().into_iter().map(|member| async move {
        let stance = match member.id == group.id() {
            true => Some(group.progress().stance),
            false => peers::fetch_progress(group.peers(), group.id(), &member.address).await.map(|reply| reply.stance),
        };
        (member.name, stance)
    });
    let managers = join_all(asked).await;
    let behind = managers.into_iter().filter(|(_, stance)| stance.as_ref() != Some(&wanted)).map(|(name, _)| name);
    let trust_digests = sessions.trust_digests();
    let state = group.view().read();
    let nodes = state.nodes().filter(|node| node.state != NodeState::Down && !state.is_revoked(node.id));
    let workers = nodes.filter(|node| trust_digests.get(&node.id) != Some(&wanted)).map(|node| node.name.clone());
    behind.chain(workers).collect()
}
