//! Revisions of services: updates that wait for their new tasks, and that are paused or rolled back if those fail.

mod helpers;
mod order;

use goat_core::codec::SECOND_RELEASE_FORMAT;
use goat_core::model::{ChangeNote, FailureAction, MAX_REVISIONS, NodeState, TaskState, UpdatePolicy, UpdateState};
use goat_core::state::command::{Action, Refusal};

use crate::support::{Leader, WEB, plain_spec};
use helpers::{crash_for, leader_with, policy, run_for, set_image, states, tags};

const MONITOR_MS: u64 = 5_000;

#[test]
fn the_next_task_is_replaced_after_the_new_one_has_run_for_the_monitor_time() {
    let mut leader = leader_with(3, policy(FailureAction::Pause));
    set_image(&mut leader, 2);
    leader.run_workers();
    assert_eq!(tags(&leader), ["2 running", "1 running", "1 running"]);
    leader.run_workers_after(MONITOR_MS - 1);
    assert_eq!(tags(&leader), ["2 running", "1 running", "1 running"]);
    // Another leader continues at the same place.
    leader.elect();
    leader.run_workers();
    leader.run_workers_after(1);
    assert_eq!(tags(&leader), ["2 running", "2 running", "1 running"]);
    run_for(&mut leader, 3 * MONITOR_MS);
    assert_eq!(states(&leader), [(1, UpdateState::Completed), (2, UpdateState::Completed)]);
    leader.assert_settled();
}

#[test]
fn an_update_whose_first_task_fails_is_paused_and_costs_one_task() {
    let mut leader = leader_with(4, policy(FailureAction::Pause));
    set_image(&mut leader, 2);
    crash_for(&mut leader, ":2", 60_000);
    assert_eq!(tags(&leader)[1..], ["1 running", "1 running", "1 running"]);
    let current = leader.last_revision(WEB);
    assert_eq!((current.number, current.state), (2, UpdateState::Paused));
    assert!(current.error.as_deref().is_some_and(|error| error.starts_with("web.1 failed on w")));
}

#[test]
fn an_update_that_fails_is_rolled_back_without_restarting_the_other_tasks() {
    let mut leader = leader_with(4, policy(FailureAction::Rollback));
    let before: Vec<_> = (2..=4).map(|slot| leader.newest(WEB, slot).id).collect();
    set_image(&mut leader, 2);
    crash_for(&mut leader, ":2", 2_000);
    run_for(&mut leader, 2 * MONITOR_MS);
    assert_eq!(tags(&leader), ["1 running"; 4]);
    assert_eq!((2..=4).map(|slot| leader.newest(WEB, slot).id).collect::<Vec<_>>(), before);
    let expected = [(1, UpdateState::Completed), (2, UpdateState::Failed), (3, UpdateState::Completed)];
    assert_eq!(states(&leader), expected);
    assert_eq!(leader.state.revisions(WEB)[2].restores, Some(1));
    leader.assert_settled();
}

#[test]
fn a_rollback_skips_revisions_that_have_failed() {
    let mut leader = leader_with(2, policy(FailureAction::Pause));
    set_image(&mut leader, 2);
    crash_for(&mut leader, ":2", 1_000);
    leader.update(WEB, |spec| {
        spec.image = "registry.example/app:3".into();
        spec.update.failure_action = FailureAction::Rollback;
    });
    crash_for(&mut leader, ":3", 2_000);
    run_for(&mut leader, 3 * MONITOR_MS);
    assert_eq!(tags(&leader), ["1 running", "1 running"]);
    assert_eq!(leader.state.revisions(WEB).last().and_then(|last| last.restores), Some(1));
}

#[test]
fn a_task_that_fails_after_the_monitor_time_does_not_end_the_update() {
    let mut leader = leader_with(2, policy(FailureAction::Rollback));
    set_image(&mut leader, 2);
    run_for(&mut leader, MONITOR_MS + 1_000);
    leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
    run_for(&mut leader, 4 * MONITOR_MS);
    assert_eq!(states(&leader), [(1, UpdateState::Completed), (2, UpdateState::Completed)]);
}

#[test]
fn failures_of_nodes_do_not_end_an_update() {
    let mut leader = leader_with(2, policy(FailureAction::Rollback));
    set_image(&mut leader, 2);
    leader.settle();
    leader.end_newest(WEB, 1, TaskState::Stopped);
    leader.fail(leader.newest(WEB, 1).id, "disk-full");
    run_for(&mut leader, 4 * MONITOR_MS);
    assert_eq!(states(&leader).last(), Some(&(2, UpdateState::Completed)));
}

