//! No secret is removed while a service, one of its tasks, or the revision that last worked before an unfinished update has it.

use goat_core::model::{ServiceSpec, UpdateState};
use goat_core::state::change::ChangeSet;

use crate::world::World;

/// Returns the violation by a command that has removed a secret.
pub(super) fn check(world: &mut World, changes: &ChangeSet) -> Option<String> {
    let name = &changes.objects.iter().find(|change| change.kind == "secret" && change.is_removed)?.name;
    world.coverage.count(if name.contains("-files-") { "archives removed" } else { "secrets removed" });
    let state = &world.checker.committed_state;
    let has_it = |spec: &ServiceSpec| spec.files.iter().any(|file| file.name == *name);
    let mut live = state.tasks().filter(|task| !task.state.is_terminal());
    if let Some(task) = live.find(|task| state.spec_of(task).is_some_and(|spec| has_it(spec))) {
        return Some(format!("the secret {name} was removed although task {} has it", task.id));
    }
    state.services().find_map(|service| {
        let revisions = state.revisions(service.id);
        let worked = revisions.iter().rfind(|revision| revision.state == UpdateState::Completed);
        let worked = worked.and_then(|revision| state.spec(service.id, revision.spec_version));
        (has_it(&service.spec) || worked.is_some_and(|spec| has_it(spec)))
            .then(|| format!("the secret {name} was removed although {} or its rollback needs it", service.spec.name))
    })
}
