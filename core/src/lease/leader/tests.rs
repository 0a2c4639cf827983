//! Each test covers one rule of the lease tracking.

use super::*;

const NODE: NodeId = NodeId::from_bits(1);
const OTHER: NodeId = NodeId::from_bits(9);

/// Grants the node's heartbeats from `from_ms` to `to_ms`, both included.
fn grant_heartbeats(leases: &mut LeaderLeases, node: NodeId, from_ms: u64, to_ms: u64) {
    let beats = (from_ms..to_ms).step_by(LeasePolicy::default().heartbeat_ms as usize);
    beats.chain([to_ms]).for_each(|at_ms| leases.record_grant(node, at_ms));
}

/// Returns the leases of `NODE`, silent since 0 ms, and of `OTHER`, which responds for an hour.
fn with_responding_peer(state: NodeState) -> LeaderLeases {
    let mut leases = LeaderLeases::new(LeasePolicy::default(), 0, [(NODE, state), (OTHER, NodeState::Ready)]);
    grant_heartbeats(&mut leases, OTHER, 0, 3_600_000);
    leases
}

#[test]
fn a_leased_node_is_down_only_after_the_full_wait() {
    let policy = LeasePolicy::default();
    let mut leases = with_responding_peer(NodeState::Ready);
    assert_eq!(leases.state_changes(policy.disconnected_after_ms, |_| true), [(NODE, NodeState::Disconnected)]);
    assert_eq!(leases.state_changes(policy.manager_wait_ms() - 1, |_| true), []);
    assert_eq!(leases.state_changes(policy.manager_wait_ms(), |_| true), [(NODE, NodeState::Down)]);
    leases.remove_node(OTHER, 3_600_000);
    assert_eq!(leases.next_deadline_ms(0), None);
}

#[test]
fn a_node_without_leased_tasks_is_down_sooner() {
    let (mut leases, now_ms) = (with_responding_peer(NodeState::Ready), LeasePolicy::default().down_after_ms);
    assert_eq!(leases.state_changes(now_ms, |_| false), [(NODE, NodeState::Down)]);
}

#[test]
fn a_node_that_peers_reach_is_waited_for_up_to_a_limit() {
    let policy = LeasePolicy::default();
    let mut leases = with_responding_peer(NodeState::Ready);
    let reached = |leases: &mut LeaderLeases, at_ms: u64| {
        leases.record_peer_contact(NODE, at_ms);
        leases.state_changes(at_ms, |_| false)
    };
    assert_eq!(reached(&mut leases, policy.down_after_ms), [(NODE, NodeState::Disconnected)]);
    assert_eq!(leases.suspects(policy.down_after_ms), [NODE]);
    let last_ms = policy.down_after_ms + policy.peer_contact_extension_ms;
    assert_eq!(reached(&mut leases, last_ms - 1), []);
    assert_eq!(reached(&mut leases, last_ms), [(NODE, NodeState::Down)]);
}

/// An earlier leader may have granted the lease without this one knowing.
#[test]
fn a_new_leader_waits_for_leases_of_a_freeze_that_it_did_not_grant() {
    let policy = LeasePolicy::default();
    let mut leases = with_responding_peer(NodeState::Disconnected);
    leases.extend(60_000);
    let wait_ms = policy.manager_wait_for_ms(60_000);
    assert_eq!(leases.state_changes(wait_ms - 1, |_| true), []);
    assert_eq!(leases.state_changes(wait_ms, |_| true), [(NODE, NodeState::Down)]);
}

#[test]
fn an_old_peer_contact_does_not_count() {
    let policy = LeasePolicy::default();
    let mut leases = with_responding_peer(NodeState::Ready);
    leases.record_peer_contact(NODE, policy.down_after_ms - entry::PEER_CONTACT_TTL_MS);
    assert_eq!(leases.state_changes(policy.down_after_ms, |_| false), [(NODE, NodeState::Down)]);
}

