//! Backups: their methods, schedules and secrets.

use goat_core::model::backup::{BackupMethod, BackupSettings, BackupStore, LATE_AFTER_MS, Retention, empty_start_text};
use goat_core::model::notice::NoticeKind;
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferProgress, TransferWork};
use goat_core::model::{FileKind, NodeId, TransferId};
use goat_core::state::command::{Action, FileChange};
use goat_core::volumes::schedules::RETURN_WAIT_MS;
use goat_core::volumes::transfers::{TransferReport, plan_report, plan_timed};

use super::{DB, SOURCE, TRANSFER, advance_to, lose, phase, report, running};
use crate::notices::{announce, set_webhook, waiting};
use crate::support::{HOUR_MS, Leader, Registration, in_utc};
use crate::volumes::mounting;

pub fn store() -> BackupStore {
    BackupStore { repository: "/srv/backups".into(), password_secret: "password".into(), ..Default::default() }
}

pub fn hourly(method: BackupMethod) -> Action {
    let schedule = in_utc("0 * * * *");
    let retention = Retention { last: 1, daily: 2, weekly: 3, monthly: 4 };
    let settings = BackupSettings {
        store: store(),
        method,
        schedule: Some(schedule),
        retention,
        stack: String::new(),
        load_command: Vec::new(),
    };
    Action::ChangeTransfers(TransferChange::SetBackups { volume: "data".into(), settings: Some(Box::new(settings)) })
}

pub fn restore(node: NodeId, overwrites: bool) -> Action {
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
    let work = TransferWork::Restore { backup, overwrites };
    Action::ChangeTransfers(TransferChange::start(TRANSFER, vec!["data".into()], node, work))
}

pub fn with_schedule(method: BackupMethod) -> Leader {
    scheduled(running(mounting("data", 1)), method)
}

/// Gives the volume `data` of a cluster an hourly backup.
pub fn scheduled(mut leader: Leader, method: BackupMethod) -> Leader {
    leader.done(crate::files::create("password", 9));
    leader.done(set_webhook());
    leader.done(hourly(method));
    leader
}

/// Lets the leader start the backup that is due after some hours.
pub fn follow_schedule(leader: &mut Leader, hours: u64) -> Action {
    assert_eq!(plan_timed(&leader.state, leader.now_ms, TRANSFER), None);
    leader.advance_clock(hours * HOUR_MS);
    let start = Action::ChangeTransfers(plan_timed(&leader.state, leader.now_ms, TRANSFER).expect("one is due"));
    leader.done(start.clone());
    start
}

#[test]
fn one_backup_stands_for_all_missed_times_whatever_leaders_propose() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let task = leader.newest(DB, 1).id;
    let start = follow_schedule(&mut leader, 5);
    advance_to(&mut leader, TransferPhase::Done);
    leader.done(start);
    leader.run_workers();
    assert_eq!((leader.state.active_transfers().len(), leader.newest(DB, 1).id), (0, task));
    assert_eq!(plan_timed(&leader.state, leader.now_ms, TRANSFER), None);
    assert_eq!(leader.state.backups_of("data").and_then(|row| Some(row.last.as_ref()?.at_ms)), Some(leader.now_ms));
}

#[test]
fn a_schedule_stops_no_task_during_a_freeze() {
    for (method, waits) in [(BackupMethod::Stop, true), (BackupMethod::Pause, false)] {
        let mut leader = with_schedule(method);
        leader.done(Action::Freeze { duration_ms: 2 * HOUR_MS });
        leader.advance_clock(HOUR_MS);
        assert_eq!(plan_timed(&leader.state, leader.now_ms, TRANSFER).is_none(), waits);
        leader.done(Action::StopFreeze);
        assert!(plan_timed(&leader.state, leader.now_ms, TRANSFER).is_some(), "it has stayed due");
    }
}

#[test]
fn stopped_tasks_start_again_before_old_backups_are_deleted_and_after_a_failure() {
    for result in [Ok(()), Err("the store is full".to_owned())] {
        let mut leader = with_schedule(BackupMethod::Stop);
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Copying);
        leader.run_workers();
        assert_eq!(leader.state.running(DB), 0);
        report(&mut leader, result.clone());
        leader.run_workers();
        assert_eq!(leader.picture(DB), ["1 running w1"]);
        assert_eq!(phase(&leader), if result.is_ok() { TransferPhase::Finishing } else { TransferPhase::Failed });
        assert_eq!(waiting(&leader), Vec::from_iter(result.err().map(|_| NoticeKind::BackupFailed)));
    }
}

