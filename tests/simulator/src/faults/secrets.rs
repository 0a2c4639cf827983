//! Users who rotate secrets and remove the old ones by force, in one run of three. They have their own random stream.

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::{FileKind, Secret, ServiceFile, StoredFile};
use goat_core::state::State;
use goat_core::state::command::{Action, FileChange};
use serde::{Deserialize, Serialize};

use super::{FaultAction, ServiceParameters, UserRequest, schedule};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

const SECRETS: u64 = 3;

/// A request about a secret, which is a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretRequest {
    Create {
        secret: u64,
    },
    /// Updates a service so that it has only this secret and its sent files.
    Mount {
        secret: u64,
        service: u64,
    },
    Remove {
        secret: u64,
    },
}

impl SecretRequest {
    /// Returns `None` for a service that does not exist, and in formats that do not protect secrets.
    pub(crate) fn action(self, state: &State) -> Option<Action> {
        let (Self::Create { secret } | Self::Mount { secret, .. } | Self::Remove { secret }) = self;
        let name = format!("secret{secret}");
        let kind = FileKind::Secret;
        let action = match self {
            Self::Create { .. } => create_secret(name),
            Self::Mount { service, .. } => {
                let service = state.service_by_name(&ServiceParameters::name(service))?;
                let mut spec = (*service.spec).clone();
                spec.files.retain(|file| file.is_archive);
                spec.files.push(ServiceFile {
                    kind,
                    name,
                    target: "/run/secrets/key".into(),
                    user_id: 0,
                    group_id: 0,
                    mode: 0o400,
                    is_variable: false,
                    is_template: false,
                    is_archive: false,
                });
                Action::update_service(service.id, None, spec)
            }
            Self::Remove { .. } => Action::ChangeFiles(FileChange::Remove { kind, name, force: true }),
        };
        (state.format() >= SAFETY_FORMAT).then_some(action)
    }
}

pub(super) fn create_secret(name: String) -> Action {
    let file = StoredFile {
        kind: FileKind::Secret,
        name,
        labels: Default::default(),
        created_at_ms: 0,
        size_bytes: 1,
        sealed: Secret::new("sealed".into()),
        key_generation: 0,
    };
    Action::ChangeFiles(FileChange::Create { file: Box::new(file) })
}

/// Adds a rotation next to each update, which may fail.
pub(super) fn add_secrets(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 42);
    if !random.once_in(3) {
        return;
    }
    let mut requests = vec![(200, UserRequest::RaiseFormat)];
    for scheduled in actions.iter() {
        let FaultAction::Ask { request: UserRequest::Update { service, .. }, .. } = scheduled.action else { continue };
        let secret = random.below(SECRETS);
        let mut at_ms = scheduled.at_ms.saturating_sub(random.below(3_000));
        let removals = (1..SECRETS).map(|step| SecretRequest::Remove { secret: (secret + step) % SECRETS });
        for request in
            [SecretRequest::Create { secret }, SecretRequest::Mount { secret, service }].into_iter().chain(removals)
        {
            requests.push((at_ms, UserRequest::ChangeSecret(request)));
            at_ms += random.between(100, 1_000);
        }
    }
    for (at_ms, request) in requests {
        schedule(actions, at_ms, FaultAction::Ask { via: random.index(parameters.managers), request });
    }
}
