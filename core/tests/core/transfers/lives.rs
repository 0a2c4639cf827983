//! The lives of volumes: what begins and what continues one, and the backups after an empty start.

use goat_core::codec::{FORMAT, SAFETY_FORMAT};
use goat_core::model::backup::BackupMethod;
use goat_core::model::notice::NoticeKind;
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferProgress, TransferWork};
use goat_core::model::volume::FoundVolume;
use goat_core::model::{LifeId, NodeId, OnDisconnect, ServiceSpec, TASK_LEASES_LABEL, TransferId, Version};
use goat_core::problems::backups::backup_warnings;
use goat_core::state::command::Action;
use goat_core::volumes::transfers::plan_timed;

use super::backups::{follow_schedule, restore, scheduled, store, with_schedule};
use super::{DB, SOURCE, TARGET, TRANSFER, advance_to, lose, running, running_in, start_move};
use crate::notices::waiting;
use crate::support::{HOUR_MS, Leader, Registration, on_node};
use crate::volumes::mounting;

const SECOND: TransferId = TransferId::from_bits(2);

fn life(leader: &Leader) -> LifeId {
    leader.state.only_copy("data").expect("one copy is in use").life()
}

fn warnings(leader: &Leader) -> String {
    backup_warnings(&leader.state, leader.now_ms).join("\n")
}

/// Completes all phases of the second transfer with this progress.
fn complete_second(leader: &mut Leader, progress: &TransferProgress) {
    for phase in [TransferPhase::Preparing, TransferPhase::Copying, TransferPhase::Finishing] {
        leader.done(Action::ChangeTransfers(TransferChange::Complete {
            id: SECOND,
            phase,
            progress: progress.clone(),
        }));
        leader.run_workers();
    }
    assert_eq!(leader.state.transfer(SECOND).map(|row| row.phase), Some(TransferPhase::Done));
}

/// Saves the volume, loses its node, and lets its task start empty on the other one. Returns the life that was saved.
fn start_empty(leader: &mut Leader) -> LifeId {
    follow_schedule(leader, 1);
    advance_to(leader, TransferPhase::Done);
    let saved = life(leader);
    lose(leader, SOURCE);
    let way_back = "run `goatctl volume restore data --force`; but that backup is in the directory \"/srv/backups\"";
    assert!(warnings(leader).contains(way_back), "{}", warnings(leader));
    assert!(warnings(leader).ends_with("`goatctl volume backups data` lists it"), "{}", warnings(leader));
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    leader.run_workers();
    saved
}

/// Lets the next scheduled time pass, and returns whether a backup has started.
fn starts_backup(leader: &mut Leader) -> bool {
    leader.advance_clock(HOUR_MS);
    let id = TransferId::from_bits(leader.now_ms);
    leader.done(Action::ChangeTransfers(plan_timed(&leader.state, leader.now_ms, id).expect("one is due")));
    leader.state.transfer(id).is_some()
}

#[test]
fn a_lost_volume_without_a_backup_of_this_cluster_leads_to_its_store() {
    let mut leader = with_schedule(BackupMethod::Pause);
    lose(&mut leader, SOURCE);
    let text = warnings(&leader);
    assert!(text.contains("has made no backup of it; `goatctl volume backups data` lists"), "{text}");
}

/// Restores a backup of this life on the volume's node.
fn restore_life(leader: &mut Leader, life: LifeId) {
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: "ab".into() };
    let work = TransferWork::Restore { backup, overwrites: true };
    let id = TransferId::from_bits(leader.now_ms);
    leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["data".into()], SOURCE, work)));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
        let progress = TransferProgress { life: Some(life), ..TransferProgress::default() };
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress }));
        leader.run_workers();
    }
    assert_eq!(leader.state.transfer(id).map(|row| row.phase), Some(TransferPhase::Done));
    leader.advance_clock(1);
}

#[test]
fn the_last_backup_is_promised_only_while_the_volume_has_its_life() {
    for (returns, promise) in [(false, "is of the data that a restore has replaced"), (true, "has a backup that is")] {
        let mut leader = with_schedule(BackupMethod::Pause);
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Done);
        let saved = life(&leader);
        restore_life(&mut leader, LifeId::from_bits(77));
        if returns {
            restore_life(&mut leader, saved);
        }
        lose(&mut leader, SOURCE);
        assert!(warnings(&leader).contains(promise), "{}", warnings(&leader));
    }
}

