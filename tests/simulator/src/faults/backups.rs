//! Users who save, give up and restore volumes, in the runs that have any. They have their own random stream.

use goat_core::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use goat_core::model::backup::{BackupMethod, BackupSettings, BackupStore, Retention};
use goat_core::model::transfer::{BackupReference, TransferChange, TransferWork};
use goat_core::model::{NodeId, NodeState, TransferId};
use goat_core::state::State;
use goat_core::state::command::Action;
use goat_core::volumes::groups::untied_service;
use goat_core::volumes::transfers::check_restore;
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
    /// Like `Save`, for one of the volumes that exist at that moment.
    SaveAny {
        choice: usize,
        stops: bool,
    },
    /// Like `Restore`, for one of the volumes that have a backup. Prefers one whose node is lost.
    RestoreAny {
        choice: usize,
        worker: usize,
    },
    /// This and the following are like the four above, with dumps.
    Dump {
        service: u64,
        is_confirmed: bool,
    },
    Load {
        service: u64,
    },
    DumpAny {
        choice: usize,
    },
    LoadAny {
        choice: usize,
    },
}

fn store() -> BackupStore {
    BackupStore { repository: "s3:store/bucket".into(), password_secret: PASSWORD.into(), ..Default::default() }
}

impl BackupRequest {
    fn with_dumps(self) -> Self {
        match self {
            Self::Save { service, is_confirmed, .. } => Self::Dump { service, is_confirmed },
            Self::Restore { service, .. } => Self::Load { service },
            Self::SaveAny { choice, .. } => Self::DumpAny { choice },
            Self::RestoreAny { choice, .. } => Self::LoadAny { choice },
            other => other,
        }
    }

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
        let of_service = |service: u64| {
            let prefix = format!("{}-", ServiceParameters::name(service));
            volumes.iter().find(|name| name.starts_with(&prefix))
        };
        let saved = || volumes.iter().filter(|name| state.backups_of(name).is_some());
        let files = |stops: bool| if stops { BackupMethod::Stop } else { BackupMethod::Pause };
        let dump = || BackupMethod::Dump { command: vec!["dump".into()], service: String::new() };
        let change = match self {
            Self::CreatePassword => return Some(create_secret(PASSWORD.into())),
            Self::Save { service, stops, is_confirmed } => {
                save(state, id, of_service(service)?, files(stops), is_confirmed)
            }
            Self::SaveAny { choice, stops } => {
                save(state, id, volumes.iter().cycle().nth(choice)?, files(stops), false)
            }
            Self::Restore { service, worker } => restore(state, id, of_service(service)?, node_of(worker)?),
            Self::RestoreAny { choice, worker } => {
                let is_lost = |node| state.node(node).is_none_or(|node| node.state != NodeState::Ready);
                let lost = saved().find(|name| state.volumes().nodes_with(name).any(is_lost));
                restore(state, id, lost.or_else(|| saved().cycle().nth(choice))?, node_of(worker)?)
            }
            Self::Dump { service, is_confirmed } => save(state, id, of_service(service)?, dump(), is_confirmed),
            Self::DumpAny { choice } => save(state, id, volumes.iter().cycle().nth(choice)?, dump(), false),
            Self::Load { service } => load(state, id, of_service(service)?),
            Self::LoadAny { choice } => load(state, id, saved().cycle().nth(choice)?),
        };
        change.map(Action::ChangeTransfers)
    }
}

fn save(state: &State, id: TransferId, name: &str, method: BackupMethod, is_confirmed: bool) -> Option<TransferChange> {
    let settings = BackupSettings {
        store: store(),
        method,
        schedule: None,
        retention: Retention { last: 1, ..Retention::default() },
        stack: String::new(),
        load_command: Vec::new(),
    };
    Some(TransferChange::Start {
        id,
        volumes: vec![name.into()],
        node: state.only_copy(name).ok()?.node,
        work: TransferWork::Backup(Box::new(settings)),
        is_confirmed: is_confirmed && state.format() > SAFETY_FORMAT,
    })
}

fn restore(state: &State, id: TransferId, name: &str, node: NodeId) -> Option<TransferChange> {
    let volumes = vec![name.to_owned()];
    check_restore(state, &volumes, state.node(node)?).ok()?;
    let backup = BackupReference { store: store(), volume: name.into(), snapshot: String::new() };
    Some(TransferChange::start(id, volumes, node, TransferWork::Restore { backup, overwrites: true }))
}

fn load(state: &State, id: TransferId, name: &str) -> Option<TransferChange> {
    // Earlier formats promise nothing about the backups after a failed load.
    if state.format() < LIVES_FORMAT {
        return None;
    }
    let backup = BackupReference { store: store(), volume: name.into(), snapshot: String::new() };
    let work = TransferWork::Load { backup, command: vec!["load".into()], service: String::new() };
    Some(TransferChange::start(id, vec![name.into()], state.only_copy(name).ok()?.node, work))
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
    // Most stories find their service without a volume, or their volume without a backup.
    let count = if random.once_in(2) { random.below(80) } else { 0 };
    for _ in 0..count {
        let choice = random.index(16);
        let request = if random.once_in(3) {
            BackupRequest::SaveAny { choice, stops: random.once_in(2) }
        } else {
            BackupRequest::RestoreAny { choice, worker: random.index(parameters.workers) }
        };
        schedule(actions, random.between(3_000, parameters.heal_at_ms), ask(UserRequest::ChangeBackups(request)));
    }
    // A run has backups of one kind, since the checker compares their sizes.
    if random.once_in(4) {
        for scheduled in actions {
            if let FaultAction::Ask { request: UserRequest::ChangeBackups(request), .. } = &mut scheduled.action {
                *request = request.with_dumps();
            }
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
