//! The features of Compose files that tie services to each other, in one run of three: shared namespaces, steps of `pre_start`, and
//! renames of a service with a volume. They have their own random stream.

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::container::JOINED_SERVICE;
use goat_core::model::{RestartCondition, ServiceId, ServiceSpec, Version};
use goat_core::state::State;
use goat_core::state::command::{Action, ServiceChange};
use serde::{Deserialize, Serialize};

use super::{FaultAction, MountKind, ServiceParameters, UserRequest, schedule};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

/// Numbers that no other service has.
const OWNER: u64 = 8;
const FOLLOWER: u64 = 9;

/// The other service, by its number, on which a service depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Companion {
    /// The service joins its namespace of processes.
    Owner(u64),
    /// It must complete before a revision of the service starts.
    Step(u64),
}

impl Companion {
    pub(super) fn apply(self, spec: &mut ServiceSpec) {
        match self {
            Self::Owner(owner) => {
                let mode = format!("{JOINED_SERVICE}{}", ServiceParameters::name(owner));
                spec.container.namespaces.insert("pid".into(), mode);
            }
            Self::Step(step) => spec.placement.after.push(ServiceParameters::name(step)),
        }
    }
}

/// Returns the command of `apply --prune` after a service has got another name, or its first one again.
pub(crate) fn rename_action(state: &State, service: u64, id: ServiceId) -> Option<Action> {
    let first = ServiceParameters::name(service);
    let second = format!("{first}-renamed");
    let present = |name: &str| state.service_by_name(name).filter(|service| !service.removed);
    let (old, name) = match (present(&first), present(&second)) {
        (Some(old), None) => (old, second),
        (None, Some(old)) => (old, first),
        _ => return None,
    };
    let spec = ServiceSpec { name, ..(*old.spec).clone() };
    let changes = vec![
        ServiceChange { id: old.id, seen_version: old.version, spec: None },
        ServiceChange { id, seen_version: Version(0), spec: Some(Box::new(spec)) },
    ];
    (state.format() >= LIVES_FORMAT).then(|| Action::restore_services(changes))
}

pub(super) fn add_stacks(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 44);
    if !random.once_in(3) {
        return;
    }
    let mut requests = vec![(200, UserRequest::RaiseFormat)];
    let mut earlier: Vec<(u64, bool)> = Vec::new();
    for ScheduledAction { at_ms, action, .. } in actions.iter_mut() {
        let FaultAction::Ask { request: UserRequest::Create(created), .. } = action else { continue };
        let service = created.service;
        // Only lower numbers are companions, so that there is no cycle.
        let others: Vec<(u64, bool)> = earlier.iter().copied().filter(|(other, _)| *other < service).collect();
        if !others.is_empty() && !random.once_in(3) {
            let (other, runs_once) = random.pick(&others);
            created.companion = Some(if runs_once { Companion::Step(other) } else { Companion::Owner(other) });
        }
        // An owner with one replica has to stay with its followers.
        created.replicas = if random.once_in(2) { 1 } else { created.replicas };
        earlier.push((service, created.job.is_none() && created.restart != RestartCondition::Always));
        if created.mount == Some(MountKind::Named) {
            for _ in 0..random.below(4) {
                requests.push((*at_ms + random.between(2_000, 30_000), UserRequest::Rename { service }));
            }
        }
    }
    if random.once_in(2) {
        requests.extend(pair(&mut random, parameters));
    }
    for (at_ms, request) in requests {
        schedule(actions, at_ms, FaultAction::Ask { via: 0, request });
    }
}

/// Returns the life of an owner that is often updated, and of its follower with a volume. Chance alone seldom makes such a pair.
fn pair(random: &mut Random, parameters: &Parameters) -> Vec<(u64, UserRequest)> {
    let mut create = |service, mount, companion| {
        let UserRequest::Create(any) = UserRequest::random_service(random) else { unreachable!() };
        let restart = RestartCondition::Always;
        let single =
            ServiceParameters { replicas: 1, is_global: false, job: None, restart, max_attempts: None, ..*any };
        UserRequest::Create(Box::new(ServiceParameters { service, mount, companion, starts_first: false, ..single }))
    };
    let mut requests = vec![
        (1_500, create(OWNER, None, None)),
        (2_000, create(FOLLOWER, Some(MountKind::Named), Some(Companion::Owner(OWNER)))),
    ];
    for image in 1..=5 {
        let at_ms = random.between(5_000, parameters.heal_at_ms);
        requests.push((at_ms, UserRequest::Update { service: OWNER, image, defect: None }));
        let moved = UserRequest::MoveVolume { choice: random.index(16), worker: random.index(parameters.workers) };
        requests.push((at_ms + random.below(10_000), moved));
    }
    requests
}