#[test]
fn tasks_run_for_a_while_after_a_long_backup_has_failed() {
    let mut leader = with_schedule(BackupMethod::Stop);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.advance_clock(HOUR_MS);
    report(&mut leader, Err("the store has not answered".to_owned()));
    let is_due_after = |minutes: u64| plan_timed(&leader.state, leader.now_ms + minutes * 60_000, TRANSFER).is_some();
    assert_eq!([0, 29, 31].map(is_due_after), [false, false, true]);
}

#[test]
fn a_move_does_not_replace_a_copy_that_is_a_store() {
    let mut leader = with_schedule(BackupMethod::Stop);
    let mut other = mounting("other", 1);
    other.name = "other".into();
    other.placement.constraints = vec![crate::support::on_node("w1")];
    leader.start(2, other);
    let mut settings = Box::new(leader.state.backups_of("data").expect("it is set").settings.clone());
    settings.store.repository = "/var/lib/docker/volumes/data/_data/store".into();
    let set = TransferChange::SetBackups { volume: "other".into(), settings: Some(settings) };
    leader.done(Action::ChangeTransfers(set));
    super::start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    let back = super::MoveRequest { to: Some(SOURCE), overwrites: true, ..super::request(false) };
    assert!(super::plan_move(&leader.state, TRANSFER, &back).is_err_and(|text| text.contains("contains the store")));
}

#[test]
fn the_backup_of_a_lost_node_fails_and_is_late_once() {
    let mut leader = with_schedule(BackupMethod::Pause);
    lose(&mut leader, SOURCE);
    follow_schedule(&mut leader, 1);
    let failure = leader.state.backups_of("data").and_then(|row| row.failure.clone()).expect("it is recorded");
    assert_eq!(failure.error, "node w1 is down");
    for _ in 0..3 {
        leader.advance_clock(LATE_AFTER_MS);
        let now_ms = leader.now_ms;
        announce(&mut leader, now_ms);
    }
    assert_eq!(waiting(&leader), [NoticeKind::NodeLost, NoticeKind::BackupFailed, NoticeKind::BackupLate]);
}

#[test]
fn a_dump_with_another_command_does_not_hide_the_failure_of_the_schedule() {
    let dump = |command: &str| BackupMethod::Dump { command: vec![command.into()], service: String::new() };
    let mut leader = with_schedule(dump("all"));
    leader.advance_clock(HOUR_MS);
    let id = TransferId::from_bits(9);
    let start = plan_timed(&leader.state, leader.now_ms, id).expect("one is due");
    leader.done(Action::ChangeTransfers(start));
    let fail = TransferChange::Fail { id, phase: TransferPhase::Preparing, error: "no such role".into() };
    leader.done(Action::ChangeTransfers(fail));
    let stored = leader.state.backups_of("data").expect("it is set").settings.clone();
    let work = TransferWork::Backup(Box::new(BackupSettings { method: dump("part"), schedule: None, ..stored }));
    leader.done(Action::ChangeTransfers(TransferChange::start(TRANSFER, vec!["data".into()], SOURCE, work)));
    advance_to(&mut leader, TransferPhase::Done);
    assert!(leader.state.backups_of("data").is_some_and(|row| row.failure.is_some()));
}

#[test]
fn a_secret_of_backups_names_the_option_that_replaces_it() {
    let mut leader = with_schedule(BackupMethod::Stop);
    let remove = FileChange::Remove { kind: FileKind::Secret, name: "password".into(), force: false };
    assert!(leader.refused(Action::ChangeFiles(remove)).to_string().contains("backup data --password-secret NEW"));
}

#[test]
fn the_password_of_backups_cannot_be_removed() {
    let mut leader = with_schedule(BackupMethod::Stop);
    let remove =
        Action::ChangeFiles(FileChange::Remove { kind: FileKind::Secret, name: "password".into(), force: true });
    assert!(leader.refused(remove.clone()).to_string().contains("opens the backups of the volume data"));
    leader.done(Action::ChangeTransfers(TransferChange::SetBackups { volume: "data".into(), settings: None }));
    leader.done(remove);
    assert!(leader.refused(hourly(BackupMethod::Stop)).to_string().contains("there is no secret named password"));
}

