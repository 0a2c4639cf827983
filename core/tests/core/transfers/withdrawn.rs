//! The release that starts on restored files while an update has not ended.

use goat_core::model::transfer::TransferPhase;
use goat_core::model::{Mode, RestartCondition, ServiceSpec, TaskId, TaskState};
use goat_core::state::command::{Action, TaskReport};

use super::targets::forced_restore;
use super::{DB, SOURCE, TARGET, TRANSFER, advance_to, lose, running};
use crate::support::{Leader, on_node, report_of, restarting, spec};
use crate::volumes::mounting;

const PAUSE: Action = Action::SetUpdatePaused { id: DB, paused: true };

fn set_image(leader: &mut Leader, image: &str) {
    leader.update(DB, |spec| spec.image = image.into());
}

/// Returns a cluster in which these releases have completed in turn.
fn after_releases(images: &[&str]) -> Leader {
    after_releases_of(mounting("data", 1), images)
}

fn after_releases_of(spec: ServiceSpec, images: &[&str]) -> Leader {
    let mut leader = running(spec);
    leader.done(crate::files::create("password", 9));
    for image in images {
        set_image(&mut leader, image);
        leader.run_workers_for(60_000, 10_000);
        assert_eq!(leader.state.current_update(DB), None);
    }
    leader
}

/// Restores the volume, and returns the images of the tasks that start afterwards.
fn images_after_restore(leader: &mut Leader) -> Vec<String> {
    let started = |leader: &Leader| -> Vec<TaskId> {
        leader
            .state
            .tasks_of_node(SOURCE)
            .chain(leader.state.tasks_of_node(TARGET))
            .filter(|task| task.started_at_ms.is_some())
            .map(|task| task.id)
            .collect()
    };
    let before = started(leader);
    leader.done(Action::ChangeTransfers(forced_restore(leader, None).expect("a node fits")));
    advance_to(leader, TransferPhase::Done);
    leader.run_workers_for(60_000, 10_000);
    let new = started(leader).into_iter().filter(|id| !before.contains(id));
    new.filter_map(|id| Some(leader.state.spec_of(leader.state.task(id)?)?.image.clone())).collect()
}

fn warning(leader: &Leader) -> &str {
    &leader.state.transfer(TRANSFER).expect("it was started").progress.warning
}

#[test]
fn a_withdrawn_release_does_not_start_on_restored_files() {
    for (is_lost, is_paused) in [(true, false), (true, true), (false, true)] {
        for is_rollback in [true, false] {
            let mut leader = after_releases(&["app:good", "app:bad"]);
            if is_lost {
                lose(&mut leader, SOURCE);
            }
            if is_rollback {
                leader.done(Action::RollBackService { id: DB, to: None, note: Default::default() });
            } else {
                set_image(&mut leader, "app:good");
            }
            if is_paused {
                leader.done(PAUSE);
            }
            leader.run_workers();
            assert_eq!(images_after_restore(&mut leader), ["app:good"], "{is_lost} {is_paused} {is_rollback}");
            assert_eq!(leader.state.revisions(DB).last().map(|it| it.state.as_str()), Some("completed"));
            assert_eq!(warning(&leader), "");
        }
    }
}

#[test]
fn the_release_from_before_a_paused_update_returns_with_a_warning() {
    for releases in [&["app:good"][..], &["app:good", "app:bad", "app:good"]] {
        for is_lost in [true, false] {
            let mut leader = after_releases(releases);
            if is_lost {
                lose(&mut leader, SOURCE);
            }
            set_image(&mut leader, "app:bad");
            leader.done(PAUSE);
            leader.run_workers();
            assert_eq!(images_after_restore(&mut leader), ["app:good"], "{releases:?} {is_lost}");
            assert!(warning(&leader).contains("the release from before it starts"), "{}", warning(&leader));
        }
    }
}

#[test]
fn a_service_that_was_stopped_during_a_paused_update_returns_with_the_earlier_release() {
    for (releases, paused) in [(&["app:good", "app:bad"][..], "app:good"), (&["app:good"], "app:bad")] {
        let mut leader = after_releases(releases);
        set_image(&mut leader, paused);
        leader.done(PAUSE);
        for replicas in [0, 1] {
            leader.done(Action::ScaleService { id: DB, replicas });
            leader.run_workers();
        }
        assert_eq!(leader.state.spec_of(leader.newest(DB, 1)).map(|spec| spec.image.as_str()), Some("app:good"));
    }
}

#[test]
fn a_withdrawn_release_that_no_volume_ties_does_not_start_on_restored_files() {
    let mut global = ServiceSpec { mode: Mode::Global, ..mounting("data", 1) };
    global.placement.constraints = vec![on_node("w1")];
    let mut leader = after_releases_of(global, &["app:good", "app:bad"]);
    set_image(&mut leader, "app:good");
    leader.done(PAUSE);
    leader.run_workers();
    assert_eq!(images_after_restore(&mut leader), ["app:good"]);
}

#[test]
fn a_restore_stops_no_release_whose_predecessor_cannot_start() {
    let mut leader = after_releases(&["app:good", "app:bad"]);
    set_image(&mut leader, "app:good");
    leader.settle();
    let report = report_of(leader.newest(DB, 1).id, TaskState::Failed, leader.now_ms);
    let report = TaskReport { exit_code: None, error: Some("no such image".into()), ..report };
    leader.done(Action::ReportTasks { node: SOURCE, reports: vec![report] });
    leader.settle();
    assert!(forced_restore(&leader, None).is_err_and(|text| text.contains("cannot start: no such image")));
    leader.done(Action::ScaleService { id: DB, replicas: 0 });
    leader.run_workers();
    assert!(forced_restore(&leader, None).is_ok());
}

#[test]
fn a_restore_at_0_replicas_warns_of_the_release_that_a_paused_update_starts() {
    let mut leader = after_releases(&["app:bad"]);
    set_image(&mut leader, "app:corrected");
    leader.done(PAUSE);
    leader.done(Action::ScaleService { id: DB, replicas: 0 });
    leader.run_workers();
    assert_eq!(images_after_restore(&mut leader), [""; 0]);
    assert!(warning(&leader).contains("the release from before it starts"), "{}", warning(&leader));
}

#[test]
fn a_withdrawn_release_returns_to_files_that_it_only_reads() {
    let mut reader = mounting("data", 1);
    reader.mounts[0].read_only = true;
    let mut leader = after_releases_of(reader, &["app:good", "app:bad"]);
    set_image(&mut leader, "app:good");
    leader.done(PAUSE);
    leader.run_workers();
    assert_eq!(images_after_restore(&mut leader), ["app:bad"]);
}

#[test]
fn a_restore_stops_no_release_whose_predecessor_waits_for_a_step() {
    let mut leader = after_releases(&[]);
    let step = leader.start(2, restarting(RestartCondition::No, spec("step", 1)));
    leader.end_newest(step, 1, TaskState::Complete);
    for image in ["app:good", "app:bad"] {
        leader.update(DB, |spec| (spec.image, spec.placement.after) = (image.into(), vec!["step".into()]));
        leader.run_workers_for(60_000, 10_000);
    }
    leader.update(step, |spec| spec.image = "app:good".into());
    set_image(&mut leader, "app:good");
    leader.run_workers();
    leader.end_newest(step, 1, TaskState::Failed);
    assert!(forced_restore(&leader, None).is_err_and(|text| text.contains("until step has completed")));
}
