//! Jobs after all managers were restored from a snapshot.

use goat_core::model::Task;

use super::schedules::scheduled;
use super::*;
use crate::disaster_recovery::known;

fn copy(leader: &Leader) -> Leader {
    Leader::over(&leader.rows, leader.state.applied_index(), leader.now_ms)
}

/// Restores a snapshot. The workers report the tasks that they have from the lost managers.
fn restore(mut saved: Leader, lost: &Leader, is_known: impl Fn(&Task) -> bool) -> Leader {
    saved.now_ms = lost.now_ms + 1_000;
    let id = saved.state.next_free_manager_id();
    saved.done(Action::BootstrapFromSnapshot { id, name: "m1".into(), address: "host:1".into(), skip_versions: 1_000 });
    saved.settle();
    for node in lost.state.nodes().map(|node| node.id) {
        let known = lost.state.tasks_of_node(node).filter(|task| is_known(task)).map(known).collect();
        saved.done(Action::ReconcileWorker { node, known });
    }
    saved.finish_restore();
    saved.run_workers();
    saved
}

#[test]
fn a_scheduled_time_before_the_restore_gets_no_second_run() {
    let mut lost = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    let saved = copy(&lost);
    lost.run_workers_after(HOUR_MS);
    end(&mut lost, 1, TaskState::Complete);
    let mut leader = restore(saved, &lost, |_| true);
    assert_eq!((leader.state.tasks().len(), states(&leader)), (0, vec![RunState::Missed]));
    assert!(leader.state.runs(JOB)[0].error.as_ref().is_some_and(|error| error.contains("unknown after the restore")));
    leader.run_workers_after(HOUR_MS);
    assert_eq!((live(&leader), states(&leader)), (1, vec![RunState::Missed, RunState::Running]));
}

#[test]
fn a_scheduled_run_that_began_after_the_snapshot_continues() {
    let mut lost = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    let saved = copy(&lost);
    lost.run_workers_after(HOUR_MS);
    let mut leader = restore(saved, &lost, |_| true);
    assert_eq!((live(&leader), leader.newest(JOB, 1).id), (1, lost.newest(JOB, 1).id));
    end(&mut leader, 1, TaskState::Complete);
    assert_eq!(states(&leader), [RunState::Complete]);
}

#[test]
fn a_run_in_progress_gets_no_task_that_may_have_completed() {
    let mut lost = leader_with(job(3, Job { max_concurrent: 1, ..Job::default() }));
    let saved = copy(&lost);
    (1..=2).for_each(|slot| end(&mut lost, slot, TaskState::Complete));
    let mut leader = restore(saved, &lost, |task| task.slot == 3);
    assert_eq!((live(&leader), leader.newest(JOB, 3).id), (1, lost.newest(JOB, 3).id));
    end(&mut leader, 3, TaskState::Complete);
    assert_eq!((live(&leader), states(&leader)), (0, vec![RunState::Failed]));
    assert!(leader.state.runs(JOB)[0].error.as_ref().is_some_and(|error| error.contains("2 of 3 tasks is unknown")));
    start(&mut leader);
    assert_eq!(live(&leader), 1, "a user can ask for it");
}