#[test]
fn when_half_of_the_nodes_fail_at_once_they_go_down_one_by_one() {
    let policy = LeasePolicy::default();
    let nodes = [1, 2, 3, 4].map(NodeId::from_bits);
    let mut leases = LeaderLeases::new(policy, 0, nodes.map(|node| (node, NodeState::Ready)));
    let at_ms = policy.down_after_ms;
    let mut granted_ms = 0;
    let mut downs = |leases: &mut LeaderLeases, now_ms: u64| {
        while granted_ms <= now_ms {
            leases.record_grant(nodes[2], granted_ms);
            leases.record_grant(nodes[3], granted_ms);
            granted_ms += policy.heartbeat_ms;
        }
        leases.state_changes(now_ms, |_| false).into_iter().filter(|(_, state)| *state == NodeState::Down).count()
    };
    assert_eq!(downs(&mut leases, at_ms), 1);
    assert!(leases.is_mass_failure(at_ms));
    assert_eq!(leases.next_deadline_ms(at_ms), Some(at_ms + policy.disconnected_after_ms));
    assert_eq!(downs(&mut leases, at_ms + policy.mass_failure_interval_ms - 1), 0);
    assert_eq!(downs(&mut leases, at_ms + policy.mass_failure_interval_ms), 1);
}

#[test]
fn no_node_goes_down_while_none_responds() {
    let policy = LeasePolicy::default();
    let nodes = [1, 2].map(NodeId::from_bits);
    for is_leased in [false, true] {
        let mut leases = LeaderLeases::new(policy, 0, nodes.map(|node| (node, NodeState::Disconnected)));
        assert_eq!(leases.state_changes(3_600_000, |_| is_leased), []);
    }
}

#[test]
fn a_leased_node_has_its_full_time_after_another_responds_again() {
    let policy = LeasePolicy::default();
    let nodes = [1, 2].map(NodeId::from_bits);
    let mut leases = LeaderLeases::new(policy, 0, nodes.map(|node| (node, NodeState::Disconnected)));
    let changes_while_granting = |leases: &mut LeaderLeases, from_ms: u64, to_ms: u64| {
        let mut due = Vec::new();
        for now_ms in (from_ms..=to_ms).step_by(policy.heartbeat_ms as usize) {
            leases.record_grant(nodes[1], now_ms);
            due.extend(leases.state_changes(now_ms, |_| true));
        }
        leases.record_grant(nodes[1], to_ms);
        due.extend(leases.state_changes(to_ms, |_| true));
        due
    };
    assert_eq!(changes_while_granting(&mut leases, 60_000, 60_000 + policy.manager_wait_ms() - 1), []);
    // After a gap the wait starts again: an isolated worker may have taken it for an outage of all managers.
    let again_ms = 60_000 + policy.manager_wait_ms() - 1 + policy.disconnected_after_ms;
    assert_eq!(changes_while_granting(&mut leases, again_ms, again_ms + policy.manager_wait_ms() - 1), []);
    let until_ms = again_ms + policy.manager_wait_ms();
    assert_eq!(leases.next_deadline_ms(until_ms - 1), Some(until_ms));
    assert_eq!(leases.state_changes(until_ms, |_| true), [(nodes[0], NodeState::Down)]);
}

/// The removed node may be isolated as well, not know about its removal, and answer that the managers are down.
#[test]
fn the_last_node_does_not_go_down_before_it_knows_that_the_others_were_removed() {
    let policy = LeasePolicy::default();
    for granted_for_ms in [0, LONE_NODE_AFTER_MS - 1, LONE_NODE_AFTER_MS] {
        let known = [(NODE, NodeState::Ready), (OTHER, NodeState::Ready)];
        let mut removing = LeaderLeases::new(policy, 0, known);
        grant_heartbeats(&mut removing, NODE, 0, 60_000);
        removing.remove_node(OTHER, 60_000);
        // A leader elected after the removal does not know about it.
        let later = LeaderLeases::new(policy, 60_000, [(NODE, NodeState::Ready)]);
        for mut leases in [removing, later] {
            grant_heartbeats(&mut leases, NODE, 60_000, 60_000 + granted_for_ms);
            let due = leases.state_changes(3_600_000, |_| true);
            let wanted = if granted_for_ms < LONE_NODE_AFTER_MS { NodeState::Disconnected } else { NodeState::Down };
            assert_eq!(due, [(NODE, wanted)], "granted for {granted_for_ms} ms since");
        }
    }
}

/// The node may have lost its knowledge of removals in the gap.
#[test]
fn a_single_node_that_returns_after_a_gap_goes_down_again_after_its_wait() {
    let policy = LeasePolicy::default();
    let mut leases = LeaderLeases::new(policy, 0, [(NODE, NodeState::Ready)]);
    leases.record_grant(NODE, 60_000);
    assert_eq!(leases.state_changes(3_600_000, |_| true), [(NODE, NodeState::Disconnected)]);
    grant_heartbeats(&mut leases, NODE, 3_600_000, 3_600_000 + LONE_NODE_AFTER_MS);
    assert_eq!(leases.state_changes(7_200_000, |_| true), [(NODE, NodeState::Down)]);
}

