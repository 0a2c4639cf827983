//! A service that is updated from one image to the next, by workers whose tasks run or crash.

use goat_core::model::{FailureAction, ServiceSpec, Task, TaskState, UpdatePolicy, UpdateState};

use super::WEB;
use crate::support::{Leader, spec};

pub fn policy(failure_action: FailureAction) -> UpdatePolicy {
    UpdatePolicy { failure_action, ..UpdatePolicy::default() }
}

/// Starts a service whose tasks all run.
pub fn leader_with(replicas: u32, update: UpdatePolicy) -> Leader {
    Leader::running(3, ServiceSpec { update, rollback: UpdatePolicy::default(), ..spec("web", replicas) })
}

pub fn set_image(leader: &mut Leader, tag: u32) {
    leader.update(WEB, |spec| spec.image = format!("registry.example/app:{tag}"));
}

/// Returns the tag that the incumbent of each slot runs, with its state.
pub fn tags(leader: &Leader) -> Vec<String> {
    let tag = |slot: u32| {
        let task = leader.state.incumbent(WEB, slot).expect("the slot has a task");
        let spec = leader.state.spec_of(task).expect("its spec is stored");
        format!("{} {}", spec.image.rsplit(':').next().unwrap_or_default(), task.state.as_str())
    };
    leader.state.slots(WEB).map(|(slot, _)| tag(slot)).collect()
}

/// Lets the workers run their tasks for some time, in steps that are shorter than the monitor time.
pub fn run_for(leader: &mut Leader, ms: u64) {
    leader.run_workers_for(ms, 500);
}

/// Ends all running tasks of an image, and starts those that follow, for some time.
pub fn crash_for(leader: &mut Leader, tag: &str, ms: u64) {
    let until_ms = leader.now_ms + ms;
    while leader.now_ms < until_ms {
        leader.run_workers();
        let is_bad = |task: &&Task| {
            let spec = leader.state.spec_of(task);
            task.state == TaskState::Running && spec.is_some_and(|spec| spec.image.ends_with(tag))
        };
        let bad: Vec<_> = leader.state.tasks().filter(is_bad).map(|task| task.id).collect();
        leader.advance_clock(500);
        for task in bad {
            leader.report(task, TaskState::Failed);
        }
    }
    leader.run_workers();
}

pub fn states(leader: &Leader) -> Vec<(u32, UpdateState)> {
    leader.state.revisions(WEB).iter().map(|revision| (revision.number, revision.state)).collect()
}
