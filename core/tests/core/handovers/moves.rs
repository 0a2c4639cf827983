//! Successors of tasks that are drained, moved or restarted.

use goat_core::model::{Availability, Desired, NodeId, ServiceSpec, TaskState, UpdateState};
use goat_core::orchestrator::status::{Convergence, SlotStatus};
use goat_core::state::command::Action;

use super::start_first::starting_first;
use super::{WEB, convergence, run_for, serving, successor, update_image, update_state};
use crate::support::{Leader, data_mount, spec};

fn node_of_task(leader: &Leader) -> NodeId {
    leader.task(serving(leader)[0]).node.expect("a running task has a node")
}

fn drains(node: NodeId) -> [Action; 2] {
    [
        Action::DrainNode { node, within_ms: 3_600_000 },
        Action::SetAvailability { node, availability: Availability::Drain },
    ]
}

#[test]
fn a_drain_starts_the_new_task_first_if_the_service_asks_for_that() {
    for kind in 0..2 {
        let mut leader = Leader::running(2, starting_first(spec("web", 1)));
        let old = serving(&leader)[0];
        leader.done(drains(node_of_task(&leader))[kind].clone());
        leader.run_workers();
        let new = successor(&leader).id;
        assert_eq!(serving(&leader), [old, new]);
        run_for(&mut leader, 6);
        assert_eq!(serving(&leader), [new]);
    }
}

#[test]
fn a_drain_keeps_a_task_whose_image_the_other_node_cannot_pull() {
    for kind in 0..2 {
        let mut leader = Leader::running(2, spec("web", 1));
        let old = serving(&leader);
        leader.done(drains(node_of_task(&leader))[kind].clone());
        for _ in 0..4 {
            leader.settle();
            leader.now_ms = leader.now_ms.max(successor(&leader).not_before_ms);
            leader.settle();
            leader.fail(successor(&leader).id, "registry-unreachable");
        }
        leader.settle();
        assert_eq!(serving(&leader), old);
        leader.settle_after(3_600_000);
        assert_eq!(leader.task(old[0]).desired, Desired::Stopped, "each drain ends");
    }
}

#[test]
fn a_cancelled_drain_cancels_the_successor() {
    let mut leader = Leader::running(2, spec("web", 1));
    let old = serving(&leader);
    let node = node_of_task(&leader);
    leader.done(Action::DrainNode { node, within_ms: 60_000 });
    leader.settle();
    let new = successor(&leader).id;
    leader.done(Action::SetAvailability { node, availability: Availability::Active });
    leader.run_workers();
    assert_eq!((serving(&leader), leader.task(new).state), (old, TaskState::Stopped));
    assert_eq!(convergence(&leader), Convergence::Converged);
}

#[test]
fn a_restart_or_a_move_that_no_node_can_take_stops_nothing_and_is_dropped() {
    let requests = [|id| Action::RestartTask { id }, |id| Action::StopTask { id, is_moved: true }];
    for request in requests {
        let mut leader = Leader::running(1, spec("web", 1));
        let old = serving(&leader);
        leader.done(Action::SetAvailability { node: node_of_task(&leader), availability: Availability::Pause });
        leader.done(request(old[0]));
        assert_eq!(convergence(&leader), Convergence::InProgress);
        leader.run_workers();
        assert_eq!(convergence(&leader), Convergence::Blocked(SlotStatus::Unplaceable));
        leader.run_workers_after(3_600_000);
        assert_eq!((serving(&leader), leader.state.successors(WEB).count()), (old, 0));
    }
}

#[test]
fn a_restart_replaces_the_task_through_a_successor() {
    let mut leader = Leader::running(1, spec("web", 1));
    leader.done(Action::RestartTask { id: serving(&leader)[0] });
    let new = successor(&leader).id;
    leader.run_workers();
    assert_eq!((serving(&leader), convergence(&leader)), (vec![new], Convergence::Converged));
}

#[test]
fn a_restart_waits_for_the_tasks_that_were_scaled_away() {
    let mut leader = Leader::running(1, spec("web", 2));
    leader.done(Action::ScaleService { id: WEB, replicas: 1 });
    leader.settle();
    let (kept, surplus): (Vec<_>, Vec<_>) = leader.state.tasks_of_service(WEB).partition(|task| task.is_wanted());
    let (kept, surplus) = (kept[0].id, surplus[0].id);
    leader.done(Action::RestartTask { id: kept });
    leader.settle();
    leader.report(successor(&leader).id, TaskState::Starting);
    leader.settle();
    assert_eq!(leader.task(kept).desired, Desired::Running);
    leader.report(surplus, TaskState::Stopped);
    leader.settle();
    assert_eq!(leader.task(kept).desired, Desired::Stopped);
}

#[test]
fn no_replica_gets_the_node_of_another_while_that_still_writes_their_path() {
    let mut web = ServiceSpec { mounts: vec![data_mount("/srv/web")], ..spec("web", 2) };
    web.placement.max_per_node = 1;
    web.placement.allow_empty_volumes = true;
    web.update.parallelism = 2;
    let mut leader = Leader::running(3, web);
    for node in leader.nodes_of(WEB) {
        leader.done(Action::SetAvailability { node, availability: Availability::Pause });
    }
    update_image(&mut leader);
    let placed = leader.state.successors(WEB).find(|task| task.node.is_some()).expect("one node is free");
    let node = leader.state.predecessor_of(placed).and_then(|task| task.node).expect("the incumbent runs");

    leader.done(Action::SetAvailability { node, availability: Availability::Active });
    leader.settle();
    assert_eq!(leader.state.tasks_of_node(node).count(), 1);

    run_for(&mut leader, 20);
    assert_eq!((serving(&leader).len(), update_state(&leader)), (2, UpdateState::Completed));
}

#[test]
fn the_successor_of_a_failed_task_waits_for_the_tasks_that_were_scaled_away() {
    let mut web = spec("web", 2);
    web.update.parallelism = 2;
    let mut leader = Leader::running(1, web);
    leader.done(Action::ScaleService { id: WEB, replicas: 1 });
    leader.settle();
    let kept = leader.state.tasks_of_service(WEB).find(|task| task.is_wanted()).expect("one stays").id;
    update_image(&mut leader);
    let next = successor(&leader).id;
    leader.report(next, TaskState::Starting);
    leader.report(kept, TaskState::Failed);
    assert!(leader.task(next).is_held());

    run_for(&mut leader, 20);
    assert_eq!((serving(&leader).len(), update_state(&leader)), (1, UpdateState::Completed));
}
