//! Reports this manager's status to systemd: when it is ready, which leader it follows, and that Raft, the state machine
//! and the disk still respond.
//!
//! A manager is ready when it listens, Raft runs, and it knows a leader. One that waits for other managers, for a
//! quorum or for its admission becomes ready after a while without a leader: a restart would not help.

use std::time::Duration;

use goat_system::notify;
use tokio::time::timeout;

use crate::raft::{Group, leader_of};

/// Elections take well under a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Reports to systemd until it is dropped. Call it once Raft runs, and only if systemd expects notifications.
pub async fn run(group: Group) {
    notify::status(&status_text(&group));
    let own = group.id();
    let wait = group.raft().wait(None);
    let leader = wait.metrics(|metrics| leader_of(metrics, own).is_some(), "a leader");
    let _ = timeout(LEADER_TIMEOUT, leader).await;
    notify::run(|| check_alive(&group)).await;
}

async fn check_alive(group: &Group) -> Option<String> {
    group.check_response().await?;
    Some(status_text(group))
}

fn status_text(group: &Group) -> String {
    let members = group.members();
    let voters = members.iter().filter(|member| member.is_voter).count();
    let is_voter = members.iter().any(|member| member.id == group.id() && member.is_voter);
    let of = if voters == 1 { "of 1 manager".to_owned() } else { format!("of {voters} managers") };
    match group.leader() {
        Some(leader) if leader.is_self => format!("leader in term {}, one {of}", leader.term),
        Some(leader) if is_voter => format!("follower of {} in term {}, one {of}", leader.name, leader.term),
        Some(leader) => format!("learner of {} in term {}, {voters} voters", leader.name, leader.term),
        None if members.is_empty() => "waiting for the leader to add this manager".to_owned(),
        None => format!("no leader: waiting for a majority {of}"),
    }
}
