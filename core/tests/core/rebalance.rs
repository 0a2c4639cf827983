//! Rebalancing, and tasks that users stop.

use std::collections::BTreeMap;

use goat_core::model::{NodeId, RestartCondition, Strategy, TaskState, UpdateState};
use goat_core::rebalance::{STABLE_MS, TaskMove, automatic_move, plan};
use goat_core::state::command::Action;
use goat_core::state::{SettingsChange, State};

use crate::support::{Leader, WEB, restarting, roomy, spec};

fn automatic_moves(state: &State, now_ms: u64) -> Vec<TaskMove> {
    state.services().filter_map(|service| automatic_move(state, service, now_ms)).collect()
}

fn tasks_by_node(leader: &Leader) -> Vec<usize> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    let running = leader.state.tasks_of_service(WEB).filter(|task| task.state == TaskState::Running);
    running.filter_map(|task| task.node).for_each(|node| *counts.entry(node).or_default() += 1);
    counts.into_values().collect()
}

#[test]
fn a_node_that_joins_gets_its_share_of_the_tasks() {
    let mut leader = Leader::running(2, spec("web", 7));
    assert_eq!(plan(&leader.state), []);
    leader.node(3, roomy());
    leader.run_workers();
    let moves = plan(&leader.state);
    assert_eq!(moves.iter().map(|moved| moved.to).collect::<Vec<_>>(), [NodeId::from_bits(3); 2]);
    for moved in moves {
        leader.done(Action::StopTask { id: moved.task, is_moved: true });
        leader.run_workers();
    }
    let mut counts = tasks_by_node(&leader);
    counts.sort_unstable();
    assert_eq!((counts, plan(&leader.state)), (vec![2, 2, 3], vec![]));
}

#[test]
fn a_task_that_is_moved_is_replaced_whatever_its_restart_policy_is() {
    let mut leader = Leader::running(1, restarting(RestartCondition::UnlessStopped, spec("web", 2)));
    leader.node(2, roomy());
    let moves = plan(&leader.state);
    assert_eq!(moves.len(), 1);
    leader.done(Action::StopTask { id: moves[0].task, is_moved: true });
    leader.run_workers();
    assert_eq!((tasks_by_node(&leader), leader.state.running(WEB)), (vec![1, 1], 2));
}

#[test]
fn a_service_can_rebalance_itself_one_task_at_a_time_once_it_is_stable() {
    let mut leader = Leader::with_nodes(1);
    let mut web = spec("web", 5);
    web.placement.auto_rebalance = Some(true);
    leader.service(1, web);
    leader.service(2, spec("other", 4));
    leader.run_workers();
    leader.advance_clock(STABLE_MS);
    leader.node(2, roomy());
    leader.run_workers();
    assert_eq!(automatic_moves(&leader.state, leader.now_ms), [], "the node may leave again soon");
    for expected in [vec![1, 4], vec![2, 3]] {
        leader.advance_clock(STABLE_MS);
        let moves = automatic_moves(&leader.state, leader.now_ms);
        assert_eq!(moves.len(), 1, "only services that ask for it, one task each");
        leader.done(Action::StopTask { id: moves[0].task, is_moved: true });
        assert_eq!(automatic_moves(&leader.state, leader.now_ms), [], "a replica is missing");
        leader.run_workers();
        let mut counts = tasks_by_node(&leader);
        counts.sort_unstable();
        assert_eq!(counts, expected);
    }
    leader.advance_clock(STABLE_MS);
    assert_eq!(automatic_moves(&leader.state, leader.now_ms), []);
}

#[test]
fn tasks_that_are_packed_on_purpose_stay_together() {
    let mut packed = spec("web", 4);
    packed.placement.strategy = Strategy::Binpack;
    let mut leader = Leader::running(1, packed);
    leader.node(2, roomy());
    assert_eq!(plan(&leader.state), []);
}

