//! Mounts and faults of data in one run of two. They have their own random stream, so that the other actions do not depend on them.

use goat_core::model::{Mode, Mount, ServiceSpec, VolumeOptions};
use serde::{Deserialize, Serialize};

use super::{FaultAction, UserRequest, schedule};
use crate::random::Random;
use crate::script::{FaultModel, Parameters, ScheduledAction};

/// The mount of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountKind {
    Named,
    Shared,
    ReadOnly,
    PerSlot,
    PerNode,
    PerTask,
    /// With `allow_empty_volumes`.
    Cache,
    Server,
    Anonymous,
    Path,
}

impl MountKind {
    /// Named volumes and paths have more rules than the others, and are chosen more often.
    pub(crate) const CHOICES: [Self; 14] = [
        Self::Named,
        Self::Named,
        Self::Named,
        Self::Named,
        Self::Shared,
        Self::ReadOnly,
        Self::PerSlot,
        Self::PerNode,
        Self::PerTask,
        Self::Cache,
        Self::Server,
        Self::Anonymous,
        Self::Path,
        Self::Path,
    ];

    /// Adds the mount. A service that is created again with the same name, kind and mode has the same data.
    pub(super) fn apply(self, spec: &mut ServiceSpec) {
        let name = format!("{}-{self:?}{}", spec.name, if spec.mode == Mode::Global { "-global" } else { "" });
        let source = match self {
            Self::PerSlot => name + "-{{.Task.Slot}}",
            Self::PerNode => name + "-{{.Node.Hostname}}",
            Self::PerTask => name + "-{{.Task.ID}}",
            Self::Anonymous => String::new(),
            Self::Path => format!("/srv/{name}"),
            Self::Named | Self::Shared | Self::ReadOnly | Self::Cache | Self::Server => name,
        };
        let volume = match self {
            Self::Server => {
                Some(VolumeOptions { options: [("type".into(), "nfs".into())].into(), ..Default::default() })
            }
            Self::Anonymous => Some(VolumeOptions::default()),
            _ => None,
        };
        spec.placement.allow_empty_volumes = self == Self::Cache;
        spec.mounts = vec![Mount {
            source,
            target: "/data".into(),
            read_only: self == Self::ReadOnly,
            is_shared: self == Self::Shared,
            volume,
            ..Mount::default()
        }];
    }
}

/// Changes that people make to the data of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataFault {
    /// Deletes the volumes that no process uses, with Docker's own commands.
    Prune,
    /// Runs `goatctl volume rm` for such a volume.
    Remove,
    /// Empties the data directory of the agent of a machine that is off. It then joins with a new identity.
    Reinstall,
}

/// Gives most new services a mount, and adds faults and moves of their data.
pub(super) fn add_volumes(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 20);
    if !random.once_in(2) {
        return;
    }
    for scheduled in actions.iter_mut() {
        if let FaultAction::Ask { request: UserRequest::Create(service), .. } = &mut scheduled.action
            && !random.once_in(5)
        {
            let kind = random.pick(&MountKind::CHOICES);
            service.mount = Some(kind);
            service.replicas = if random.once_in(2) { 1 } else { service.replicas };
            // No version has accepted this combination.
            service.starts_first &= kind != MountKind::PerSlot;
        }
    }
    schedule(actions, 200, FaultAction::Ask { via: 0, request: UserRequest::RaiseFormat });
    for _ in 0..random.below(12) {
        let at_ms = random.between(3_000, parameters.heal_at_ms);
        let worker = random.index(parameters.workers);
        let fault = random.pick(&[DataFault::Prune, DataFault::Prune, DataFault::Remove, DataFault::Reinstall]);
        if fault != DataFault::Reinstall {
            schedule(actions, at_ms, FaultAction::Data { worker, fault });
        } else if parameters.fault_model != FaultModel::SingleWorker {
            schedule(actions, at_ms, FaultAction::CrashMachine(worker));
            schedule(actions, at_ms + 1, FaultAction::Data { worker, fault });
            schedule(actions, at_ms + random.between(100, 20_000), FaultAction::StartMachine(worker));
        }
    }
    for _ in 0..random.below(24) {
        let at_ms = random.between(3_000, parameters.heal_at_ms);
        let worker = random.index(parameters.workers);
        let request = UserRequest::MoveVolume { choice: random.below(16) as usize, worker };
        schedule(actions, at_ms, FaultAction::Ask { via: 0, request });
        if random.once_in(5) {
            let cancelled_ms = at_ms + random.below(3_000);
            schedule(actions, cancelled_ms, FaultAction::Ask { via: 0, request: UserRequest::CancelMove });
        }
    }
}
