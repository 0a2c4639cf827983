//! A leader without a network: state, planner and the rows of a store, with the checker run after every command.

mod registration;

use std::collections::{BTreeMap, BTreeSet};

use goat_core::archive::Row;
use goat_core::check::{check_plan, check_state};
use goat_core::codec::{FIRST_FORMAT, FORMAT, SECOND_RELEASE_FORMAT};
use goat_core::model::{
    Cause, ClusterId, Desired, Inventory, NodeId, NodeState, Revision, ServiceId, ServiceSpec, Task, TaskId, TaskState,
    Version,
};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::plan::Plan;
use goat_core::scheduler::mix;
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{
    Action, Answer, Command, NewTask, Outcome, Refusal, ReportCounts, ServiceChange, TaskReport,
};
use goat_core::state::{LogPosition, Service, State};

pub use crate::specs::{
    data_mount, in_utc, needing, on_node, plain_spec, restarting, roomy, secret_file, sized, spec, stored_file, tcp,
    using_cpu,
};
pub use registration::Registration;

pub const GIB: u64 = 1 << 30;
pub const HOUR_MS: u64 = 3_600_000;
/// The first service of a cluster.
pub const WEB: ServiceId = ServiceId::from_bits(1);
/// The first nodes of a cluster.
pub const W1: NodeId = NodeId::from_bits(1);
pub const W2: NodeId = NodeId::from_bits(2);
pub const W3: NodeId = NodeId::from_bits(3);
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
        Self::of_format(FORMAT, policy)
    }

    /// Creates a cluster whose format was never raised.
    pub fn of_the_first_format() -> Self {
        Self::of_format(FIRST_FORMAT, Policy::default())
    }

    pub fn of_the_second_release() -> Self {
        Self::of_format(SECOND_RELEASE_FORMAT, Policy::default())
    }

    pub fn of_format(format: u8, policy: Policy) -> Self {
        let state = State::new();
        let planner = Planner::new(&state, policy);
        let mut leader = Self { state, planner, policy, now_ms: 1_000_000, rows: BTreeMap::new(), index: 0, plans: 0 };
        leader.done(Action::InitCluster { id: ClusterId::from_bits(1) });
        if format > FIRST_FORMAT {
            leader.done(Action::SetFormat { format });
        }
        leader
    }

    pub fn with_nodes(count: u64) -> Self {
        let mut leader = Self::new();
        leader.nodes(count);
        leader
    }

    /// Creates a cluster with the service [`WEB`], for which nothing was planned yet.
    pub fn with_service(nodes: u64, spec: ServiceSpec) -> Self {
        let mut leader = Self::with_nodes(nodes);
        leader.service(1, spec);
        leader
    }

    /// Like `with_service`, after the tasks were assigned.
    pub fn assigned(nodes: u64, spec: ServiceSpec) -> Self {
        let mut leader = Self::with_service(nodes, spec);
        leader.settle();
        leader
    }

    /// Like `with_service`, after the workers have started the tasks.
    pub fn running(nodes: u64, spec: ServiceSpec) -> Self {
        let mut leader = Self::with_service(nodes, spec);
        leader.run_workers();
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

    pub fn changes(&mut self, action: Action) -> ChangeSet {
        self.command(&Command { now_ms: self.now_ms, request: None, action }).1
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

    /// Makes one plan and applies it.
    pub fn plan_once(&mut self) {
        let plan = self.plan();
        self.carry_out(plan);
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

    pub fn settle_after(&mut self, ms: u64) {
        self.now_ms += ms;
        self.settle();
    }

    pub fn run_workers_after(&mut self, ms: u64) {
        self.now_ms += ms;
        self.run_workers();
    }

    /// Lets the workers work now, and after each step until `ms` have passed.
    pub fn run_workers_for(&mut self, ms: u64, step_ms: u64) {
        self.run_workers();
        for _ in 0..ms.div_ceil(step_ms) {
            self.run_workers_after(step_ms);
        }
    }

    pub fn finish_restore(&mut self) {
        let seen_version = self.state.pending_restore().expect("a restore is pending").version;
        self.done(Action::FinishRestore { seen_version });
    }

    // Nodes, services and tasks.

    pub fn register(&mut self, registration: Registration) -> NodeId {
        let node = registration.node;
        self.done(registration.action());
        node
    }

    pub fn node(&mut self, number: u64, inventory: Inventory) -> NodeId {
        self.node_with(number, inventory, vec![])
    }

    /// Registers a node that reports `running` tasks.
    pub fn node_with(&mut self, number: u64, inventory: Inventory, running: Vec<TaskId>) -> NodeId {
        self.register(Registration { inventory, running, ..Registration::numbered(number) })
    }

    pub fn nodes(&mut self, count: u64) -> Vec<NodeId> {
        (1..=count).map(|number| self.node(number, roomy())).collect()
    }

    pub fn service(&mut self, number: u64, spec: ServiceSpec) -> ServiceId {
        let id = ServiceId::from_bits(number);
        self.done(Action::create_service(id, spec));
        id
    }

    /// Creates a service, and lets the workers start its tasks.
    pub fn start(&mut self, number: u64, spec: ServiceSpec) -> ServiceId {
        let id = self.service(number, spec);
        self.run_workers();
        id
    }

    pub fn update(&mut self, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) {
        let mut spec = self.spec(id);
        change(&mut spec);
        self.done(Action::update_service(id, None, spec));
    }

    /// Restores a service that is being removed, with its present spec.
    pub fn cancel_removal(&mut self, id: ServiceId) {
        let change = ServiceChange { id, seen_version: self.service_row(id).version, spec: Some(self.spec(id).into()) };
        self.done(Action::restore_services(vec![change]));
    }

    pub fn set_state(&mut self, node: NodeId, state: NodeState) {
        let seen_version = self.state.node(node).expect("it is there").version;
        self.done(Action::SetNodeState { node, seen_version, state });
    }

    /// Marks a node as disconnected, and then as down.
    pub fn lose(&mut self, node: NodeId) {
        self.set_state(node, NodeState::Disconnected);
        self.set_state(node, NodeState::Down);
    }

    pub fn set_label(&mut self, node: NodeId, key: &str, value: &str) {
        self.done(Action::SetNodeLabels { node, set: [(key.into(), value.into())].into(), remove: Vec::new() });
    }

    pub fn report(&mut self, task: TaskId, state: TaskState) -> Answer {
        let node = self.state.task(task).and_then(|task| task.node).expect("it has a node");
        let reports = vec![TaskReport { exit_code: exit_code(state), ..report_of(task, state, self.now_ms) }];
        self.done(Action::ReportTasks { node, reports })
    }

    /// Reports the end of a slot's newest task, and plans.
    pub fn end_newest(&mut self, service: ServiceId, slot: u32, state: TaskState) {
        self.report(self.newest(service, slot).id, state);
        self.settle();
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
                (Desired::Running, TaskState::Running) => None,
                (Desired::Running, TaskState::Starting) if self.state.is_held(task) => None,
                (Desired::Running, _) if self.state.is_held(task) => Some((task.id, TaskState::Starting)),
                (Desired::Running, _) => Some((task.id, TaskState::Running)),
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

    pub fn task(&self, id: TaskId) -> &Task {
        self.state.task(id).expect("the task is in the state")
    }

    pub fn service_row(&self, id: ServiceId) -> &Service {
        self.state.service(id).expect("the service is in the state")
    }

    pub fn spec(&self, id: ServiceId) -> ServiceSpec {
        (*self.service_row(id).spec).clone()
    }

    pub fn last_revision(&self, id: ServiceId) -> &Revision {
        self.state.revisions(id).last().expect("the service has a revision")
    }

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

pub fn rows_of(state: &State) -> Vec<Row> {
    state.rows().into_iter().map(|row| (row.key, row.value.expect("a state has no deleted rows"))).collect()
}

/// Returns the state that is loaded from all rows of a state, as from a snapshot.
pub fn reloaded(state: &State) -> State {
    State::from_rows(rows_of(state)).expect("its own rows")
}

const fn exit_code(state: TaskState) -> Option<i32> {
    match state {
        TaskState::Complete => Some(0),
        TaskState::Failed => Some(1),
        TaskState::Stopped => Some(143),
        _ => None,
    }
}

/// Returns the first task of a slot, without a node.
pub fn first_attempt(id: TaskId, service: ServiceId, seen_version: Version, slot: u32) -> NewTask {
    NewTask {
        id,
        service,
        seen_version,
        slot,
        previous: None,
        attempt: 1,
        failures: 0,
        not_before_ms: 0,
        cause: Cause::User,
        handover: None,
        spec_version: None,
        node: None,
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
