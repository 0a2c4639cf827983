//! The managers' judgement of an update. It takes precedence over what the tasks look like at the moment.

use std::time::Duration;

use goat_core::model::UpdateState;
use goat_proto::v1;

use super::{Change, ChangeKind, PollResult};
use crate::exit::{Exit, Failure};
use crate::rows::name_of;

/// Whether the managers are replacing the tasks of the service.
pub fn is_updating(service: &v1::Service) -> bool {
    service.revision.as_ref().is_some_and(|revision| revision.state() == Some(UpdateState::Updating))
}

/// Returns the result of an update or a rollback as far as the managers have decided it. `None`: the tasks decide.
pub fn update_result(service: &v1::Service, change: Change) -> Option<PollResult> {
    let revision = service.revision.as_ref()?;
    let is_result = match change.kind {
        ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run | ChangeKind::Transfer => false,
        ChangeKind::Update | ChangeKind::Rollback => revision.version >= change.version,
        ChangeKind::Resume => true,
    };
    if !is_result {
        return None;
    }
    let name = name_of(service);
    let is_rolled_back = revision.restores.is_some() && change.kind != ChangeKind::Rollback;
    match revision.state() {
        Some(UpdateState::Paused) if revision.waits_after_canary => Some(PollResult::Reached),
        Some(UpdateState::Paused) if revision.error.is_empty() => {
            let failure = Failure::failed(format!("the update of {name} was paused by a user"));
            Some(PollResult::Failed(failure.with_hint(format!("`goatctl service resume {name}` continues it"))))
        }
        // Another rollback would go back past the revision that this one restores.
        Some(UpdateState::Paused) if revision.restores.is_some() => {
            let restored = revision.restores.unwrap_or_default();
            let message = format!("the rollback of {name} to revision {restored} was paused: {}", revision.error);
            let hint = format!(
                "if the later release has changed its data, see \"Restore during an update\" in docs/backups.md; once the cause is \
                 gone, continue with `goatctl service resume {name}`"
            );
            Some(PollResult::Failed(Failure::new(Exit::TasksFail, message).with_hint(hint)))
        }
        Some(UpdateState::Paused) => {
            let hint = format!(
                "correct it with `goatctl service update`, go back with `goatctl service rollback {name}`, or continue with \
                 `goatctl service resume {name}`"
            );
            let message = format!("the update of {name} was paused: {}", revision.error);
            Some(PollResult::Failed(Failure::new(Exit::TasksFail, message).with_hint(hint)))
        }
        Some(UpdateState::Completed) if is_rolled_back => {
            let restored = revision.restores.unwrap_or_default();
            let separator = if revision.message.is_empty() { "" } else { ": " };
            let message = format!("{name} was rolled back to revision {restored}{separator}{}", revision.message);
            let hint = format!("`goatctl service history {name}` lists all revisions");
            Some(PollResult::Failed(Failure::new(Exit::TasksFail, message).with_hint(hint)))
        }
        // The managers still replace or monitor tasks.
        Some(UpdateState::Updating) => Some(PollResult::Pending(Duration::MAX)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: ChangeKind, version: u64) -> Change {
        Change { index: version, version, kind, monitor: Duration::ZERO }
    }

    fn result(state: &str, error: &str, restores: Option<u32>, kind: ChangeKind) -> Option<PollResult> {
        let (state, error, message) = (state.into(), error.into(), "revision 2 failed: web.1 failed".into());
        let revision = v1::Revision { number: 3, version: 7, state, error, restores, message, ..Default::default() };
        let service = v1::Service { revision: Some(revision), ..Default::default() };
        // A change of labels, for example, starts no revision.
        assert!(update_result(&service, change(ChangeKind::Update, 8)).is_none());
        update_result(&service, change(kind, 7))
    }

    #[test]
    fn a_paused_or_rolled_back_update_has_failed() {
        for (state, error, restores) in [("paused", "web.1 failed", None), ("completed", "", Some(1))] {
            match result(state, error, restores, ChangeKind::Update) {
                Some(PollResult::Failed(failure)) => {
                    assert_eq!(failure.exit, Exit::TasksFail);
                    assert!(failure.message.contains("web.1 failed"), "{failure}");
                }
                other => panic!("{state}: {other:?}"),
            }
        }
        let canary =
            v1::Revision { version: 7, state: "paused".into(), waits_after_canary: true, ..Default::default() };
        let service = v1::Service { revision: Some(canary), ..Default::default() };
        assert!(matches!(update_result(&service, change(ChangeKind::Update, 7)), Some(PollResult::Reached)));
        let by_user = result("paused", "", None, ChangeKind::Update);
        assert!(matches!(by_user, Some(PollResult::Failed(failure)) if failure.exit == Exit::Failed));
    }

    #[test]
    fn a_paused_rollback_is_continued_and_not_rolled_back() {
        let Some(PollResult::Failed(failure)) = result("paused", "web.1 failed", Some(1), ChangeKind::Update) else {
            panic!("it has failed")
        };
        assert!(failure.message.contains("to revision 1 was paused"), "{failure}");
        assert!(failure.hint.is_some_and(|it| it.contains("service resume") && !it.contains("service rollback")));
    }

    #[test]
    fn the_tasks_decide_about_all_other_changes() {
        assert!(result("completed", "", Some(1), ChangeKind::Rollback).is_none());
        assert!(result("paused", "web.1 failed", None, ChangeKind::Scale).is_none());
        assert!(result("completed", "", None, ChangeKind::Update).is_none());
        assert!(matches!(result("updating", "", None, ChangeKind::Update), Some(PollResult::Pending(_))));
        assert!(update_result(&v1::Service::default(), change(ChangeKind::Update, 1)).is_none());
    }
}
