//! The convergence of services, as managers report it.

use goat_core::model::{RestartCondition, ServiceSpec, TaskState, Version};
use goat_core::orchestrator::status::Convergence::{self, Blocked, Converged, InProgress};
use goat_core::orchestrator::status::{MAX_LISTED_SLOTS, ServiceStatus, SlotStatus};
use goat_core::state::command::Action;

use crate::support::{Leader, WEB, on_node, spec};

fn running(replicas: u32, change: impl FnOnce(&mut ServiceSpec)) -> Leader {
    let mut web = spec("web", replicas);
    change(&mut web);
    let mut leader = Leader::with_service(2, web);
    assert_eq!(convergence(&leader), InProgress, "slots without a task");
    leader.run_workers();
    leader
}

fn status(leader: &Leader, index: u64) -> ServiceStatus {
    let mut status = ServiceStatus::since(&leader.state, index);
    while status.add_slots(&leader.state, leader.service_row(WEB), 2) {}
    status
}

fn convergence(leader: &Leader) -> Convergence {
    status(leader, 0).convergence(&leader.state)
}

fn end_newest(leader: &mut Leader, state: TaskState) {
    leader.end_newest(WEB, 1, state);
    leader.settle_after(10_000);
}

#[test]
fn only_tasks_that_were_started_since_the_change_count_as_new() {
    let leader = running(5, |_| {});
    assert_eq!(convergence(&leader), Converged);
    assert_eq!(status(&leader, 0).counts, [((SlotStatus::Running, TaskState::Running), 5)].into());
    assert!(status(&leader, 0).last_start > Version(0));
    assert_eq!(status(&leader, leader.state.applied_index()).last_start, Version(0));
}

#[test]
fn three_exits_since_the_change_are_a_crash_loop() {
    for exit in [TaskState::Failed, TaskState::Complete] {
        let mut leader = running(1, |_| {});
        for expected in [InProgress, InProgress, Blocked(SlotStatus::CrashLoop)] {
            end_newest(&mut leader, exit);
            assert_eq!(convergence(&leader), expected);
        }
        assert_eq!(status(&leader, leader.state.applied_index()).convergence(&leader.state), InProgress);
    }
}

#[test]
fn failures_count_by_versions_which_a_recovery_separates_from_log_indexes() {
    let mut leader = running(1, |_| {});
    leader.done(Action::AddManager { name: "m1".into(), address: "127.0.0.1:1".into() });
    leader.done(Action::Recover { survivor: 1, address: None, skip_versions: 1_000 });
    (0..2).for_each(|_| end_newest(&mut leader, TaskState::Failed));
    assert_eq!(status(&leader, leader.state.applied_index()).last_failed, None);
}

#[test]
fn a_missing_image_blocks_at_once_and_its_slot_is_listed_first() {
    let mut leader = running(30, |_| {});
    leader.fail(leader.newest(WEB, 30).id, "image-not-found");
    leader.settle();
    assert_eq!(convergence(&leader), Blocked(SlotStatus::BackOff));
    let slots = status(&leader, 0).slots;
    assert_eq!((slots[0].slot, slots.len()), (30, MAX_LISTED_SLOTS));
}

#[test]
fn the_restart_policy_decides_whether_an_ended_task_is_final() {
    for (condition, exit, expected) in [
        (RestartCondition::No, TaskState::Complete, Converged),
        (RestartCondition::No, TaskState::Failed, Blocked(SlotStatus::Failed)),
        (RestartCondition::OnFailure, TaskState::Failed, InProgress),
    ] {
        let mut leader = running(1, |web| web.restart.condition = condition);
        leader.report(leader.newest(WEB, 1).id, exit);
        assert_eq!(convergence(&leader), expected);
    }
}

#[test]
fn a_slot_that_a_user_has_stopped_is_not_waited_for() {
    let mut leader = running(2, |web| web.restart.condition = RestartCondition::UnlessStopped);
    leader.done(Action::StopTask { id: leader.newest(WEB, 1).id, is_moved: false });
    assert_eq!(convergence(&leader), InProgress);
    leader.run_workers();
    assert_eq!(convergence(&leader), Converged);
}

#[test]
fn unplaceable_tasks_block_once_nothing_else_changes() {
    let mut leader = running(3, |web| web.placement.max_per_node = 1);
    assert_eq!(convergence(&leader), Blocked(SlotStatus::Unplaceable));
    leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
    assert_eq!(convergence(&leader), InProgress);
}

#[test]
fn misplaced_tasks_block_only_if_no_node_has_room() {
    for (node, expected) in [("w1", InProgress), ("w9", Blocked(SlotStatus::Misplaced))] {
        let mut leader = running(2, |_| {});
        leader.update(WEB, |web| web.placement.constraints.push(on_node(node)));
        assert_eq!(convergence(&leader), expected);
    }
}

#[test]
fn surplus_and_outdated_tasks_are_waited_for() {
    let mut leader = running(3, |_| {});
    end_newest(&mut leader, TaskState::Failed);
    leader.done(Action::ScaleService { id: WEB, replicas: 2 });
    assert_eq!((convergence(&leader), status(&leader, 0).surplus), (InProgress, 1));
    leader.run_workers();
    assert_eq!(convergence(&leader), Converged, "slot 3 stands in for slot 1");
    leader.update(WEB, |web| web.image = "web:2".into());
    assert_eq!(convergence(&leader), InProgress);
}

#[test]
fn a_step_that_has_completed_with_earlier_specs_has_not_failed() {
    let mut leader = running(1, |web| web.restart.condition = RestartCondition::No);
    for number in 2..5 {
        end_newest(&mut leader, TaskState::Complete);
        leader.update(WEB, |web| web.image = format!("step:{number}"));
        leader.settle();
        assert_eq!(status(&leader, 0).last_failed, None);
        assert_eq!(convergence(&leader), InProgress);
        leader.run_workers();
    }
}
