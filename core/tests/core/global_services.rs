//! Global services: one task on each node that the placement allows.

use goat_core::codec::FORMAT;
use goat_core::model::{
    Availability, Constraint, Desired, FailureAction, Inventory, Mode, NodeId, NodeState, ServiceId, ServiceSpec,
    TaskState, UpdateState,
};
use goat_core::state::command::{Action, Refusal};

use crate::support::{Leader, needing, plain_spec, roomy, sized, spec};

const AGENT: ServiceId = ServiceId::from_bits(1);
const WITHIN_MS: u64 = 60_000;

fn global(name: &str) -> ServiceSpec {
    ServiceSpec { mode: Mode::Global, ..spec(name, 0) }
}

fn leader_with_nodes(count: u64) -> Leader {
    Leader::running(count, ServiceSpec { mode: Mode::Global, ..plain_spec("agent", 0) })
}

#[test]
fn each_node_runs_one_task_and_new_nodes_follow() {
    let mut leader = leader_with_nodes(2);
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2"]);
    leader.node(3, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2", "3 running w3"]);
    leader.report(leader.newest(AGENT, 2).id, TaskState::Failed);
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2", "3 running w3"]);
    assert_eq!(leader.newest(AGENT, 2).attempt, 2);
    assert_eq!(leader.state.desired_tasks(&leader.service_row(AGENT).spec), 3);
    leader.assert_settled();
}

#[test]
fn constraints_and_drivers_decide_which_nodes_take_part() {
    let mut leader = leader_with_nodes(3);
    leader.node(4, Inventory { drivers: Default::default(), ..roomy() });
    leader.run_workers();
    assert_eq!(leader.picture(AGENT).len(), 3);
    leader.update(AGENT, |spec| {
        spec.placement.constraints = vec![Constraint::equality("node.name", false, "w2")];
    });
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "3 running w3"]);
    assert!([1, 3].iter().all(|slot| leader.newest(AGENT, *slot).attempt == 1), "the others were kept");
    leader.assert_settled();
}

