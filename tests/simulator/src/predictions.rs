//! Compares `what-if` with the loss itself: builds a random cluster, predicts, cuts the power of machines, and counts the processes
//! that run afterwards. Only the simulated machines are asked, not the managers' state.
//!
//! Each remedy that changes a service is then applied to the same cluster, before the same loss. It must stop no service, give no
//! data a second writer, and make the loss milder.

use std::collections::BTreeMap;

use goat_core::model::{Mode, ServiceId, volume};
use goat_core::orchestrator::Policy;
use goat_core::state::command::Action;
use goat_core::what_if::{Effect, Finding, FindingKind, Loss, Predictor, Surroundings};

use crate::faults::{FaultAction, MountKind, UserRequest};
use crate::random::Random;
use crate::script::{FaultModel, Parameters, ScheduledAction, Script};
use crate::world::{EPOCH_MS, Purpose, World, log};

const CREATION_GAP_MS: u64 = 1_500;
const LOSS_AT_MS: u64 = 30_000;
/// Longer than all leases and restart delays.
const SETTLING_MS: u64 = 60_000;
const COUNTED_AT_MS: u64 = LOSS_AT_MS + SETTLING_MS;
const PREDICTED_AT_MS: u64 = LOSS_AT_MS - 1_000;

/// The result of one cluster.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The number of services with each real outcome.
    pub outcomes: BTreeMap<&'static str, u64>,
    /// Services with another outcome than predicted, of which the prediction has said that it is uncertain.
    pub milder: u64,
    /// Whether a prediction is wrong in a run whose election has outlasted leases of surviving workers.
    pub has_lost_leases: bool,
    /// The remedies that were applied.
    pub remedies: u64,
    /// All other differences.
    pub errors: Vec<String>,
}

fn random_service(random: &mut Random, service: u64) -> UserRequest {
    let UserRequest::Create(mut parameters) = UserRequest::random_service(random) else { unreachable!() };
    parameters.service = service;
    parameters.job = None;
    parameters.replicas = random.pick(&[1, 1, 2, 3, 5]);
    parameters.cpu_millis = random.pick(&[100, 100, 500, 1_000, 1_500]);
    parameters.mount = random.once_in(3).then(|| random.pick(&MountKind::CHOICES));
    parameters.starts_first &= parameters.mount != Some(MountKind::PerSlot);
    UserRequest::Create(parameters)
}

/// Returns a script that ends with the loss, and the lost machines. A manager shares its machine with the worker of its number.
fn script(seed: u64, loss_at_ms: u64) -> (Script, Vec<usize>) {
    let parameters = Parameters {
        fault_model: FaultModel::Unrestricted,
        heal_at_ms: 2 * COUNTED_AT_MS,
        history: Policy::default().history_per_slot,
        ..Parameters::from_seed(seed)
    };
    let mut random = Random::new(seed, 30);
    let worker = |random: &mut Random| random.index(parameters.workers);
    let mut requests = vec![UserRequest::RaiseFormat];
    for service in 1..=random.between(2, 8) {
        let request = random_service(&mut random, service);
        // A constraint that excludes the node with its data would break the service before the loss.
        let can_move = matches!(&request, UserRequest::Create(created) if created.mount.is_none());
        requests.push(request);
        if random.once_in(6) && can_move {
            requests.push(UserRequest::Pin { service, worker: Some(worker(&mut random)) });
        }
    }
    if random.once_in(5) {
        requests.push(UserRequest::Pause { worker: worker(&mut random) });
    }
    let times = (1..).map(|number| (number * CREATION_GAP_MS).min(LOSS_AT_MS / 2));
    let mut actions: Vec<_> =
        times.zip(requests.into_iter().map(|request| FaultAction::Ask { via: 0, request })).collect();
    let lost: Vec<usize> = (0..if random.once_in(4) { 2 } else { 1 }).map(|_| worker(&mut random)).collect();
    for machine in lost.iter().copied() {
        actions.push((loss_at_ms, FaultAction::CrashMachine(machine)));
        actions.extend((machine < parameters.managers).then_some((loss_at_ms, FaultAction::CrashManager(machine))));
    }
    let actions =
        actions.into_iter().zip(1..).map(|((at_ms, action), number)| ScheduledAction { at_ms, action, number });
    (Script { actions: actions.collect(), parameters }, lost)
}

fn processes(world: &World) -> BTreeMap<ServiceId, u32> {
    let mut counts = BTreeMap::new();
    for machine in &world.machines {
        for local in machine.local_tasks.values().filter(|local| machine.runs(local, world.now_ms)) {
            *counts.entry(local.service).or_default() += 1;
        }
    }
    counts
}

