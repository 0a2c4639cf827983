//! Scaling down removes tasks that are not running first, then tasks on the node with most of them.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{Availability, Cause, Desired, NodeId, RestartCondition, TaskId, TaskState};
use goat_core::orchestrator::Policy;
use goat_core::state::command::{Action, Step};
use proptest::prelude::*;

use crate::support::{GIB, Leader, Random, WEB, restarting, sized, spec, using_cpu};

fn scale(leader: &mut Leader, replicas: u32) {
    leader.done(Action::ScaleService { id: WEB, replicas });
}

fn drain(leader: &mut Leader, node: NodeId) {
    leader.done(Action::SetAvailability { node, availability: Availability::Drain });
}

/// Returns three tasks, one per node. The first node drains, so its task is pending.
fn one_of_three_is_pending() -> Leader {
    let mut web = spec("web", 3);
    web.placement.max_per_node = 1;
    let mut leader = Leader::running(3, web);
    let first = leader.newest(WEB, 1).node.expect("it runs");
    drain(&mut leader, first);
    leader.run_workers();
    assert_eq!(leader.newest(WEB, 1).state, TaskState::Pending);
    leader
}

#[test]
fn scaling_down_removes_pending_tasks_before_running_ones() {
    let mut leader = one_of_three_is_pending();
    let running: Vec<TaskId> = [2, 3].map(|slot| leader.newest(WEB, slot).id).into();
    scale(&mut leader, 2);
    leader.run_workers();
    leader.assert_settled();
    let left: Vec<_> = leader.state.slots(WEB).map(|(slot, _)| slot).collect();
    assert_eq!(left, [2, 3], "{:?}", leader.picture(WEB));
    for id in running {
        let task = leader.state.task(id).expect("it is there");
        assert_eq!((task.state, task.desired), (TaskState::Running, Desired::Running));
    }
}

#[test]
fn an_ended_task_above_the_replica_count_is_replaced_below_it() {
    let mut leader = one_of_three_is_pending();
    scale(&mut leader, 2);
    leader.run_workers();
    leader.report(leader.newest(WEB, 3).id, TaskState::Failed);
    leader.run_workers();
    leader.assert_settled();
    let slots: Vec<_> = leader.state.slots(WEB).map(|(slot, _)| slot).collect();
    assert_eq!((slots, leader.state.running(WEB)), (vec![1, 2], 2));
    assert_eq!(leader.newest(WEB, 1).attempt, 1);
}

#[test]
fn scaling_up_again_fills_empty_slots_and_restarts_no_task() {
    let mut leader = one_of_three_is_pending();
    let running: Vec<TaskId> = [2, 3].map(|slot| leader.newest(WEB, slot).id).into();
    scale(&mut leader, 2);
    leader.run_workers();
    leader.nodes(4);
    scale(&mut leader, 3);
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(leader.state.running(WEB), 3);
    assert_eq!([2, 3].map(|slot| leader.newest(WEB, slot).id).to_vec(), running);
}