#[test]
fn a_move_continues_a_life() {
    let mut leader = running(mounting("data", 1));
    let before = life(&leader);
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Done);
    assert_eq!(life(&leader), before);
    assert_ne!(before, LifeId::ADOPTED);
}

#[test]
fn nothing_is_saved_after_an_empty_start_until_the_volume_is_restored() {
    let mut upgraded = scheduled(running_in(SAFETY_FORMAT, mounting("data", 1)), BackupMethod::Pause);
    upgraded.done(Action::SetFormat { format: FORMAT });
    for mut leader in [with_schedule(BackupMethod::Pause), upgraded] {
        let saved = start_empty(&mut leader);
        assert_ne!(life(&leader), saved);
        assert!(warnings(&leader).contains("as after an empty start"), "{}", warnings(&leader));
        assert!(!starts_backup(&mut leader));
        let Action::ChangeTransfers(TransferChange::Start { volumes, work, .. }) = restore(TARGET, true) else {
            unreachable!()
        };
        leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, volumes, TARGET, work)));
        complete_second(&mut leader, &TransferProgress { life: Some(saved), ..Default::default() });
        assert_eq!(life(&leader), saved);
        assert_eq!(leader.state.backups_of("data").map(|row| &row.failure), Some(&None));
        assert!(starts_backup(&mut leader));
    }
}

#[test]
fn a_confirmed_backup_lets_the_schedule_save_the_new_life() {
    let mut leader = with_schedule(BackupMethod::Pause);
    start_empty(&mut leader);
    let settings = leader.state.backups_of("data").expect("it has a schedule").settings.clone();
    let start = |is_confirmed| {
        let work = TransferWork::Backup(Box::new(settings.clone()));
        Action::ChangeTransfers(TransferChange::Start {
            id: SECOND,
            volumes: vec!["data".into()],
            node: TARGET,
            work,
            is_confirmed,
        })
    };
    assert!(leader.refused(start(false)).to_string().ends_with("`goatctl volume backup data --confirm`"));
    leader.done(start(true));
    complete_second(&mut leader, &TransferProgress::default());
    assert_eq!(warnings(&leader), "");
    assert!(starts_backup(&mut leader));
}

#[test]
fn the_warning_of_a_scheduled_backup_is_reported() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Copying);
    let progress = TransferProgress { snapshot: "ab".into(), warning: "data is empty".into(), ..Default::default() };
    for phase in [TransferPhase::Copying, TransferPhase::Finishing] {
        let progress = progress.clone();
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id: TRANSFER, phase, progress }));
        leader.run_workers();
    }
    assert_eq!(warnings(&leader), "the last backup of data has warned: data is empty");
    assert_eq!(waiting(&leader), [NoticeKind::BackupWarned]);
    assert!(is_doubtful(&leader));
}

fn is_doubtful(leader: &Leader) -> bool {
    leader.state.backups_of("data").expect("it has a schedule").is_last_doubtful()
}

#[test]
fn a_warning_that_lasts_is_posted_once_and_ends_with_a_sound_backup() {
    let mut leader = with_schedule(BackupMethod::Pause);
    for (id, warning, notices) in
        [(1, "data is empty", 1), (2, "data is empty", 1), (3, "", 1), (4, "data is empty", 2)]
    {
        let id = TransferId::from_bits(id);
        leader.advance_clock(HOUR_MS);
        leader.done(Action::ChangeTransfers(plan_timed(&leader.state, leader.now_ms, id).expect("one is due")));
        let progress = TransferProgress { snapshot: format!("a{id}"), warning: warning.into(), ..Default::default() };
        for phase in [TransferPhase::Preparing, TransferPhase::Copying, TransferPhase::Finishing] {
            let progress = progress.clone();
            leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress }));
            leader.run_workers();
        }
        assert_eq!(waiting(&leader), vec![NoticeKind::BackupWarned; notices], "backup {id}");
        assert_eq!(is_doubtful(&leader), !warning.is_empty(), "backup {id}");
    }
}

#[test]
fn a_backup_that_is_far_smaller_is_reported() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Finishing);
    let progress = TransferProgress { snapshot: "ab".into(), earlier_bytes: 5 << 20, ..Default::default() };
    leader.done(Action::ChangeTransfers(TransferChange::Complete {
        id: TRANSFER,
        phase: TransferPhase::Finishing,
        progress,
    }));
    assert!(
        warnings(&leader).starts_with("the last backup of data has 0 B, and an earlier one 5.0 MiB"),
        "{}",
        warnings(&leader)
    );
    assert_eq!(waiting(&leader), [NoticeKind::BackupShrunk]);
}

