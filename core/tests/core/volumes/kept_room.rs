//! A task that can start again only on the node with its data keeps its room there.

use goat_core::model::{ServiceId, ServiceSpec, TaskState};
use goat_core::state::command::Action;

use super::{DB, mounting};
use crate::support::{GIB, HOUR_MS, Leader, W1, needing, sized, spec, tcp};

/// Returns a node that `db` fills, and a service that waits for that room.
fn full_node(demand: fn(ServiceSpec) -> ServiceSpec) -> (Leader, ServiceId) {
    let mut leader = Leader::new();
    leader.node(1, sized(1_000, 3 * GIB));
    leader.start(1, demand(mounting("data", 1)));
    let web = leader.start(2, demand(spec("web", 1)));
    assert_eq!(leader.picture(web), ["1 pending -"]);
    (leader, web)
}

fn with_memory(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec { reservations: needing(100, 2 * GIB), ..spec }
}

fn with_port(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec { ports: vec![tcp(5432)], ..spec }
}

/// Lets the first replica of `db` crash until its next task has to wait.
fn crash_until_delayed(leader: &mut Leader) {
    for _ in 0..5 {
        leader.report(leader.newest(DB, 1).id, TaskState::Failed);
        leader.run_workers();
        if leader.newest(DB, 1).not_before_ms > leader.now_ms {
            return;
        }
    }
    panic!("no restart was delayed: {:?}", leader.picture(DB));
}

#[test]
fn a_waiting_service_does_not_take_the_room_of_a_database_between_its_restarts() {
    for demand in [with_memory, with_port] {
        let (mut leader, web) = full_node(demand);
        crash_until_delayed(&mut leader);
        leader.elect();
        leader.run_workers();
        leader.run_workers_after(HOUR_MS);
        assert_eq!([leader.picture(DB), leader.picture(web)], [["1 running w1"], ["1 pending -"]]);
        leader.assert_settled();
    }
}

#[test]
fn a_database_gets_its_room_back_when_its_node_returns() {
    // The planner takes services in turn, so each order is tried.
    for (db, web) in [(1, 2), (2, 1)] {
        let mut leader = Leader::new();
        leader.node(1, sized(1_000, 3 * GIB));
        let db = leader.start(db, with_memory(mounting("data", 1)));
        leader.lose(W1);
        leader.run_workers();
        leader.start(web, with_memory(spec("web", 1)));
        leader.node(1, sized(1_000, 3 * GIB));
        leader.elect();
        leader.run_workers_after(HOUR_MS);
        assert_eq!(leader.picture(db), ["1 running w1"]);
    }
}

#[test]
fn a_replica_without_a_place_does_not_take_the_node_of_one_that_restarts() {
    let mut spec = mounting("data-{{.Task.Slot}}", 3);
    spec.placement.max_per_node = 1;
    let mut leader = Leader::running(2, spec);
    let before = leader.picture(DB);
    crash_until_delayed(&mut leader);
    leader.run_workers_after(HOUR_MS);
    assert_eq!(leader.picture(DB), before);
}

#[test]
fn the_room_is_free_once_the_database_needs_it_no_longer() {
    let endings = [Action::ScaleService { id: DB, replicas: 0 }, Action::RemoveService { id: DB }];
    for ending in endings {
        let (mut leader, web) = full_node(with_memory);
        crash_until_delayed(&mut leader);
        leader.done(ending);
        leader.run_workers();
        assert_eq!(leader.picture(web), ["1 running w1"]);
    }
}

#[test]
fn two_databases_do_not_keep_each_other_from_a_node_that_has_shrunk() {
    let mut leader = Leader::new();
    leader.node(1, sized(1_000, 5 * GIB));
    leader.start(1, with_memory(mounting("data", 1)));
    let other = leader.start(2, with_memory(ServiceSpec { name: "other".into(), ..mounting("more", 1) }));
    leader.lose(W1);
    leader.run_workers();
    leader.node(1, sized(1_000, 3 * GIB));
    leader.run_workers_after(HOUR_MS);
    assert_eq!(leader.state.running(DB) + leader.state.running(other), 1);
}
