//! Predicts the effect of losing machines: removes them from a copy of the state, and runs the real planner to its end.
//!
//! ```text
//! state ─► model (ideal workers), at rest ─► a copy for each loss ─► tasks lost ─► at rest ─► services compared ─► findings
//! ```
//! The model knows what the state knows. It assumes that a task that gets a node runs there, unless its image or its path is
//! known to be missing.

mod empty_start;
mod findings;
mod machines;
mod model;
mod remedies;

use std::collections::{BTreeMap, BTreeSet};

use crate::lease::LeasePolicy;
use crate::membership::is_quorum;
use crate::model::{ManagerRole, Mode, NodeId, NodeState, OnDisconnect, Resources, ServiceId, Task, TaskState, Volume};
use crate::state::command::{Action, Refusal};
use crate::state::{Service, State};
use crate::volumes::groups::is_per_node;
use model::Model;

pub use findings::{Finding, FindingKind};
pub use machines::{Loss, losses_by_label, machines};

/// Plans that are compared if the result may depend on timing, or on how the scheduler breaks ties.
const SEEDS: u64 = 16;
/// The time until another manager leads, with the default timing.
const ELECTION_MS: u64 = 1_000;

/// The facts that only the managers' memory has.
#[derive(Debug, Clone, Default)]
pub struct Surroundings {
    pub now_ms: u64,
    pub policy: LeasePolicy,
    pub leader: u64,
    pub unreachable_managers: BTreeSet<u64>,
}

/// The effect of a loss on a service, from the mildest to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Some tasks keep running, and the others are replaced.
    GoesOn,
    /// All tasks are lost, and replaced.
    Moves,
    Shrinks,
    Stops,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEffect {
    pub id: ServiceId,
    pub name: String,
    pub effect: Effect,
    /// The numbers of running tasks: now, right after the loss, and at the end.
    pub before: u32,
    pub during: u32,
    pub after: u32,
    /// The time until the lost tasks are replaced; 0 if none is.
    pub recovery_ms: u64,
    /// The number of new tasks on each node, by its name.
    pub new_nodes: BTreeMap<String, u32>,
    /// Why tasks are missing at the end.
    pub reason: String,
    /// Whether another order of placing the tasks gives a milder effect.
    pub is_uncertain: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Prediction {
    pub loss: Loss,
    pub voters: u32,
    pub voters_left: u32,
    /// The affected services, the worst first.
    pub services: Vec<ServiceEffect>,
    pub findings: Vec<Finding>,
}

impl Prediction {
    pub fn keeps_quorum(&self) -> bool {
        is_quorum(self.voters_left as usize, self.voters as usize)
    }
}

/// The tasks of a service after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub service: String,
    /// The number of running tasks on each node, by its name.
    pub nodes: BTreeMap<String, u32>,
    pub unplaced: u32,
    pub reason: String,
}

/// A cluster at rest, on which losses are tried.
#[derive(Debug, Clone)]
pub struct Predictor {
    base: Model,
    surroundings: Surroundings,
    /// The time that the last task of each service took from its creation until it ran.
    start_times_ms: BTreeMap<ServiceId, u64>,
}

fn is_running(task: &&Task) -> bool {
    task.state == TaskState::Running
}

impl Predictor {
    /// Completes the drains, updates and restarts that are in progress.
    pub fn new(state: State, surroundings: Surroundings) -> Self {
        let start_time =
            |task: &Task| Some(task.running_since_ms?.saturating_sub(task.created_at_ms.max(task.not_before_ms)));
        // A task that has waited for a node says nothing about a start, so the shortest time counts.
        let start_times = state.services().filter_map(|service| {
            Some((service.id, state.tasks_of_service(service.id).filter(is_running).filter_map(start_time).min()?))
        });
        let start_times_ms = start_times.collect();
        Self { base: Model::new(state, surroundings.now_ms), surroundings, start_times_ms }
    }