#[test]
fn a_replica_that_a_user_has_stopped_holds_up_neither_updates_nor_drains() {
    let mut leader = Leader::running(3, restarting(RestartCondition::UnlessStopped, spec("web", 3)));
    let stop = |leader: &mut Leader, slot| {
        let id = leader.newest(WEB, slot).id;
        leader.done(Action::StopTask { id, is_moved: false });
        leader.run_workers();
    };
    stop(&mut leader, 1);
    let node = leader.newest(WEB, 2).node.expect("it runs");
    leader.done(Action::DrainNode { node, within_ms: 60_000 });
    leader.run_workers();
    assert_ne!(leader.newest(WEB, 2).node, Some(node), "the drain does not wait for the stopped replica");

    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    leader.run_workers();
    let is_updated = |leader: &Leader, slot: u32| {
        let version = leader.service_row(WEB).spec_version;
        leader.newest(WEB, slot).spec_version == version
    };
    let updated = (1..=3).find(|slot| is_updated(&leader, *slot)).expect("the update has begun");
    stop(&mut leader, updated);
    for _ in 0..4 {
        leader.run_workers_after(5_000);
    }
    assert!((1..=3).all(|slot| is_updated(&leader, slot)));
    assert_eq!(leader.state.running(WEB), 2);
    assert_eq!(leader.state.revisions(WEB).last().map(|last| last.state), Some(UpdateState::Completed));
}

#[test]
fn a_task_that_a_user_stops_is_replaced_unless_its_policy_forbids_it() {
    for (condition, is_replaced) in [(RestartCondition::Always, true), (RestartCondition::UnlessStopped, false)] {
        let mut leader = Leader::running(1, restarting(condition, spec("web", 2)));
        let stopped = leader.newest(WEB, 2).id;
        leader.done(Action::StopTask { id: stopped, is_moved: false });
        leader.run_workers();
        assert_eq!(leader.newest(WEB, 2).id != stopped, is_replaced, "{condition:?}");
        leader.assert_settled();
        leader.refused(Action::StopTask { id: stopped, is_moved: false });
        leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
        leader.run_workers();
        assert_eq!(leader.newest(WEB, 2).state, TaskState::Running, "an update starts all replicas");
    }
}

fn join_zone(leader: &mut Leader, number: u64, zone: &str) {
    let node = leader.node(number, roomy());
    leader.set_label(node, "operator/zone", zone);
}

#[test]
fn even_zones_take_precedence_over_even_nodes() {
    let (mut leader, mut web) = (Leader::new(), spec("web", 6));
    web.placement.spread_over = vec!["operator/zone".into()];
    (1..=6).for_each(|number| join_zone(&mut leader, number, "a"));
    leader.start(1, web);
    join_zone(&mut leader, 7, "b");
    for moved in plan(&leader.state) {
        leader.done(Action::StopTask { id: moved.task, is_moved: true });
        leader.run_workers();
    }
    assert_eq!(tasks_by_node(&leader), [1, 1, 1, 3]);
    assert_eq!(plan(&leader.state), [], "a task that leaves zone b would return to it");
}

#[test]
fn the_setting_of_the_cluster_applies_unless_the_service_has_its_own() {
    let mut leader = Leader::running(1, spec("web", 2));
    leader.node(2, roomy());
    let moves = |leader: &Leader| automatic_moves(&leader.reload(), leader.now_ms + STABLE_MS).len();
    assert_eq!(moves(&leader), 0);
    leader.done(Action::ChangeSettings(SettingsChange { auto_rebalance: Some(true), ..Default::default() }));
    assert_eq!(moves(&leader), 1);
    leader.update(WEB, |web| web.placement.auto_rebalance = Some(false));
    assert_eq!(moves(&leader), 0);
}

#[test]
fn restarting_a_slot_ends_its_delay_and_its_giving_up() {
    for condition in [RestartCondition::No, RestartCondition::Always] {
        let mut leader = Leader::running(1, restarting(condition, spec("web", 2)));
        leader.fail(leader.newest(WEB, 1).id, "image-not-found");
        leader.run_workers();
        assert_eq!(leader.state.running(WEB), 1);
        let id = leader.newest(WEB, 1).id;
        leader.done(Action::RestartTask { id });
        leader.run_workers();
        assert_eq!(
            (leader.state.running(WEB), leader.newest(WEB, 1).failures, leader.newest(WEB, 2).attempt),
            (2, 0, 1)
        );
        leader.refused(Action::RestartTask { id });
    }
}
