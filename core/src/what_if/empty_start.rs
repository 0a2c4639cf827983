//! Predicts whether a task would start with an empty volume once its lost copies are given up, as the restore of a dump needs.

use std::collections::BTreeMap;

use super::{Placement, Predictor};
use crate::model::{NodeState, Task, TaskState, volume};
use crate::scheduler;
use crate::state::command::{Action, Refusal};
use crate::state::{Service, State};

impl Predictor {
    /// Returns the services whose tasks with this volume would fit on no node. A service is left out if the model cannot tell, as
    /// with a task that waits for a step.
    pub fn unplaced_after_giving_up(&self, name: &str) -> Result<Vec<Placement>, Refusal> {
        let now = self.state();
        let copies = now.volumes().copies(name.to_owned());
        let lost = copies.filter(|copy| now.node(copy.node).is_none_or(|node| node.state != NodeState::Ready));
        let changed =
            self.after(lost.map(|copy| Action::RemoveVolume { name: name.into(), node: copy.node }).collect())?;
        let state = changed.state();
        Ok(state.services_mounting(name).filter_map(|service| unplaced(state, service, name)).collect())
    }
}

fn unplaced(state: &State, service: &Service, name: &str) -> Option<Placement> {
    let mounts_it = |task: &&Task| {
        let Some(spec) = state.spec_of(task) else { return false };
        volume::binding_mounts(spec).any(|mount| volume::name_of(mount, spec, task, None) == name)
    };
    let tasks = Vec::from_iter(state.tasks_of_service(service.id).filter(|task| task.is_wanted()).filter(mounts_it));
    let has_no_node = |task: &&Task| {
        let waits_for_step =
            state.spec_of(task).is_some_and(|spec| scheduler::awaited_step(state, task, spec).is_some());
        task.state == TaskState::Pending && !waits_for_step
    };
    if !tasks.iter().all(has_no_node) {
        return None;
    }
    let refusals = scheduler::explain(state, tasks.first()?.id);
    (!refusals.is_empty()).then(|| Placement {
        service: service.spec.name.clone(),
        nodes: BTreeMap::new(),
        unplaced: tasks.len() as u32,
        reason: scheduler::describe(&refusals),
    })
}
