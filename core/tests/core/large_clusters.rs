//! Placement from shortlists, and other behaviour that only clusters with more than 100 nodes or with a long history have.

use std::collections::BTreeMap;

use goat_core::lease::{LeaderLeases, LeasePolicy};
use goat_core::model::{NodeId, NodeState, ServiceId, Strategy, TaskState};
use goat_core::orchestrator::Policy;
use goat_core::scheduler::{RecentFailures, Scheduler};
use goat_core::state::command::Action;

use crate::support::{Leader, sized, spec, using_cpu};

fn cluster(nodes: u64) -> Leader {
    let mut leader = Leader::new();
    for number in 1..=nodes {
        leader.node(number, sized(4_000, 0));
    }
    leader
}

/// Returns how many nodes have each number of the service's tasks.
fn nodes_by_tasks(leader: &mut Leader, service: ServiceId) -> Vec<(u32, u32)> {
    leader.settle();
    let mut nodes = BTreeMap::new();
    for node in leader.state.nodes() {
        *nodes.entry(leader.state.node_use(node.id).by_service.get(&service).copied().unwrap_or(0)).or_default() += 1;
    }
    nodes.into_iter().collect()
}

#[test]
fn tasks_are_spread_evenly_over_nodes_with_different_loads() {
    let mut leader = cluster(150);
    let large = leader.service(1, using_cpu("large", 70, 3_000));
    assert_eq!(nodes_by_tasks(&mut leader, large), [(0, 80), (1, 70)]);
    let small = leader.service(2, using_cpu("small", 80, 1));
    leader.settle();
    for (replicas, expected) in
        [(100, vec![(0, 50), (1, 100)]), (150, vec![(1, 150)]), (1_210, vec![(8, 140), (9, 10)])]
    {
        leader.done(Action::ScaleService { id: small, replicas });
        assert_eq!(nodes_by_tasks(&mut leader, small), expected);
    }
}

#[test]
fn services_that_share_a_plan_fill_every_node_and_no_more() {
    let mut leader = cluster(120);
    for (number, strategy) in (1..).zip([Strategy::Spread, Strategy::Binpack, Strategy::Epvm]) {
        let mut spec = using_cpu(&format!("s{number}"), 161, 1_000);
        spec.placement.strategy = strategy;
        leader.service(number, spec);
    }
    leader.plan_once();
    assert_eq!((leader.state.tasks().len(), leader.state.pending().len()), (483, 3));
}

#[test]
fn binpack_uses_as_few_nodes_as_possible() {
    let (mut leader, mut spec) = (cluster(120), using_cpu("packed", 42, 1_000));
    spec.placement.strategy = Strategy::Binpack;
    let id = leader.service(1, spec);
    leader.settle();
    leader.done(Action::ScaleService { id, replicas: 200 });
    assert_eq!(nodes_by_tasks(&mut leader, id), [(0, 70), (4, 50)]);
}

#[test]
fn a_small_zone_gets_as_many_tasks_as_a_large_one() {
    let (mut leader, mut spec) = (cluster(120), spec("web", 40));
    for node in [119, 120].map(NodeId::from_bits) {
        leader.set_label(node, "operator/zone", "b");
    }
    spec.placement.spread_over = vec!["operator/zone".into()];
    let id = leader.service(1, spec);
    assert_eq!(nodes_by_tasks(&mut leader, id), [(0, 98), (1, 20), (10, 2)]);
}

#[test]
fn the_cost_of_placement_does_not_grow_with_the_cluster() {
    let examined = |nodes| {
        let (mut leader, spec) = (cluster(nodes), spec("web", 1));
        let id = leader.service(1, spec.clone());
        leader.settle();
        let mut scheduler = Scheduler::new(&leader.state, 1);
        for _ in 0..50 {
            scheduler.place(leader.newest(id, 1), &spec, &RecentFailures::default()).expect("there is room");
        }
        scheduler.nodes_examined()
    };
    let (small, large) = (examined(110), examined(440));
    assert!(large <= small + small / 10, "{small} nodes examined in the small cluster, {large} in the large one");
}

#[test]
fn a_mass_failure_moves_the_tasks_of_one_in_a_hundred_nodes_at_a_time() {
    let nodes = (1..=1_000).map(|number| (NodeId::from_bits(number), NodeState::Ready));
    let mut leases = LeaderLeases::new(LeasePolicy::default(), 0, nodes);
    let mut downs = Vec::new();
    for now_ms in (0..10_000).step_by(500) {
        leases.record_grant(NodeId::from_bits(1), now_ms);
        let count = leases.state_changes(now_ms, |_| false).iter().filter(|(_, to)| *to == NodeState::Down).count();
        downs.extend((count > 0).then_some((now_ms, count)));
    }
    assert_eq!(downs, [(2_500, 10), (7_500, 10)]);
}

#[test]
fn the_history_is_limited_by_its_size() {
    let mut leader = Leader::with(Policy { max_history_bytes: 1_200, ..Policy::default() });
    leader.nodes(1);
    let id = leader.service(1, spec("web", 1));
    let kept = [(); 4].map(|()| {
        leader.run_workers_after(3_600_000);
        leader.end_newest(id, 1, TaskState::Failed);
        leader.state.slot(id, 1).len() - 1
    });
    assert_eq!(kept, [1, 2, 1, 2]);
    assert_eq!(leader.reload().history_bytes(), leader.state.history_bytes());
}
