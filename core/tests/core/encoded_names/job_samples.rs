//! Samples of commands and rows that concern jobs.

use goat_core::model::job::RunTiming;
use goat_core::model::{Job, Mode, Overlap, Schedule, ServiceSpec};
use goat_core::state::command::{Action, NewTask, Step};

use super::samples::{SERVICE, TASK, new_task, note, spec, text};
use crate::support::{HOUR_MS, Leader, in_utc, rows_of};

fn job() -> Box<ServiceSpec> {
    let schedule = Schedule { overlap: Overlap::Replace, start_deadline_ms: HOUR_MS, ..in_utc("0 3 * * *") };
    Box::new(ServiceSpec {
        job: Some(Job { max_concurrent: 2, schedule: Some(schedule), time_limit_ms: 0 }),
        ..*spec("a:1")
    })
}

/// One sample of each action that users request for jobs and tasks.
pub fn user_actions() -> [Action; 3] {
    [
        Action::StartRun { id: SERVICE, note: note() },
        Action::StopRun { id: SERVICE },
        Action::StopTask { id: TASK, is_moved: false },
    ]
}

pub fn actions() -> Vec<Action> {
    vec![
        Action::create_service(SERVICE, job()),
        Action::Plan {
            steps: vec![
                Step::StartRun { service: SERVICE, due_at_ms: 2_000_000 },
                Step::FinishRun { service: SERVICE, run: 1, error: Some(text("exit")) },
            ],
        },
    ]
}

/// The rows of a job with a failed run and one in progress.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_second_release();
    leader.done(Action::create_service(SERVICE, job()));
    let start = Action::StartRun { id: SERVICE, note: note() };
    leader.done(start.clone());
    let finish = Step::FinishRun { service: SERVICE, run: 1, error: Some(text("exit")) };
    leader.done(Action::Plan { steps: vec![finish] });
    leader.done(start);
    let seen_version = leader.service_row(SERVICE).version;
    leader.done(Action::Plan { steps: vec![Step::CreateTask(NewTask { node: None, ..new_task(seen_version) })] });
    rows_of(&leader.state)
}

const FOLLOW: Step = Step::FollowSchedule {
    service: SERVICE,
    due_at_ms: 2_000_000,
    timing: RunTiming { wall_ms: 2_000_001, previous_ms: 1_940_000 },
};

pub fn schedule_actions() -> [Action; 1] {
    [Action::Plan { steps: vec![FOLLOW, Step::RewindSchedule { service: SERVICE, from_ms: 2, to_ms: 1 }] }]
}

/// The row with the runs of a global job.
pub fn restored_runs() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::with_nodes(2);
    let mut spec = ServiceSpec { mode: Mode::Global, ..*job() };
    spec.placement = Default::default();
    leader.done(Action::create_service(SERVICE, spec));
    leader.done(Action::Plan { steps: vec![FOLLOW] });
    let id = leader.state.next_free_manager_id();
    leader.done(Action::BootstrapFromSnapshot { id, name: text("m1"), address: text("host:1"), skip_versions: 1 });
    let is_runs = |value: &[u8]| String::from_utf8_lossy(value).contains("scheduled_until_ms");
    leader.rows.into_iter().filter(|(_, value)| is_runs(value)).collect()
}
