//! Samples of commands and rows that concern secrets and configs.

use goat_core::model::{FileKind, KeyRing, Secret, ServiceFile, ServiceSpec, StoredFile};
use goat_core::state::command::{Action, FileChange};

use super::samples::{SERVICE, spec, text};
use crate::support::{Leader, rows_of, secret_file, stored_file};

/// One sample of each action that users request for secrets and configs.
pub fn actions() -> [Action; 6] {
    let file =
        StoredFile { labels: [(text("team"), text("a"))].into(), size_bytes: 9, ..stored_file(FileKind::Secret, "db") };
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
    let mut leader = Leader::of_the_second_release();
    for action in actions().into_iter().take(2) {
        leader.done(action);
    }
    let file = ServiceFile { user_id: 1, group_id: 2, ..secret_file("db") };
    leader.done(Action::create_service(SERVICE, Box::new(ServiceSpec { files: vec![file], ..*spec("a:1") })));
    rows_of(&leader.state)
}
