//! The rights of a deployer for the actions that the table in `state/actions.rs` does not leave to admins.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::ownership::Scope;
use super::{Denial, confinement, only_admins};
use crate::model::network::NetworkChange;
use crate::model::{ImageChange, ServiceId, ServiceSpec, TaskId};
use crate::state::command::{FileChange, ServiceChange};
use crate::state::revisions;

pub fn check_service(scope: &Scope<'_>, id: ServiceId) -> Result<(), Denial> {
    scope.service(id).map(drop)
}

pub fn check_task(scope: &Scope<'_>, id: TaskId) -> Result<(), Denial> {
    scope.state.task(id).map_or(Ok(()), |task| check_service(scope, task.service))
}

/// A deployer may scale and restart any service of its stacks, also one whose spec only an administrator could write.
pub fn check_spec(scope: &Scope<'_>, id: ServiceId, spec: &ServiceSpec) -> Result<(), Denial> {
    let current = scope.service(id)?.filter(|row| !row.removed).map(|row| &*row.spec);
    if current.is_some_and(|current| ServiceSpec { mode: current.mode, ..spec.clone() } == *current) {
        return Ok(());
    }
    confinement::check(scope, spec, current).map_err(|reason| format!("{:.80}: {reason}", spec.name))
}

pub fn check_change(scope: &Scope<'_>, change: &ServiceChange) -> Result<(), Denial> {
    match &change.spec {
        Some(spec) => check_spec(scope, change.id, spec),
        None => check_service(scope, change.id),
    }
}

pub fn check_rollback(scope: &Scope<'_>, id: ServiceId, to: Option<u32>) -> Result<(), Denial> {
    check_service(scope, id)?;
    // An earlier revision may have what an administrator has taken away since.
    revisions::rollback_spec(scope.state, id, to).map_or(Ok(()), |spec| check_spec(scope, id, spec))
}

pub fn check_files(scope: &Scope<'_>, change: &FileChange) -> Result<(), Denial> {
    match change {
        FileChange::Create { file } => scope.check_new_file(file.kind, &file.name, &file.labels),
        FileChange::SetLabels { kind, name, labels } => {
            scope.check_file(*kind, name).and_then(|()| scope.check_label(labels))
        }
        FileChange::Remove { kind, name, .. } => scope.check_file(*kind, name),
        FileChange::SetKey { .. } | FileChange::RotateKey { .. } | FileChange::Reencrypt { .. } => only_admins(),
    }
}

pub fn check_networks(scope: &Scope<'_>, change: &NetworkChange) -> Result<(), Denial> {
    match change {
        NetworkChange::Create(new) => scope.check_new_network(new),
        NetworkChange::Remove { name } => scope.check_network(name),
    }
}

pub fn check_images(scope: &Scope<'_>, change: &ImageChange) -> Result<(), Denial> {
    match change {
        ImageChange::Add { image } => scope.check_push(image),
        ImageChange::Remove { reference } => scope.check_image_removal(reference),
        ImageChange::SetKeepers { .. } | ImageChange::Report { .. } | ImageChange::Collect { .. } => only_admins(),
    }
}
