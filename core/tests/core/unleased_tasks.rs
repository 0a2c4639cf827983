//! Tasks that need no fence do not wait for the leases of other tasks on their node.

use goat_core::assignments::SentAssignments;
use goat_core::lease::LeasePolicy;
use goat_core::lease::proposals::{ProposalKey, ProposalOutcome, ProposalResult, QueuedProposals};
use goat_core::lease::tracker::{GrantDecision, LeaseTracker, ProbeResult};
use goat_core::model::{Desired, NodeId, NodeState, OnDisconnect, ServiceSpec, TaskId, TaskState};
use goat_core::state::command::{Action, Refusal};

use crate::support::{Leader, plain_spec, roomy};

const SILENT: NodeId = NodeId::from_bits(1);
const STEP_MS: u64 = 100;

/// Three nodes, of which the first runs one task of each policy and never sends a heartbeat.
struct Outage {
    leader: Leader,
    tracker: LeaseTracker,
    now_ms: u64,
    kept: TaskId,
    leased: TaskId,
    is_reached: bool,
}

impl Outage {
    fn of(mut leader: Leader) -> Self {
        leader.node(1, roomy());
        let [kept, leased] = [(1, OnDisconnect::Keep), (2, OnDisconnect::Stop)].map(|(number, policy)| {
            let spec = ServiceSpec { on_disconnect: Some(policy), ..plain_spec(&format!("s{number}"), 1) };
            let service = leader.start(number, spec);
            leader.newest(service, 1).id
        });
        leader.node(2, roomy());
        leader.node(3, roomy());
        let tracker = LeaseTracker::new(LeasePolicy::default(), &leader.state, 0);
        Self { leader, tracker, now_ms: 0, kept, leased, is_reached: false }
    }

    fn heartbeat(&mut self, node: NodeId) -> GrantDecision {
        self.tracker.decide_grant(&self.leader.state, node, (0, 0), self.now_ms, &mut QueuedProposals::new())
    }

    /// Returns the states of the `keep` task and of the leased one.
    fn run_until(&mut self, end_ms: u64) -> [TaskState; 2] {
        while self.now_ms <= end_ms {
            self.heartbeat(NodeId::from_bits(2));
            self.heartbeat(NodeId::from_bits(3));
            let probe = ProbeResult { node: SILENT, started_ms: self.now_ms, is_reached: self.is_reached };
            self.tracker.record_probe(probe, self.now_ms);
            let mut queue = QueuedProposals::new();
            self.tracker.submit_due(&self.leader.state, self.now_ms, &mut queue);
            for (key, proposal) in queue {
                self.leader.done(proposal.action(key));
                let result = ProposalResult { key, proposal, outcome: ProposalOutcome::Done };
                self.tracker.record_result(&self.leader.state, result, self.now_ms);
            }
            self.leader.settle();
            self.now_ms += STEP_MS;
        }
        [self.kept, self.leased].map(|task| self.leader.task(task).state)
    }

    fn live_elsewhere(&self) -> usize {
        let tasks = self.leader.state.tasks();
        tasks.filter(|task| task.desired == Desired::Running && task.node.is_some_and(|node| node != SILENT)).count()
    }
}

#[test]
fn keep_tasks_move_before_the_lease_of_their_node_ends() {
    let mut outage = Outage::of(Leader::new());
    assert_eq!(outage.run_until(2_400), [TaskState::Running, TaskState::Running]);
    assert_eq!(outage.run_until(2_500), [TaskState::Lost, TaskState::Running]);
    assert_eq!(outage.live_elsewhere(), 1);
    assert_eq!(outage.run_until(4_000), [TaskState::Lost, TaskState::Running]);
    assert_eq!(outage.run_until(4_100), [TaskState::Lost, TaskState::Lost]);
    assert_eq!(outage.live_elsewhere(), 2);
}

#[test]
fn nothing_moves_early_while_peers_reach_the_node() {
    let mut outage = Outage { is_reached: true, ..Outage::of(Leader::new()) };
    assert_eq!(outage.run_until(4_100), [TaskState::Running, TaskState::Running]);
}

#[test]
fn an_older_format_waits_for_the_lease() {
    let mut outage = Outage::of(Leader::of_the_first_format());
    assert_eq!(outage.run_until(4_000), [TaskState::Running, TaskState::Running]);
    assert_eq!(outage.run_until(4_100), [TaskState::Lost, TaskState::Lost]);
}

#[test]
fn a_node_that_returns_before_its_lease_ends_registers_and_gets_its_tasks_back() {
    let mut outage = Outage::of(Leader::new());
    outage.run_until(3_000);
    let assigned = SentAssignments::new(SILENT).full(&outage.leader.state);
    assert_eq!(assigned.iter().map(|task| task.desired).collect::<Vec<_>>(), [Desired::Running; 2]);
    assert_eq!(outage.heartbeat(SILENT), GrantDecision::EndSession);
    outage.leader.node_with(1, roomy(), vec![outage.kept, outage.leased]);
    outage.leader.settle();
    assert_eq!([outage.kept, outage.leased].map(|task| outage.leader.task(task).state), [TaskState::Running; 2]);
    assert_eq!(outage.live_elsewhere(), 0);
    assert_eq!(outage.heartbeat(SILENT), GrantDecision::Grant { ttl_ms: 2_500 });
}

#[test]
fn a_late_proposal_takes_nothing_from_a_node_that_is_ready_again() {
    let mut outage = Outage::of(Leader::new());
    outage.run_until(2_400);
    let mut queue = QueuedProposals::new();
    outage.tracker.submit_due(&outage.leader.state, 2_500, &mut queue);
    let key = ProposalKey::GiveUpUnleased(SILENT);
    outage.leader.set_state(SILENT, NodeState::Ready);
    assert!(matches!(outage.leader.refused(queue[&key].action(key)), Refusal::Stale { .. }));
    let seen_version = outage.leader.state.node(SILENT).expect("it has registered").version;
    outage.leader.refused(Action::GiveUpUnleased { node: SILENT, seen_version });
    assert_eq!(outage.leader.task(outage.kept).state, TaskState::Running);
}
