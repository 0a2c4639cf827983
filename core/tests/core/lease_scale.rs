//! Leases grow with the cluster, and no leader waits less than any leader has granted.

use goat_core::codec::SECOND_RELEASE_FORMAT;
use goat_core::isolation::{EVIDENCE_TTL_MS, PROBE_TIMEOUT_MS};
use goat_core::lease::LeasePolicy;
use goat_core::lease::proposals::{ProposalKey, QueuedProposals};
use goat_core::lease::scale::{MAX_FACTOR, NODES_PER_FACTOR};
use goat_core::lease::tracker::{GrantDecision, LeaseTracker};
use goat_core::model::{NodeId, NodeState};
use goat_core::state::command::{Action, Refusal};

use crate::support::{Leader, W1, roomy};

/// The number of the node with which the factor becomes 2.
const LAST: u64 = NODES_PER_FACTOR as u64 + 1;

fn remove_last(leader: &mut Leader) {
    let node = NodeId::from_bits(LAST);
    leader.set_state(node, NodeState::Down);
    leader.done(Action::RemoveNode { node });
}

fn tracker(leader: &Leader) -> LeaseTracker {
    LeaseTracker::new(LeasePolicy::default(), &leader.state, 0)
}

fn grant(tracker: &mut LeaseTracker, leader: &Leader, node: NodeId, now_ms: u64) -> GrantDecision {
    tracker.decide_grant(&leader.state, node, (now_ms + 1, now_ms), now_ms, &mut QueuedProposals::new())
}

fn wait_ms(factor: u32) -> u64 {
    LeasePolicy::default().scaled(factor).manager_wait_ms()
}

#[test]
fn a_leader_that_was_behind_waits_for_the_longer_leases_of_its_predecessor() {
    let mut leader = Leader::with_nodes(LAST - 1);
    let mut tracker = tracker(&leader);
    leader.node(LAST, roomy());
    tracker.submit_due(&leader.state, 1, &mut QueuedProposals::new());
    assert!(!tracker.leases.has_lease_ended(W1, wait_ms(2) - 1));
    assert!(tracker.leases.has_lease_ended(W1, wait_ms(2)));
    assert_eq!(grant(&mut tracker, &leader, W1, 2), GrantDecision::Grant { ttl_ms: 5_000 });
}

#[test]
fn a_new_leader_of_a_cluster_that_has_shrunk_grants_short_leases_and_waits_for_long_ones() {
    let mut leader = Leader::with_nodes(LAST);
    remove_last(&mut leader);
    leader.state = leader.reload();
    let mut tracker = tracker(&leader);
    assert!(!tracker.leases.has_lease_ended(W1, wait_ms(2) - 1));
    assert_eq!(grant(&mut tracker, &leader, W1, 1), GrantDecision::Grant { ttl_ms: 2_500 });
}

#[test]
fn waits_become_shorter_once_the_longer_leases_have_ended() {
    const REMOVED_AT_MS: u64 = 10_000;
    let mut leader = Leader::with_nodes(LAST);
    let (mut tracker, mut queue, mut now_ms) = (tracker(&leader), QueuedProposals::new(), 0);
    while !queue.contains_key(&ProposalKey::SettleLeaseScale) && now_ms < 60_000 {
        now_ms += 500;
        if now_ms == REMOVED_AT_MS {
            remove_last(&mut leader);
        }
        for node in leader.state.nodes() {
            grant(&mut tracker, &leader, node.id, now_ms);
        }
        tracker.submit_due(&leader.state, now_ms, &mut queue);
    }
    assert_eq!(now_ms, REMOVED_AT_MS + wait_ms(2).next_multiple_of(500));
    leader.done(queue[&ProposalKey::SettleLeaseScale].action(ProposalKey::SettleLeaseScale));
    grant(&mut tracker, &leader, W1, now_ms);
    assert!(tracker.leases.has_lease_ended(W1, now_ms + wait_ms(1)));
}

#[test]
fn a_late_proposal_does_not_shorten_the_wait_for_newer_leases() {
    let mut leader = Leader::with_nodes(LAST);
    remove_last(&mut leader);
    let seen_version = leader.state.lease_scale().version;
    leader.node(LAST, roomy());
    remove_last(&mut leader);
    assert!(matches!(leader.refused(Action::SettleLeaseScale { seen_version }), Refusal::Stale { .. }));
}

#[test]
fn leases_grow_only_when_all_managers_know_the_scale() {
    let mut leader = Leader::of_the_first_format();
    leader.nodes(LAST);
    assert_eq!(leader.state.lease_scale().granted, 1);
    leader.done(Action::SetFormat { format: SECOND_RELEASE_FORMAT });
    assert_eq!(leader.reload().lease_scale().granted, 2);
}

#[test]
fn an_extension_by_peers_ends_within_the_leaders_wait_at_every_scale() {
    for policy in (1..=MAX_FACTOR).map(|factor| LeasePolicy::default().scaled(factor)) {
        assert_eq!(policy.validate(), Ok(()));
        assert!((EVIDENCE_TTL_MS + PROBE_TIMEOUT_MS) * policy.scale + policy.kill_ms < policy.manager_wait_ms());
    }
}

#[test]
fn a_long_configured_interval_grows_only_as_far_as_necessary() {
    let policy = LeasePolicy { heartbeat_ms: 5_000, ..LeasePolicy::default() };
    assert_eq!([1, 10, 25].map(|factor| policy.scaled(factor).heartbeat_ms), [5_000, 5_000, 15_000]);
}

#[test]
fn a_new_leader_waits_for_a_silent_worker_while_others_are_still_reconnecting() {
    let leader = Leader::with_nodes(LAST);
    let mut tracker = tracker(&leader);
    // Two workers per second reach the leader, which takes far longer than a lease. The last one never does.
    for number in 1..LAST + 10 {
        let now_ms = number * 500;
        for connected in 1..=number.min(LAST - 1) {
            grant(&mut tracker, &leader, NodeId::from_bits(connected), now_ms);
        }
        let expected = (number == LAST + 9).then_some((NodeId::from_bits(LAST), NodeState::Down));
        assert_eq!(tracker.leases.state_changes(now_ms, |_| true), Vec::from_iter(expected), "at {now_ms} ms");
    }
}

#[test]
fn a_node_that_is_down_by_an_earlier_proposal_does_not_become_disconnected() {
    let mut leader = Leader::with_nodes(2);
    let (mut tracker, mut queue) = (tracker(&leader), QueuedProposals::new());
    leader.set_state(W1, NodeState::Down);
    tracker.submit_due(&leader.state, LeasePolicy::default().disconnected_after_ms, &mut queue);
    assert_eq!(queue.into_keys().collect::<Vec<_>>(), [ProposalKey::Node(NodeId::from_bits(2))]);
}
