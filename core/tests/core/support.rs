//! A leader without a network: state, planner and the rows of a store, with the checker run after every command.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::check::{check_plan, check_state};
use goat_core::codec::FORMAT;
use goat_core::model::{ClusterId, Inventory, NodeId, NodeState, ServiceId, ServiceSpec, Task, TaskId, TaskState};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::plan::Plan;
use goat_core::scheduler::mix;
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Answer, Command, Outcome, Refusal, ReportCounts, TaskReport};
use goat_core::state::{LogPosition, State};

pub use crate::specs::{needing, plain_spec, roomy, sized, spec, tcp};

pub const GIB: u64 = 1 << 30;
/// Maximum number of consecutive plans without an external change. More means that the planner does not terminate.
const MAX_PLANS: usize = 200;

/// splitmix64, so that a test run is determined by its seed.
#[derive(Debug, Clone)]
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Returns `true` once in `times` on average.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    pub fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        if of.is_empty() { None } else { Some(of[self.below(of.len() as u64) as usize]) }
    }
}

pub struct Leader {
    pub state: State,
    pub planner: Planner,
    pub policy: Policy,
    pub now_ms: u64,
    pub rows: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
    plans: u64,
}

impl Leader {
    pub fn new() -> Self {
        Self::with(Policy::default())
    }

    pub fn with(policy: Policy) -> Self {
        let mut leader = Self::of_the_first_format(policy);
        leader.done(Action::SetFormat { format: FORMAT });
        leader
    }

    /// Creates a cluster whose format was never raised.
    pub fn of_the_first_format(policy: Policy) -> Self {
        let state = State::new();
        let planner = Planner::new(&state, policy);
        let mut leader = Self { state, planner, policy, now_ms: 1_000_000, rows: BTreeMap::new(), index: 0, plans: 0 };
        leader.done(Action::InitCluster { id: ClusterId::from_bits(1) });
        leader
    }

    /// Creates a leader from rows that were saved after the command at `index`.
    pub fn over(rows: &BTreeMap<Vec<u8>, Vec<u8>>, index: u64, now_ms: u64) -> Self {
        let state = State::from_rows(rows).expect("rows that a state wrote make a state");
        let policy = Policy::default();
        let planner = Planner::new(&state, policy);
        Self { state, planner, policy, now_ms, rows: rows.clone(), index, plans: 0 }
    }

    /// Applies a command as a manager does: rows go to the store, the change set to the planner.
    pub fn command(&mut self, command: &Command) -> (Outcome, ChangeSet) {
        self.index += 1;
        let mut rows = Vec::new();
        let (outcome, changes) = self.state.apply(LogPosition { index: self.index, term: 1 }, command, &mut rows);
        for row in rows {
            match row.value {
                Some(value) => drop(self.rows.insert(row.key, value)),
                None => drop(self.rows.remove(&row.key)),
            }
        }
        self.planner.observe(&self.state, &changes);
        assert_eq!(check_state(&self.state), [], "after {command:?}");
        (outcome, changes)
    }

    pub fn apply(&mut self, action: Action) -> Outcome {
        self.command(&Command { now_ms: self.now_ms, request: None, action }).0
    }

    pub fn done(&mut self, action: Action) -> Answer {
        match self.apply(action) {
            Outcome::Done(answer) => answer,
            Outcome::Refused(refusal) => panic!("refused: {refusal}"),
        }
    }

    pub fn refused(&mut self, action: Action) -> Refusal {
        match self.apply(action) {
            Outcome::Done(answer) => panic!("done: {answer:?}"),
            Outcome::Refused(refusal) => refusal,
        }
    }

    /// Makes a plan on the current state and checks it.
    pub fn plan(&mut self) -> Plan {
        self.plans += 1;
        let plan = self.planner.plan(&self.state, self.now_ms, mix(self.plans));
        assert_eq!(check_plan(&self.state, &plan), []);
        plan
    }