#[test]
fn a_new_leader_makes_the_same_selection() {
    let mut leader = one_of_three_is_pending();
    scale(&mut leader, 2);
    leader.elect();
    leader.run_workers();
    leader.elect();
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(leader.state.slots(WEB).map(|(slot, _)| slot).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn an_update_replaces_a_task_above_the_replica_count_in_its_slot() {
    let mut leader = one_of_three_is_pending();
    scale(&mut leader, 2);
    leader.run_workers();
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    leader.run_workers();
    leader.assert_settled();
    assert!(!leader.state.is_updating(WEB));
    assert_eq!(leader.state.slots(WEB).map(|(slot, _)| slot).collect::<Vec<_>>(), [2, 3]);
    assert_eq!(leader.state.running(WEB), 2);
}

#[test]
fn a_graceful_drain_does_not_wait_for_dropped_slots() {
    let mut leader = one_of_three_is_pending();
    scale(&mut leader, 2);
    leader.run_workers();
    leader.nodes(5);
    let node = leader.newest(WEB, 3).node.expect("it runs");
    leader.done(Action::DrainNode { node, within_ms: 60_000 });
    leader.run_workers();
    leader.assert_settled();
    assert!(leader.nodes_of(WEB).iter().all(|used| *used != node), "{:?}", leader.picture(WEB));
    assert_eq!(leader.state.running(WEB), 2);
}

#[test]
fn scaling_down_starts_on_the_node_with_most_tasks() {
    let mut leader = Leader::new();
    // Four of the five tasks fit on the first node, one on the second.
    leader.node(1, sized(4_000, 4 * GIB));
    leader.start(1, using_cpu("web", 4, 1_000));
    leader.node(2, sized(4_000, 4 * GIB));
    scale(&mut leader, 5);
    leader.run_workers();
    let second = NodeId::from_bits(2);
    assert_eq!(leader.newest(WEB, 5).node, Some(second), "{:?}", leader.picture(WEB));
    scale(&mut leader, 2);
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(leader.nodes_of(WEB).len(), 2, "one is left on each: {:?}", leader.picture(WEB));
}

#[test]
fn a_completed_task_is_not_run_again_in_another_slot() {
    let mut leader = Leader::running(3, restarting(RestartCondition::No, spec("web", 3)));
    leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
    scale(&mut leader, 2);
    leader.run_workers();
    assert_eq!(leader.state.slots(WEB).map(|(slot, _)| slot).collect::<Vec<_>>(), [2, 3], "{:?}", leader.picture(WEB));
    for slot in [2, 3] {
        leader.report(leader.newest(WEB, slot).id, TaskState::Complete);
    }
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(
        leader.picture(WEB).iter().filter(|line| line.contains("complete")).count(),
        2,
        "{:?}",
        leader.picture(WEB)
    );
}

/// Returns a service with tasks in random states. No dropped task may have a higher priority than a kept one.
fn random_world(seed: u64) -> (Leader, u32) {
    let mut random = Random(seed);
    let mut leader = Leader::with(Policy { max_steps: 1 + random.below(40) as usize, ..Policy::default() });
    let nodes = leader.nodes(1 + random.below(4));
    let replicas = 1 + random.below(12) as u32;
    let mut web = spec("web", replicas);
    web.placement.max_per_node = random.below(5) as u32;
    leader.service(1, web);
    leader.settle();
    let assigned: Vec<TaskId> = leader.state.tasks().filter(|task| task.node.is_some()).map(|task| task.id).collect();
    for id in assigned {
        let states: &[TaskState] = match random.below(6) {
            0 => &[],
            1 => &[TaskState::Starting],
            2 => &[TaskState::Running, TaskState::Failed],
            _ => &[TaskState::Running],
        };
        for state in states {
            leader.report(id, *state);
        }
    }
    if random.once_in(3) {
        drain(&mut leader, nodes[random.below(nodes.len() as u64) as usize]);
    }
    leader.settle();
    let restarted: Vec<TaskId> = leader
        .state
        .tasks()
        .filter(|task| task.state == TaskState::Assigned && task.attempt > 1 && !task.is_held())
        .map(|task| task.id)
        .collect();
    for id in restarted.into_iter().filter(|_| random.once_in(2)) {
        leader.report(id, TaskState::Running);
    }
    leader.settle();
    let count = random.below(u64::from(replicas) + 1) as u32;
    (leader, count)
}

/// Plans until nothing is left to do. Returns the tasks that were removed because of the replica count.
fn dropped(leader: &mut Leader) -> BTreeSet<TaskId> {
    let mut dropped = BTreeSet::new();
    for _ in 0..200 {
        if !leader.planner.has_work(leader.now_ms) {
            return dropped;
        }
        let plan = leader.plan();
        for step in &plan.steps {
            if let Step::SetDesired { task, desired: Desired::Removed, cause, .. } = step {
                assert_eq!(*cause, Cause::Scale);
                dropped.insert(*task);
            }
        }
        leader.carry_out(plan);
    }
    panic!("still planning");
}

/// Whether no node that lost a task now has fewer than another node's count minus one.
fn is_balanced(stable: &BTreeMap<TaskId, NodeId>, lost: &BTreeSet<TaskId>) -> bool {
    let mut kept: BTreeMap<NodeId, usize> = stable.values().map(|node| (*node, 0)).collect();
    for (id, node) in stable {
        *kept.entry(*node).or_default() += usize::from(!lost.contains(id));
    }
    lost.iter().all(|id| kept.values().all(|other| *other <= kept[&stable[id]] + 1))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn scaling_down_keeps_running_tasks_and_starts_on_the_fullest_node(seed in any::<u64>()) {
        let (mut leader, count) = random_world(seed);
        let stable: BTreeMap<TaskId, NodeId> = leader
            .state
            .tasks()
            .filter(|task| task.state == TaskState::Running && task.desired == Desired::Running && task.failures == 0)
            .filter_map(|task| Some((task.id, task.node?)))
            .collect();
        scale(&mut leader, count);
        let dropped = dropped(&mut leader);
        let lost: BTreeSet<TaskId> = stable.keys().filter(|id| dropped.contains(id)).copied().collect();
        prop_assert_eq!(lost.len(), stable.len().saturating_sub(count as usize), "of {:?}", stable);

        prop_assert!(is_balanced(&stable, &lost), "{:?} of {:?}", lost, stable);

        // Planning again changes nothing, and as many tasks run as possible.
        leader.assert_settled();
        leader.run_workers_after(3_600_000);
        leader.assert_settled();
        let slots = leader.state.slots(WEB).count();
        prop_assert_eq!(slots, count as usize);
        let pending = leader.state.pending_in(..).count();
        prop_assert_eq!(leader.state.running(WEB) as usize + pending, count as usize);

        // If a running task ends, its replacement is in a slot up to the replica count.
        let live: Vec<TaskId> = leader.state.tasks_of_service(WEB)
            .filter(|task| task.state == TaskState::Running).map(|task| task.id).collect();
        for id in live {
            leader.report(id, TaskState::Failed);
            leader.settle();
        }
        leader.run_workers_after(3_600_000);
        leader.assert_settled();
        let slots: Vec<u32> = leader.state.slots(WEB).map(|(slot, _)| slot).collect();
        prop_assert_eq!(slots, (1..=count).collect::<Vec<_>>());
    }
}