fn report_life(leader: &mut Leader, node: NodeId, life: LifeId) {
    let found = FoundVolume { name: "data".into(), creator: Some(node), life: Some(life), ..Default::default() };
    leader.done(Action::ReportVolumes { node, found: vec![found] });
}

#[test]
fn a_volume_that_was_given_up_has_its_life_again_if_the_next_task_finds_it() {
    let mut pinned = mounting("data", 1);
    pinned.placement.constraints = vec![on_node("w1")];
    let mut leader = scheduled(running(pinned), BackupMethod::Pause);
    let saved = start_empty(&mut leader);
    leader.register(Registration::current(SOURCE.bits()));
    leader.run_workers();
    report_life(&mut leader, SOURCE, saved);
    assert_eq!((life(&leader), warnings(&leader)), (saved, String::new()));
}

#[test]
fn a_report_from_before_a_restore_does_not_take_its_life_back() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let before = life(&leader);
    leader.done(restore(SOURCE, true));
    advance_to(&mut leader, TransferPhase::Done);
    let restored = life(&leader);
    assert_ne!(restored, before);
    report_life(&mut leader, SOURCE, before);
    assert_eq!(life(&leader), restored);
}

#[test]
fn managers_from_a_snapshot_learn_of_a_life_that_has_begun_right_after_it() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(SOURCE, true));
    advance_to(&mut leader, TransferPhase::Done);
    leader.done(Action::BootstrapFromSnapshot {
        id: 100,
        name: "m9".into(),
        address: "m9.example:1".into(),
        skip_versions: 1_000,
    });
    let of_failed_load = LifeId::beginning_with(SECOND.bits(), "data");
    report_life(&mut leader, SOURCE, of_failed_load);
    assert_eq!(life(&leader), of_failed_load);
}

pub fn recover(leader: &mut Leader) {
    let (name, address) = ("m9".into(), "m9.example:1".into());
    leader.done(Action::BootstrapFromSnapshot { id: 100, name, address, skip_versions: 1_000 });
}

/// Reports the copy in use, and returns whether its backups then wait for a restore.
fn awaits_restore_after(leader: &mut Leader, life: LifeId, restored_by: Option<TransferId>) -> bool {
    let last_use = leader.state.only_copy("data").expect("one copy is in use").last_use;
    let found = FoundVolume {
        name: "data".into(),
        creator: Some(SOURCE),
        life: Some(life),
        last_use,
        restored_by,
        ..Default::default()
    };
    leader.done(Action::ReportVolumes { node: SOURCE, found: vec![found] });
    leader.state.awaits_restore(leader.state.backups_of("data").expect("it has a schedule"))
}

#[test]
fn recovered_managers_learn_that_the_load_of_their_snapshot_has_succeeded() {
    for (restored_by, awaits) in [(Some(SECOND), false), (Some(TransferId::from_bits(77)), true), (None, true)] {
        let mut leader = with_schedule(BackupMethod::Pause);
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Done);
        let saved = life(&leader);
        let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
        let work = TransferWork::Load { backup, command: vec!["load".into()], service: String::new() };
        leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data".into()], SOURCE, work)));
        let prepared =
            TransferChange::Complete { id: SECOND, phase: TransferPhase::Preparing, progress: Default::default() };
        leader.done(Action::ChangeTransfers(prepared));
        recover(&mut leader);
        assert_eq!(awaits_restore_after(&mut leader, saved, restored_by), awaits, "{restored_by:?}");
    }
}

#[test]
fn recovered_managers_continue_a_life_that_was_restored_after_their_snapshot() {
    for (is_recovered, restored_by, awaits) in
        [(true, Some(SECOND), false), (true, None, true), (false, Some(SECOND), true)]
    {
        let mut leader = with_schedule(BackupMethod::Pause);
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Done);
        if is_recovered {
            recover(&mut leader);
        }
        let earlier = LifeId::beginning_with(77, "data");
        assert_eq!(awaits_restore_after(&mut leader, earlier, restored_by), awaits, "{is_recovered} {restored_by:?}");
    }
}

