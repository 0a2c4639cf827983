//! The managers as users see them, and warnings about them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use goat_core::codec;
use goat_core::membership::operator_advice;
use goat_core::model::{Manager, ManagerRole};
use goat_proto::v1;

use super::Control;
use crate::raft::transport::peers;
use crate::raft::{Group, PeerInfo};
/// Each change takes a round trip and two fsyncs. `status` warns about averages above these.
const SLOW_ROUND_TRIP_US: u64 = 50_000;
const SLOW_FSYNC_US: u64 = 20_000;

/// All managers: the members, and those that have joined but do not run yet.
pub(super) async fn peers(control: &Control, group: &Group) -> Vec<v1::Peer> {
    let leader = group.leader().map(|leader| leader.id);
    let mut members = group.members();
    let standings: BTreeMap<u64, ManagerRole> = {
        let state = group.view().read();
        let is_new = |manager: &&Manager| manager.is_member() && members.iter().all(|member| member.id != manager.id);
        let new: Vec<_> = state.managers().filter(is_new).cloned().collect();
        members.extend(new.into_iter().map(|Manager { id, name, address, .. }| PeerInfo {
            id,
            name,
            address,
            is_voter: false,
        }));
        state.managers().map(|manager| (manager.id, manager.role)).collect()
    };
    let answers = join_all(members.into_iter().map(|member| async move {
        let progress = if member.id == group.id() {
            Some(control.group_cell.progress(0))
        } else {
            peers::fetch_progress(group.peers(), group.id(), &member.address)
                .await
                .filter(|reply| reply.id == member.id)
        };
        (member, progress)
    }))
    .await;
    // The leader knows the links to all others. A manager that has just been deposed may still report links as well.
    let leads =
        answers.iter().filter_map(|(_, progress)| progress.as_ref()).filter(|progress| !progress.links.is_empty());
    let links = leads.max_by_key(|progress| progress.term).map(|progress| progress.links.clone()).unwrap_or_default();
    let view = PeerView { group, leader, links };
    answers
        .into_iter()
        .map(|(member, progress)| {
            let standing = standings.get(&member.id).copied();
            view.peer(member, standing, progress)
        })
        .collect()
}

/// The data that the description of each peer needs.
struct PeerView<'a> {
    group: &'a Group,
    leader: Option<u64>,
    links: Vec<v1::PeerLink>,
}

impl PeerView<'_> {
    fn peer(&self, member: PeerInfo, standing: Option<ManagerRole>, progress: Option<v1::ProgressReply>) -> v1::Peer {
        let role = match () {
            () if Some(member.id) == self.leader => "leader",
            () if member.is_voter => "follower",
            () if self.group.is_member(member.id) => "learner",
            () => "joining",
        };
        let link = self.links.iter().find(|link| link.id == member.id);
        let problem = link.filter(|_| progress.is_some()).and_then(participation_problem);
        let reachable = progress.is_some() && problem.is_none();
        let progress = progress.unwrap_or_default();
        v1::Peer {
            id: member.id,
            name: member.name,
            address: member.address,
            role: role.to_owned(),
            reachable,
            term: progress.term,
            last_log_index: progress.last_log_index,
            applied_index: progress.applied_index,
            version: progress.version,
            format: if reachable { progress.format.max(codec::FIRST_FORMAT.into()) } else { 0 },
            standing: standing.map_or("", ManagerRole::as_str).to_owned(),
            backup_problem: progress.backup_problem,
            round_trip_us: link.map_or(0, |link| link.round_trip_us),
            append_timeout_ms: link.map_or(0, |link| link.append_timeout_ms),
            fsync_us: progress.fsync_us,
            silence_limit_ms: progress.silence_limit_ms,
            problem: problem.unwrap_or_default(),
            worker_problems: progress.worker_problems,
            is_locked: progress.is_locked,
        }
    }
}

/// Why a manager that answers does not take part in Raft.
fn participation_problem(link: &v1::PeerLink) -> Option<String> {
    if link.is_reached {
        return None;
    }
    match link.silent_ms {
        0 => Some("answers, but has not answered the leader's heartbeats yet".to_owned()),
        silent_ms => Some(format!(
            "answers, but has not answered the leader's heartbeats for {}",
            humantime::format_duration(Duration::from_secs(silent_ms.div_ceil(1_000)))
        )),
    }
}

/// Warnings about managers whose link or disk slows down every change.
pub(super) fn slow_managers(peers: &[v1::Peer]) -> impl Iterator<Item = String> + '_ {
    let ms = |us: u64| us / 1_000;
    let links =
        peers.iter().filter(|peer| peer.reachable && peer.round_trip_us > SLOW_ROUND_TRIP_US).map(move |peer| {
            format!(
                "the link between {} and the leader is slow: a round trip takes {} ms",
                peer.name,
                ms(peer.round_trip_us)
            )
        });
    let disks = peers.iter().filter(|peer| peer.reachable && peer.fsync_us > SLOW_FSYNC_US).map(move |peer| {
        format!("the disk of {} is slow: making a log entry durable takes {} ms", peer.name, ms(peer.fsync_us))
    });
    links.chain(disks)
}

/// The warning if managers have several versions, or if all of them could use a newer format.
pub(super) fn version_warning(peers: &[v1::Peer], in_use: u8) -> Option<String> {
    let reached = || peers.iter().filter(|peer| peer.reachable);
    let versions: BTreeSet<_> = reached().map(|peer| (peer.format, peer.version.as_str())).collect();
    if versions.len() > 1 {
        let each: Vec<_> = reached().map(|peer| format!("{} {}", peer.name, peer.version)).collect();
        return Some(format!("managers have several versions: {}", each.join(", ")));
    }
    let is_behind = versions.first().is_some_and(|(format, _)| *format > u32::from(in_use));
    (is_behind && reached().count() == peers.len()).then(|| {
        "all managers have the new version: `goatctl cluster upgrade` lets them use its format, which cannot be undone".to_owned()
    })
}

/// Warnings about the number of managers, and about those that have joined but never ran.
pub(super) fn membership_warnings(peers: &[v1::Peer]) -> Vec<String> {
    let voters = peers.iter().filter(|peer| peer.standing == ManagerRole::Voter.as_str());
    let joining: Vec<_> = peers.iter().filter(|peer| peer.role == "joining").map(|peer| peer.name.as_str()).collect();
    let joining =
        (!joining.is_empty()).then(|| format!("managers that have joined but never ran: {}", joining.join(", ")));
    operator_advice(voters.count()).into_iter().chain(joining).collect()
}
