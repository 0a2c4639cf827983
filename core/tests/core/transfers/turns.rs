//! Transfers that need the same tasks as an update, or the same tasks or store as another transfer.

use goat_core::model::backup::{BackupMethod, BackupSettings, BackupStore, Retention};
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferWork};
use goat_core::model::{Availability, ServiceSpec, TaskState, TransferId};
use goat_core::orchestrator::replacement_blocker;
use goat_core::state::command::Action;
use goat_core::volumes::transfers::{TransferReport, awaited, plan_report, plan_report_at, plan_timed, transfers_of};

use super::backups::store;
use super::loads::{begin_load, start_step};
use super::{DB, SOURCE, TARGET, TRANSFER, advance_to, report, running, with_logs};
use crate::support::{Leader, Registration};

const SECOND: TransferId = TransferId::from_bits(2);

fn dump() -> BackupMethod {
    BackupMethod::Dump { command: vec!["dump".into()], service: String::new() }
}

fn start_backup(leader: &mut Leader, id: TransferId, volume: &str, method: BackupMethod, place: &str) {
    let settings = BackupSettings {
        store: BackupStore { repository: place.into(), ..store() },
        method,
        schedule: None,
        retention: Retention::default(),
        stack: String::new(),
        load_command: Vec::new(),
    };
    let work = TransferWork::Backup(Box::new(settings));
    let node = leader.state.only_copy(volume).expect("one copy is in use").node;
    leader.done(Action::ChangeTransfers(TransferChange::start(id, vec![volume.into()], node, work)));
}

/// Returns a cluster in which the first backup is copying to /srv/a, and the second one is prepared.
fn with_backups(first: BackupMethod, second: BackupMethod, second_store: &str) -> Leader {
    let mut leader = running(with_logs());
    leader.done(crate::files::create("password", 9));
    start_backup(&mut leader, TRANSFER, "data", first, "/srv/a");
    start_backup(&mut leader, SECOND, "logs", second, second_store);
    advance_to(&mut leader, TransferPhase::Copying);
    leader
}

fn next_step_of_second(leader: &Leader) -> Option<TransferChange> {
    let phase = TransferPhase::Preparing;
    let prepared = TransferReport { id: SECOND, phase, progress: Default::default(), result: Some(Ok(())) };
    plan_report(&leader.state, SOURCE, &prepared)
}

#[test]
fn a_transfer_waits_for_another_one_that_has_its_tasks() {
    let methods = [BackupMethod::Stop, BackupMethod::Pause, dump()];
    for first in &methods {
        for second in &methods {
            let mut leader = with_backups(first.clone(), second.clone(), "/srv/b");
            assert_eq!(next_step_of_second(&leader), None, "{second:?} during {first:?}");
            report(&mut leader, Ok(()));
            leader.run_workers();
            assert!(matches!(next_step_of_second(&leader), Some(TransferChange::Complete { .. })));
        }
    }
}

#[test]
fn a_dump_waits_for_the_task_that_a_transfer_has_restarted() {
    let mut leader = with_backups(BackupMethod::Stop, dump(), "/srv/b");
    report(&mut leader, Ok(()));
    assert_eq!(next_step_of_second(&leader), None);
}

fn second_begins_after(leader: &Leader, ms: u64) -> bool {
    let phase = TransferPhase::Preparing;
    let prepared = TransferReport { id: SECOND, phase, progress: Default::default(), result: Some(Ok(())) };
    matches!(plan_report_at(&leader.state, SOURCE, &prepared, leader.now_ms + ms), Some(TransferChange::Proceed { .. }))
}

#[test]
fn a_stop_waits_half_a_minute_for_a_task_that_starts_after_a_long_copy() {
    let mut leader = with_backups(BackupMethod::Stop, BackupMethod::Stop, "/srv/b");
    leader.advance_clock(120_000);
    report(&mut leader, Ok(()));
    assert_eq!([0, 29_000, 31_000].map(|ms| second_begins_after(&leader, ms)), [false, false, true]);
    let second = leader.state.transfer(SECOND).expect("it has started");
    assert_eq!(awaited(&leader.state, second, leader.now_ms).as_deref(), Some("db.1 to finish its start"));
}

/// Returns a cluster with a replica and its volume on each of two nodes.
fn with_two_replicas() -> Leader {
    let mut leader = running(crate::volumes::mounting("data-{{.Task.Slot}}", 1));
    leader.update(DB, |spec| spec.mode = goat_core::model::Mode::Replicated { replicas: 2 });
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w1", "2 running w2"]);
    leader.done(crate::files::create("password", 9));
    leader.advance_clock(120_000);
    leader
}