/// Returns the cluster of a seed at the time of the prediction, and the machines that it will lose.
fn prepare(seed: u64, loss_at_ms: u64, is_traced: bool) -> (World, Vec<usize>) {
    let (script, lost) = script(seed, loss_at_ms);
    let mut world = World::new(script);
    world.is_traced = is_traced;
    // Tasks fail only with their machines.
    world.is_healed = true;
    world.run_until(PREDICTED_AT_MS);
    (world, lost)
}

/// Applies the change of a finding's remedy, and returns the promise that it has broken.
fn try_remedy(seed: u64, finding: &Finding, change: &Action, is_traced: bool) -> Option<String> {
    let (mut world, _) = prepare(seed, COUNTED_AT_MS, is_traced);
    let (Action::UpdateService { id, .. } | Action::ScaleService { id, .. }) = change else { return None };
    let count = |world: &World| processes(world).get(id).copied().unwrap_or(0);
    let is_contended = |world: &World| volume::contended_mount(&world.committed_state().service(*id)?.spec).map(drop);
    let before = processes(&world);
    let was_contended = is_contended(&world);
    log::propose_at_leader(&mut world, change.clone(), Purpose::Unwatched);
    world.run_until(COUNTED_AT_MS - 1_000);
    let remedied = processes(&world);
    if let Some((other, _)) = before.iter().find(|(other, before)| remedied.get(other).unwrap_or(&0) < before) {
        return Some(format!("has stopped tasks of {other}"));
    }
    if is_contended(&world) != was_contended {
        return Some("has given data a second writer".into());
    }
    world.run_until(COUNTED_AT_MS + SETTLING_MS);
    let has_stopped = finding.kind == FindingKind::Service && count(&world) == 0 && !has_fenced(&world);
    world.checker.failure.take().or(has_stopped.then(|| "has not kept its service running".into()))
}

fn has_fenced(world: &World) -> bool {
    let fenced = ["tasks stopped by the agent at lease end", "tasks killed by the watchdog"];
    fenced.iter().any(|what| world.coverage.get(what) > 0)
}

pub fn compare(seed: u64, is_traced: bool) -> Comparison {
    let (mut world, lost) = prepare(seed, LOSS_AT_MS, is_traced);
    let before = processes(&world);
    let state = world.committed_state().clone();
    let is_lost = |name: &String| lost.iter().any(|machine| *name == format!("m{machine}"));
    let loss = Loss {
        name: format!("{lost:?}"),
        nodes: lost.iter().map(|machine| world.machines[*machine].id).collect(),
        managers: state.managers().filter(|manager| is_lost(&manager.name)).map(|manager| manager.id).collect(),
    };
    let surroundings = Surroundings { now_ms: EPOCH_MS + world.now_ms, policy: world.policy, ..Default::default() };
    let predictor = Predictor::new(state.clone(), surroundings);
    let mut prediction = predictor.predict(&loss);
    predictor.try_remedies(&mut prediction);
    world.run_until(COUNTED_AT_MS);
    let after = processes(&world);
    let has_lost_leases = prediction.keeps_quorum() && has_fenced(&world);
    let mut comparison = Comparison { errors: Vec::from_iter(world.checker.failure.take()), ..Default::default() };
    for (id, before) in before {
        let Some(service) = state.service(id) else { continue };
        let after = after.get(&id).copied().unwrap_or(0);
        let (real, outcome) = match after {
            0 => (Effect::Stops, "stop"),
            _ if after < before && service.spec.mode != Mode::Global => (Effect::Shrinks, "shrink"),
            _ => (Effect::Moves, "run"),
        };
        *comparison.outcomes.entry(outcome).or_default() += 1;
        let predicted = prediction.services.iter().find(|effect| effect.id == id);
        let effect = predicted.map_or(Effect::Moves, |predicted| predicted.effect.max(Effect::Moves));
        if real < effect && predicted.is_some_and(|predicted| predicted.is_uncertain) {
            comparison.milder += 1;
        } else if real != effect && has_lost_leases {
            comparison.has_lost_leases = true;
        } else if real != effect {
            let name = &service.spec.name;
            comparison
                .errors
                .push(format!("without {lost:?}, {name} has {after} of {before} tasks; predicted: {predicted:?}"));
        }
    }
    for finding in &prediction.findings {
        let Some(change) = &finding.change else { continue };
        comparison.remedies += 1;
        let broken = try_remedy(seed, finding, change, is_traced);
        comparison.errors.extend(broken.map(|text| format!("`{}` {text}", finding.remedy)));
    }
    comparison
}
