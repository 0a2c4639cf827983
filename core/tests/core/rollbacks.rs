//! Back to what worked: the revision that a rollback restores, and the settings that it keeps.

use goat_core::model::{FailureAction, OnDisconnect, ServiceSpec, UpdateState};
use goat_core::state::command::Action;

use crate::support::{GIB, Leader, WEB, needing, on_node, spec};

fn leader_with(change: impl FnOnce(&mut ServiceSpec)) -> Leader {
    let mut web = spec("web", 1);
    web.update.failure_action = FailureAction::Rollback;
    web.update.monitor_ms = 5_000;
    change(&mut web);
    Leader::running(1, web)
}

/// Updates the service to a spec that fits, and lets its first task fail.
fn deploy_and_fail(leader: &mut Leader) {
    leader.update(WEB, |spec| {
        spec.reservations = needing(0, 0);
        spec.image = "registry.example/bad:1".into();
    });
    leader.run_workers();
    leader.fail(leader.newest(WEB, 1).id, "exit");
    leader.settle();
}

fn roll_back(leader: &mut Leader) -> ServiceSpec {
    leader.done(Action::RollBackService { id: WEB, to: None, note: Default::default() });
    leader.spec(WEB)
}

#[test]
fn an_automatic_rollback_skips_revisions_that_never_ran_however_many_they_are() {
    let mut leader = leader_with(|_| {});
    for gib in 900..915 {
        leader.update(WEB, |spec| spec.reservations = needing(0, gib * GIB));
        leader.run_workers();
    }
    deploy_and_fail(&mut leader);
    assert_eq!(leader.state.revisions(WEB).last().map(|revision| revision.restores), Some(Some(1)));
}

#[test]
fn an_update_is_paused_if_the_first_revision_never_ran_either() {
    let mut leader = leader_with(|spec| spec.reservations = needing(0, 900 * GIB));
    deploy_and_fail(&mut leader);
    let states: Vec<_> = leader.state.revisions(WEB).iter().map(|revision| revision.state).collect();
    assert_eq!(states, [UpdateState::Superseded, UpdateState::Paused]);
}

#[test]
fn a_rollback_keeps_settings_that_were_changed_on_their_own() {
    let mut leader = leader_with(|spec| spec.on_disconnect = Some(OnDisconnect::Keep));
    leader.update(WEB, |spec| {
        spec.env.insert("V".into(), "2".into());
        spec.restart.delay_ms = 7;
        spec.labels.insert("version".into(), "2".into());
    });
    let constraints = vec![on_node("w1")];
    leader.update(WEB, |spec| {
        spec.on_disconnect = Some(OnDisconnect::Stop);
        spec.placement.constraints.clone_from(&constraints);
        spec.restart.delay_ms = 9;
    });
    let restored = roll_back(&mut leader);
    assert!(restored.env.is_empty() && restored.labels.is_empty(), "the revision itself changed these");
    assert_eq!((restored.on_disconnect, restored.restart.delay_ms), (Some(OnDisconnect::Stop), 9));
    assert_eq!(restored.placement.constraints, constraints);
    let again = roll_back(&mut leader);
    assert_eq!((again.labels.len(), again.on_disconnect), (1, Some(OnDisconnect::Stop)));
}