fn second_waits_after(leader: &Leader, ms: u64) -> bool {
    awaited(&leader.state, leader.state.transfer(SECOND).expect("it has started"), leader.now_ms + ms).is_some()
}

#[test]
fn a_backup_waits_ten_minutes_for_a_replica_that_starts_slowly() {
    for method in [BackupMethod::Stop, BackupMethod::Pause] {
        let mut leader = with_two_replicas();
        start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Stop, "/srv/a");
        start_backup(&mut leader, SECOND, "data-2", method, "/srv/b");
        advance_to(&mut leader, TransferPhase::Copying);
        leader.advance_clock(3_600_000);
        report(&mut leader, Ok(()));
        assert_eq!([31_000, 599_000, 601_000].map(|ms| second_waits_after(&leader, ms)), [true, true, false]);
    }
}

#[test]
fn a_move_waits_until_the_replica_of_a_backup_serves_again() {
    let mut leader = with_two_replicas();
    let third = leader.register(Registration::current(3));
    start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Stop, "/srv/a");
    advance_to(&mut leader, TransferPhase::Copying);
    let work = TransferWork::Move { from: TARGET, overwrites: false };
    leader.done(Action::ChangeTransfers(TransferChange::start(SECOND, vec!["data-2".into()], third, work)));
    leader.advance_clock(3_600_000);
    assert!(second_waits_after(&leader, 0));
    report(&mut leader, Ok(()));
    assert_eq!([31_000, 599_000, 601_000].map(|ms| second_waits_after(&leader, ms)), [true, true, false]);
    leader.run_workers_after(5_000);
    assert!(!second_waits_after(&leader, 5_000));
}

#[test]
fn a_backup_waits_for_a_replica_that_crashes_since_its_own_backup() {
    let mut leader = with_two_replicas();
    start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Stop, "/srv/a");
    start_backup(&mut leader, SECOND, "data-2", BackupMethod::Stop, "/srv/b");
    advance_to(&mut leader, TransferPhase::Done);
    leader.end_newest(DB, 1, TaskState::Failed);
    assert_eq!([0, 599_000, 601_000].map(|ms| second_waits_after(&leader, ms)), [true, true, false]);
}

#[test]
fn a_backup_does_not_wait_for_a_replica_of_its_own_volume() {
    let mut spec = crate::volumes::mounting("data", 1);
    spec.placement.max_per_node = 1;
    let mut leader = running(spec);
    leader.done(crate::files::create("password", 9));
    leader.update(DB, |spec| spec.mode = goat_core::model::Mode::Replicated { replicas: 2 });
    leader.run_workers_after(120_000);
    start_backup(&mut leader, TRANSFER, "data", BackupMethod::Stop, "/srv/a");
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!(leader.newest(DB, 2).state, TaskState::Pending);
    start_backup(&mut leader, SECOND, "data", BackupMethod::Stop, "/srv/a");
    assert!(!second_waits_after(&leader, 5_000));
}

#[test]
fn a_backup_does_not_wait_for_a_replica_that_had_no_place_before_its_own_backup() {
    let mut leader = with_two_replicas();
    leader.done(Action::SetAvailability { node: SOURCE, availability: Availability::Drain });
    leader.run_workers_after(120_000);
    leader.run_workers_after(120_000);
    start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Stop, "/srv/a");
    advance_to(&mut leader, TransferPhase::Done);
    assert_eq!(leader.newest(DB, 1).state, TaskState::Pending);
    start_backup(&mut leader, SECOND, "data-2", BackupMethod::Stop, "/srv/a");
    assert!(!second_waits_after(&leader, 0));
}

#[test]
fn a_backup_waits_for_the_restore_of_another_replica() {
    let mut leader = with_two_replicas();
    let backup = BackupReference { store: store(), volume: "data-1".into(), snapshot: String::new() };
    let work = TransferWork::Restore { backup, overwrites: true };
    leader.done(Action::ChangeTransfers(TransferChange::start(TRANSFER, vec!["data-1".into()], SOURCE, work)));
    leader.end_newest(DB, 1, TaskState::Failed);
    advance_to(&mut leader, TransferPhase::Copying);
    start_backup(&mut leader, SECOND, "data-2", BackupMethod::Stop, "/srv/b");
    assert!(second_waits_after(&leader, 0));
    report(&mut leader, Ok(()));
    leader.run_workers_after(5_000);
    assert!(!second_waits_after(&leader, 0));
}

