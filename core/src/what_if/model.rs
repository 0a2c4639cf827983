//! A cluster without time or a network: the real state and planner, and workers that follow their assignments at once.

use std::collections::{BTreeMap, BTreeSet};

use crate::codec::SAFETY_FORMAT;
use crate::model::node::Node;
use crate::model::transfer::{TransferChange, TransferPhase};
use crate::model::{
    Desired, Driver, FailureReason, NodeId, NodeState, OnDisconnect, PullPolicy, ServiceId, ServiceSpec, Task, TaskId,
    TaskState, TransferId, volume,
};
use crate::orchestrator::{Planner, Policy};
use crate::scheduler::{self, mix};
use crate::state::command::{Action, Command, LeaseConfirmation, Outcome, Refusal, TaskReport};
use crate::state::{LogPosition, State, required_data};
use crate::volumes::targets::plan_move;
use crate::volumes::transfers::MoveRequest;

/// Plans after which the model counts as being at rest.
const MAX_PLANS: usize = 20_000;
/// The longest wait of an update or a restart that the model skips.
const MAX_SKIPPED_MS: u64 = 3_600_000;
/// Nodes that a slot tries for its image or its path.
const MAX_ATTEMPTS: u32 = 8;

#[derive(Debug, Clone)]
pub(super) struct Model {
    pub state: State,
    planner: Planner,
    now_ms: u64,
    seed: u64,
    /// The tasks at which their workers have to look.
    changed: BTreeSet<TaskId>,
    /// The tasks that have a node and cannot start there, with the reason.
    failing: BTreeMap<TaskId, String>,
    /// Whether a task has tried a node without its image or its path. Its next node depends on chance.
    pub has_failed_attempts: bool,
}

impl Model {
    pub fn new(state: State, now_ms: u64) -> Self {
        let mut model = Self {
            planner: Planner::new(&state, Policy::default()),
            changed: state.tasks().filter(|task| task.holds_resources()).map(|task| task.id).collect(),
            now_ms: now_ms.max(state.clock_ms()),
            seed: 0,
            failing: BTreeMap::new(),
            has_failed_attempts: false,
            state,
        };
        model.settle();
        model
    }

    pub fn with_seed(&self, seed: u64) -> Self {
        Self { seed: mix(seed), has_failed_attempts: false, ..self.clone() }
    }

    pub fn apply(&mut self, action: Action) -> Result<(), Refusal> {
        let at = LogPosition { index: self.state.applied_index() + 1, term: 0 };
        let command = Command { now_ms: self.now_ms, request: None, action };
        let (outcome, changes) = self.state.apply(at, &command, &mut Vec::new());
        self.planner.observe(&self.state, &changes);
        self.changed.extend(changes.tasks.iter().map(|change| change.task));
        match outcome {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused(refusal) => Err(refusal),
        }
    }

    /// Applies a command of the leader or a worker. As in a real cluster, a refused one changes nothing.
    fn propose(&mut self, action: Action) {
        let _ = self.apply(action);
    }

    /// Loses nodes as a real leader does: first the tasks that need no fence, then the others. Variant 0 is the usual
    /// timing. In the others, the nodes fall silent at different moments, or a new leader gives up all tasks at once.
    pub fn lose(&mut self, nodes: &BTreeSet<NodeId>, variant: u64) {
        let mut nodes = Vec::from_iter(nodes.iter().copied());
        nodes.iter().for_each(|node| self.set_state(*node, NodeState::Disconnected));
        nodes.sort_by_key(|node| mix(node.bits() ^ self.seed));
        let groups = || nodes.chunks(if variant % 2 == 1 { 1 } else { usize::MAX });
        let has_two_waves = variant % 4 < 2 && self.state.format() >= SAFETY_FORMAT;
        for group in groups().filter(|_| has_two_waves) {
            for node in group.iter().copied() {
                let seen_version = self.state.node(node).map(|row| row.version).unwrap_or_default();
                self.propose(Action::GiveUpUnleased { node, seen_version });
            }
            self.settle();
        }
        for group in groups() {
            group.iter().for_each(|node| self.set_state(*node, NodeState::Down));
            self.settle();
        }
    }

    fn set_state(&mut self, node: NodeId, state: NodeState) {
        let seen_version = self.state.node(node).map(|row| row.version).unwrap_or_default();
        self.propose(Action::SetNodeState { node, seen_version, state });
    }

    /// Moves a volume to the node that the leader would choose, unless it has left already.
    pub fn move_away(&mut self, name: &str, from: NodeId) -> Result<(), String> {
        if self.state.volumes().nodes_with(name).all(|node| node != from) {
            return Ok(());
        }
        let id = TransferId::from_bits(mix(self.state.applied_index()));
        let request = MoveRequest { volumes: [name.to_owned()].into(), takes_all: true, ..MoveRequest::default() };
        self.propose(Action::ChangeTransfers(plan_move(&self.state, id, &request)?));
        for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
            self.propose(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
            self.settle();
        }
        Ok(())
    }

    /// Plans, and lets the workers act, until nothing changes any more.
    pub fn settle(&mut self) {
        let mut wake_at_ms: Option<u64> = None;
        for _ in 0..MAX_PLANS {
            self.run_workers();
            if !self.planner.has_work(self.now_ms) {
                match wake_at_ms.filter(|at_ms| *at_ms <= self.now_ms + MAX_SKIPPED_MS && self.is_waiting()) {
                    Some(at_ms) => self.now_ms = at_ms.max(self.now_ms + 1),
                    None => return,
                }
            }
            self.seed = mix(self.seed.wrapping_add(self.state.applied_index()));
            let plan = self.planner.plan(&self.state, self.now_ms, self.seed);
            wake_at_ms = plan.wake_at_ms;
            if !plan.is_empty() {
                self.propose(Action::Plan { steps: plan.steps });
            }
        }
    }