    pub fn carry_out(&mut self, plan: Plan) -> Answer {
        let command = Command { now_ms: plan.at_ms, request: None, action: Action::Plan { steps: plan.steps } };
        match self.command(&command).0 {
            Outcome::Done(answer) => answer,
            Outcome::Refused(refusal) => panic!("refused: {refusal}"),
        }
    }

    /// Plans and applies the plans until nothing is left to do now.
    pub fn settle(&mut self) {
        for _ in 0..MAX_PLANS {
            if !self.planner.has_work(self.now_ms) {
                return;
            }
            let plan = self.plan();
            if !plan.is_empty() {
                let steps = plan.steps.len() as u32;
                let Answer::Counted { applied, .. } = self.carry_out(plan) else { unreachable!("plans are counted") };
                assert_eq!(applied, steps, "steps of a plan on the newest state were stale");
            }
        }
        panic!("still planning: {}", self.plan());
    }

    /// Checks that neither this leader nor a new one has anything to do.
    pub fn assert_settled(&mut self) {
        assert!(!self.planner.has_work(self.now_ms), "there is work");
        let plan = Planner::new(&self.state, self.policy).plan(&self.state, self.now_ms, 7);
        assert!(plan.is_empty(), "a new leader would: {plan}");
    }

    /// Replaces the planner, as the election of another manager does.
    pub fn elect(&mut self) {
        self.planner = Planner::new(&self.state, self.policy);
    }

    /// Returns the state that a manager would have after a restart.
    pub fn reload(&self) -> State {
        State::from_rows(&self.rows).expect("rows that a state wrote make a state")
    }

