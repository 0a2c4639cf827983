//! Invariants of the state and of plans, checked independently of the code that maintains them.
//!
//! The checks start from the rows, count everything again and use none of the code that they check. Indexes are only
//! compared with the counts.

mod addresses;
mod handovers;
mod indexes;
mod leases;
mod plan;
mod rows;
mod runs;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::model::{Desired, Node, NodeId, Port, Protocol, Resources, ServiceId, Task, TaskId, TaskState, Version};
use crate::state::{Service, State};
use rows::{relation_problem, revision_problem, row_problem, version_problem};

pub use plan::check_plan;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Several tasks of one slot may run at the same time.
    DuplicateSlot { service: ServiceId, slot: u32, tasks: Vec<TaskId> },
    /// A node's reservations exceed its resources, and some were made after the node last changed.
    Oversubscribed { node: NodeId, reserved: Resources, total: Resources },
    /// Two tasks hold the same port of a node.
    PortConflict { node: NodeId, port: u16 },
    /// A task's row is inconsistent in itself or with related rows.
    Task { task: TaskId, problem: &'static str },
    /// The revisions of a service are inconsistent, or an earlier spec is stored that nothing refers to.
    Revisions { service: ServiceId, problem: String },
    /// Two services or two nodes have the same name.
    DuplicateName { name: String },
    /// A network, a slice, a virtual IP or the address of a task is inconsistent.
    Address { address: std::net::Ipv4Addr, problem: &'static str },
    /// An index does not match the rows.
    Index { problem: String },
    /// A step of a plan is invalid in the state that the plan was made on.
    Step { step: usize, problem: String },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateSlot { service, slot, tasks } => {
                write!(f, "slot {service}.{slot} may run {} tasks: {tasks:?}", tasks.len())
            }
            Self::Oversubscribed { node, reserved, total } => {
                write!(f, "node {node} has {total:?} but {reserved:?} are reserved")
            }
            Self::PortConflict { node, port } => write!(f, "port {port} of node {node} is held by two tasks"),
            Self::Task { task, problem } => write!(f, "task {task} {problem}"),
            Self::Revisions { service, problem } => write!(f, "service {service} {problem}"),
            Self::DuplicateName { name } => write!(f, "the name {name:?} is used twice"),
            Self::Address { address, problem } => write!(f, "address {address} {problem}"),
            Self::Index { problem } => write!(f, "index: {problem}"),
            Self::Step { step, problem } => write!(f, "step {step} {problem}"),
        }
    }
}

/// Checks the whole state and returns all violations. Examines each row a fixed number of times, with lookups in maps:
/// O(rows log rows).
pub fn check_state(state: &State) -> Vec<Violation> {
    let mut found = check_consistency(state);
    volumes::check(state, &mut found);
    found
}

/// Returns the violations that make a state unusable. A task that has started on the wrong data is no reason to refuse a recovery.
pub fn check_consistency(state: &State) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut rows = Rows::new(state);
    for task in state.tasks() {
        let problems = [
            row_problem(task),
            relation_problem(state, &rows, task),
            version_problem(state, task),
            leases::lease_problem(state, task),
        ];
        found.extend(problems.into_iter().flatten().map(|problem| Violation::Task { task: task.id, problem }));
    }
    for ((service, slot), tasks) in &mut rows.by_slot {
        check_slot(*service, *slot, tasks, &mut found);
    }
    for (node, tasks) in &rows.holders {
        check_node(&rows, *node, tasks, &mut found);
    }
    check_names(state, &mut found);
    check_revisions(state, &mut found);
    addresses::check(state, &mut found);
    indexes::check(state, &rows, &mut found);
    found
}

/// The rows in the checker's own maps. The state's indexes cannot be used, because they are being checked.
struct Rows<'a> {
    services: BTreeMap<ServiceId, &'a Service>,
    nodes: BTreeMap<NodeId, &'a Node>,
    /// All tasks by slot. `check_slot` sorts each slot by attempt.
    by_slot: BTreeMap<(ServiceId, u32), Vec<&'a Task>>,
    /// Ordered by id, like the rows.
    by_node: BTreeMap<NodeId, Vec<TaskId>>,
    /// Tasks that have a node and have not ended.
    holders: BTreeMap<NodeId, Vec<&'a Task>>,
}

impl<'a> Rows<'a> {
    fn new(state: &'a State) -> Self {
        let mut rows = Self {
            services: state.services().map(|service| (service.id, service)).collect(),
            nodes: state.nodes().map(|node| (node.id, node)).collect(),
            by_slot: BTreeMap::new(),
            by_node: BTreeMap::new(),
            holders: BTreeMap::new(),
        };
        for task in state.tasks() {
            rows.by_slot.entry((task.service, task.slot)).or_default().push(task);
            if let Some(node) = task.node {
                rows.by_node.entry(node).or_default().push(task.id);
                if !has_ended(task) {
                    rows.holders.entry(node).or_default().push(task);
                }
            }
        }
        rows
    }

    fn of_service(&self, service: ServiceId) -> impl Iterator<Item = (u32, &[&'a Task])> {
        self.by_slot.range((service, 0)..=(service, u32::MAX)).map(|((_, slot), tasks)| (*slot, tasks.as_slice()))
    }

    fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &'a Task> {
        self.of_service(service).flat_map(|(_, tasks)| tasks).copied()
    }

    fn of_slot(&self, service: ServiceId, slot: u32) -> impl Iterator<Item = &'a Task> {
        self.by_slot.get(&(service, slot)).into_iter().flatten().copied()
    }
}

type CheckResult = Result<(), &'static str>;

