//! Applying the progress of updates: pausing, completing and failing them.

use super::apply::{Apply, ApplyResult};
use super::command::{Answer, Refusal};
use super::{files, notices, revisions};
use crate::model::notice::NoticeKind;
use crate::model::{ChangeNote, FailureAction, Revision, ServiceId, UpdateState};

/// Pauses an update or continues it.
pub(super) fn set_update_paused(apply: &mut Apply<'_>, id: ServiceId, paused: bool) -> ApplyResult {
    let (name, version) = apply.live_service(id).map(|service| (service.spec.name.clone(), service.version))?;
    let mut revisions = apply.state.revisions(id).to_vec();
    let (from, to) = match paused {
        true => (UpdateState::Updating, UpdateState::Paused),
        false => (UpdateState::Paused, UpdateState::Updating),
    };
    let Some(current) = revisions.last_mut().filter(|current| current.state == from) else {
        let what = format!("no update of service {name:?} is {}", if paused { "in progress" } else { "paused" });
        return Err(Refusal::Impossible { what });
    };
    (current.state, current.error) = (to, None);
    if !paused {
        current.started_at_ms = apply.now_ms;
    }
    revisions::put_revisions(apply, id, revisions);
    Ok(Answer::Service { id, version })
}

/// Ends an update successfully. Returns `false` if it is not in progress.
pub(super) fn complete_update(apply: &mut Apply<'_>, id: ServiceId, number: u32) -> bool {
    let finished_at_ms = Some(apply.now_ms);
    change_update(apply, id, number, |update| {
        (update.state, update.finished_at_ms) = (UpdateState::Completed, finished_at_ms);
    })
}

/// Makes an update wait after its first slots, until a user continues it. Returns `false` if it is not in progress.
pub(super) fn pause_after_canary(apply: &mut Apply<'_>, id: ServiceId, number: u32) -> bool {
    change_update(apply, id, number, |update| {
        (update.state, update.has_passed_canary) = (UpdateState::Paused, true);
    })
}

fn change_update(apply: &mut Apply<'_>, id: ServiceId, number: u32, change: impl FnOnce(&mut Revision)) -> bool {
    let Some(mut revisions) = revisions_in_progress(apply, id, number) else { return false };
    revisions.last_mut().map(change);
    revisions::put_revisions(apply, id, revisions);
    true
}

/// Applies the failure action to an update with too many failures. Without a revision to restore, the update is
/// paused. Returns `false` if it is not in progress.
pub(super) fn fail_update(apply: &mut Apply<'_>, id: ServiceId, number: u32, error: &str) -> bool {
    let Some(mut revisions) = revisions_in_progress(apply, id, number) else { return false };
    let Some(service) = apply.state.service(id).cloned() else { return false };
    let Some(current) = revisions.last_mut() else { return false };
    let previous = apply.state.previous_revision(id);
    let previous = previous.filter(|previous| !apply.state.is_same_as_current(&service, previous)).cloned();
    // Earlier formats let users remove the secrets of this revision.
    let previous = previous.filter(|previous| !files::lacks_files(apply.state, id, previous));
    current.error = Some(error.to_owned());
    let target = previous.filter(|_| current.policy(&service.spec).failure_action == FailureAction::Rollback);
    current.state = if target.is_some() { UpdateState::Failed } else { UpdateState::Paused };
    revisions::put_revisions(apply, id, revisions);
    let name = &service.spec.name;
    let effect = if target.is_some() { "is rolled back" } else { "is paused" };
    let text = format!("the update of {name} to revision {number} has failed, and {effect}: {error}");
    notices::notify(apply, NoticeKind::UpdateFailed, name, text);
    if let Some(target) = target {
        let message = format!("revision {number} failed: {error}");
        revisions::restore_revision(apply, service, &target, ChangeNote { message, ..ChangeNote::default() });
    }
    true
}

/// Returns the revisions of a service if the update of the last one, with this number, is in progress.
fn revisions_in_progress(apply: &Apply<'_>, id: ServiceId, number: u32) -> Option<Vec<Revision>> {
    let current = apply.state.current_update(id).filter(|current| current.number == number);
    current.map(|_| apply.state.revisions(id).to_vec())
}
