//! Moves and restores whose agent dies after each step of staging. A volume must always have its old files or its new ones, whole.
//!
//! The agents' code for transfers is real, and so is the connection between them. Docker, restic and the leader are not.

mod absent_store;
mod crash;
mod fake_runtime;
mod left_copies;
mod node;
mod retention;
mod rewinds;
mod scenario;

use std::fs;

use goat_core::model::TaskId;
use goat_worker::runtime::VolumeUser;

use crash::Crash;
use node::{Files, files};
use scenario::{ID, Kind, Phase, Scenario};

const KINDS: [Kind; 2] = [Kind::Move, Kind::Restore];

/// Returns a scenario for each step of each kind of transfer, in which the agent has died after that step, and the completed steps.
fn crashes() -> impl Iterator<Item = (Scenario, Vec<String>)> {
    let settings = KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]);
    settings.flat_map(|(kind, overwrites)| {
        (1..).map_while(move |max_steps| {
            let scenario = Scenario::new(kind, overwrites);
            let life = scenario.run(Crash::AfterSteps(max_steps));
            // Shown if the test fails.
            println!("{kind:?}, overwrites: {overwrites}, {life:?}");
            match life.result {
                None => Some((scenario, life.steps)),
                Some(result) => {
                    assert_eq!(result, Ok(()));
                    None
                }
            }
        })
    })
}

/// Returns a scenario whose agent has died right after it has exchanged the first volume.
fn crash_after_exchange(kind: Kind) -> Scenario {
    let scenario = Scenario::new(kind, true);
    assert_eq!(scenario.run(Crash::After("exchange")).result, None);
    scenario
}

/// Checks that the first volumes have their new files, one for each exchange, and that the others are as before.
fn assert_whole(scenario: &Scenario, steps: &[String], may_be_empty: bool) {
    let exchanges = steps.iter().filter(|step| *step == "exchange").count();
    for (number, name) in scenario.volumes.iter().enumerate() {
        let found = scenario.target.files(name);
        let expected = if number < exchanges { Some(files(name, "new")) } else { scenario.old_files(name) };
        let was_just_created = may_be_empty && expected.is_none() && found == Some(Files::new());
        assert!(found == expected || was_just_created, "{name} has {found:?}, not {expected:?}, after {steps:?}");
    }
}

fn assert_complete(scenario: &Scenario) {
    for name in scenario.volumes {
        assert_eq!(scenario.target.files(name), Some(files(name, "new")));
        assert_eq!(scenario.source.files(name), Some(files(name, "new")), "the source keeps its copy");
    }
    assert!(scenario.target.runtime.staging.borrow().is_empty());
}

#[test]
fn the_other_tests_stop_after_all_of_these_steps() {
    let steps = |kind| {
        let mut steps = Scenario::new(kind, true).run(Crash::Never).steps;
        // The number of passes depends on their speed.
        steps.dedup();
        steps.join(" ")
    };
    let commit = "create-volume exchange sync";
    assert_eq!(steps(Kind::Move), format!("pass mark pass mark {commit} {commit} remove-staging"));
    assert_eq!(steps(Kind::Restore), format!("clear download rename mark {commit} remove-staging"));
}

#[test]
fn after_a_crash_at_any_step_the_next_agent_completes_the_transfer() {
    for (scenario, steps) in crashes() {
        assert_whole(&scenario, &steps, true);
        assert_eq!(scenario.run(Crash::Never).result, Some(Ok(())));
        assert_complete(&scenario);
    }
}

#[test]
fn agents_that_crash_again_during_the_recovery_exchange_each_volume_once() {
    for (scenario, mut steps) in crashes() {
        // Each agent gets one step further than the last one.
        for max_steps in 1.. {
            let life = scenario.run(Crash::AfterSteps(max_steps));
            steps.extend(life.steps);
            assert_whole(&scenario, &steps, true);
            if let Some(result) = life.result {
                assert_eq!(result, Ok(()));
                break;
            }
        }
        assert_complete(&scenario);
        assert_eq!(steps.iter().filter(|step| *step == "exchange").count(), scenario.volumes.len(), "{steps:?}");
    }
}

#[test]
fn a_transfer_that_is_abandoned_after_a_crash_at_any_step_leaves_whole_volumes_and_no_empty_one() {
    for (scenario, steps) in crashes() {
        scenario.phase.set(Phase::Ended);
        // The agents that clean up crash, too.
        while scenario.run(Crash::AfterSteps(1)).result.is_none() {
            assert_whole(&scenario, &steps, true);
        }
        assert_whole(&scenario, &steps, false);
        assert!(scenario.target.runtime.staging.borrow().is_empty());
    }
}

