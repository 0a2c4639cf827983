//! Make before break, and one writer: a serving task stops only for a successor that is ready, and counts until it has ended.

mod moves;
mod start_first;

use goat_core::model::{
    Desired, FailureAction, Mode, NodeState, OnDisconnect, ServiceSpec, Task, TaskId, TaskState, UpdateState,
};
use goat_core::orchestrator::status::{Convergence, ServiceStatus, SlotStatus};
use goat_core::state::command::{Action, Answer};

use crate::support::{GIB, Leader, WEB, needing, restarting, sized, spec, tcp, using_cpu};

fn update_image(leader: &mut Leader) {
    leader.update(WEB, |spec| spec.image.push('2'));
    leader.settle();
}

fn serving(leader: &Leader) -> Vec<TaskId> {
    leader.state.tasks_of_service(WEB).filter(|task| task.is_ready()).map(|task| task.id).collect()
}

fn successor(leader: &Leader) -> Task {
    leader.state.successors(WEB).next().expect("the service has a successor").clone()
}

fn update_state(leader: &Leader) -> UpdateState {
    leader.last_revision(WEB).state
}

fn convergence(leader: &Leader) -> Convergence {
    let mut status = ServiceStatus::since(&leader.state, 0);
    status.add_slots(&leader.state, leader.service_row(WEB), usize::MAX);
    status.convergence(&leader.state)
}

/// Lets the workers work for some seconds.
fn run_for(leader: &mut Leader, seconds: u64) {
    leader.run_workers_for(seconds * 1_000, 1_000);
}

#[test]
fn a_task_stops_when_its_successor_is_prepared_and_that_starts_when_it_has_ended() {
    let mut leader = Leader::running(1, spec("web", 1));
    let old = serving(&leader)[0];
    update_image(&mut leader);
    let new = successor(&leader).id;
    leader.report(new, TaskState::Preparing);
    leader.settle();
    assert_eq!(serving(&leader), [old], "the pull stops nothing");
    leader.report(new, TaskState::Starting);
    leader.settle();
    assert_eq!(leader.task(old).desired, Desired::Stopped);
    assert!(leader.task(new).is_held());
    leader.report(old, TaskState::Stopped);
    assert_eq!(leader.task(new).handover, None, "the report itself releases the successor");
    run_for(&mut leader, 6);
    assert_eq!((serving(&leader), update_state(&leader)), (vec![new], UpdateState::Completed));
    leader.assert_settled();
}

#[test]
fn a_missing_image_fails_the_update_and_stops_nothing() {
    for (action, revisions) in [(FailureAction::Pause, 2), (FailureAction::Rollback, 3)] {
        let mut web = spec("web", 1);
        web.update.failure_action = action;
        let mut leader = Leader::running(1, web);
        let old = serving(&leader);
        update_image(&mut leader);
        leader.fail(successor(&leader).id, "image-not-found");
        run_for(&mut leader, 60);
        assert_eq!(serving(&leader), old);
        assert_eq!(leader.state.revisions(WEB).len(), revisions);
        assert_eq!(leader.state.successors(WEB).count(), 0);
        leader.assert_settled();
    }
}

#[test]
fn an_update_waits_while_secrets_are_unavailable_and_continues_afterwards() {
    let mut leader = Leader::running(1, spec("web", 1));
    let old = serving(&leader);
    update_image(&mut leader);
    for _ in 0..6 {
        leader.fail(successor(&leader).id, "runtime-down");
        leader.settle();
        leader.now_ms = leader.now_ms.max(successor(&leader).not_before_ms);
        leader.settle();
        assert_eq!((serving(&leader), update_state(&leader)), (old.clone(), UpdateState::Updating));
    }
    run_for(&mut leader, 6);
    assert_eq!(update_state(&leader), UpdateState::Completed);
}

#[test]
fn a_spec_that_fits_nowhere_replaces_no_task_and_fails_by_the_deadline() {
    let mut web = spec("web", 3);
    web.update.failure_action = FailureAction::Rollback;
    web.update.progress_deadline_ms = Some(100_000);
    let mut leader = Leader::running(1, web);
    let first_spec = leader.service_row(WEB).spec_version;
    leader.update(WEB, |spec| spec.reservations = needing(0, 900 * GIB));
    leader.run_workers();
    assert_eq!(convergence(&leader), Convergence::Blocked(SlotStatus::Unplaceable));
    for id in serving(&leader) {
        leader.report(id, TaskState::Failed);
    }
    run_for(&mut leader, 90);
    let restarted = serving(&leader);
    assert_eq!(restarted.iter().map(|id| leader.task(*id).spec_version).collect::<Vec<_>>(), [first_spec; 3]);
    assert_eq!(update_state(&leader), UpdateState::Updating);
    run_for(&mut leader, 40);
    let revisions = leader.state.revisions(WEB);
    assert_eq!((revisions[2].restores, revisions[2].state), (Some(1), UpdateState::Completed));
    let error = revisions[1].error.as_deref().unwrap_or_default();
    assert!(error.starts_with("no progress within the deadline of 100 s") && error.contains("lack memory"), "{error}");
    assert_eq!(serving(&leader), restarted);
}

#[test]
fn a_new_leader_gives_an_update_time_before_its_deadline_applies() {
    let mut leader = Leader::running(1, spec("web", 1));
    update_image(&mut leader);
    leader.advance_clock(3_600_000);
    leader.elect();
    leader.settle();
    assert_eq!(update_state(&leader), UpdateState::Updating);
    leader.settle_after(60_000);
    assert_eq!(update_state(&leader), UpdateState::Paused);
}