fn ensure(holds: bool, problem: &'static str) -> CheckResult {
    if holds { Ok(()) } else { Err(problem) }
}

/// Lists the states again instead of using the model's `is_terminal`.
fn has_ended(task: &Task) -> bool {
    use TaskState::{Complete, Failed, Lost, Rejected, Stopped};
    matches!(task.state, Complete | Failed | Lost | Rejected | Stopped)
}

/// Checks that the tasks of a slot follow one another: only the newest may run, and fencing tokens increase. A
/// readopted task becomes the newest again, while its replacement may still be stopping. A successor is newer than the task
/// that may run.
fn check_slot(service: ServiceId, slot: u32, tasks: &mut [&Task], found: &mut Vec<Violation>) {
    tasks.sort_by_key(|task| task.attempt);
    let incumbent = tasks.iter().rposition(|task| task.handover.is_none());
    let is_returned = incumbent.is_some_and(|at| tasks[at].readopted_version > Version(0));
    let may_run = |task: &&&Task| !has_ended(task) && (!is_returned || task.desired == Desired::Running);
    let side_by_side: Vec<TaskId> =
        tasks.iter().filter(may_run).filter(|task| task.handover.is_none()).map(|task| task.id).collect();
    if side_by_side.len() > 1 {
        found.push(Violation::DuplicateSlot { service, slot, tasks: side_by_side });
    }
    let mut last = Version(0);
    for (at, task) in tasks.iter().enumerate() {
        let mut wrong = |problem| found.push(Violation::Task { task: task.id, problem });
        if at + 1 < tasks.len() && Some(at) != incumbent && may_run(&task) {
            wrong("may run although its slot has a newer one");
        }
        if at > 0 && tasks[at - 1].attempt == task.attempt {
            wrong("has the same attempt as another of its slot");
        }
        // The previous task may have been deleted or readopted.
        let is_in =
            |tasks: &[&Task], id| tasks.iter().any(|other| other.id == id && other.readopted_version == Version(0));
        let follows = task.previous.is_some_and(|id| id == tasks[at.max(1) - 1].id || !is_in(tasks, id));
        if at > 0 && !follows {
            wrong("does not follow the task before it");
        }
        let held_since = task.fencing_token.max(task.readopted_version);
        if held_since > Version(0) && (task.handover.is_none() || !has_ended(task)) {
            if held_since <= last {
                wrong("has a fencing token that is not greater than the previous one");
            }
            last = held_since;
        }
    }
}

/// Checks the ports and resources of a node. A node may return with fewer resources than before and keeps its tasks
/// then, but nothing may be allocated beyond the new total. `fencing_token` and `readopted_version` show which tasks
/// were placed after the node's row last changed.
fn check_node(rows: &Rows<'_>, node: NodeId, tasks: &[&Task], found: &mut Vec<Violation>) {
    let mut ports: BTreeSet<(u16, Protocol)> = BTreeSet::new();
    for Port { host_port, protocol, .. } in tasks.iter().flat_map(|task| &task.ports) {
        if !ports.insert((*host_port, *protocol)) {
            found.push(Violation::PortConflict { node, port: *host_port });
        }
    }
    let mut units = BTreeSet::new();
    for task in tasks.iter().filter(|task| !task.units.iter().all(|unit| units.insert(unit))) {
        found.push(Violation::Task { task: task.id, problem: "holds a unit that another task holds" });
    }
    let Some(row) = rows.nodes.get(&node) else {
        return;
    };
    let total = row.inventory.total;
    let reserved = sum(tasks);
    let granted_since = |amount: fn(&Resources) -> u64| {
        amount(&reserved) > amount(&total)
            && tasks.iter().any(|task| {
                task.fencing_token.max(task.readopted_version) >= row.version && amount(&task.reservations) > 0
            })
    };
    if AMOUNTS.into_iter().any(granted_since) {
        found.push(Violation::Oversubscribed { node, reserved, total });
    }
}

const AMOUNTS: [fn(&Resources) -> u64; 3] = [|r| r.cpu_millis, |r| r.memory_bytes, |r| r.disk_bytes];

fn sum(tasks: &[&Task]) -> Resources {
    let of = |amount: fn(&Resources) -> u64| {
        tasks.iter().map(|task| u128::from(amount(&task.reservations))).sum::<u128>().try_into().unwrap_or(u64::MAX)
    };
    let [cpu_millis, memory_bytes, disk_bytes] = AMOUNTS.map(of);
    Resources { cpu_millis, memory_bytes, disk_bytes }
}

fn check_names(state: &State, found: &mut Vec<Violation>) {
    let mut once = |names: &mut dyn Iterator<Item = &String>| {
        let mut seen = BTreeSet::new();
        let twice = names.filter(|name| !seen.insert(name.as_str())).cloned();
        found.extend(twice.map(|name| Violation::DuplicateName { name }));
    };
    once(&mut state.services().map(|service| &service.spec.name));
    once(&mut state.nodes().map(|node| &node.name));
}

fn check_revisions(state: &State, found: &mut Vec<Violation>) {
    let mut used: BTreeSet<(ServiceId, Version)> =
        state.tasks().map(|task| (task.service, task.spec_version)).collect();
    for service in state.services() {
        let revisions = state.revisions(service.id);
        used.extend(revisions.iter().map(|revision| (service.id, revision.spec_version)));
        let problem = revision_problem(state, service, revisions);
        found.extend(problem.map(|problem| Violation::Revisions { service: service.id, problem: problem.into() }));
    }
    for (service, version) in state.old_specs().filter(|key| !used.contains(key)) {
        found.push(Violation::Revisions { service, problem: format!("has the unused spec {version}") });
    }
}
