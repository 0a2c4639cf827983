//! The group's membership, and the single steps that change it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use goat_core::membership::{MembershipChange, RaftMembers as Seen};
use goat_proto::v1::ProgressReply;
use goat_raft_store::Member;
use openraft::ChangeMembers;

use super::failover::leader_transfer;
use super::proposer::Error;
use super::transport::peers::fetch_progress;
use super::{Group, admission};

/// A membership change takes two commits.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// A learner at most this many entries behind counts as caught up; it receives the rest while it votes.
const CAUGHT_UP_LAG: u64 = 100;

/// After this long without a leader's message, the manager asks its peers whether it was removed.
const ASK_PEERS_AFTER_MS: u64 = 3_000;
/// After this long without a leader's message, the manager trusts its own state when that says that it was removed.
const REMOVED_AFTER_MS: u64 = 500;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The input for the next membership change; this manager must lead.
pub fn raft_members(group: &Group) -> Seen {
    let (own, reachability) = (group.id(), &group.network().reachability);
    // Cloned, because the reachability of the peers is behind another lock.
    let metrics = group.with_metrics(Clone::clone);
    let membership = metrics.membership_config.membership();
    let last = metrics.last_log_index.unwrap_or(0);
    let matched = |id: u64| metrics.replication.as_ref()?.get(&id).copied().flatten().map(|log_id| log_id.index);
    let is_close = |id: &u64| matched(*id).is_some_and(|matched| matched + CAUGHT_UP_LAG >= last);
    let all = || membership.nodes().map(|(id, _)| *id);
    Seen {
        leader: own,
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        is_joint: membership.get_joint_config().len() > 1,
        reachable: all()
            .filter(|id| *id == own || (matched(*id).is_some() && !reachability.is_unreachable(*id)))
            .collect(),
        caught_up: all().filter(|id| *id == own || is_close(id)).collect(),
        addresses: membership.nodes().map(|(id, member)| (*id, member.address.clone())).collect(),
    }
}

/// Carries out one membership change; this manager must lead.
pub async fn apply_change(group: &Group, step: MembershipChange) -> Result<(), Error> {
    let only = |id: u64| BTreeSet::from([id]);
    let member = |id: u64| {
        let state = group.view().read();
        let manager = state.manager(id)?;
        let member = Member { name: manager.name.clone(), address: manager.address.clone() };
        Some(BTreeMap::from([(id, member)]))
    };
    let (changes, retain) = match step {
        MembershipChange::TransferLeadership(to) => {
            return leader_transfer::transfer_leadership(group, to, LEADER_TRANSFER_TIMEOUT).await.map(drop);
        }
        MembershipChange::LeaveJoint => (ChangeMembers::AddVoterIds(BTreeSet::new()), true),
        MembershipChange::AddLearner(id) => match member(id) {
            Some(member) => (ChangeMembers::AddNodes(member), true),
            None => return Ok(()),
        },
        MembershipChange::UpdateAddress(id) => match member(id) {
            Some(member) => (ChangeMembers::SetNodes(member), true),
            None => return Ok(()),
        },
        MembershipChange::Promote(id) => (ChangeMembers::AddVoterIds(only(id)), true),
        MembershipChange::Demote(id) => (ChangeMembers::RemoveVoters(only(id)), true),
        MembershipChange::Remove(id) if raft_members(group).learners.contains(&id) => {
            (ChangeMembers::RemoveNodes(only(id)), true)
        }
        MembershipChange::Remove(id) => (ChangeMembers::RemoveVoters(only(id)), false),
    };
    let change = group.raft().change_membership(changes, retain);
    match tokio::time::timeout(STEP_TIMEOUT, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(Error::Membership(error.to_string())),
        Err(_) => Err(Error::NoQuorum),
    }
}

/// Returns when this manager has been removed.
pub async fn wait_for_removal(group: &Group, dir: &str) -> admission::Error {
    loop {
        let silent_ms = group.staleness_ms().unwrap_or(u64::MAX);
        if silent_ms > REMOVED_AFTER_MS && group.is_removed(group.id()) {
            break;
        }
        if silent_ms > ASK_PEERS_AFTER_MS {
            let others = group.members().into_iter().filter(|member| member.id != group.id());
            let addresses: Vec<_> = others.map(|member| member.address).collect();
            let asked = addresses.iter().map(|address| fetch_progress(group.peers(), group.id(), address));
            let cluster = group.cluster_id().to_string();
            let says_so = |reply: Option<ProgressReply>| {
                reply.is_some_and(|reply| reply.is_caller_removed && reply.cluster_id == cluster)
            };
            if join_all(asked).await.into_iter().any(says_so) {
                break;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    admission::Error::Removed { id: group.id(), cluster: group.cluster_id().to_string(), dir: dir.to_owned() }
}