#[test]
fn a_restore_after_a_loss_sets_aside_the_unsaved_copy_that_a_move_has_left() {
    let mut leader = with_schedule(BackupMethod::Stop);
    super::start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    let third = leader.register(Registration::current(3));
    lose(&mut leader, super::TARGET);
    let id = TransferId::from_bits(9);
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
    let work = TransferWork::Restore { backup, overwrites: true };
    leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["data".into()], third, work)));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
        leader.run_workers();
    }
    assert_eq!(super::home(&leader), third);
    assert!(leader.state.volumes().get("data", SOURCE).is_some_and(|copy| copy.is_diverged));
}

#[test]
fn tasks_wait_while_a_silent_node_may_be_replacing_their_files() {
    let mut leader = with_schedule(BackupMethod::Stop);
    assert!(leader.refused(restore(SOURCE, false)).to_string().contains("--force replaces its data"));
    leader.done(restore(SOURCE, true));
    advance_to(&mut leader, TransferPhase::Copying);
    lose(&mut leader, SOURCE);
    leader.refused(Action::ChangeTransfers(TransferChange::Cancel { id: TRANSFER }));
    leader.register(Registration::current(SOURCE.bits()));
    leader.run_workers();
    assert_eq!(leader.state.running(DB), 0);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w1"]);
}

#[test]
fn a_backup_that_a_lost_node_has_missed_is_repeated_once_after_its_return() {
    let mut leader = with_schedule(BackupMethod::Dump { command: vec!["dump".into()], service: String::new() });
    lose(&mut leader, SOURCE);
    follow_schedule(&mut leader, 1);
    for is_repeated in [true, false] {
        leader.advance_clock(1);
        leader.register(Registration::current(SOURCE.bits()));
        leader.run_workers();
        assert_eq!(plan_timed(&leader.state, leader.now_ms, TRANSFER), None);
        leader.advance_clock(RETURN_WAIT_MS);
        let start = plan_timed(&leader.state, leader.now_ms, TRANSFER);
        assert_eq!(start.is_some(), is_repeated);
        if let Some(start) = start {
            leader.done(Action::ChangeTransfers(start));
            assert_eq!(phase(&leader), TransferPhase::Preparing);
            lose(&mut leader, SOURCE);
        }
    }
}

#[test]
fn a_backup_by_hand_is_extra_after_the_schedule_was_removed() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let stored = leader.state.backups_of("data").expect("it has a schedule").settings.clone();
    let settings = Box::new(BackupSettings { schedule: None, ..stored });
    let removal = TransferChange::SetBackups { volume: "data".into(), settings: Some(settings.clone()) };
    leader.done(Action::ChangeTransfers(removal));
    let start = TransferChange::start(TRANSFER, vec!["data".into()], SOURCE, TransferWork::Backup(settings));
    leader.done(Action::ChangeTransfers(start));
    assert!(leader.state.transfer(TRANSFER).expect("it was started").is_extra);
}

#[test]
fn a_backup_with_other_secrets_leaves_the_failure_of_the_schedule() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    report(&mut leader, Err("access denied".into()));
    let mut settings = leader.state.backups_of("data").expect("it is set").settings.clone();
    settings.schedule = None;
    settings.store.credentials_secret = "password".into();
    let id = TransferId::from_bits(2);
    let work = TransferWork::Backup(Box::new(settings));
    leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["data".into()], SOURCE, work)));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
    }
    assert!(leader.state.backups_of("data").is_some_and(|row| row.last.is_some() && row.failure.is_some()));
}

#[test]
fn a_schedule_does_not_wait_after_a_backup_by_hand_or_one_that_has_stopped_nothing() {
    for (is_by_hand, replicas, last_phase) in
        [(true, 1, TransferPhase::Copying), (false, 1, TransferPhase::Preparing), (false, 0, TransferPhase::Copying)]
    {
        let mut leader = with_schedule(BackupMethod::Stop);
        leader.update(DB, |spec| spec.mode = goat_core::model::Mode::Replicated { replicas });
        leader.run_workers();
        if is_by_hand {
            let settings = leader.state.backups_of("data").expect("it is set").settings.clone();
            let work = TransferWork::Backup(Box::new(settings));
            leader.done(Action::ChangeTransfers(TransferChange::start(TRANSFER, vec!["data".into()], SOURCE, work)));
        } else {
            follow_schedule(&mut leader, 1);
        }
        advance_to(&mut leader, last_phase);
        leader.advance_clock(HOUR_MS);
        report(&mut leader, Err("the store has not answered".into()));
        assert!(plan_timed(&leader.state, leader.now_ms, TRANSFER).is_some(), "{is_by_hand} {replicas} {last_phase:?}");
    }
}