    pub const fn state(&self) -> &State {
        &self.base.state
    }

    /// Returns the cluster after a user's commands.
    pub fn after(&self, actions: Vec<Action>) -> Result<Self, Refusal> {
        let mut changed = self.clone();
        for action in actions {
            changed.base.apply(action)?;
            changed.base.settle();
        }
        Ok(changed)
    }

    /// Returns the cluster after all volumes that can move have left a node, or why one of them cannot.
    pub fn without_volumes_on(&self, node: NodeId) -> Result<Self, String> {
        let mut changed = self.clone();
        let is_movable = |row: &&Volume| row.node == node && !row.is_spare && !is_per_node(self.state(), row);
        for row in self.state().volumes().after(None).filter(is_movable) {
            changed.base.move_away(&row.name, node)?;
        }
        Ok(changed)
    }

    /// Returns the placement of the services whose tasks differ from those of another cluster.
    pub fn placements_since(&self, before: &Self) -> Vec<Placement> {
        let tasks = |state: &State, id| {
            state.tasks_of_service(id).filter(|task| task.is_wanted()).map(|task| task.id).collect::<Vec<_>>()
        };
        let state = self.state();
        let changed = state.services().filter(|service| tasks(state, service.id) != tasks(before.state(), service.id));
        let placement = |service: &Service| Placement {
            service: service.spec.name.clone(),
            nodes: count_by_node(state, state.tasks_of_service(service.id).filter(is_running)),
            unplaced: self.base.stuck_tasks(service.id).count() as u32,
            reason: self.base.reason(service.id),
        };
        let mut placements: Vec<_> = changed.map(placement).collect();
        placements.sort_by(|a, b| a.service.cmp(&b.service));
        placements
    }

    pub fn predict(&self, loss: &Loss) -> Prediction {
        let voters = || self.state().managers().filter(|manager| manager.role == ManagerRole::Voter);
        let is_left = |id: &u64| !loss.managers.contains(id) && !self.surroundings.unreachable_managers.contains(id);
        let mut prediction = Prediction {
            loss: loss.clone(),
            voters: voters().count() as u32,
            voters_left: voters().map(|manager| manager.id).filter(is_left).count() as u32,
            services: Vec::new(),
            findings: Vec::new(),
        };
        prediction.services =
            if prediction.keeps_quorum() { self.with_leader(loss) } else { self.without_leader(loss) };
        self.add_waiting_services(loss, &mut prediction.services);
        prediction.services.sort_by(|a, b| (b.effect, &a.name).cmp(&(a.effect, &b.name)));
        prediction.findings = findings::find(self.state(), self.surroundings.now_ms, &prediction);
        prediction
    }

    /// Adds the services that wait for a drained or paused node with their volumes. They are down already, and would stay so.
    fn add_waiting_services(&self, loss: &Loss, effects: &mut Vec<ServiceEffect>) {
        let state = self.state();
        let is_lost =
            |id: &NodeId| loss.nodes.contains(id) && state.node(*id).is_some_and(|node| node.state == NodeState::Ready);
        let lost_home = |task: &Task| {
            let homes = state.volumes().homes(state, task, state.spec_of(task)?);
            homes.into_iter().find(|home| home.nodes.iter().all(is_lost))
        };
        let copies = loss.nodes.iter().flat_map(|node| state.volumes().of_node(*node));
        let users = copies.flat_map(|copy| state.services_mounting(&copy.name)).filter(|it| it.spec.job.is_none());
        for (id, service) in BTreeMap::from_iter(users.map(|service| (service.id, service))) {
            let homes = Vec::from_iter(self.base.stuck_tasks(id).filter_map(lost_home));
            let Some(home) = homes.first() else { continue };
            let reason = format!("it waits for its volume {} on {}", home.volume, home.node_name);
            if let Some(known) = effects.iter_mut().find(|effect| effect.id == id) {
                known.before += homes.len() as u32;
                known.effect = classify(service, known.before, known.during, known.after);
                if known.reason.is_empty() {
                    known.reason = reason;
                }
                continue;
            }
            let running = state.running(id);
            let before = running + homes.len() as u32;
            effects.push(ServiceEffect {
                id,
                name: service.spec.name.clone(),
                effect: classify(service, before, running, running),
                before,
                during: running,
                after: running,
                recovery_ms: 0,
                new_nodes: BTreeMap::new(),
                reason,
                is_uncertain: false,
            });
        }
    }