#[test]
fn a_task_that_its_node_cannot_take_waits_for_that_node() {
    let mut leader = Leader::new();
    leader.node(1, sized(100, 0));
    leader.node(2, roomy());
    leader.start(1, ServiceSpec { reservations: needing(500, 0), ..global("agent") });
    assert_eq!(leader.picture(AGENT), ["1 pending -", "2 running w2"]);
    let reason = leader.newest(AGENT, 1).error.clone();
    assert_eq!(reason.as_deref(), Some("no node fits: lack CPU (need 0.500)"));
    leader.assert_settled();
    leader.node(1, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2"]);
}

#[test]
fn a_node_that_returns_keeps_its_task() {
    let mut leader = leader_with_nodes(2);
    let task = leader.newest(AGENT, 1).id;
    let node = NodeId::from_bits(1);
    leader.lose(node);
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 lost w1", "2 running w2"], "no other node can take it");
    leader.assert_settled();
    leader.node_with(1, roomy(), vec![task]);
    leader.run_workers();
    assert_eq!((leader.newest(AGENT, 1).id, leader.newest(AGENT, 1).state), (task, TaskState::Running));
    leader.assert_settled();
    // After a reboot, the task does not run any more.
    leader.set_state(node, NodeState::Down);
    leader.run_workers();
    leader.node(1, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2"]);
    assert_ne!(leader.newest(AGENT, 1).id, task);
}

#[test]
fn global_tasks_leave_a_drained_node_last() {
    let mut leader = leader_with_nodes(1);
    let (node, web) = (NodeId::from_bits(1), leader.service(2, spec("web", 1)));
    leader.run_workers();
    leader.done(Action::DrainNode { node, within_ms: WITHIN_MS });
    leader.run_workers();
    assert_eq!(
        (leader.picture(AGENT), leader.picture(web)),
        (vec!["1 running w1".into()], vec!["1 running w1".into()])
    );
    leader.node(2, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(web), ["1 running w2"]);
    assert_eq!(leader.picture(AGENT), ["1 stopped w1", "2 running w2"]);
    leader.assert_settled();
    leader.done(Action::SetAvailability { node, availability: Availability::Active });
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2"]);
}

#[test]
fn a_drain_stops_global_tasks_at_its_deadline() {
    let mut leader = leader_with_nodes(1);
    let web = leader.start(2, spec("web", 1));
    leader.done(Action::DrainNode { node: NodeId::from_bits(1), within_ms: WITHIN_MS });
    leader.run_workers();
    leader.run_workers_after(WITHIN_MS);
    assert_eq!((leader.picture(AGENT), leader.picture(web)), (vec!["1 stopped w1".into()], vec!["1 pending -".into()]));
    leader.assert_settled();
}

#[test]
fn the_slot_of_a_removed_node_is_deleted_and_its_number_not_reused() {
    let mut leader = leader_with_nodes(2);
    let node = NodeId::from_bits(2);
    leader.set_state(node, NodeState::Down);
    leader.run_workers();
    leader.done(Action::RemoveNode { node });
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1"]);
    leader.node(3, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(AGENT), ["1 running w1", "3 running w3"]);
}

#[test]
fn an_update_goes_from_node_to_node_without_those_that_are_down() {
    let mut leader = leader_with_nodes(3);
    leader.set_state(NodeId::from_bits(2), NodeState::Down);
    leader.run_workers();
    leader.update(AGENT, |spec| spec.image = "registry.example/app:2".into());
    leader.prepare_successors();
    let leaving = leader.state.tasks().filter(|task| task.desired != Desired::Running).count();
    assert_eq!(leaving, 1);
    leader.run_workers_for(15_000, 5_000);
    let revision = leader.last_revision(AGENT);
    assert_eq!((revision.number, revision.state), (2, UpdateState::Completed));
    let version = leader.service_row(AGENT).spec_version;
    assert!([1, 3].iter().all(|slot| leader.newest(AGENT, *slot).spec_version == version));
    leader.node(2, roomy());
    leader.run_workers();
    assert_eq!(leader.newest(AGENT, 2).spec_version, version);
}

#[test]
fn a_paused_node_keeps_its_global_task_and_gets_the_new_spec_later() {
    let mut leader = leader_with_nodes(2);
    let node = NodeId::from_bits(1);
    leader.done(Action::SetAvailability { node, availability: Availability::Pause });
    leader.update(AGENT, |spec| spec.image = "registry.example/app:2".into());
    leader.run_workers_for(15_000, 5_000);
    assert_eq!(leader.picture(AGENT), ["1 running w1", "2 running w2"]);
    assert_eq!([1, 2].map(|slot| leader.newest(AGENT, slot).attempt), [1, 2]);
    let revision = leader.last_revision(AGENT);
    assert_eq!(revision.state, UpdateState::Completed);
    leader.done(Action::SetAvailability { node, availability: Availability::Active });
    leader.run_workers();
    assert_eq!(leader.newest(AGENT, 1).attempt, 2);
}

#[test]
fn a_failing_update_costs_one_node() {
    let mut leader = leader_with_nodes(3);
    leader.update(AGENT, |spec| {
        spec.image = "registry.example/app:2".into();
        spec.update.failure_action = FailureAction::Rollback;
    });
    leader.run_workers();
    leader.report(leader.newest(AGENT, 1).id, TaskState::Failed);
    for _ in 0..5 {
        leader.run_workers();
        leader.advance_clock(5_000);
    }
    let states: Vec<_> = leader.state.revisions(AGENT).iter().map(|revision| revision.state).collect();
    assert_eq!(states, [UpdateState::Completed, UpdateState::Failed, UpdateState::Completed]);
    assert!([2, 3].iter().all(|slot| leader.newest(AGENT, *slot).attempt == 1), "the others were kept");
}

#[test]
fn a_global_service_cannot_be_scaled_or_become_replicated() {
    let mut leader = leader_with_nodes(1);
    let field = |refusal: Refusal| match refusal {
        Refusal::Invalid { field, .. } => field,
        other => panic!("{other}"),
    };
    assert_eq!(field(leader.refused(Action::ScaleService { id: AGENT, replicas: 3 })), "replicas");
    let replicated = Action::update_service(AGENT, None, spec("agent", 1));
    assert_eq!(field(leader.refused(replicated)), "mode");
    let mut wrong = global("other");
    wrong.placement.max_per_node = 1;
    assert_eq!(field(leader.refused(Action::create_service(ServiceId::from_bits(9), wrong))), "max_per_node");
}

#[test]
fn nodes_are_numbered_when_the_format_is_raised() {
    let mut leader = Leader::of_the_first_format();
    leader.nodes(3);
    let numbers = |leader: &Leader| leader.state.nodes().map(|node| node.number).collect::<Vec<_>>();
    assert_eq!(numbers(&leader), [0, 0, 0]);
    leader.done(Action::SetFormat { format: FORMAT });
    leader.node(4, roomy());
    assert_eq!(numbers(&leader), [1, 2, 3, 4]);
    assert_eq!(leader.reload().rows(), leader.state.rows());
    leader.start(1, global("agent"));
    assert_eq!(leader.picture(AGENT).len(), 4);
}