    pub fn advance_clock(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    // Nodes, services and tasks.

    pub fn node(&mut self, number: u64, inventory: Inventory) -> NodeId {
        self.node_with(number, inventory, vec![])
    }

    /// Registers a node that reports `running` tasks.
    pub fn node_with(&mut self, number: u64, inventory: Inventory, running: Vec<TaskId>) -> NodeId {
        let node = NodeId::from_bits(number);
        let (name, address) = (format!("w{number}"), format!("127.0.0.{number}"));
        self.done(Action::RegisterNode {
            node,
            name,
            address,
            labels: BTreeMap::new(),
            inventory,
            running,
            unverified: Vec::new(),
        });
        node
    }

    /// Registers a node whose runtime did not say whether the `unverified` tasks still run.
    pub fn node_with_unverified(&mut self, number: u64, unverified: Vec<TaskId>) {
        self.done(Action::RegisterNode {
            node: NodeId::from_bits(number),
            name: format!("w{number}"),
            address: format!("127.0.0.{number}"),
            labels: BTreeMap::new(),
            inventory: roomy(),
            running: Vec::new(),
            unverified,
        });
    }

    pub fn nodes(&mut self, count: u64) -> Vec<NodeId> {
        (1..=count).map(|number| self.node(number, roomy())).collect()
    }

    pub fn service(&mut self, number: u64, spec: ServiceSpec) -> ServiceId {
        let id = ServiceId::from_bits(number);
        self.done(Action::create_service(id, spec));
        id
    }

    pub fn update(&mut self, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) {
        let mut spec = (*self.state.service(id).expect("it is there").spec).clone();
        change(&mut spec);
        self.done(Action::update_service(id, None, spec));
    }

    pub fn set_state(&mut self, node: NodeId, state: NodeState) {
        let seen_version = self.state.node(node).expect("it is there").version;
        self.done(Action::SetNodeState { node, seen_version, state });
    }

    pub fn report(&mut self, task: TaskId, state: TaskState) -> Answer {
        let node = self.state.task(task).and_then(|task| task.node).expect("it has a node");
        let reports = vec![TaskReport { exit_code: exit_code(state), ..report_of(task, state, self.now_ms) }];
        self.done(Action::ReportTasks { node, reports })
    }

    /// Reports that a task has failed for a reason.
    pub fn fail(&mut self, task: TaskId, reason: &str) {
        let node = self.state.task(task).and_then(|task| task.node).expect("it has a node");
        let report = TaskReport { reason: Some(reason.into()), ..report_of(task, TaskState::Failed, self.now_ms) };
        self.done(Action::ReportTasks { node, reports: vec![report] });
    }

    /// Plans, lets the workers prepare all held successors, and plans again.
    pub fn prepare_successors(&mut self) {
        self.settle();
        let held = self.state.tasks().filter(|task| task.is_held() && task.state == TaskState::Assigned);
        for task in held.map(|task| task.id).collect::<Vec<_>>() {
            self.report(task, TaskState::Starting);
        }
        self.settle();
    }

    /// Lets workers on ready nodes do immediately what managers want, until nothing changes any more.
    pub fn run_workers(&mut self) {
        for _ in 0..MAX_PLANS {
            self.settle();
            let ready = |task: &&Task| {
                let node = task.node.and_then(|node| self.state.node(node));
                node.is_some_and(|node| node.state == NodeState::Ready)
            };
            let next = self.state.tasks().filter(ready).find_map(|task| match (task.desired, task.state) {
                (_, state) if state.is_terminal() => None,
                (goat_core::model::Desired::Running, TaskState::Running) => None,
                (goat_core::model::Desired::Running, TaskState::Starting) if task.is_held() => None,
                (goat_core::model::Desired::Running, _) if task.is_held() => Some((task.id, TaskState::Starting)),
                (goat_core::model::Desired::Running, _) => Some((task.id, TaskState::Running)),
                _ => Some((task.id, TaskState::Stopped)),
            });
            match next {
                Some((task, state)) => drop(self.report(task, state)),
                None => return,
            }
        }
        panic!("the workers never come to rest");
    }

    // Queries.

    /// Returns the newest task of a slot.
    pub fn newest(&self, service: ServiceId, slot: u32) -> &Task {
        let id = self.state.slot(service, slot).last().expect("the slot has a task");
        self.state.task(*id).expect("the index is right")
    }

    /// Returns each slot's newest task as `slot state node`.
    pub fn picture(&self, service: ServiceId) -> Vec<String> {
        let line = |slot: u32| {
            let task = self.newest(service, slot);
            let node = task
                .node
                .map_or("-".to_owned(), |id| self.state.node(id).map_or("gone".to_owned(), |node| node.name.clone()));
            format!("{slot} {} {node}", task.state.as_str())
        };
        self.state.slots(service).map(|(slot, _)| line(slot)).collect()
    }

    /// Returns the nodes of a service's live tasks.
    pub fn nodes_of(&self, service: ServiceId) -> BTreeSet<NodeId> {
        let live = self.state.tasks_of_service(service).filter(|task| !task.state.is_terminal());
        live.filter_map(|task| task.node).collect()
    }
}

const fn exit_code(state: TaskState) -> Option<i32> {
    match state {
        TaskState::Complete => Some(0),
        TaskState::Failed => Some(1),
        TaskState::Stopped => Some(143),
        _ => None,
    }
}

pub fn report_of(task: TaskId, state: TaskState, at_ms: u64) -> TaskReport {
    TaskReport { task, state, exit_code: None, reason: None, error: None, container_id: None, at_ms }
}

/// The answer to a single report that was applied.
pub const APPLIED: Answer = Answer::Reported(ReportCounts { applied: 1, ..NOTHING_REPORTED });
/// The answer to a single report that contained no news.
pub const STALE: Answer = Answer::Reported(ReportCounts { stale: 1, ..NOTHING_REPORTED });
pub const NOTHING_REPORTED: ReportCounts =
    ReportCounts { applied: 0, stale: 0, unknown: 0, wrong_node: 0, backwards: 0, malformed: 0 };
