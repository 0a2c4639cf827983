//! Jobs: tasks that run to completion, in runs that users or a schedule start.

mod clocks;
mod restores;
mod schedules;
mod verdicts;

use std::collections::BTreeMap;

use goat_core::model::{
    ChangeNote, Job, MAX_ACTIVE_RUNS, MAX_RUNS, Mode, NodeId, Overlap, RestartCondition, RunState, Schedule, ServiceId,
    ServiceSpec, TaskState, UpdateState,
};
use goat_core::schedule::Timetable;
use goat_core::state::command::{Action, Refusal, Step};

use crate::support::{HOUR_MS, Leader, Random, plain_spec, restarting, roomy};

const JOB: ServiceId = ServiceId::from_bits(1);

fn job(replicas: u32, job: Job) -> ServiceSpec {
    restarting(RestartCondition::OnFailure, ServiceSpec { job: Some(job), ..plain_spec("import", replicas) })
}

fn leader_with(spec: ServiceSpec) -> Leader {
    Leader::running(3, spec)
}

fn start(leader: &mut Leader) {
    leader.done(Action::StartRun { id: JOB, note: ChangeNote::default() });
    leader.run_workers();
}

/// Reports the end of the newest task of a slot.
fn end(leader: &mut Leader, slot: u32, state: TaskState) {
    leader.report(leader.newest(JOB, slot).id, state);
    leader.run_workers();
}

fn states(leader: &Leader) -> Vec<RunState> {
    leader.state.runs(JOB).iter().map(|run| run.state).collect()
}

fn live(leader: &Leader) -> usize {
    leader.state.tasks_of_service(JOB).filter(|task| !task.state.is_terminal()).count()
}

#[test]
fn a_run_ends_when_all_of_its_tasks_have_completed() {
    let mut leader = leader_with(job(2, Job::default()));
    assert_eq!((live(&leader), states(&leader)), (2, vec![RunState::Running]));
    end(&mut leader, 1, TaskState::Complete);
    assert_eq!((live(&leader), states(&leader)), (1, vec![RunState::Running]));
    end(&mut leader, 2, TaskState::Complete);
    assert_eq!((live(&leader), states(&leader)), (0, vec![RunState::Complete]));
    leader.assert_settled();
    start(&mut leader);
    assert_eq!((live(&leader), states(&leader)), (2, vec![RunState::Complete, RunState::Running]));
    assert_eq!((leader.newest(JOB, 1).run, leader.newest(JOB, 1).attempt), (2, 2));
}

#[test]
fn a_cancelled_removal_repeats_no_work_of_the_run_that_was_in_progress() {
    let mut leader = leader_with(job(2, Job::default()));
    end(&mut leader, 1, TaskState::Complete);
    leader.done(Action::RemoveService { id: JOB });
    leader.settle();
    leader.cancel_removal(JOB);
    leader.run_workers();
    assert_eq!((live(&leader), states(&leader)), (0, vec![RunState::Stopped]));
    leader.assert_settled();
}

#[test]
fn a_failed_task_is_restarted_until_its_attempts_are_used_up() {
    let mut spec = job(2, Job::default());
    spec.restart.max_attempts = Some(1);
    let mut leader = leader_with(spec);
    end(&mut leader, 1, TaskState::Failed);
    assert_eq!((live(&leader), states(&leader)), (2, vec![RunState::Running]));
    end(&mut leader, 1, TaskState::Failed);
    assert_eq!((live(&leader), states(&leader)), (1, vec![RunState::Running]), "the others continue");
    end(&mut leader, 2, TaskState::Complete);
    assert_eq!(states(&leader), [RunState::Failed]);
    let error = leader.state.runs(JOB)[0].error.clone().expect("an error");
    assert!(error.starts_with("import.1 failed on w"), "{error}");
    leader.assert_settled();
    // In the next run the slot starts afresh.
    start(&mut leader);
    assert_eq!((live(&leader), leader.newest(JOB, 1).failures), (2, 0));
}