#[test]
fn a_moved_volume_has_the_labels_of_its_source_after_a_crash_at_any_step() {
    for (scenario, _) in crashes().filter(|(scenario, _)| scenario.volumes.len() > 1) {
        assert_eq!(scenario.run(Crash::Never).result, Some(Ok(())));
        for name in scenario.volumes {
            assert_eq!(scenario.target.runtime.volumes.lock()[*name].labels, [("name".into(), (*name).into())].into());
        }
    }
}

#[test]
fn an_interrupted_download_leaves_no_file_in_the_volume() {
    let scenario = Scenario::new(Kind::Restore, true);
    let interrupt = scenario.source.dir.path().join("interrupt");
    fs::write(&interrupt, "").expect("written");
    assert_eq!(scenario.run(Crash::Never).result, Some(Ok(())));
    assert!(!interrupt.exists(), "restic was killed once");
    assert_complete(&scenario);
}

#[test]
fn a_volume_that_is_deleted_after_its_exchange_fails_the_transfer_instead_of_being_empty() {
    for kind in KINDS {
        let scenario = crash_after_exchange(kind);
        scenario.target.runtime.delete_volume("db");
        let result = scenario.run(Crash::Never).result.expect("the agent lives");
        assert!(result.as_ref().is_err_and(|error| error.contains("was deleted or replaced")), "{kind:?}: {result:?}");
        assert_eq!(scenario.target.files("db"), None);
    }
}

#[test]
fn staged_files_that_are_lost_do_not_count_as_exchanged() {
    let scenario = Scenario::new(Kind::Restore, true);
    assert_eq!(scenario.run(Crash::After("mark")).result, None);
    fs::remove_dir_all(scenario.target.runtime.staging.borrow()[&ID].join("0")).expect("removed");
    let result = scenario.run(Crash::Never).result.expect("the agent lives");
    assert!(result.is_err(), "the volume has {:?}", scenario.target.files("db"));
    assert_eq!(scenario.target.files("db"), Some(files("db", "old")));
}

/// A failure would tell the user that the volume still has its old files.
#[test]
fn a_container_that_starts_after_the_exchange_does_not_fail_a_restore() {
    let scenario = crash_after_exchange(Kind::Restore);
    let user = VolumeUser { container_id: "c".into(), name: "shell".into(), can_write: true, ..VolumeUser::default() };
    scenario.target.runtime.users.lock().push(user);
    assert_eq!(scenario.run(Crash::Never).result, Some(Ok(())));
    assert_complete(&scenario);
}

fn assert_refused_before_the_stop(scenario: &Scenario, words: &str) {
    let result = scenario.run(Crash::Never).result.expect("the agent lives");
    assert!(result.as_ref().is_err_and(|error| error.contains(words)), "{result:?}");
    assert_eq!(scenario.phase.get(), Phase::Preparing);
    assert_eq!(scenario.target.files("db"), Some(files("db", "old")));
}

#[test]
fn a_reader_that_is_not_a_task_prevents_a_restore_before_the_stop() {
    let scenario = Scenario::new(Kind::Restore, true);
    scenario.target.runtime.users.lock().push(VolumeUser { name: "shell".into(), ..VolumeUser::default() });
    assert_refused_before_the_stop(&scenario, "shell, which is not a task");
}

#[test]
fn a_link_to_another_disk_is_not_replaced() {
    for kind in KINDS {
        let scenario = Scenario::new(kind, true);
        let link = scenario.target.dir.path().join("volumes/db/_data");
        let disk = scenario.target.dir.path().join("disk");
        fs::rename(&link, &disk).expect("renamed");
        std::os::unix::fs::symlink(&disk, &link).expect("linked");
        assert_refused_before_the_stop(&scenario, "is a link");
    }
}

#[test]
fn a_task_that_mounts_the_volume_by_its_path_prevents_a_transfer_before_the_stop() {
    for kind in KINDS {
        for can_write in [false, true] {
            let scenario = Scenario::new(kind, true);
            let node = if kind == Kind::Move { &scenario.source } else { &scenario.target };
            let task = Some(TaskId::from_bits(1));
            node.runtime.users.lock().push(VolumeUser { task, can_write, is_by_path: true, ..VolumeUser::default() });
            assert_refused_before_the_stop(&scenario, "mounts it by its path");
        }
    }
}
