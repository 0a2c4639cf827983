//! Updates that start new tasks first, and updates that wait after their first tasks.

use goat_core::model::{FailureAction, TaskState, UpdateOrder, UpdatePolicy, UpdateState};
use goat_core::state::command::Action;

use super::helpers::{crash_for, leader_with, policy, run_for, set_image, states, tags};
use super::{MONITOR_MS, WEB};
use crate::support::Leader;

fn start_first(parallelism: u32) -> UpdatePolicy {
    UpdatePolicy { parallelism, order: UpdateOrder::StartFirst, ..policy(FailureAction::Rollback) }
}

fn running(leader: &Leader) -> usize {
    leader.state.running(WEB) as usize
}

#[test]
fn old_tasks_stop_after_as_many_new_ones_have_run_for_the_monitor_time() {
    for parallelism in [1, 2, 0] {
        let mut leader = leader_with(3, start_first(parallelism));
        set_image(&mut leader, 2);
        leader.run_workers();
        let additional = if parallelism == 0 { 3 } else { parallelism as usize };
        assert_eq!(running(&leader), 3 + additional, "{:?}", tags(&leader));
        while states(&leader).last() != Some(&(2, UpdateState::Completed)) {
            leader.run_workers_after(500);
            assert!((3..=3 + additional).contains(&running(&leader)), "{:?}", tags(&leader));
            assert!(leader.now_ms < 1_200_000, "the update never ends: {:?}", tags(&leader));
        }
        assert_eq!(tags(&leader), ["2 running"; 3]);
        leader.assert_settled();
        set_image(&mut leader, 3);
        run_for(&mut leader, 6 * MONITOR_MS);
        assert_eq!(tags(&leader), ["3 running"; 3]);
        leader.assert_settled();
    }
}

#[test]
fn an_image_that_fails_costs_no_running_task() {
    let mut leader = leader_with(3, start_first(1));
    let before: Vec<_> = (1..=3).map(|slot| leader.newest(WEB, slot).id).collect();
    set_image(&mut leader, 2);
    crash_for(&mut leader, ":2", 2_000);
    run_for(&mut leader, 3 * MONITOR_MS);
    assert_eq!(tags(&leader), ["1 running"; 3]);
    let after = (1..=3).filter_map(|slot| leader.state.incumbent(WEB, slot));
    assert_eq!(after.map(|task| task.id).collect::<Vec<_>>(), before);
    assert_eq!(states(&leader).last(), Some(&(3, UpdateState::Completed)));
    leader.assert_settled();
}

#[test]
fn a_new_leader_continues_an_update_that_starts_tasks_first() {
    let mut leader = leader_with(2, start_first(1));
    set_image(&mut leader, 2);
    for _ in 0..60 {
        leader.run_workers();
        leader.advance_clock(1_000);
        leader.elect();
        assert!(running(&leader) >= 2, "{:?}", tags(&leader));
    }
    leader.run_workers();
    assert_eq!(tags(&leader), ["2 running"; 2]);
    leader.assert_settled();
}

#[test]
fn an_update_with_canaries_waits_until_a_user_continues_it() {
    let mut leader = leader_with(5, UpdatePolicy { canary: 2, ..policy(FailureAction::Rollback) });
    set_image(&mut leader, 2);
    run_for(&mut leader, 10 * MONITOR_MS);
    let updated = |leader: &Leader| tags(leader).iter().filter(|tag| *tag == "2 running").count();
    assert_eq!((updated(&leader), states(&leader).last()), (2, Some(&(2, UpdateState::Paused))));
    // A task that fails meanwhile keeps what its slot runs.
    for slot in [1, 5] {
        leader.report(leader.newest(WEB, slot).id, TaskState::Failed);
    }
    leader.run_workers();
    assert_eq!((updated(&leader), running(&leader)), (2, 5));
    leader.done(Action::SetUpdatePaused { id: WEB, paused: false });
    run_for(&mut leader, 10 * MONITOR_MS);
    assert_eq!((updated(&leader), states(&leader).last()), (5, Some(&(2, UpdateState::Completed))));
    leader.assert_settled();
}

#[test]
fn replicas_that_are_added_while_an_update_is_paused_run_the_previous_spec() {
    let mut leader = leader_with(2, UpdatePolicy { canary: 1, ..UpdatePolicy::default() });
    set_image(&mut leader, 2);
    run_for(&mut leader, 3 * MONITOR_MS);
    leader.done(Action::ScaleService { id: WEB, replicas: 4 });
    run_for(&mut leader, MONITOR_MS);
    assert_eq!(tags(&leader), ["2 running", "1 running", "1 running", "1 running"]);
    leader.assert_settled();
}

#[test]
fn annotations_need_a_newer_format_and_replace_no_task() {
    let mut leader = leader_with(1, policy(FailureAction::Pause));
    leader.update(WEB, |spec| drop(spec.annotations.insert("a".into(), "b".into())));
    assert_eq!(states(&leader), [(1, UpdateState::Completed)]);
    let encoded = goat_core::codec::encode(&*leader.service_row(WEB).spec);
    assert_eq!(encoded[0], goat_core::codec::SECOND_RELEASE_FORMAT);
    assert!(encoded.ends_with(b"annotations\x81\xa1a\xa1b"), "the encoded name must not change");
}
