//! Successors that start while their incumbents run.

use goat_core::model::{Availability, Cause, Mode, NodeState, ServiceSpec, TaskState, UpdateOrder, UpdateState};
use goat_core::state::command::Action;

use super::{WEB, run_for, serving, successor, update_image, update_state};
use crate::support::{Leader, data_mount, roomy, spec, tcp};

pub fn starting_first(mut spec: ServiceSpec) -> ServiceSpec {
    spec.update.order = UpdateOrder::StartFirst;
    spec.update.monitor_ms = 3_000;
    spec
}

/// Runs an update to its end, one report at a time. Returns the fewest and the most tasks that ran.
fn range_during_update(leader: &mut Leader) -> (usize, usize) {
    update_image(leader);
    let mut counts = Vec::new();
    for _ in 0..100 {
        counts.extend([serving(leader).len(), leader.state.running(WEB) as usize]);
        leader.settle_after(1_000);
        let due = leader.state.tasks().filter(|task| task.holds_resources()).find_map(|task| match task.state {
            _ if !task.is_wanted() => Some((task.id, TaskState::Stopped)),
            TaskState::Assigned => Some((task.id, TaskState::Starting)),
            TaskState::Starting if !task.is_held() => Some((task.id, TaskState::Running)),
            _ => None,
        });
        if let Some((id, state)) = due {
            leader.report(id, state);
        }
    }
    assert_eq!(update_state(leader), UpdateState::Completed);
    (counts.iter().copied().min().unwrap_or(0), counts.iter().copied().max().unwrap_or(0))
}

#[test]
fn a_global_service_and_one_with_a_limit_per_node_are_updated_without_a_gap() {
    let global = ServiceSpec { mode: Mode::Global, ..spec("web", 0) };
    let mut limited = spec("web", 3);
    limited.placement.max_per_node = 1;
    for spec in [global, limited] {
        let mut leader = Leader::running(3, starting_first(spec));
        assert_eq!(range_during_update(&mut leader), (3, 4));
        assert_eq!(leader.nodes_of(WEB).len(), 3);
    }
}

#[test]
fn tasks_that_cannot_run_side_by_side_are_replaced_one_after_the_other() {
    let with_data = ServiceSpec { mounts: vec![data_mount("data")], ..spec("web", 1) };
    let with_port = ServiceSpec { mode: Mode::Global, ports: vec![tcp(80)], ..spec("web", 0) };
    for spec in [with_data, with_port] {
        assert_eq!(range_during_update(&mut Leader::running(1, starting_first(spec))), (0, 1));
    }
}

#[test]
fn a_successor_that_a_drain_stops_names_the_drain_as_its_cause() {
    let mut leader = Leader::running(1, starting_first(ServiceSpec { mode: Mode::Global, ..spec("web", 0) }));
    update_image(&mut leader);
    let new = successor(&leader);
    leader.report(new.id, TaskState::Running);
    leader.done(Action::SetAvailability { node: new.node.expect("it is placed"), availability: Availability::Drain });
    leader.settle();
    assert_eq!(leader.task(new.id).stop_cause, Some(Cause::Drain));
}

#[test]
fn a_successor_that_was_lost_with_its_incumbent_counts_until_it_has_ended() {
    let mut leader = Leader::running(1, starting_first(ServiceSpec { mode: Mode::Global, ..spec("web", 0) }));
    let old = serving(&leader);
    update_image(&mut leader);
    let lost = successor(&leader);
    leader.report(lost.id, TaskState::Starting);
    leader.set_state(lost.node.expect("it is placed"), NodeState::Down);
    leader.settle();
    leader.node_with(1, roomy(), old.clone());
    leader.settle();
    let successors = |leader: &Leader| Vec::from_iter(leader.state.successors(WEB).map(|task| task.id));
    assert_eq!((serving(&leader), successors(&leader)), (old, vec![lost.id]));
    leader.report(lost.id, TaskState::Stopped);
    run_for(&mut leader, 10);
    assert_eq!(update_state(&leader), UpdateState::Completed);
    leader.assert_settled();
}

#[test]
fn a_rollback_or_a_pause_stops_the_unproven_task_and_keeps_the_old_one() {
    let roll_back = Action::RollBackService { id: WEB, to: None, note: Default::default() };
    for action in [roll_back, Action::SetUpdatePaused { id: WEB, paused: true }] {
        let mut leader = Leader::running(2, starting_first(spec("web", 1)));
        let old = serving(&leader);
        update_image(&mut leader);
        let new = successor(&leader).id;
        leader.report(new, TaskState::Running);
        leader.done(action);
        run_for(&mut leader, 10);
        assert_eq!((serving(&leader), leader.task(new).state), (old, TaskState::Stopped));
        leader.assert_settled();
    }
}

#[test]
fn a_successor_that_runs_takes_over_when_its_incumbent_fails() {
    let mut leader = Leader::running(2, starting_first(spec("web", 1)));
    let old = serving(&leader)[0];
    update_image(&mut leader);
    let new = successor(&leader).id;
    leader.report(new, TaskState::Running);
    leader.report(old, TaskState::Failed);
    run_for(&mut leader, 6);
    assert_eq!((serving(&leader), update_state(&leader)), (vec![new], UpdateState::Completed));
}
