//! Users who save, give up and restore volumes, in the runs that have any. They have their own random stream.

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::backup::{BackupMethod, BackupSettings, BackupStore, Retention};
use goat_core::model::transfer::{BackupReference, TransferChange, TransferWork};
use goat_core::model::{NodeId, TransferId};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_core::volumes::transfers::{check_restore, untied_service};
use serde::{Deserialize, Serialize};

use super::secrets::create_secret;
use super::{DataFault, FaultAction, ServiceParameters, UserRequest, schedule};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

const PASSWORD: &str = "backup-password";
/// Time between the steps of a story, in which most transfers end.
const STEP_MS: u64 = 3_000;

/// A request about the first volume of a service, which is a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupRequest {
    CreatePassword,
    /// Keeps only the last backup.
    Save {
        service: u64,
        stops: bool,
        is_confirmed: bool,
    },
    Restore {
        service: u64,
        worker: usize,
    },
}

fn store() -> BackupStore {
    BackupStore { repository: "s3:store/bucket".into(), password_secret: PASSWORD.into(), ..Default::default() }
}

impl BackupRequest {
    /// Returns `None` if a manager would refuse the request without a command.
    pub(crate) fn action(
        self,
        state: &State,
        node_of: impl Fn(usize) -> Option<NodeId>,
        id: TransferId,
    ) -> Option<Action> {
        if state.format() < SAFETY_FORMAT {
            return None;
        }
        // A volume that each node has for itself is no single piece of data.
        let volumes = state.volumes().after(None).filter(|row| untied_service(state, &row.name).is_none());
        let volumes: Vec<&String> = volumes.map(|row| &row.name).collect();
        let chosen = |service: u64| {
            let prefix = format!("{}-", ServiceParameters::name(service));
            volumes.iter().find(|name| name.starts_with(&prefix)).map(|name| vec![(*name).clone()])
        };
        let change = match self {
            Self::CreatePassword => return Some(create_secret(PASSWORD.into())),
            Self::Save { service, stops, is_confirmed } => {
                let volumes = chosen(service)?;
                let settings = BackupSettings {
                    store: store(),
                    method: if stops { BackupMethod::Stop } else { BackupMethod::Pause },
                    schedule: None,
                    retention: Retention { last: 1, ..Retention::default() },
                    stack: String::new(),
                    load_command: Vec::new(),
                };
                let node = state.only_copy(&volumes[0]).ok()?.node;
                let is_confirmed = is_confirmed && state.format() > SAFETY_FORMAT;
                TransferChange::Start {
                    id,
                    volumes,
                    node,
                    work: TransferWork::Backup(Box::new(settings)),
                    is_confirmed,
                }
            }
            Self::Restore { service, worker } => {
                let volumes = chosen(service)?;
                let node = state.node(node_of(worker)?)?;
                check_restore(state, &volumes, node).ok()?;
                let backup = BackupReference { store: store(), volume: volumes[0].clone(), snapshot: String::new() };
                TransferChange::start(id, volumes, node.id, TransferWork::Restore { backup, overwrites: true })
            }
        };
        Some(Action::ChangeTransfers(change))
    }
}

pub(super) fn add_backups(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let with_mount = |scheduled: &ScheduledAction| match &scheduled.action {
        FaultAction::Ask { request: UserRequest::Create(created), .. } => created.mount.map(|_| created.service),
        _ => None,
    };
    let services: Vec<u64> = actions.iter().filter_map(with_mount).collect();
    if services.is_empty() {
        return;
    }
    let mut random = Random::new(parameters.seed, 21);
    schedule(actions, 2_500, ask(UserRequest::ChangeBackups(BackupRequest::CreatePassword)));
    for _ in 0..random.below(16) {
        let mut at_ms = random.between(3_000, parameters.heal_at_ms);
        let service = random.pick(&services);
        for step in story(&mut random, parameters, service) {
            // A step after the end of the faults would undo their repair.
            if at_ms < parameters.heal_at_ms {
                step.into_iter().for_each(|action| schedule(actions, at_ms, action));
            }
            at_ms += STEP_MS;
        }
    }
}

fn ask(request: UserRequest) -> FaultAction {
    FaultAction::Ask { via: 0, request }
}

/// Returns the steps of one thing that a user does with the volume of a service.
fn story(random: &mut Random, parameters: &Parameters, service: u64) -> Vec<Vec<FaultAction>> {
    let backups = |request| vec![ask(UserRequest::ChangeBackups(request))];
    let save = |stops, is_confirmed| backups(BackupRequest::Save { service, stops, is_confirmed });
    let scale = |replicas| vec![ask(UserRequest::Scale { service, replicas })];
    let on_all_workers = |action: fn(usize) -> FaultAction| (0..parameters.workers).map(action).collect();
    match random.below(6) {
        0 => vec![backups(BackupRequest::Restore { service, worker: random.index(parameters.workers) })],
        // A backup on a paused node.
        1 => vec![
            on_all_workers(|worker| ask(UserRequest::Pause { worker })),
            save(true, false),
            Vec::new(),
            on_all_workers(|worker| ask(UserRequest::Activate { worker })),
        ],
        // An empty start between two backups.
        2 => vec![
            save(false, false),
            scale(0),
            on_all_workers(|worker| FaultAction::Data { worker, fault: DataFault::Remove }),
            scale(1),
            save(false, random.once_in(2)),
        ],
        _ => vec![save(!random.once_in(3), random.once_in(3))],
    }
}