    /// Whether an update, a move or a restart continues after some time. Schedules alone do not count.
    fn is_waiting(&self) -> bool {
        let state = &self.state;
        state.pending().filter_map(|id| state.task(id)).any(|task| task.not_before_ms > self.now_ms)
            || state.services().any(|it| state.current_update(it.id).is_some() || state.successor_count(it.id) > 0)
    }

    fn run_workers(&mut self) {
        let mut reports: BTreeMap<NodeId, (Vec<TaskReport>, Vec<LeaseConfirmation>)> = BTreeMap::new();
        for id in std::mem::take(&mut self.changed) {
            let Some(task) = self.state.task(id).filter(|task| task.holds_resources()) else { continue };
            let node = task.node.and_then(|node| self.state.node(node)).filter(|node| node.state == NodeState::Ready);
            let Some((node, spec)) = node.zip(self.state.spec_of(task)) else { continue };
            let (of_node, confirmations) = reports.entry(node.id).or_default();
            if task.lease.is_unconfirmed() {
                confirmations.push(LeaseConfirmation { task: id, seen_version: task.version });
            }
            let (state, reason) = match self.obstacle(task, spec, node) {
                _ if task.desired != Desired::Running => (TaskState::Stopped, None),
                Some(obstacle) if obstacle.has_remedy && task.failures < MAX_ATTEMPTS => {
                    self.has_failed_attempts = true;
                    (TaskState::Failed, Some(obstacle.reason))
                }
                Some(obstacle) => {
                    self.failing.insert(id, obstacle.text);
                    continue;
                }
                None if self.state.is_held(task) => (TaskState::Starting, None),
                None if spec.job.is_some() && task.created_at_ms >= self.now_ms => (TaskState::Complete, None),
                None => (TaskState::Running, None),
            };
            if state > task.state {
                let reason = reason.map(|reason| reason.as_str().to_owned());
                of_node.push(TaskReport {
                    task: id,
                    state,
                    exit_code: None,
                    reason,
                    error: None,
                    container_id: None,
                    at_ms: self.now_ms,
                });
            }
        }
        for (node, (reports, confirmations)) in reports {
            if !confirmations.is_empty() {
                self.propose(Action::ConfirmLeases { node, confirmations });
            }
            if !reports.is_empty() {
                self.propose(Action::ReportTasks { node, reports });
            }
        }
    }

    /// Returns the reason why a task that does not run yet cannot start on its node.
    fn obstacle(&self, task: &Task, spec: &ServiceSpec, node: &Node) -> Option<Obstacle> {
        if task.state == TaskState::Running {
            return None;
        }
        let state = &self.state;
        let ready = || state.nodes().filter(|node| node.state == NodeState::Ready);
        let has_image = |node: &Node| node.inventory.lists_image_of(spec);
        let pushed = spec.pushed_digest().and_then(|digest| state.pushed_image(digest));
        let lacks_image = match pushed {
            Some(image) => !image.holders.is_empty() && ready().all(|node| !image.holders.contains(&node.id)),
            None => spec.driver == Driver::Docker && spec.pull == PullPolicy::Never,
        };
        if lacks_image && !has_image(node) {
            let text = format!("no node that fits has the image {}", spec.image);
            return Some(Obstacle { reason: FailureReason::ImageMissing, has_remedy: ready().any(has_image), text });
        }
        let is_on_server =
            |source: &str| volume::path_mounts(spec).any(|mount| mount.is_shared && mount.source == source);
        let path = required_data(state, task)
            .into_iter()
            .find(|data| data.source.starts_with('/') && !is_on_server(&data.source))?;
        let text = format!("its data in {:?} is on {}, unless a server has that path", path.source, path.node_name);
        let record = volume::path_record(&path.source, &spec.name);
        let has_remedy = ready().any(|node| state.volumes().get(&record, node.id).is_some());
        Some(Obstacle { reason: FailureReason::VolumeMissing, has_remedy, text })
    }

    /// Returns the policy that a task's worker follows.
    pub fn policy_of(&self, task: &Task) -> OnDisconnect {
        match self.state.format() >= SAFETY_FORMAT {
            true => task.lease.policy,
            false => self.state.spec_of(task).map_or(OnDisconnect::Keep, |spec| spec.on_disconnect()),
        }
    }

    /// Returns the tasks of a service that should run and cannot.
    pub fn stuck_tasks(&self, service: ServiceId) -> impl Iterator<Item = &Task> {
        let is_stuck = |task: &&Task| task.state == TaskState::Pending || self.failing.contains_key(&task.id);
        self.state.tasks_of_service(service).filter(|task| task.is_wanted()).filter(is_stuck)
    }

    /// Whether tasks of other services fail again and again. They leave their room to others between the attempts.
    pub fn has_other_failing_tasks(&self, service: ServiceId) -> bool {
        self.failing.keys().filter_map(|id| self.state.task(*id)).any(|task| task.service != service)
    }

    pub fn has_stuck_tasks(&self) -> bool {
        self.state.pending().len() > 0
    }

    /// Returns why tasks of a service do not run; empty if all do.
    pub fn reason(&self, service: ServiceId) -> String {
        let Some(task) = self.stuck_tasks(service).next() else { return String::new() };
        let explained = || Some(scheduler::explain(&self.state, task.id)).filter(|counts| !counts.is_empty());
        let known = self.failing.get(&task.id).cloned();
        known
            .or_else(|| Some(scheduler::describe_reasons(&explained()?)))
            .or_else(|| task.error.clone())
            .unwrap_or_default()
    }
}

struct Obstacle {
    reason: FailureReason,
    /// Whether another node may be better.
    has_remedy: bool,
    text: String,
}
