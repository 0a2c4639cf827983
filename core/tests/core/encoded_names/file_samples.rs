//! Samples of commands and rows that concern secrets and configs.

use goat_core::codec::SECOND_RELEASE_FORMAT;
use goat_core::model::{FileKind, KeyRing, Secret, ServiceFile, ServiceSpec, StoredFile};
use goat_core::orchestrator::Policy;
use goat_core::state::command::{Action, FileChange};

use super::samples::{SERVICE, spec, text};
use crate::support::Leader;

/// One sample of each action that users request for secrets and configs.
pub fn actions() -> [Action; 6] {
    let file = StoredFile {
        kind: FileKind::Secret,
        name: text("db"),
        labels: [(text("team"), text("a"))].into(),
        created_at_ms: 0,
        size_bytes: 9,
        key_generation: 0,
        sealed: Secret::new(text("sealed")),
    };
    [
        FileChange::SetKey { key: Secret::new(text("key")) },
        FileChange::Create { file: Box::new(file.clone()) },
        FileChange::Remove { kind: FileKind::Secret, name: text("db"), force: false },
        FileChange::RotateKey {
            keys: KeyRing {
                key: Secret::new(text("new")),
                generation: 1,
                previous: vec![(0, Secret::new(text("old")))],
                autolock: true,
            },
        },
        FileChange::Reencrypt { file: Box::new(StoredFile { key_generation: 1, ..file }) },
        FileChange::SetLabels { kind: FileKind::Secret, name: "db".into(), labels: [("a".into(), "b".into())].into() },
    ]
    .map(Action::ChangeFiles)
}

/// The rows of a service with a secret.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_first_format(Policy::default());
    leader.done(Action::SetFormat { format: SECOND_RELEASE_FORMAT });
    for action in actions().into_iter().take(2) {
        leader.done(action);
    }
    let (kind, target) = (FileKind::Secret, text("/run/secrets/db"));
    let file = ServiceFile {
        kind,
        name: text("db"),
        target,
        user_id: 1,
        group_id: 2,
        mode: 0o400,
        is_template: false,
        is_archive: false,
        is_variable: false,
    };
    leader.done(Action::create_service(SERVICE, Box::new(ServiceSpec { files: vec![file], ..*spec("a:1") })));
    leader.state.rows().into_iter().filter_map(|row| Some((row.key, row.value?))).collect()
}
