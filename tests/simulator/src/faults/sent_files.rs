//! Users who send a directory with each service and each update, in one run of four. They have their own random stream.
//!
//! As in `apply`, the archive is stored first. A request whose archive is not stored leaves the files as they are.

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::{FileKind, ServiceFile, ServiceSpec, volume};
use goat_core::state::State;
use goat_core::state::command::{Action, FileChange};
use serde::{Deserialize, Serialize};

use super::secrets::create_secret;
use super::{Defect, FaultAction, ServiceParameters, UserRequest, schedule, updated_spec};
use crate::random::Random;
use crate::script::{Parameters, ScheduledAction};

/// A request about the archive with one content of a service's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ArchiveRequest {
    Store { service: u64, content: u64 },
    Prune { service: u64, content: u64 },
}

impl ArchiveRequest {
    /// Returns `None` in formats without archives.
    pub(crate) fn action(self, state: &State) -> Option<Action> {
        let (Self::Store { service, content } | Self::Prune { service, content }) = self;
        let name = archive_name(&ServiceParameters::name(service), content);
        let action = match self {
            Self::Store { .. } => create_secret(name),
            Self::Prune { .. } => {
                Action::ChangeFiles(FileChange::Remove { kind: FileKind::Secret, name, force: false })
            }
        };
        (state.format() >= SAFETY_FORMAT).then_some(action)
    }
}

fn archive_name(service: &str, content: u64) -> String {
    format!("{service}-files-{content}")
}

/// Gives a spec the archive with this content, if that is stored. It fills the service's volume, or else is mounted.
pub(crate) fn with_sent_files(state: &State, mut spec: ServiceSpec, content: u64) -> ServiceSpec {
    let name = archive_name(&spec.name, content);
    if state.file(FileKind::Secret, &name).is_none() {
        return spec;
    }
    let filled = volume::local_mounts(&spec).find(|mount| !mount.read_only);
    let target = filled.map_or("/project", |mount| mount.target.as_str()).to_owned();
    spec.files.retain(|file| !file.is_archive);
    spec.files.push(ServiceFile {
        kind: FileKind::Secret,
        name,
        target,
        user_id: 0,
        group_id: 0,
        mode: 0o755,
        is_variable: false,
        is_template: false,
        is_archive: true,
    });
    // The image stays the same, so that the files alone must cause the update.
    updated_spec(&spec, 0, Defect::of(&spec))
}

pub(super) fn add_sent_files(parameters: &Parameters, actions: &mut Vec<ScheduledAction>) {
    let mut random = Random::new(parameters.seed, 45);
    // No planted bug concerns files, and only a few seeds reveal some of them.
    if !random.once_in(4) || parameters.bug.is_some() {
        return;
    }
    let mut requests = vec![(200, UserRequest::RaiseFormat)];
    for ScheduledAction { at_ms, action, .. } in actions.iter() {
        let (service, content) = match action {
            FaultAction::Ask { request: UserRequest::Create(created), .. } => (created.service, 0),
            FaultAction::Ask { request: UserRequest::Update { service, image, .. }, .. } => (*service, *image),
            _ => continue,
        };
        let store = ArchiveRequest::Store { service, content };
        requests.push((at_ms.saturating_sub(200), UserRequest::ChangeArchive(store)));
        if random.once_in(2) {
            let prune = ArchiveRequest::Prune { service, content: random.below(3) };
            requests.push((*at_ms + random.below(10_000), UserRequest::ChangeArchive(prune)));
        }
    }
    for (at_ms, request) in requests {
        schedule(actions, at_ms, FaultAction::Ask { via: random.index(parameters.managers), request });
    }
}