#[test]
fn no_more_tasks_run_at_the_same_time_than_allowed() {
    let mut leader = leader_with(job(5, Job { max_concurrent: 2, ..Job::default() }));
    let mut most = 0;
    for slot in 1..=5 {
        most = most.max(live(&leader));
        end(&mut leader, slot, TaskState::Complete);
    }
    assert_eq!((most, states(&leader)), (2, vec![RunState::Complete]));
    leader.assert_settled();
}

#[test]
fn a_run_in_progress_can_only_be_stopped() {
    let mut leader = leader_with(job(1, Job::default()));
    let Refusal::Impossible { what } = leader.refused(Action::StartRun { id: JOB, note: ChangeNote::default() }) else {
        panic!("another refusal")
    };
    assert_eq!(what, "run 1 of job \"import\" is in progress; stop it with `goatctl job stop import`");
    leader.done(Action::StopRun { id: JOB });
    leader.run_workers();
    assert_eq!((live(&leader), states(&leader)), (0, vec![RunState::Stopped]));
    assert_eq!(leader.newest(JOB, 1).state, TaskState::Stopped, "it stays in the history");
    leader.assert_settled();
    leader.refused(Action::StopRun { id: JOB });
    let web = leader.service(2, plain_spec("web", 1));
    leader.refused(Action::StartRun { id: web, note: ChangeNote::default() });
}

#[test]
fn a_job_without_a_schedule_runs_again_after_a_change() {
    let mut leader = leader_with(job(1, Job::default()));
    leader.update(JOB, |spec| drop(spec.env.insert("A".into(), "1".into())));
    leader.run_workers();
    assert_eq!(states(&leader), [RunState::Replaced, RunState::Running]);
    let spec = leader.state.spec_of(leader.newest(JOB, 1)).expect("it is stored").clone();
    assert_eq!((live(&leader), spec.env.len()), (1, 1));
    assert_eq!(leader.state.revisions(JOB).last().map(|revision| revision.state), Some(UpdateState::Completed));
    leader.update(JOB, |spec| drop(spec.labels.insert("team".into(), "a".into())));
    assert_eq!(states(&leader).len(), 2, "a label does not concern what runs");
}

#[test]
fn a_global_job_runs_once_on_each_node() {
    let mut leader = leader_with(ServiceSpec { mode: Mode::Global, ..job(0, Job::default()) });
    assert_eq!(leader.picture(JOB), ["1 running w1", "2 running w2", "3 running w3"]);
    (1..=3).for_each(|slot| end(&mut leader, slot, TaskState::Complete));
    assert_eq!(states(&leader), [RunState::Complete]);
    leader.node(4, roomy());
    leader.run_workers();
    assert_eq!(live(&leader), 0, "a node that joins later takes part in the next run");
    start(&mut leader);
    assert_eq!(live(&leader), 4);
}

#[test]
fn a_drain_with_a_deadline_lets_the_tasks_of_jobs_complete() {
    let mut leader = leader_with(job(3, Job::default()));
    let task = leader.newest(JOB, 1).id;
    let node = leader.newest(JOB, 1).node.expect("it is placed");
    leader.done(Action::DrainNode { node, within_ms: HOUR_MS });
    leader.run_workers();
    assert_eq!(leader.newest(JOB, 1).id, task);
    leader.run_workers_after(HOUR_MS);
    assert_ne!(leader.newest(JOB, 1).node, Some(node), "it starts again elsewhere");
    assert_eq!(live(&leader), 3);
}

#[test]
fn a_node_that_is_lost_does_not_end_a_run() {
    let mut leader = leader_with(job(1, Job::default()));
    let node = leader.newest(JOB, 1).node.expect("it is placed");
    leader.lose(node);
    leader.run_workers();
    assert_eq!((live(&leader), states(&leader)), (1, vec![RunState::Running]));
    assert_ne!(leader.newest(JOB, 1).node, Some(NodeId::from_bits(node.bits())));
}