#[test]
fn the_return_of_a_node_does_not_end_the_wait_after_a_long_failure() {
    let mut leader = with_schedule(BackupMethod::Stop);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Copying);
    leader.advance_clock(120_000);
    lose(&mut leader, SOURCE);
    leader.advance_clock(1);
    leader.register(Registration::current(SOURCE.bits()));
    let is_due_after = |minutes: u64| plan_timed(&leader.state, leader.now_ms + minutes * 60_000, TRANSFER).is_some();
    assert_eq!([2, 31].map(is_due_after), [false, true]);
}

/// Brings a backup by hand to its last phase. Its size is also its id.
fn send(leader: &mut Leader, method: BackupMethod, total_bytes: u64) -> TransferId {
    leader.advance_clock(1);
    let id = TransferId::from_bits(total_bytes);
    let stored = leader.state.backups_of("data").expect("it is set").settings.clone();
    let work = TransferWork::Backup(Box::new(BackupSettings { method, schedule: None, ..stored }));
    leader.done(Action::ChangeTransfers(TransferChange::start(id, vec!["data".into()], SOURCE, work)));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
        let progress = TransferProgress { total_bytes, ..Default::default() };
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress }));
    }
    id
}

fn finish(leader: &mut Leader, id: TransferId, progress: TransferProgress, result: Result<(), String>) {
    let progress = TransferProgress { snapshot: id.to_string(), ..progress };
    let report = TransferReport { id, phase: TransferPhase::Finishing, progress, result: Some(result) };
    while let Some(change) = plan_report(&leader.state, SOURCE, &report) {
        leader.done(Action::ChangeTransfers(change));
    }
}

#[test]
fn a_backup_that_a_snapshot_has_caught_while_it_copied_does_not_count_as_incomplete() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Copying);
    super::lives::recover(&mut leader);
    assert_eq!(super::phase(&leader), TransferPhase::Failed);
    assert_eq!(leader.state.backups_of("data").expect("it is set").incomplete, []);
}

#[test]
fn a_backup_that_the_store_has_lost_is_not_the_last_one() {
    let mut leader = with_schedule(BackupMethod::Pause);
    for (bytes, is_lost, last) in [(10, true, None), (11, false, Some(11)), (12, true, Some(11))] {
        let id = send(&mut leader, BackupMethod::Pause, bytes);
        finish(&mut leader, id, TransferProgress { is_lost, ..Default::default() }, Err("damage".into()));
        let row = leader.state.backups_of("data").expect("it is set");
        assert_eq!(row.last.as_ref().map(|last| last.size_bytes), last);
        assert_eq!(row.incomplete.contains(&id), is_lost);
    }
}

#[test]
fn a_dump_with_another_command_is_not_the_last_backup() {
    let dump = |command: &str| BackupMethod::Dump { command: vec![command.into()], service: String::new() };
    let mut leader = with_schedule(dump("all"));
    let [whole, after_part] = [("all", 10), ("part", 11)].map(|(command, bytes)| {
        let id = send(&mut leader, dump(command), bytes);
        finish(&mut leader, id, TransferProgress::default(), Ok(()));
        leader.state.backups_of("data").expect("it is set").last.clone()
    });
    assert_eq!(whole, after_part);
}

#[test]
fn neither_a_failure_nor_a_cancel_of_the_last_phase_hides_a_small_backup() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let earlier_bytes = 5 << 20;
    let id = send(&mut leader, BackupMethod::Pause, 10);
    finish(&mut leader, id, TransferProgress { earlier_bytes, ..Default::default() }, Err("locked".into()));
    for (bytes, shrinkage) in [(11, Some((11, earlier_bytes))), (earlier_bytes, None)] {
        let id = send(&mut leader, BackupMethod::Pause, bytes);
        leader.done(Action::ChangeTransfers(TransferChange::Cancel { id }));
        assert_eq!(leader.state.backups_of("data").expect("it is set").shrinkage(), shrinkage);
    }
}

#[test]
fn a_dump_by_hand_does_not_stand_for_a_scheduled_backup_of_files() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let id = send(&mut leader, BackupMethod::Pause, 10);
    finish(&mut leader, id, TransferProgress::default(), Err("locked".into()));
    let before = leader.state.backups_of("data").expect("it is set").clone();
    let id = send(&mut leader, BackupMethod::Dump { command: vec!["part".into()], service: String::new() }, 11);
    finish(&mut leader, id, TransferProgress::default(), Ok(()));
    let after = leader.state.backups_of("data").expect("it is set");
    assert_eq!(after.last, before.last);
    assert!(after.failure.is_some());
}

