//! The promises between services, checked for each task that a leader places, against the state from which it plans.
//!
//! | promise | check |
//! | --- | --- |
//! | a step comes first | the first task of a revision is placed only after its steps have completed |
//! | a namespace stays with its data | an update does not take its only owner away from a follower that runs with a volume |

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::{Cause, Mode, NodeId, Task, TaskState, volume};
use goat_core::state::State;
use goat_core::state::command::Step;

use crate::coverage::Coverage;

pub(crate) fn check_plan(state: &State, steps: &[Step], coverage: &mut Coverage) -> Option<String> {
    for step in steps {
        let Step::Assign { task, node, .. } = step else { continue };
        let Some(task) = state.task(*task) else { continue };
        if let Some(problem) =
            check_steps(state, task, coverage).or_else(|| check_followers(state, task, *node, coverage))
        {
            return Some(problem);
        }
    }
    None
}

fn check_steps(state: &State, task: &Task, coverage: &mut Coverage) -> Option<String> {
    let step = state.service_by_name(state.spec_of(task)?.placement.after.first()?).filter(|step| !step.removed)?;
    let is_current = state.service(task.service)?.spec_version == task.spec_version;
    let is_rollback = state.revisions(task.service).last()?.restores.is_some();
    let is_first =
        state.tasks_of_service(task.service).all(|it| it.spec_version != task.spec_version || it.node.is_none());
    if !is_current || is_rollback || !is_first {
        return None;
    }
    coverage.count("tasks placed after their step");
    let completed = state.tasks_of_service(step.id).filter(|it| it.state == TaskState::Complete).count();
    let is_missing = completed == 0 && state.required_slots(step, 1).next().is_some();
    is_missing.then(|| format!("{} is placed before its step {} has completed", task.id, step.spec.name))
}

fn check_followers(state: &State, task: &Task, node: NodeId, coverage: &mut Coverage) -> Option<String> {
    let spec = state.spec_of(task).filter(|spec| spec.mode == Mode::Replicated { replicas: 1 })?;
    let replaced =
        state.predecessor_of(task).filter(|_| task.cause == Cause::Update && state.format() >= LIVES_FORMAT)?;
    let followers = state.followers_of(&spec.name).filter(|service| service.spec.mode != Mode::Global);
    let mut running = followers.flat_map(|service| state.tasks_of_service(service.id)).filter(|it| it.is_ready());
    let has_volume = |it: &Task| state.spec_of(it).is_some_and(|spec| volume::binding_mounts(spec).next().is_some());
    let follower = running.find(|it| it.node == replaced.node && has_volume(it))?;
    coverage.count("owners updated next to a follower's volume");
    (follower.node != Some(node))
        .then(|| format!("the update places {} away from the volume of {}", task.id, follower.id))
}
