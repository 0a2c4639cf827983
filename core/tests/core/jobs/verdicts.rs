//! A run is complete only if all of its work was done, and no work is repeated unasked.

use goat_core::model::job::{DEFAULT_JOB_RESTARTS, NodeNumbers};
use goat_core::model::{Availability, NodeState, OnDisconnect, Resources};
use goat_core::orchestrator::LOST_TASK_WAIT_MS;
use goat_core::orchestrator::status::{Convergence, ServiceStatus, SlotStatus};
use goat_core::state::command::encoded_bytes;

use super::schedules::scheduled;
use super::*;
use crate::support::{W1, W2, W3};

fn global() -> ServiceSpec {
    ServiceSpec { mode: Mode::Global, ..job(0, Job::default()) }
}

fn once(spec: ServiceSpec) -> ServiceSpec {
    restarting(RestartCondition::No, spec)
}

fn set_availability(leader: &mut Leader, node: NodeId, availability: Availability) {
    leader.done(Action::SetAvailability { node, availability });
    leader.run_workers();
}

fn lose(leader: &mut Leader, node: NodeId) {
    leader.set_state(node, NodeState::Down);
    leader.run_workers();
}

#[track_caller]
fn assert_failed(leader: &mut Leader, text: &str) {
    let run = leader.state.runs(JOB).last().expect("a run");
    assert!(run.state == RunState::Failed && run.error.as_ref().is_some_and(|error| error.contains(text)), "{run:?}");
    leader.assert_settled();
}

fn convergence(leader: &Leader) -> Convergence {
    let mut status = ServiceStatus::default();
    while status.add_slots(&leader.state, leader.service_row(JOB), 2) {}
    status.convergence(&leader.state)
}

#[test]
fn a_new_job_is_leased_and_has_limited_restarts_and_a_stored_one_keeps_its_meaning() {
    for stored in [job(1, Job::default()), job(3, Job::default()), global()] {
        let mut created = stored.clone();
        created.resolve_defaults(None);
        assert_eq!(created.on_disconnect(), OnDisconnect::StopIfIsolated);
        assert_eq!(created.restart.max_attempts, Some(DEFAULT_JOB_RESTARTS));
        for current in [&stored, &created] {
            let mut submitted = stored.clone();
            submitted.resolve_defaults(Some(current));
            assert_eq!(&submitted, current, "the same file is no change");
        }
    }
}

#[test]
fn with_restart_no_an_interrupted_task_fails_the_run_and_is_not_repeated() {
    let interruptions: [fn(&mut Leader, NodeId); 4] = [
        lose,
        |leader, node| set_availability(leader, node, Availability::Drain),
        |leader, _| end(leader, 1, TaskState::Stopped),
        |leader, _| leader.fail(leader.newest(JOB, 1).id, "runtime-down"),
    ];
    for interrupt in interruptions {
        let mut leader = leader_with(once(job(1, Job::default())));
        let node = leader.newest(JOB, 1).node.expect("it is placed");
        interrupt(&mut leader, node);
        leader.run_workers_after(LOST_TASK_WAIT_MS);
        assert_eq!(leader.newest(JOB, 1).attempt, 1);
        assert_failed(&mut leader, "import.1 failed on w");
    }
}

#[test]
fn with_restart_no_a_task_that_could_not_start_is_tried_again() {
    let mut leader = Leader::assigned(2, once(job(1, Job::default())));
    leader.fail(leader.newest(JOB, 1).id, "disk-full");
    leader.run_workers();
    end(&mut leader, 1, TaskState::Complete);
    assert_eq!(states(&leader), [RunState::Complete]);
}

#[test]
fn a_lost_task_that_returns_resumes_its_run_unless_another_has_begun() {
    for has_next_run in [false, true] {
        let spec = ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..once(job(1, Job::default())) };
        let mut leader = leader_with(spec);
        let task = leader.newest(JOB, 1).clone();
        let node = task.node.expect("it is placed");
        lose(&mut leader, node);
        assert_eq!(states(&leader), [RunState::Running], "the node may return");
        assert_eq!(convergence(&leader), Convergence::InProgress);
        leader.run_workers_after(LOST_TASK_WAIT_MS);
        assert_failed(&mut leader, "forbids a second execution");
        if has_next_run {
            start(&mut leader);
        }
        leader.node_with(node.bits(), roomy(), vec![task.id]);
        leader.run_workers();
        assert_eq!(leader.newest(JOB, 1).id != task.id, has_next_run);
        end(&mut leader, 1, TaskState::Complete);
        assert_eq!(states(&leader).last(), Some(&RunState::Complete));
    }
}