#[test]
fn a_life_that_a_later_transfer_begins_counts_right_after_a_restore() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(SOURCE, true));
    advance_to(&mut leader, TransferPhase::Done);
    leader.advance_clock(1);
    let work =
        TransferWork::Backup(leader.state.backups_of("data").expect("it has a schedule").settings.clone().into());
    leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data".into()], SOURCE, work)));
    let begun = LifeId::beginning_with(SECOND.bits(), "data");
    report_life(&mut leader, SOURCE, begun);
    assert_eq!(life(&leader), begun);
}

#[test]
fn nothing_is_saved_after_a_load_that_has_broken_off() {
    for (phase, is_saved) in [(TransferPhase::Preparing, true), (TransferPhase::Copying, false)] {
        let mut leader = with_schedule(BackupMethod::Pause);
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Done);
        let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
        let work = TransferWork::Load { backup, command: vec!["load".into()], service: String::new() };
        leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data".into()], SOURCE, work)));
        if phase == TransferPhase::Copying {
            let prepared =
                TransferChange::Complete { id: SECOND, phase: TransferPhase::Preparing, progress: Default::default() };
            leader.done(Action::ChangeTransfers(prepared));
        }
        leader.done(Action::ChangeTransfers(TransferChange::Cancel { id: SECOND }));
        assert_eq!(starts_backup(&mut leader), is_saved, "{phase:?}");
    }
}

#[test]
fn a_schedule_for_a_volume_that_its_service_has_left_is_reported() {
    let mut leader = with_schedule(BackupMethod::Pause);
    assert_eq!(warnings(&leader), "");
    leader.done(Action::RemoveService { id: DB });
    leader.run_workers();
    assert!(warnings(&leader).contains("which no service mounts"), "{}", warnings(&leader));
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    assert!(warnings(&leader).contains("which does not exist"), "{}", warnings(&leader));
}

#[test]
fn an_earlier_copy_that_is_older_than_the_backup_is_not_saved() {
    for is_saved_later in [false, true] {
        let mut leader = with_schedule(BackupMethod::Pause);
        start_move(&mut leader);
        advance_to(&mut leader, TransferPhase::Done);
        leader.run_workers();
        if is_saved_later {
            leader.advance_clock(1);
            let work = TransferWork::Backup(
                leader.state.backups_of("data").expect("it has a schedule").settings.clone().into(),
            );
            leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data".into()], TARGET, work)));
            complete_second(&mut leader, &TransferProgress::default());
        }
        lose(&mut leader, TARGET);
        leader.done(Action::RemoveVolume { name: "data".into(), node: TARGET });
        leader.run_workers();
        assert_eq!(leader.state.only_copy("data").map(|copy| copy.node), Ok(SOURCE));
        assert_eq!(warnings(&leader).contains("the return to an earlier copy"), is_saved_later);
    }
}

#[test]
fn the_files_of_a_failed_restore_do_not_pass_for_a_recent_copy() {
    for is_moved in [true, false] {
        let mut leader = with_schedule(BackupMethod::Pause);
        let work = TransferWork::Backup(leader.state.backups_of("data").expect("it is set").settings.clone().into());
        leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data".into()], SOURCE, work)));
        complete_second(&mut leader, &TransferProgress::default());
        leader.advance_clock(1);
        if is_moved {
            start_move(&mut leader);
            advance_to(&mut leader, TransferPhase::Done);
            leader.run_workers();
        }
        let (home, other) = if is_moved { (TARGET, SOURCE) } else { (SOURCE, TARGET) };
        let (id, saved) = (TransferId::from_bits(3), life(&leader));
        let backup = BackupReference { store: store(), volume: "data".into(), snapshot: "aaaa".into() };
        let work = TransferWork::Restore { backup, overwrites: true };
        leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["data".into()], other, work)));
        let progress = TransferProgress::default();
        leader.done(Action::ChangeTransfers(TransferChange::Complete {
            id,
            phase: TransferPhase::Preparing,
            progress,
        }));
        leader.run_workers();
        assert_eq!(leader.state.transfer(id).map(|row| row.phase), Some(TransferPhase::Copying));
        leader.done(Action::ChangeTransfers(TransferChange::Cancel { id }));
        leader.run_workers();
        report_life(&mut leader, other, saved);

        lose(&mut leader, home);
        assert!(!warnings(&leader).contains("may be newer"), "{}", warnings(&leader));
        leader.done(Action::RemoveVolume { name: "data".into(), node: home });
        leader.run_workers();
        assert_eq!(leader.state.only_copy("data").map(|copy| copy.node), Ok(other));
        assert!(!starts_backup(&mut leader), "moved: {is_moved}");
    }
}