#[test]
fn a_successor_borrows_the_room_of_its_incumbent_and_no_other_task_takes_it() {
    let mut leader = Leader::new();
    let node = leader.node(1, sized(1_000, GIB));
    let mut web = ServiceSpec { reservations: needing(600, 0), ports: vec![tcp(80)], ..spec("web", 1) };
    web.placement.max_per_node = 1;
    leader.start(1, web);
    leader.update(WEB, |spec| spec.reservations = needing(900, 0));
    leader.settle();
    assert_eq!(successor(&leader).node, Some(node));
    assert_eq!(leader.state.reserved_on(node).cpu_millis, 900);
    let other = leader.service(2, using_cpu("other", 1, 300));
    run_for(&mut leader, 6);
    assert_eq!(leader.picture(other), ["1 pending -"]);
    let new = leader.task(serving(&leader)[0]);
    assert_eq!((new.reservations.cpu_millis, &new.ports[..]), (900, &[tcp(80)][..]));
}

#[test]
fn a_successor_that_fails_after_the_plan_was_made_stops_nothing() {
    let mut leader = Leader::running(1, spec("web", 1));
    let old = serving(&leader);
    update_image(&mut leader);
    let new = successor(&leader).id;
    leader.report(new, TaskState::Starting);
    let plan = leader.plan();
    leader.fail(new, "container-removed");
    assert_eq!(leader.carry_out(plan), Answer::Counted { applied: 0, stale: 1 });
    assert_eq!(serving(&leader), old);
}

#[test]
fn a_held_successor_does_not_start_because_its_incumbent_is_lost() {
    let mut leader = Leader::running(1, ServiceSpec { on_disconnect: Some(OnDisconnect::Stop), ..spec("web", 1) });
    let old = serving(&leader)[0];
    let first = leader.task(old).node.expect("a running task has a node");
    leader.node(2, sized(64_000, 64 * GIB));
    leader.update(WEB, |spec| spec.reservations = needing(50_000, 0));
    leader.settle();
    let new = successor(&leader).id;
    leader.report(new, TaskState::Starting);
    leader.set_state(first, NodeState::Down);
    assert!(leader.task(new).is_held());
    run_for(&mut leader, 12);
    assert_eq!((serving(&leader).len(), update_state(&leader)), (1, UpdateState::Completed));
}

/// Returns a single replica whose task is in slot 2.
fn stand_in(mut leader: Leader) -> (Leader, TaskId) {
    leader.nodes(1);
    leader.service(1, ServiceSpec { on_disconnect: Some(OnDisconnect::Stop), ..spec("web", 2) });
    leader.settle();
    let second = leader.newest(WEB, 2).id;
    leader.report(second, TaskState::Running);
    leader.done(Action::ScaleService { id: WEB, replicas: 1 });
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["2 running w1"]);
    (leader, second)
}

#[test]
fn a_task_above_the_replica_count_holds_its_place_until_it_has_ended() {
    let changes: [fn(TaskId) -> Vec<Action>; 3] = [
        |id| vec![Action::StopTask { id, is_moved: false }],
        |_| [0, 1].map(|replicas| Action::ScaleService { id: WEB, replicas }).into(),
        |_| vec![Action::update_service(WEB, None, ServiceSpec { image: "other:1".into(), ..spec("web", 1) })],
    ];
    for change in changes {
        for leader in [Leader::new(), Leader::of_the_second_release()] {
            let (mut leader, old) = stand_in(leader);
            for action in change(old) {
                leader.done(action);
                leader.settle();
            }
            let may_run = leader.state.tasks().filter(|task| task.holds_resources() && !task.is_held());
            assert_eq!(may_run.map(|task| task.id).collect::<Vec<_>>(), [old]);
            run_for(&mut leader, 6);
            assert!(serving(&leader).len() == 1 && serving(&leader) != [old]);
        }
    }
}

#[test]
fn a_port_that_other_programs_hold_leads_to_the_node_where_it_is_free() {
    for restart in [goat_core::model::RestartCondition::Always, goat_core::model::RestartCondition::No] {
        let web = ServiceSpec { ports: vec![tcp(80)], ..spec("web", 1) };
        let mut leader = Leader::with_service(5, restarting(restart, web));
        let mut tried = Vec::new();
        for _ in 0..4 {
            leader.settle();
            leader.now_ms = leader.now_ms.max(leader.newest(WEB, 1).not_before_ms);
            leader.settle();
            let attempt = leader.newest(WEB, 1).clone();
            assert!(!tried.contains(&attempt.node), "{tried:?}");
            tried.push(attempt.node);
            leader.fail(attempt.id, "port-taken");
            leader.settle();
            assert_eq!(convergence(&leader), Convergence::InProgress);
        }
        run_for(&mut leader, 10);
        assert!(!tried.contains(&leader.newest(WEB, 1).node));
        assert_eq!(convergence(&leader), Convergence::Converged);
    }
}

#[test]
fn the_update_of_a_global_service_is_not_complete_while_its_only_node_is_down() {
    let mut leader = Leader::running(1, ServiceSpec { mode: Mode::Global, ..spec("web", 0) });
    let node = leader.task(serving(&leader)[0]).node.expect("a running task has a node");
    leader.set_state(node, NodeState::Down);
    update_image(&mut leader);
    assert_eq!(update_state(&leader), UpdateState::Updating);
    leader.nodes(1);
    run_for(&mut leader, 6);
    assert_eq!(update_state(&leader), UpdateState::Completed);
}
