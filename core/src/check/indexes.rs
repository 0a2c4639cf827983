//! Comparing the state's indexes with counts made from its rows.

use std::collections::{BTreeMap, BTreeSet};

use super::{Rows, Violation, has_ended, sum};
use crate::model::{Availability, Desired, Mode, NodeId, NodeState, Protocol, ServiceId, Task, TaskId, TaskState};
use crate::state::State;

/// Each slot's tasks must already be sorted by attempt.
pub(super) fn check(state: &State, rows: &Rows<'_>, found: &mut Vec<Violation>) {
    let mut wrong = |problem: String| found.push(Violation::Index { problem });
    check_services(state, rows, &mut wrong);
    check_nodes(state, rows, &mut wrong);
    check_node_index(state, &mut wrong);
    let pending: BTreeSet<TaskId> = state.tasks().filter(|task| waits_for_a_node(task)).map(|task| task.id).collect();
    if state.pending().len() != pending.len() || !state.pending().all(|id| pending.contains(&id)) {
        wrong("pending tasks".into());
    }
    let mut by_state: BTreeMap<TaskState, usize> = BTreeMap::new();
    state.tasks().for_each(|task| *by_state.entry(task.state).or_default() += 1);
    if *state.tasks_by_state() != by_state {
        wrong("tasks by state".into());
    }
    if !state.tasks().all(|task| state.task(task.id).is_some_and(|found| std::ptr::eq(found, task))) {
        wrong("tasks by id".into());
    }
}

fn waits_for_a_node(task: &Task) -> bool {
    task.state == TaskState::Pending && task.desired == Desired::Running
}

fn check_services(state: &State, rows: &Rows<'_>, wrong: &mut impl FnMut(String)) {
    let global = state.services().filter(|service| service.spec.mode == Mode::Global).map(|service| service.id);
    if !state.global_services().eq(global) {
        wrong("global services".into());
    }
    for service in state.services() {
        let id = service.id;
        if state.service_by_name(&service.spec.name).map(|found| found.id) != Some(id) {
            wrong(format!("the name of service {id}"));
        }
        let mut indexed = state.slots(id);
        let has_all = rows.of_service(id).all(|(slot, tasks)| {
            indexed.next().is_some_and(|(other, ids)| other == slot && ids.iter().eq(tasks.iter().map(|task| &task.id)))
        });
        if !has_all || indexed.next().is_some() {
            wrong(format!("the slots of service {id}"));
        }
        let tasks = || rows.tasks_of(id);
        let running = tasks().filter(|task| task.state == TaskState::Running).count();
        if state.running(id) as usize != running {
            wrong(format!("running tasks of service {id}"));
        }
        let successors = tasks().filter(|task| task.handover.is_some() && !has_ended(task)).map(|task| task.id);
        if !state.successors(id).map(|task| task.id).eq(successors.collect::<BTreeSet<_>>()) {
            wrong(format!("the successors of service {id}"));
        }
        let is_updating = tasks().any(|task| !has_ended(task) && task.spec_version != service.spec_version);
        if state.is_updating(id) != is_updating {
            wrong(format!("whether service {id} is updating"));
        }
    }
}

fn check_nodes(state: &State, rows: &Rows<'_>, wrong: &mut impl FnMut(String)) {
    for node in state.nodes() {
        if state.node_by_name(&node.name).map(|found| found.id) != Some(node.id) {
            wrong(format!("the name of node {}", node.id));
        }
        let has_number = node.number > 0;
        if has_number == state.has_first_format()
            || state.node_by_number(node.number).map(|found| found.id) != has_number.then_some(node.id)
        {
            wrong(format!("the number of node {}", node.id));
        }
    }
    let nodes: BTreeSet<NodeId> = rows.nodes.keys().chain(rows.by_node.keys()).copied().collect();
    for id in nodes {
        let of_node = rows.by_node.get(&id).into_iter().flatten().copied();
        if !state.tasks_of_node(id).map(|task| task.id).eq(of_node) {
            wrong(format!("tasks of node {id}"));
        }
        check_node_use(state, id, rows.holders.get(&id).map_or(&[], Vec::as_slice), wrong);
    }
}

fn check_node_index(state: &State, wrong: &mut impl FnMut(String)) {
    let (mut by_load, mut images) = (BTreeSet::new(), BTreeMap::new());
    for node in state.nodes() {
        let used = state.node_use(node.id);
        if node.state == NodeState::Ready && node.availability == Availability::Active {
            by_load.insert((used.reserved.mean_share_of(node.inventory.total), used.tasks, node.id));
        }
        for image in &node.inventory.images {
            let smallest = images.entry(&image.reference).or_insert(u64::MAX);
            *smallest = image.size_bytes.min(*smallest);
        }
    }
    if !state.nodes_by_load().eq(by_load.into_iter().map(|(.., node)| node)) {
        wrong("nodes by load".into());
    }
    if images.into_iter().any(|(reference, bytes)| state.image_bytes(reference) != Some(bytes)) {
        wrong("sizes of images".into());
    }
}

fn check_node_use(state: &State, id: NodeId, tasks: &[&Task], wrong: &mut impl FnMut(String)) {
    let node_use = state.node_use(id);
    if node_use.reserved != sum(tasks)
        || state.reserved_on(id) != node_use.reserved
        || node_use.tasks as usize != tasks.len()
    {
        wrong(format!("what is reserved on node {id}"));
    }
    let mut by_service: BTreeMap<ServiceId, u32> = BTreeMap::new();
    let mut ports: BTreeMap<(u16, Protocol), TaskId> = BTreeMap::new();
    for task in tasks {
        *by_service.entry(task.service).or_default() += 1;
        ports.extend(task.ports.iter().map(|port| ((port.host_port, port.protocol), task.id)));
    }
    if node_use.by_service != by_service {
        wrong(format!("tasks of each service on node {id}"));
    }
    let do_ports_match =
        ports.iter().all(|((port, protocol), task)| state.port_holder(id, *port, *protocol) == Some(*task));
    if node_use.ports != ports || !do_ports_match {
        wrong(format!("ports of node {id}"));
    }
}