#[test]
fn an_update_fails_when_its_registry_is_unreachable_for_the_third_time() {
    let mut leader = leader_with(2, policy(FailureAction::Rollback));
    set_image(&mut leader, 2);
    leader.settle();
    leader.report(leader.newest(WEB, 1).id, TaskState::Stopped);
    for expected in [UpdateState::Updating, UpdateState::Updating, UpdateState::Failed] {
        leader.settle();
        leader.settle_after(MONITOR_MS);
        leader.fail(leader.newest(WEB, 1).id, "registry-unreachable");
        leader.settle();
        assert_eq!(states(&leader)[1], (2, expected));
    }
}

#[test]
fn an_update_waits_while_the_node_of_a_new_task_is_silent() {
    let mut leader = leader_with(2, policy(FailureAction::Pause));
    set_image(&mut leader, 2);
    leader.run_workers();
    let node = leader.newest(WEB, 1).node.expect("it runs");
    leader.set_state(node, NodeState::Disconnected);
    run_for(&mut leader, 3 * MONITOR_MS);
    assert_eq!(tags(&leader), ["2 running", "1 running"]);
    leader.set_state(node, NodeState::Ready);
    run_for(&mut leader, 3 * MONITOR_MS);
    assert_eq!(tags(&leader), ["2 running", "2 running"]);
}

#[test]
fn parallelism_and_delay_limit_how_fast_tasks_are_replaced() {
    let update = UpdatePolicy { parallelism: 2, delay_ms: 10_000, ..UpdatePolicy::default() };
    let mut leader = leader_with(5, update);
    set_image(&mut leader, 2);
    let updated = |leader: &Leader| tags(leader).iter().filter(|tag| tag.starts_with('2')).count();
    leader.run_workers();
    assert_eq!(updated(&leader), 2);
    leader.run_workers_after(MONITOR_MS + 9_999);
    assert_eq!(updated(&leader), 2);
    leader.run_workers_after(1);
    assert_eq!(updated(&leader), 4);
    let mut all = leader_with(5, UpdatePolicy { parallelism: 0, ..UpdatePolicy::default() });
    set_image(&mut all, 2);
    all.run_workers();
    assert_eq!(updated(&all), 5);
}

#[test]
fn a_share_of_the_slots_may_fail() {
    let update = UpdatePolicy { max_failure_permille: 500, ..policy(FailureAction::Rollback) };
    let mut leader = leader_with(4, UpdatePolicy { parallelism: 0, ..update });
    set_image(&mut leader, 2);
    leader.run_workers();
    for slot in 1..=2 {
        leader.report(leader.newest(WEB, slot).id, TaskState::Failed);
        leader.run_workers();
    }
    assert_eq!(states(&leader).last(), Some(&(2, UpdateState::Updating)));
    leader.report(leader.newest(WEB, 3).id, TaskState::Failed);
    leader.run_workers();
    assert_eq!(states(&leader)[1..], [(2, UpdateState::Failed), (3, UpdateState::Updating)]);
}

#[test]
fn a_paused_update_continues_on_request_and_judges_only_later_failures() {
    let mut leader = leader_with(2, policy(FailureAction::Pause));
    leader.refused(Action::SetUpdatePaused { id: WEB, paused: true });
    set_image(&mut leader, 2);
    crash_for(&mut leader, ":2", 1_000);
    assert_eq!(states(&leader).last(), Some(&(2, UpdateState::Paused)));
    leader.refused(Action::SetUpdatePaused { id: WEB, paused: true });
    leader.done(Action::SetUpdatePaused { id: WEB, paused: false });
    run_for(&mut leader, 4 * MONITOR_MS);
    assert_eq!(states(&leader).last(), Some(&(2, UpdateState::Completed)));
    // A user can also pause an update that works.
    set_image(&mut leader, 3);
    leader.run_workers();
    leader.done(Action::SetUpdatePaused { id: WEB, paused: true });
    run_for(&mut leader, 4 * MONITOR_MS);
    assert_eq!(tags(&leader), ["3 running", "2 running"]);
    set_image(&mut leader, 4);
    assert_eq!(states(&leader)[2..], [(3, UpdateState::Superseded), (4, UpdateState::Updating)]);
}