#[test]
fn without_a_regular_backup_the_newest_dump_by_hand_is_the_last() {
    let mut leader = with_schedule(BackupMethod::Pause);
    for bytes in [10, 11] {
        let id = send(&mut leader, BackupMethod::Dump { command: vec!["part".into()], service: String::new() }, bytes);
        finish(&mut leader, id, TransferProgress::default(), Ok(()));
        let last = leader.state.backups_of("data").and_then(|row| row.last.as_ref());
        assert_eq!(last.map(|last| last.size_bytes), Some(bytes));
    }
}

fn failure(leader: &Leader) -> Option<&str> {
    Some(&leader.state.backups_of("data")?.failure.as_ref()?.error)
}

#[test]
fn only_the_method_of_a_schedule_ends_its_failure() {
    let dump = BackupMethod::Dump { command: vec!["dump".into()], service: String::new() };
    let mut leader = with_schedule(dump.clone());
    follow_schedule(&mut leader, 1);
    report(&mut leader, Err("no such role".into()));
    let attempts = [
        (BackupMethod::Pause, Ok(()), Some("no such role")),
        (BackupMethod::Pause, Err("locked".into()), Some("no such role")),
        (dump, Ok(()), None),
        (BackupMethod::Pause, Err("locked".into()), Some("locked")),
        (BackupMethod::Pause, Ok(()), None),
    ];
    for (bytes, (method, result, left)) in (10..).zip(attempts) {
        let id = send(&mut leader, method, bytes);
        finish(&mut leader, id, TransferProgress::default(), result);
        assert_eq!(failure(&leader), left, "backup {bytes}");
    }
}

#[test]
fn a_backup_in_progress_deletes_nothing_after_its_retention_has_changed() {
    let changes: [fn(&mut BackupSettings); 4] =
        [|it| it.retention.last = 30, |it| it.method = BackupMethod::Stop, |it| it.schedule = None, |_| {}];
    for (change, keeps_retention) in changes.into_iter().zip([false, false, true, true]) {
        let mut leader = with_schedule(BackupMethod::Pause);
        follow_schedule(&mut leader, 1);
        advance_to(&mut leader, TransferPhase::Copying);
        let mut settings = Box::new(leader.state.backups_of("data").expect("it is set").settings.clone());
        change(&mut settings);
        leader.done(Action::ChangeTransfers(TransferChange::SetBackups {
            volume: "data".into(),
            settings: Some(settings),
        }));
        advance_to(&mut leader, TransferPhase::Finishing);
        let TransferWork::Backup(own) = &leader.state.transfer(TRANSFER).expect("it was started").work else {
            panic!()
        };
        assert_eq!(own.retention != Retention::default(), keeps_retention);
        assert!(leader.state.backups_of("data").is_some_and(|row| row.last.is_some()));
    }
}

#[test]
fn a_backup_in_progress_does_not_bring_back_forgotten_settings() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let stored = leader.state.backups_of("data").expect("it is set").settings.clone();
    let work = TransferWork::Backup(Box::new(BackupSettings { schedule: None, ..stored }));
    leader.done(Action::ChangeTransfers(TransferChange::start(TRANSFER, vec!["data".into()], SOURCE, work)));
    leader.done(Action::ChangeTransfers(TransferChange::SetBackups { volume: "data".into(), settings: None }));
    advance_to(&mut leader, TransferPhase::Done);
    assert_eq!(leader.state.backups_of("data"), None);
}

#[test]
fn a_warning_is_not_posted_again_for_another_number() {
    let mut leader = with_schedule(BackupMethod::Pause);
    for (bits, warning, posts) in
        [(10, "3 files are left out", 1), (11, "14 files are left out", 1), (12, "it is empty", 2)]
    {
        leader.advance_clock(HOUR_MS);
        let id = TransferId::from_bits(bits);
        let start = plan_timed(&leader.state, leader.now_ms, id).expect("one is due");
        leader.done(Action::ChangeTransfers(start));
        for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
            leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
        }
        finish(&mut leader, id, TransferProgress { warning: warning.into(), ..Default::default() }, Ok(()));
        assert_eq!(waiting(&leader), vec![NoticeKind::BackupWarned; posts], "{warning}");
    }
}

#[test]
fn any_backup_ends_the_refusal_after_an_empty_start() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    report(&mut leader, Err(empty_start_text("data")));
    send(&mut leader, BackupMethod::Dump { command: vec!["part".into()], service: String::new() }, 10);
    assert_eq!(failure(&leader), None);
}