#[test]
fn a_used_copy_keeps_its_age_unless_it_names_the_failed_restore() {
    for restored_by in [None, Some(TRANSFER)] {
        let mut leader = with_schedule(BackupMethod::Pause);
        leader.done(restore(TARGET, true));
        leader.done(Action::ChangeTransfers(TransferChange::Cancel { id: TRANSFER }));
        let found = FoundVolume {
            name: "data".into(),
            creator: Some(TARGET),
            last_use: Version(1),
            restored_by,
            ..Default::default()
        };
        leader.done(Action::ReportVolumes { node: TARGET, found: vec![found] });
        let copy = leader.state.volumes().get("data", TARGET).expect("it was reported");
        assert_eq!(copy.left_at_ms, u64::from(restored_by.is_some()));
    }
}

#[test]
fn a_copy_that_returns_is_as_old_as_its_loss() {
    for is_saved_later in [false, true] {
        let mut leader = with_schedule(BackupMethod::Pause);
        let saved = start_empty(&mut leader);
        leader.advance_clock(1);
        if is_saved_later {
            let work = TransferWork::Backup(
                leader.state.backups_of("data").expect("it has a schedule").settings.clone().into(),
            );
            let start = TransferChange::Start {
                id: SECOND,
                volumes: vec!["data".into()],
                node: TARGET,
                work,
                is_confirmed: true,
            };
            leader.done(Action::ChangeTransfers(start));
            complete_second(&mut leader, &TransferProgress::default());
        }
        leader.advance_clock(1);
        leader.register(Registration::current(SOURCE.bits()));
        report_life(&mut leader, SOURCE, saved);
        let copy = leader.state.volumes().get("data", SOURCE).expect("it was reported");
        assert_eq!((copy.has_own_data(), leader.state.is_older_than_backup(copy)), (true, is_saved_later));
    }
}

#[test]
fn a_restore_gives_no_rival_to_a_task_whose_node_is_lost_meanwhile() {
    for (is_lost_first, expected) in [(false, "1 pending -"), (true, "1 running w2")] {
        let mut leader = Leader::of_format(FORMAT, Default::default());
        leader.register(Registration::current(SOURCE.bits()).labelled(TASK_LEASES_LABEL, "true"));
        leader.start(1, ServiceSpec { on_disconnect: Some(OnDisconnect::StopIfIsolated), ..mounting("data", 1) });
        leader.register(Registration::current(TARGET.bits()));
        let mut leader = scheduled(leader, BackupMethod::Pause);
        if is_lost_first {
            lose(&mut leader, SOURCE);
            leader.done(restore(TARGET, true));
            advance_to(&mut leader, TransferPhase::Done);
        } else {
            leader.done(restore(TARGET, true));
            lose(&mut leader, SOURCE);
            assert_eq!(super::phase(&leader), TransferPhase::Failed);
        }
        leader.run_workers();
        assert_eq!(leader.picture(DB), [expected]);
    }
}

#[test]
fn a_backup_that_is_cancelled_while_it_writes_is_remembered_after_the_next_one() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let known = |leader: &Leader| leader.state.backups_of("data").expect("it has a schedule").clone();
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.done(Action::ChangeTransfers(TransferChange::Cancel { id: TRANSFER }));
    assert_eq!(known(&leader).incomplete, [TRANSFER]);
    // Another spelling names the same store.
    let mut settings = known(&leader).settings;
    settings.store.repository.push('/');
    let work = TransferWork::Backup(settings.into());
    leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data".into()], SOURCE, work)));
    complete_second(&mut leader, &TransferProgress::default());
    assert!(known(&leader).last.is_some());
    assert_eq!(known(&leader).incomplete, [TRANSFER]);
}

#[test]
fn no_task_creates_a_volume_while_a_forced_restore_downloads_it() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(Action::RemoveService { id: DB });
    leader.run_workers();
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    leader.done(restore(TARGET, true));
    let service = leader.start(2, mounting("data", 1));
    assert_eq!(leader.picture(service), ["1 pending -"]);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!(leader.picture(service), ["1 running w2"]);
}

#[test]
fn a_backup_fails_if_its_volume_begins_another_life_meanwhile() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Copying);
    report_life(&mut leader, SOURCE, LifeId::beginning_with(77, "data"));
    assert_eq!(super::phase(&leader), TransferPhase::Failed);
}
