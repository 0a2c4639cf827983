//! Deployments that go wrong or meet other changes: specs that cannot run, rollbacks of rollbacks, drains with a deadline,
//! and restarts. They are added to the actions of two runs in three, with a random stream of their own.

use goat_core::model::{OnDisconnect, ServiceSpec};
use serde::{Deserialize, Serialize};

use super::{FaultAction, ServiceParameters, UserRequest, schedule};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

/// More than any simulated node has.
const TOO_MUCH_MEMORY_BYTES: u64 = 900 << 30;

/// The reason why the tasks of a spec cannot serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Defect {
    /// The registry does not have the image until all faults have ended.
    MissingImage,
    /// The program fails at its start until all faults have ended.
    Crashes,
    FitsNowhere,
}

impl Defect {
    const ALL: [Self; 3] = [Self::MissingImage, Self::Crashes, Self::FitsNowhere];

    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        match spec.image.rsplit(':').next() {
            _ if spec.reservations.memory_bytes == TOO_MUCH_MEMORY_BYTES => Some(Self::FitsNowhere),
            Some("missing") => Some(Self::MissingImage),
            Some("crashes") => Some(Self::Crashes),
            _ => None,
        }
    }
}

/// Returns the spec with another image and other ports in its routes, and with no other defect than `defect`.
pub fn updated_spec(spec: &ServiceSpec, image: u64, defect: Option<Defect>) -> ServiceSpec {
    let tag = match defect {
        Some(Defect::MissingImage) => "missing".to_owned(),
        Some(Defect::Crashes) => "crashes".to_owned(),
        Some(Defect::FitsNowhere) | None => image.to_string(),
    };
    let mut spec = ServiceSpec { image: format!("registry.example/app:{tag}"), ..spec.clone() };
    spec.reservations.memory_bytes = if defect == Some(Defect::FitsNowhere) { TOO_MUCH_MEMORY_BYTES } else { 0 };
    spec.routing.routes.iter_mut().for_each(|route| route.port = 8_000 + image as u16);
    spec
}

pub(super) fn add_deploys(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 21);
    if random.once_in(3) {
        return;
    }
    let mut requests = vec![(200, UserRequest::RaiseFormat)];
    for ScheduledAction { at_ms, action, .. } in actions.iter_mut() {
        if let FaultAction::Ask { request, .. } = action
            && let Some(next) = vary(request, &mut random)
        {
            requests.push((*at_ms + random.below(3_000), next));
        }
    }
    for (at_ms, request) in requests {
        schedule(actions, at_ms, FaultAction::Ask { via: random.index(parameters.managers), request });
    }
}

/// Changes a request, and may return another one that follows while the first is being carried out.
fn vary(request: &mut UserRequest, random: &mut Random) -> Option<UserRequest> {
    match request {
        UserRequest::Create(service) => vary_service(service, random),
        UserRequest::Drain { worker } if random.once_in(2) => {
            *request = UserRequest::DrainWithin { worker: *worker, within_ms: random.between(1_000, 30_000) };
        }
        UserRequest::StopTask { service, .. } if random.once_in(3) => {
            *request = UserRequest::RestartTask { service: *service };
        }
        UserRequest::Scale { service, .. } if random.once_in(2) => {
            return Some(UserRequest::Update { service: *service, image: random.below(3), defect: None });
        }
        UserRequest::Update { service, defect, .. } => {
            let service = *service;
            *defect = random_defect(random);
            return match random.below(6) {
                0 => Some(UserRequest::RollBack { service }),
                1 => Some(UserRequest::SetUpdatePaused { service, paused: true }),
                2 => Some(UserRequest::Update { service, image: random.below(3), defect: random_defect(random) }),
                _ => None,
            };
        }
        _ => {}
    }
    None
}

fn vary_service(service: &mut ServiceParameters, random: &mut Random) {
    service.progress_deadline_ms = random.once_in(2).then(|| random.between(2_000, 20_000));
    if !service.is_global && random.once_in(4) {
        service.max_per_node = 1;
    }
    let may_overlap = service.on_disconnect != OnDisconnect::Stop && service.canary == 0 && service.job.is_none();
    service.starts_first |= service.is_global && may_overlap && random.once_in(2);
}

fn random_defect(random: &mut Random) -> Option<Defect> {
    Defect::ALL.get(random.below(6) as usize).copied()
}