#[test]
fn a_backup_that_waits_for_a_replica_lets_others_use_the_store() {
    let mut leader = with_two_replicas();
    leader.start(2, ServiceSpec { name: "files".into(), ..crate::volumes::mounting("files", 1) });
    start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Stop, "s3:backups.example/a");
    advance_to(&mut leader, TransferPhase::Done);
    start_backup(&mut leader, SECOND, "data-2", BackupMethod::Stop, "s3:backups.example/a");
    let later = TransferId::from_bits(3);
    start_backup(&mut leader, later, "files", dump(), "s3:backups.example/a");
    assert!(second_waits_after(&leader, 0));
    assert_eq!(awaited(&leader.state, leader.state.transfer(later).expect("it has started"), leader.now_ms), None);
}

#[test]
fn a_backup_waits_while_an_update_stops_the_other_replica() {
    let mut leader = with_two_replicas();
    let old = [1, 2].map(|slot| leader.newest(DB, slot).id);
    leader.update(DB, |spec| spec.image = "app:2".into());
    leader.prepare_successors();
    leader.settle();
    let serves = old.map(|id| leader.state.task(id).is_some_and(|task| task.is_ready()));
    assert_ne!(serves[0], serves[1]);
    start_backup(&mut leader, SECOND, if serves[0] { "data-1" } else { "data-2" }, BackupMethod::Stop, "/srv/b");
    assert!(second_waits_after(&leader, 0));
}

#[test]
fn an_update_stops_no_replica_while_a_backup_pauses_the_other() {
    for (volume, other_slot) in [("data-1", 2), ("data-2", 1)] {
        let mut leader = with_two_replicas();
        let serving = leader.newest(DB, other_slot).id;
        start_backup(&mut leader, TRANSFER, volume, BackupMethod::Pause, "/srv/a");
        advance_to(&mut leader, TransferPhase::Copying);
        leader.update(DB, |spec| spec.image = "app:2".into());
        leader.run_workers();
        assert!(leader.state.task(serving).is_some_and(|task| task.is_ready()), "{volume}");
        report(&mut leader, Ok(()));
        (0..3).for_each(|_| leader.run_workers_after(10_000));
        assert_eq!((leader.state.current_update(DB), leader.state.running(DB)), (None, 2), "{volume}");
    }
}

#[test]
fn a_paused_replica_gets_connections_only_if_no_other_one_can_answer() {
    let mut leader = with_two_replicas();
    let replicas = [1, 2].map(|slot| leader.newest(DB, slot).id);
    let taking =
        |leader: &Leader| replicas.map(|id| leader.state.task(id).is_some_and(|it| leader.state.takes_connections(it)));
    start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Pause, "/srv/a");
    assert_eq!(taking(&leader), [true, true]);
    advance_to(&mut leader, TransferPhase::Copying);
    assert_eq!(taking(&leader), [false, true]);
    leader.report(replicas[1], TaskState::Failed);
    assert_eq!(taking(&leader), [true, false]);
}

#[test]
fn the_backups_of_two_replicas_leave_one_of_them_running() {
    let mut leader = with_two_replicas();
    start_backup(&mut leader, TRANSFER, "data-1", BackupMethod::Stop, "/srv/a");
    start_backup(&mut leader, SECOND, "data-2", BackupMethod::Stop, "/srv/b");
    let awaited_by_second =
        |leader: &Leader| awaited(&leader.state, leader.state.transfer(SECOND).expect("it has started"), leader.now_ms);
    advance_to(&mut leader, TransferPhase::Copying);
    assert_eq!(awaited_by_second(&leader).as_deref(), Some("the backup of data-1"));
    report(&mut leader, Ok(()));
    assert_eq!(awaited_by_second(&leader).as_deref(), Some("db.1 to finish its start"));
    leader.run_workers();
    assert_eq!(awaited_by_second(&leader), None);
}

#[test]
fn only_a_stop_waits_for_the_signal_handlers_of_a_new_task() {
    for method in [BackupMethod::Stop, BackupMethod::Pause, dump()] {
        let mut leader = with_backups(BackupMethod::Stop, method.clone(), "/srv/b");
        report(&mut leader, Ok(()));
        leader.run_workers();
        assert_eq!(second_begins_after(&leader, 2_000), method != BackupMethod::Stop, "{method:?}");
        assert!(second_begins_after(&leader, 4_000), "{method:?}");
    }
}