#[test]
fn a_task_that_completes_while_it_is_being_stopped_is_not_repeated_but_a_restarted_one_is() {
    let mut leader = leader_with(job(2, Job::default()));
    let task = leader.newest(JOB, 1).id;
    leader.done(Action::StopTask { id: task, is_moved: true });
    end(&mut leader, 1, TaskState::Complete);
    assert_eq!(leader.newest(JOB, 1).id, task);
    leader.done(Action::RestartTask { id: task });
    leader.run_workers();
    assert_eq!((leader.newest(JOB, 1).attempt, live(&leader)), (2, 2));
}

#[test]
fn a_global_run_names_the_nodes_on_which_it_did_not_complete() {
    type Fault = fn(&mut Leader);
    let faults: [(Fault, &str); 3] = [
        (|leader| lose(leader, W2), "w2 is down"),
        (|leader| set_availability(leader, W2, Availability::Drain), "w2 is drained"),
        (
            |leader| {
                lose(leader, W2);
                leader.done(Action::RemoveNode { node: W2 });
            },
            "node number 2 was removed",
        ),
    ];
    for (fault, text) in faults {
        let mut leader = leader_with(global());
        fault(&mut leader);
        [1, 3].into_iter().for_each(|slot| end(&mut leader, slot, TaskState::Complete));
        leader.run_workers_after(LOST_TASK_WAIT_MS);
        assert_failed(&mut leader, &format!("did not complete on 1 of 3 nodes: {text}"));
    }
}

#[test]
fn a_global_run_includes_nodes_that_are_down_but_not_those_that_a_user_has_taken_out() {
    let mut leader = leader_with(global());
    (1..=3).for_each(|slot| end(&mut leader, slot, TaskState::Complete));
    lose(&mut leader, W2);
    set_availability(&mut leader, W3, Availability::Pause);
    start(&mut leader);
    end(&mut leader, 1, TaskState::Complete);
    assert_failed(&mut leader, "did not complete on 1 of 2 nodes: w2 is down");
    start(&mut leader);
    leader.node(2, roomy());
    leader.node(4, roomy());
    leader.run_workers();
    assert_eq!(live(&leader), 2, "w2 has returned in time, and w4 takes part in the next run");
    (1..=2).for_each(|slot| end(&mut leader, slot, TaskState::Complete));
    assert_eq!(states(&leader), [RunState::Complete, RunState::Failed, RunState::Complete]);
}

#[test]
fn work_that_was_done_counts_after_its_node_has_gone() {
    let mut leader = leader_with(global());
    end(&mut leader, 2, TaskState::Complete);
    lose(&mut leader, W2);
    leader.done(Action::RemoveNode { node: W2 });
    set_availability(&mut leader, W1, Availability::Pause);
    end(&mut leader, 3, TaskState::Complete);
    assert_eq!(states(&leader), [RunState::Running], "the task of the paused node still runs");
    end(&mut leader, 1, TaskState::Complete);
    assert_eq!(states(&leader), [RunState::Complete]);
    start(&mut leader);
    assert!(leader.state.slot(JOB, 2).is_empty(), "the next run deletes the tasks of the removed node");
}

#[test]
fn a_drain_with_a_deadline_lets_the_task_of_a_global_job_complete() {
    let mut leader = leader_with(global());
    leader.done(Action::DrainNode { node: W2, within_ms: HOUR_MS });
    leader.run_workers();
    (1..=3).for_each(|slot| end(&mut leader, slot, TaskState::Complete));
    assert_eq!(states(&leader), [RunState::Complete]);
}

#[test]
fn a_run_that_ran_nowhere_is_not_complete_in_any_format() {
    for mut leader in [Leader::of_the_second_release(), Leader::new()] {
        leader.start(1, global());
        assert_failed(&mut leader, "it ran nowhere");
    }
    assert_eq!(states(&leader_with(job(0, Job::default()))), [RunState::Skipped]);
}

