//! Groups of services that share namespaces. A *follower* joins a namespace of its *owner*, and runs only next to it.

use std::collections::BTreeSet;

use super::apply::Apply;
use super::{Service, State};
use crate::codec::LIVES_FORMAT;
use crate::model::{Cause, Desired, Mode, ServiceId, Task, TaskId};

impl State {
    /// Returns the services that join a namespace of the service with this name.
    pub fn followers_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a Service> {
        let followers = self.index.followers.iter().filter_map(|id| self.service(*id));
        followers.filter(move |it| !it.removed && it.spec.container.joined_services().any(|(_, name)| name == owner))
    }

    /// Returns the services that mount none of the volumes, and still stop with those that do. A follower ends with its owner.
    /// If the volumes leave their node, an owner with one replica has to come along, too.
    pub fn namespace_companions(&self, volumes: &[String], is_leaving: bool) -> BTreeSet<ServiceId> {
        let mut companions = BTreeSet::new();
        if self.index.followers.is_empty() || self.format() < LIVES_FORMAT {
            return companions;
        }
        let mut unvisited: Vec<&Service> = volumes.iter().flat_map(|name| self.services_mounting(name)).collect();
        let mounting: BTreeSet<ServiceId> = unvisited.iter().map(|service| service.id).collect();
        while let Some(member) = unvisited.pop() {
            // A global service has its own task on the other node.
            let followers =
                self.followers_of(&member.spec.name).filter(|it| !is_leaving || it.spec.mode != Mode::Global);
            let owners = member.spec.container.joined_services().filter_map(|(_, name)| self.service_by_name(name));
            let owners = owners.filter(|it| is_leaving && it.spec.mode == Mode::Replicated { replicas: 1 });
            for other in followers.chain(owners) {
                if !mounting.contains(&other.id) && companions.insert(other.id) {
                    unvisited.push(other);
                }
            }
        }
        companions
    }
}

/// Stops the followers of the tasks that a command has stopped. They get their grace period, and a new task whatever their restart
/// policy. Their worker would otherwise kill them at the end of their owner.
pub(super) fn follow_command(apply: &mut Apply<'_>) {
    if apply.state.index.followers.is_empty() || apply.state.format() < LIVES_FORMAT {
        return;
    }
    // Each stop adds a change, so the followers of a follower are found, too.
    let mut examined = 0;
    while let Some(change) = apply.changes.tasks.get(examined) {
        examined += 1;
        let is_stopping = |task: &&Task| task.desired != Desired::Running && is_started(task);
        let Some(owner) = apply.state.task(change.task).filter(is_stopping) else { continue };
        for id in tasks_inside(apply.state, owner) {
            apply.set_desired(id, Desired::Stopped, Cause::Exit);
        }
    }
}

fn is_started(task: &Task) -> bool {
    task.started_at_ms.is_some() && !task.state.is_terminal()
}

/// Returns the tasks that can have joined no other task than this one. A job is left out, since a new task would repeat it.
fn tasks_inside(state: &State, owner: &Task) -> Vec<TaskId> {
    let (Some(service), Some(node)) = (state.service(owner.service), owner.node) else { return Vec::new() };
    let name = &service.spec.name;
    if state.followers_of(name).next().is_none() {
        return Vec::new();
    }
    let running = || state.tasks_of_node(node).filter(|task| task.is_wanted() && is_started(task));
    let joins = |task: &&Task| {
        state
            .spec_of(task)
            .is_some_and(|spec| spec.job.is_none() && spec.container.joined_services().any(|(_, it)| it == name))
    };
    let has_other_owner = |task: &Task| {
        running().any(|other| other.service == owner.service && other.started_at_ms <= task.started_at_ms)
    };
    running().filter(joins).filter(|task| !has_other_owner(task)).map(|task| task.id).collect()
}