#[test]
fn an_update_waits_for_a_load_beyond_its_deadline() {
    for result in [Ok(()), Err("exit code 1".to_owned())] {
        let mut leader = running(with_logs());
        begin_load(&mut leader);
        let loading = leader.newest(DB, 1).id;
        leader.update(DB, |spec| spec.image = "app:2".into());
        leader.run_workers();
        leader.run_workers_after(7_200_000);
        let task = leader.state.task(loading).expect("it runs");
        assert_eq!(replacement_blocker(&leader.state, task).as_deref(), Some("the load of data"));
        report(&mut leader, result);
        leader.run_workers();
        let next = leader.state.incumbent(DB, 1).expect("the slot has a task");
        assert!(next.is_ready() && leader.state.spec_of(next).is_some_and(|spec| spec.image == "app:2"));
    }
}

#[test]
fn backups_to_two_spellings_of_one_store_take_turns() {
    for spelling in ["/srv/a/", "/srv//a", "/srv/./a"] {
        let leader = with_backups(dump(), dump(), spelling);
        assert!(transfers_of(&leader.state, SOURCE).all(|row| row.id != SECOND), "{spelling}");
        assert_eq!(next_step_of_second(&leader), None, "{spelling}");
    }
}

#[test]
fn a_backup_that_waits_for_a_step_lets_others_use_a_store_that_exists() {
    for has_store in [false, true] {
        let mut leader = running(with_logs());
        leader.done(crate::files::create("password", 9));
        if has_store {
            start_backup(&mut leader, TRANSFER, "logs", dump(), "/srv/a");
            advance_to(&mut leader, TransferPhase::Done);
        }
        start_step(&mut leader);
        start_backup(&mut leader, SECOND, "data", BackupMethod::Stop, "/srv/a");
        let later = TransferId::from_bits(3);
        start_backup(&mut leader, later, "logs", dump(), "/srv/a");
        let ordered: Vec<_> = transfers_of(&leader.state, SOURCE).map(|row| row.id).collect();
        assert_eq!(ordered, if has_store { vec![SECOND, later] } else { vec![SECOND] });
        assert_eq!(next_step_of_second(&leader), None);
    }
}

/// Returns a cluster in which a backup with a pause has begun just after the new task of an update.
fn with_pause_during_update(monitor_ms: u64) -> Leader {
    let mut leader = running(with_logs());
    leader.done(crate::files::create("password", 9));
    leader.update(DB, |spec| {
        spec.image = "app:2".into();
        spec.update.monitor_ms = monitor_ms;
    });
    leader.run_workers();
    start_backup(&mut leader, SECOND, "data", BackupMethod::Pause, "/srv/a");
    leader
}

#[test]
fn a_pause_waits_for_the_monitor_time_of_an_update() {
    let mut leader = with_pause_during_update(12_000);
    leader.run_workers_after(11_000);
    assert_eq!(next_step_of_second(&leader), None);
    leader.run_workers_after(2_000);
    assert!(matches!(next_step_of_second(&leader), Some(TransferChange::Complete { .. })));
}

#[test]
fn a_long_update_delays_a_pause_by_half_an_hour_at_most() {
    let mut leader = with_pause_during_update(3_600_000);
    let timed = |leader: &Leader| plan_timed(&leader.state, leader.now_ms, TransferId::from_bits(9));
    assert_eq!(timed(&leader), None);
    leader.advance_clock(1_800_000);
    let change = timed(&leader).expect("the wait is over");
    leader.done(Action::ChangeTransfers(change));
    assert_eq!(timed(&leader), None);
    assert!(matches!(next_step_of_second(&leader), Some(TransferChange::Complete { .. })));
}

#[test]
fn a_dump_does_not_wait_for_a_reader_that_is_still_starting() {
    let mut leader = running(with_logs());
    let mut spec = with_logs();
    spec.name = "reader".into();
    spec.mounts.iter_mut().for_each(|mount| mount.read_only = true);
    let reader = leader.start(2, spec);
    leader.done(crate::files::create("password", 9));
    start_backup(&mut leader, TRANSFER, "data", BackupMethod::Stop, "/srv/a");
    start_backup(&mut leader, SECOND, "logs", dump(), "/srv/b");
    advance_to(&mut leader, TransferPhase::Copying);
    report(&mut leader, Ok(()));
    leader.report(leader.newest(DB, 1).id, TaskState::Running);
    assert!(!leader.newest(reader, 1).is_ready());
    assert!(matches!(next_step_of_second(&leader), Some(TransferChange::Complete { .. })));
}