#[test]
fn the_nodes_of_a_run_take_little_space() {
    let consecutive: NodeNumbers = (1..=10_000).collect();
    assert!(encoded_bytes(&consecutive) < 10);
    let scattered: NodeNumbers = (1..=10_000).map(|number| number * 400_000).collect();
    assert!(encoded_bytes(&scattered) <= 110_003);
    assert!(scattered.contains(800_000) && !scattered.contains(800_001) && !scattered.contains(1));
    assert_eq!(scattered.iter().count(), 10_000);
}

#[test]
fn scaling_applies_from_the_next_run_on() {
    for replicas in [0, 1, 3] {
        let mut leader = leader_with(job(2, Job::default()));
        leader.done(Action::ScaleService { id: JOB, replicas });
        end(&mut leader, 1, TaskState::Complete);
        assert_eq!((live(&leader), states(&leader)), (1, vec![RunState::Running]));
        end(&mut leader, 2, TaskState::Complete);
        assert_eq!(states(&leader), [RunState::Complete]);
        start(&mut leader);
        assert_eq!(live(&leader), replicas as usize);
        assert_eq!(leader.state.slot(JOB, 2).is_empty(), replicas == 1);
    }
}

#[test]
fn failures_count_however_long_the_task_ran() {
    let mut spec = job(1, Job::default());
    spec.restart.max_attempts = Some(2);
    let mut leader = leader_with(spec);
    for _ in 0..3 {
        leader.run_workers_after(HOUR_MS);
        end(&mut leader, 1, TaskState::Failed);
    }
    assert_failed(&mut leader, "import.1 failed on w");
}

#[test]
fn a_run_fails_at_its_time_limit_whether_its_tasks_run_or_wait() {
    for memory_bytes in [0, 1 << 40] {
        let reservations = Resources { memory_bytes, ..Resources::ZERO };
        let spec = ServiceSpec { reservations, ..job(2, Job { time_limit_ms: HOUR_MS, ..Job::default() }) };
        let mut leader = leader_with(spec);
        leader.run_workers_after(HOUR_MS - 1);
        assert_eq!(states(&leader), [RunState::Running]);
        leader.run_workers_after(1);
        assert_failed(&mut leader, "time limit of 3600s");
        assert_eq!(live(&leader), 0);
    }
}

#[test]
fn a_changed_spec_ends_a_run_that_fails_or_fits_nowhere() {
    for fits in [true, false] {
        let mut spec = scheduled("0 * * * *", Overlap::Forbid);
        spec.reservations.memory_bytes = if fits { 1 } else { 1 << 40 };
        let mut leader = leader_with(spec);
        start(&mut leader);
        if fits {
            (0..2).for_each(|_| end(&mut leader, 1, TaskState::Failed));
        }
        assert_eq!(states(&leader), [RunState::Running]);
        leader.update(JOB, |spec| spec.reservations.memory_bytes = 2);
        leader.run_workers();
        assert_failed(&mut leader, "the next run has the changed spec");
        leader.run_workers_after(HOUR_MS);
        end(&mut leader, 1, TaskState::Complete);
        assert_eq!(states(&leader), [RunState::Failed, RunState::Complete]);
    }
}

#[test]
fn a_run_is_blocked_only_if_none_of_its_tasks_can_make_room() {
    let needing = |memory_bytes, max_concurrent| ServiceSpec {
        reservations: Resources { memory_bytes, ..Resources::ZERO },
        ..job(5, Job { max_concurrent, ..Job::default() })
    };
    assert_eq!(convergence(&leader_with(needing(1 << 40, 1))), Convergence::Blocked(SlotStatus::Unplaceable));
    assert_eq!(convergence(&leader_with(needing(roomy().total.memory_bytes, 0))), Convergence::InProgress);
}

#[test]
fn a_change_is_judged_by_the_run_that_it_has_started() {
    let mut leader = leader_with(scheduled("0 * * * *", Overlap::Forbid));
    start(&mut leader);
    let status = ServiceStatus::since(&leader.state, leader.state.applied_index());
    leader.run_workers_after(HOUR_MS);
    leader.done(Action::StopRun { id: JOB });
    start(&mut leader);
    assert_eq!(states(&leader), [RunState::Stopped, RunState::Skipped, RunState::Running]);
    let service = leader.service_row(JOB);
    assert_eq!(status.requested_run(&leader.state, service).map(|run| run.number), Some(1));
}