#[test]
fn a_node_that_never_responded_goes_down_if_another_responds() {
    let policy = LeasePolicy::default();
    let mut leases = LeaderLeases::new(policy, 0, [(NODE, NodeState::Ready), (OTHER, NodeState::Ready)]);
    leases.remove_node(OTHER, 60_000);
    let (third, until_ms) = (NodeId::from_bits(3), 60_000 + policy.manager_wait_ms());
    grant_heartbeats(&mut leases, third, 60_000, until_ms);
    assert_eq!(leases.state_changes(until_ms - 1, |_| true), [(NODE, NodeState::Disconnected)]);
    assert_eq!(leases.state_changes(until_ms, |_| true), [(NODE, NodeState::Down)]);
}

#[test]
fn a_registration_without_a_grant_does_not_count_as_a_response() {
    let policy = LeasePolicy::default();
    let nodes = [1, 2].map(NodeId::from_bits);
    let mut leases = LeaderLeases::new(policy, 0, nodes.map(|node| (node, NodeState::Disconnected)));
    leases.record_registration(nodes[1], policy.manager_wait_ms());
    assert_eq!(leases.state_changes(policy.manager_wait_ms(), |_| true), []);
}

#[test]
fn the_loss_of_one_node_of_many_is_not_a_mass_failure() {
    let policy = LeasePolicy::default();
    let nodes = [1, 2, 3].map(NodeId::from_bits);
    let mut leases = LeaderLeases::new(policy, 0, nodes.map(|node| (node, NodeState::Ready)));
    nodes[1..].iter().for_each(|node| leases.record_grant(*node, 2_000));
    assert!(!leases.is_mass_failure(2_500));
    assert!(leases.is_mass_failure(4_000));
}

#[test]
fn a_longer_lease_is_waited_for_even_after_a_shorter_grant() {
    let policy = LeasePolicy::default();
    let mut leases = with_responding_peer(NodeState::Ready);
    leases.extend(60_000);
    leases.record_grant(NODE, 1_000);
    leases.shorten();
    leases.record_grant(NODE, 11_000);
    let until_ms = 11_000 + policy.manager_wait_for_ms(50_000);
    leases.state_changes(until_ms - 2, |_| true);
    assert_eq!(leases.state_changes(until_ms - 1, |_| true), []);
    assert_eq!(leases.state_changes(until_ms, |_| true), [(NODE, NodeState::Down)]);
}

/// Stops a freeze after 10 s: the node is granted ordinary leases and confirms the one for heartbeat `confirms`.
fn leases_after_stopped_freeze(sent: u64, confirms: u64) -> LeaderLeases {
    let mut leases = with_responding_peer(NodeState::Ready);
    leases.extend(60_000);
    (1..=20).for_each(|sequence| {
        leases.record_grant(NODE, 500 * sequence);
        leases.record_grant_sent(NODE, sequence);
    });
    leases.shorten_from(50_000);
    leases.record_grant(NODE, 10_500);
    leases.record_grant_sent(NODE, sent);
    leases.record_grant(NODE, 11_000);
    leases.record_grant_confirmed(NODE, confirms);
    leases
}

#[test]
fn a_worker_that_confirms_a_shorter_lease_is_waited_for_only_that_long() {
    let policy = LeasePolicy::default();
    let down = |leases: &mut LeaderLeases, at_ms: u64| {
        leases.state_changes(at_ms, |_| true).contains(&(NODE, NodeState::Down))
    };
    let short_ms = 11_000 + policy.manager_wait_ms();
    let mut leases = leases_after_stopped_freeze(21, 21);
    // A leader repeats this call regularly.
    leases.shorten_from(49_000);
    assert!(!down(&mut leases, short_ms - 1) && down(&mut leases, short_ms));
    // The worker may have received only one of the last long grants, or none since.
    for confirms in [0, 20] {
        let mut leases = leases_after_stopped_freeze(21, confirms);
        let long_ms = 11_000 + policy.manager_wait_for_ms(59_000);
        assert!(!down(&mut leases, short_ms) && !down(&mut leases, long_ms - 1) && down(&mut leases, long_ms));
    }
    // A new session numbers its heartbeats from the beginning.
    assert!(down(&mut leases_after_stopped_freeze(1, 1), short_ms));
}