    fn lost_tasks<'a>(&'a self, loss: &'a Loss) -> impl Iterator<Item = &'a Task> {
        loss.nodes.iter().flat_map(|node| self.state().tasks_of_node(*node)).filter(is_running)
    }

    /// Returns each service of these tasks, except jobs, as if the tasks had ended and nothing followed.
    fn without<'a>(&self, tasks: impl Iterator<Item = &'a Task>) -> Vec<ServiceEffect> {
        let mut lost: BTreeMap<ServiceId, u32> = BTreeMap::new();
        tasks.for_each(|task| *lost.entry(task.service).or_default() += 1);
        let effect = |(id, count): (ServiceId, u32)| {
            let service = self.state().service(id).filter(|service| service.spec.job.is_none())?;
            let before = self.state().running(id);
            let during = before - count;
            Some(ServiceEffect {
                id,
                name: service.spec.name.clone(),
                effect: classify(service, before, during, during),
                before,
                during,
                after: during,
                recovery_ms: 0,
                new_nodes: BTreeMap::new(),
                reason: String::new(),
                is_uncertain: false,
            })
        };
        lost.into_iter().filter_map(effect).collect()
    }

    /// Without a quorum nothing is replaced, and leases end.
    fn without_leader(&self, loss: &Loss) -> Vec<ServiceEffect> {
        let is_left = |node: &&crate::model::Node| node.state == NodeState::Ready && !loss.nodes.contains(&node.id);
        let left: Vec<NodeId> = self.state().nodes().filter(is_left).map(|node| node.id).collect();
        let is_fenced = |task: &&Task| match self.base.policy_of(task) {
            OnDisconnect::Keep => false,
            OnDisconnect::StopIfIsolated => left.len() < 2,
            OnDisconnect::Stop => true,
        };
        let others = left.iter().flat_map(|node| self.state().tasks_of_node(*node)).filter(is_running);
        let fenced: Vec<&Task> = others.filter(is_fenced).collect();
        let fenced_services: BTreeSet<ServiceId> = fenced.iter().map(|task| task.service).collect();
        let mut effects = self.without(self.lost_tasks(loss).chain(fenced));
        for effect in effects.iter_mut().filter(|effect| effect.effect > Effect::GoesOn) {
            effect.reason = match fenced_services.contains(&effect.id) {
                true => findings::LEASE_ENDS.into(),
                false => "without a quorum, no task is replaced".into(),
            };
        }
        effects
    }

    fn with_leader(&self, loss: &Loss) -> Vec<ServiceEffect> {
        let mut worst = self.without(self.lost_tasks(loss));
        if worst.is_empty() {
            return worst;
        }
        let unreplaced = worst.clone();
        for seed in 0..SEEDS {
            let mut model = self.base.with_seed(seed);
            model.lose(&loss.nodes, seed);
            for (worst, unreplaced) in worst.iter_mut().zip(&unreplaced) {
                let effect = self.compare(&model, loss, unreplaced);
                let is_uncertain =
                    effect.is_uncertain || worst.is_uncertain || (seed > 0 && worst.effect != effect.effect);
                if seed == 0 || effect.after < worst.after {
                    *worst = effect;
                }
                worst.is_uncertain = is_uncertain;
            }
            if seed == 0 && !model.has_failed_attempts && !self.is_contended(&model, loss) {
                break;
            }
        }
        worst
    }

    /// Whether lost tasks may take each other's room, so that their order matters.
    fn is_contended(&self, model: &Model, loss: &Loss) -> bool {
        let needs_room =
            |task: &&Task| task.reservations != Resources::ZERO || !task.ports.is_empty() || !task.units.is_empty();
        let needy: Vec<&Task> = self.lost_tasks(loss).filter(needs_room).collect();
        let largest = needy.iter().fold(Resources::ZERO, |most, task| most.largest(task.reservations));
        let has_spare_room = |node: &&crate::model::Node| {
            node.state == NodeState::Ready
                && largest.fits_into(node.inventory.total.minus(model.state.reserved_on(node.id)))
        };
        let is_roomy = model.state.nodes().filter(has_spare_room).count() * 2 > model.state.nodes().len();
        let has_ports = needy.iter().any(|task| !task.ports.is_empty() || !task.units.is_empty());
        needy.iter().any(|task| task.service != needy[0].service) && (!is_roomy || has_ports || model.has_stuck_tasks())
    }

    fn compare(&self, model: &Model, loss: &Loss, unreplaced: &ServiceEffect) -> ServiceEffect {
        let ServiceEffect { id, before, during, .. } = *unreplaced;
        let Some(service) = self.state().service(id) else { return unreplaced.clone() };
        let has_lost_node = |task: &&Task| task.node.is_some_and(|node| loss.nodes.contains(&node));
        let running = || model.state.tasks_of_service(id).filter(is_running).filter(|task| !has_lost_node(task));
        let after = running().count() as u32;
        let new_nodes = count_by_node(&model.state, running().filter(|task| self.state().task(task.id).is_none()));
        let effect = classify(service, before, during, after);
        ServiceEffect {
            effect,
            after,
            recovery_ms: if new_nodes.is_empty() { 0 } else { self.recovery_ms(service, loss) },
            new_nodes,
            reason: if effect >= Effect::Shrinks { model.reason(id) } else { String::new() },
            is_uncertain: effect >= Effect::Shrinks && model.has_other_failing_tasks(id),
            ..unreplaced.clone()
        }
    }

    /// Returns the time until the leader gives up the tasks, and new ones run. It does not include the download of an image.
    fn recovery_ms(&self, service: &Service, loss: &Loss) -> u64 {
        let Surroundings { policy, leader, .. } = &self.surroundings;
        let policy = policy.scaled(self.state().lease_scale().granted);
        let is_leased = service.spec.on_disconnect().is_leased();
        let detection_ms = if is_leased { policy.manager_wait_ms() } else { policy.down_after_ms };
        let election_ms = if loss.managers.contains(leader) { ELECTION_MS } else { 0 };
        let live_nodes = self.state().nodes().filter(|node| node.state != NodeState::Down).count();
        let is_mass_failure = 2 * loss.nodes.len() >= live_nodes;
        let turns =
            if is_mass_failure { (loss.nodes.len().saturating_sub(1) / (live_nodes / 100).max(1)) as u64 } else { 0 };
        let start_ms = self.start_times_ms.get(&service.id).copied().unwrap_or(0);
        election_ms + detection_ms + turns * policy.mass_failure_interval_ms + start_ms
    }

    /// Returns the reasons why the predictions may be wrong.
    pub fn caveats(&self) -> Vec<Finding> {
        findings::caveats(self.state())
    }
}

fn classify(service: &Service, before: u32, during: u32, after: u32) -> Effect {
    match after {
        0 => Effect::Stops,
        // A global service has as many tasks as there are nodes.
        _ if service.spec.mode == Mode::Global => Effect::GoesOn,
        _ if after < before => Effect::Shrinks,
        _ if during == 0 => Effect::Moves,
        _ => Effect::GoesOn,
    }
}

fn count_by_node<'a>(state: &State, tasks: impl Iterator<Item = &'a Task>) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for node in tasks.filter_map(|task| state.node(task.node?)) {
        *counts.entry(node.name.clone()).or_default() += 1;
    }
    counts
}