#[test]
fn while_an_update_is_paused_lost_and_failed_tasks_keep_the_spec_of_their_slot() {
    let mut leader = leader_with(4, policy(FailureAction::Pause));
    set_image(&mut leader, 2);
    crash_for(&mut leader, ":2", 20_000);
    assert_eq!(states(&leader).last(), Some(&(2, UpdateState::Paused)));
    leader.report(leader.newest(WEB, 4).id, TaskState::Failed);
    let node = leader.newest(WEB, 2).node.expect("it runs");
    leader.set_state(node, NodeState::Down);
    crash_for(&mut leader, ":2", 20_000);
    assert_eq!(tags(&leader)[1..], ["1 running", "1 running", "1 running"]);
    assert!([2, 4].iter().all(|slot| leader.newest(WEB, *slot).attempt > 1));
    // They are updated when the update continues.
    leader.done(Action::SetUpdatePaused { id: WEB, paused: false });
    run_for(&mut leader, 20 * MONITOR_MS);
    assert_eq!(tags(&leader), ["2 running"; 4]);
    leader.assert_settled();
}

fn roll_back(to: Option<u32>) -> Action {
    let note = ChangeNote { author: "ann".into(), message: "too slow".into() };
    Action::RollBackService { id: WEB, to, note }
}

#[test]
fn a_user_can_restore_an_earlier_revision_but_keeps_the_replica_count() {
    let mut leader = leader_with(1, policy(FailureAction::Pause));
    leader.refused(roll_back(None));
    for tag in 2..=3 {
        set_image(&mut leader, tag);
        run_for(&mut leader, 2 * MONITOR_MS);
    }
    leader.done(Action::ScaleService { id: WEB, replicas: 2 });
    leader.done(roll_back(None));
    run_for(&mut leader, 4 * MONITOR_MS);
    assert_eq!(tags(&leader), ["2 running", "2 running"]);
    let last = leader.last_revision(WEB);
    assert_eq!((last.number, last.restores, last.note.author.as_str()), (4, Some(2), "ann"));
    leader.done(roll_back(Some(1)));
    run_for(&mut leader, 4 * MONITOR_MS);
    assert_eq!(tags(&leader), ["1 running", "1 running"]);
    for (to, text) in [(Some(1), "already"), (Some(9), "no revision 9")] {
        let refused = leader.refused(roll_back(to)).to_string();
        assert!(refused.contains(text), "{refused}");
    }
}

#[test]
fn a_forced_update_replaces_all_tasks_and_is_no_rollback_target() {
    let mut leader = leader_with(2, policy(FailureAction::Rollback));
    let spec = Box::new(leader.spec(WEB));
    let note = ChangeNote::default();
    leader.done(Action::UpdateService { id: WEB, seen_version: None, spec, force: true, note });
    run_for(&mut leader, 3 * MONITOR_MS);
    assert!((1..=2).all(|slot| leader.newest(WEB, slot).attempt == 2));
    leader.refused(roll_back(None));
}

#[test]
fn old_revisions_are_dropped_with_their_specs_but_not_the_one_to_restore() {
    let mut leader = leader_with(1, policy(FailureAction::Rollback));
    for tag in 2..30 {
        set_image(&mut leader, tag);
        crash_for(&mut leader, &format!(":{tag}"), 1_500);
    }
    run_for(&mut leader, 2 * MONITOR_MS);
    assert_eq!(leader.state.revisions(WEB).len(), MAX_REVISIONS);
    assert_eq!(tags(&leader), ["1 running"]);
    leader.done(Action::RemoveService { id: WEB });
    leader.run_workers();
    assert_eq!((leader.state.revisions(WEB).len(), leader.state.old_specs().count()), (0, 0));
}

#[test]
fn a_long_message_is_refused() {
    let mut leader = leader_with(1, UpdatePolicy::default());
    let note = ChangeNote { author: String::new(), message: "x".repeat(300) };
    let refused = leader.refused(Action::RollBackService { id: WEB, to: None, note });
    assert!(matches!(refused, Refusal::Invalid { .. }), "{refused}");
}

#[test]
fn no_revision_is_recorded_before_all_managers_can_read_it() {
    let mut leader = Leader::of_the_first_format();
    leader.node(1, crate::support::roomy());
    leader.start(1, plain_spec("web", 2));
    set_image(&mut leader, 2);
    leader.run_workers();
    assert_eq!(tags(&leader), ["2 running", "2 running"]);
    assert!(leader.rows.values().all(|row| row.first() < Some(&SECOND_RELEASE_FORMAT)));
    // The first update afterwards also records what it replaces.
    leader.done(Action::SetFormat { format: SECOND_RELEASE_FORMAT });
    set_image(&mut leader, 3);
    assert_eq!(states(&leader), [(1, UpdateState::Completed), (2, UpdateState::Updating)]);
    leader.done(roll_back(None));
    run_for(&mut leader, 3 * MONITOR_MS);
    assert_eq!(tags(&leader), ["2 running", "2 running"]);
}