#[test]
fn the_next_freeze_extends_a_lease_that_was_confirmed_as_short() {
    let policy = LeasePolicy::default();
    let mut leases = leases_after_stopped_freeze(21, 21);
    leases.extend(60_000);
    leases.record_grant(NODE, 12_000);
    leases.shorten_from(59_000);
    leases.record_grant_confirmed(NODE, 21);
    let due = leases.state_changes(12_000 + policy.manager_wait_for_ms(59_000) - 1, |_| true);
    assert_eq!(due, [(NODE, NodeState::Disconnected)]);
}

#[test]
fn a_grant_makes_a_node_ready_and_restarts_its_wait() {
    let policy = LeasePolicy::default();
    let mut leases = LeaderLeases::new(policy, 0, [(NODE, NodeState::Disconnected)]);
    leases.record_grant(NODE, 1_000);
    assert_eq!(leases.state_changes(1_000 + policy.disconnected_after_ms - 1, |_| true), []);
    assert_eq!(leases.next_deadline_ms(1_000), Some(1_000 + policy.disconnected_after_ms));
}

#[test]
fn all_nodes_are_accounted_for_when_each_responded_or_is_down_and_unknown_ones_had_their_time() {
    let policy = LeasePolicy::default();
    let nodes = [1, 2, 3].map(NodeId::from_bits);
    let states = [NodeState::Ready, NodeState::Ready, NodeState::Down];
    let mut leases = LeaderLeases::new(policy, 0, nodes.into_iter().zip(states));
    assert!(!leases.are_all_nodes_accounted_for(1_000_000), "no node responds");
    let wait_ms = policy.manager_wait_ms();
    grant_heartbeats(&mut leases, nodes[0], 0, wait_ms);
    assert!(!leases.are_all_nodes_accounted_for(wait_ms), "a node has neither responded nor gone down");
    leases.record_grant(nodes[1], wait_ms);
    assert!(!leases.are_all_nodes_accounted_for(wait_ms - 1), "an unknown node may still hold a lease");
    assert!(leases.are_all_nodes_accounted_for(wait_ms));

    let mut alone = LeaderLeases::new(policy, 0, [(nodes[0], NodeState::Ready), (nodes[1], NodeState::Ready)]);
    grant_heartbeats(&mut alone, nodes[0], 0, wait_ms);
    assert_eq!(alone.state_changes(wait_ms, |_| true), [(nodes[1], NodeState::Down)]);
    assert!(alone.are_all_nodes_accounted_for(wait_ms));
}

#[test]
fn a_node_does_not_go_down_if_the_caller_forbids_it() {
    let policy = LeasePolicy::default();
    let end_ms = policy.manager_wait_ms() + policy.leased_extension_ms;
    let (mut leases, mut over) = (with_responding_peer(NodeState::Ready), Vec::new());
    let mut may_be_down = |node, is_extension_over| {
        over.push((node, is_extension_over));
        false
    };
    let changes = [end_ms - 1, end_ms].map(|at_ms| leases.state_changes_if(at_ms, |_| true, &mut may_be_down));
    assert_eq!((changes.concat(), over), (vec![(NODE, NodeState::Disconnected)], vec![(NODE, false), (NODE, true)]));
    assert_eq!(leases.state_changes_if(end_ms, |_| true, |_, _| true), [(NODE, NodeState::Down)]);
}

#[test]
fn a_reverted_state_change_is_returned_again_unless_the_node_has_responded() {
    let wait_ms = LeasePolicy::default().manager_wait_ms();
    let mut leases = with_responding_peer(NodeState::Ready);
    assert_eq!(leases.state_changes(wait_ms, |_| true), [(NODE, NodeState::Down)]);
    leases.revert_reported_state_if(NODE, NodeState::Down, NodeState::Disconnected);
    assert_eq!(leases.state_changes(wait_ms + 1, |_| true), [(NODE, NodeState::Down)]);
    leases.record_registration(NODE, wait_ms + 2);
    leases.revert_reported_state_if(NODE, NodeState::Down, NodeState::Disconnected);
    assert_eq!(leases.state_changes(wait_ms + 2, |_| true), []);
    assert!(leases.suspects(wait_ms + 3).is_empty());
}

#[test]
fn a_claim_to_a_name_outlasts_its_node_only_for_a_while() {
    let down_ms = LeasePolicy::default().manager_wait_ms();
    let mut leases = with_responding_peer(NodeState::Disconnected);
    leases.record_name_claim(NODE, down_ms);
    assert_eq!(leases.state_changes(down_ms, |_| true), [(NODE, NodeState::Down)]);
    assert_eq!([down_ms + 1_000, down_ms + 15_000].map(|at_ms| leases.has_name_claim(at_ms)), [true, false]);
}
