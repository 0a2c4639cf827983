//! The node that the leader chooses for a transfer: its services can run there, and it loses no data that nobody has named.

use goat_core::model::backup::BackupMethod;
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferWork};
use goat_core::model::{Availability, Mode, Mount, NodeId, ServiceSpec, TransferId};
use goat_core::state::command::Action;
use goat_core::volumes::targets::{plan_move, plan_replacement, restore_target, spared_volumes};
use goat_core::volumes::transfers::MoveRequest;

use super::backups::{follow_schedule, hourly, restore, scheduled, store, with_schedule};
use super::{DB, SOURCE, TARGET, TRANSFER, advance_to, lose, running, with_logs};
use crate::support::{Leader, Registration, on_node};
use crate::volumes::mounting;

fn forced_move(leader: &Leader, to: Option<NodeId>) -> Result<TransferChange, String> {
    let request = MoveRequest { volumes: ["data".into()].into(), to, overwrites: true, takes_all: true };
    plan_move(&leader.state, TransferId::from_bits(2), &request)
}

fn forced_restore(leader: &Leader, to: Option<NodeId>) -> Result<TransferChange, String> {
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
    plan_replacement(&leader.state, TRANSFER, "data".into(), to, TransferWork::Restore { backup, overwrites: true })
}

fn scaled_to_0(spec: ServiceSpec) -> Leader {
    let mut leader = running(spec);
    leader.done(Action::ScaleService { id: DB, replicas: 0 });
    leader.run_workers();
    leader
}

#[test]
fn only_a_named_node_loses_a_volume_that_has_no_row() {
    for (to, expected) in [(None, &["data"][..]), (Some(TARGET), &[])] {
        let mut leader = with_schedule(BackupMethod::Pause);
        lose(&mut leader, SOURCE);
        leader.done(Action::ChangeTransfers(forced_restore(&leader, to).expect("the other node is free")));
        assert_eq!(spared_volumes(&leader.state, leader.state.transfer(TRANSFER).expect("it has started")), expected);
    }
}

#[test]
fn a_copy_that_a_restore_has_set_aside_is_replaced_only_by_name() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(TARGET, true));
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert!(forced_move(&leader, None).is_err_and(|text| text.ends_with("`--to w1 --force`")));
    assert!(forced_move(&leader, Some(SOURCE)).is_ok());
    let unforced = MoveRequest { volumes: ["data".into()].into(), ..MoveRequest::default() };
    assert!(
        plan_move(&leader.state, TransferId::from_bits(2), &unforced).is_err_and(|text| text.contains("volume export"))
    );

    // A later backup does not have the last writes of that copy either.
    leader.advance_clock(1);
    let Action::ChangeTransfers(TransferChange::SetBackups { settings: Some(settings), .. }) =
        hourly(BackupMethod::Pause)
    else {
        unreachable!()
    };
    let id = TransferId::from_bits(3);
    leader.done(Action::ChangeTransfers(TransferChange::start(
        id,
        vec!["data".into()],
        TARGET,
        TransferWork::Backup(settings),
    )));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying, TransferPhase::Finishing] {
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
    }
    lose(&mut leader, TARGET);
    assert!(restore_target(&leader.state, "data").is_err_and(|text| text.contains("data that no backup has")));
}

#[test]
fn a_restore_does_not_choose_among_the_volumes_of_a_global_service() {
    let mut leader = running(ServiceSpec { mode: Mode::Global, ..mounting("data", 1) });
    leader.run_workers();
    lose(&mut leader, SOURCE);
    assert!(restore_target(&leader.state, "data").is_err_and(|text| text.ends_with("with --to")));
}

#[test]
fn the_volume_of_a_service_without_tasks_goes_only_where_that_can_run() {
    let mut pinned = mounting("data", 1);
    pinned.placement.constraints = vec![on_node("w1")];
    let leader = scaled_to_0(pinned);
    assert_eq!(forced_move(&leader, None), Err("the constraints of db exclude node w2".into()));
    assert!(forced_move(&leader, Some(TARGET)).is_ok());

    let mut leader = scaled_to_0(mounting("data", 1));
    leader.done(Action::SetAvailability { node: TARGET, availability: Availability::Drain });
    assert_eq!(forced_move(&leader, None), Err("node w2 is drained".into()));
    let third = leader.register(Registration::current(3));
    lose(&mut leader, SOURCE);
    assert_eq!(restore_target(&leader.state, "data"), Ok(third));
}

#[test]
fn a_service_without_tasks_keeps_the_volumes_of_its_slots_together() {
    let mut spec = mounting("data", 2);
    spec.mounts.push(Mount { source: "logs-{{.Task.Slot}}".into(), target: "/logs".into(), ..Default::default() });
    let Ok(TransferChange::Start { volumes, .. }) = forced_move(&scaled_to_0(spec), None) else {
        panic!("it can move")
    };
    assert_eq!(volumes, ["data", "logs-1", "logs-2"]);
}

#[test]
fn a_volume_that_contains_a_store_is_not_replaced() {
    let mut leader = with_schedule(BackupMethod::Pause);
    follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Done);
    let mut settings = leader.state.backups_of("data").expect("it has a schedule").settings.clone();
    assert!(forced_restore(&leader, None).is_ok());
    settings.store.repository = "/var/lib/docker/volumes/data/_data/store".into();
    leader.done(Action::ChangeTransfers(TransferChange::SetBackups {
        volume: "other".into(),
        settings: Some(settings.into()),
    }));
    assert!(forced_restore(&leader, None).is_err_and(|text| text.contains("contains the store")));
}

#[test]
fn a_restore_does_not_part_the_volumes_of_a_service_on_a_living_node() {
    let mut leader = scheduled(scaled_to_0(with_logs()), BackupMethod::Pause);
    assert_eq!(forced_restore(&leader, Some(TARGET)), Err("db also mounts logs, which is not on w2".into()));
    assert!(forced_restore(&leader, None).is_ok());
    lose(&mut leader, SOURCE);
    assert!(forced_restore(&leader, Some(TARGET)).is_ok());
}

#[test]
fn the_copies_of_a_global_reader_do_not_hold_up_the_restore_of_a_lost_node() {
    let mut leader = scheduled(running(with_logs()), BackupMethod::Pause);
    leader.register(Registration::current(3));
    let mounts = vec![Mount { read_only: true, ..with_logs().mounts.remove(1) }];
    let reader = ServiceSpec { name: "reader".into(), mode: Mode::Global, mounts, ..mounting("logs", 1) };
    leader.start(9, reader);
    lose(&mut leader, SOURCE);
    assert!(forced_restore(&leader, Some(TARGET)).is_ok());
}

#[test]
fn tasks_go_back_to_the_copy_that_they_have_left_last() {
    let mut leader = running(mounting("data", 1));
    let third = leader.register(Registration::current(3));
    for (number, to) in [(2, TARGET), (3, third)] {
        let id = TransferId::from_bits(number);
        let request = MoveRequest { volumes: ["data".into()].into(), to: Some(to), ..MoveRequest::default() };
        leader.advance_clock(1);
        leader.done(Action::ChangeTransfers(plan_move(&leader.state, id, &request).expect("it can move")));
        for phase in [TransferPhase::Preparing, TransferPhase::Copying, TransferPhase::Finishing] {
            leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
            leader.run_workers();
        }
    }
    // The tasks of the second node leave the slot's history.
    for number in 0..12 {
        leader.update(DB, |spec| drop(spec.env.insert("NUMBER".into(), number.to_string())));
        leader.run_workers();
    }
    lose(&mut leader, third);
    leader.done(Action::RemoveVolume { name: "data".into(), node: third });
    leader.run_workers();
    assert_eq!(leader.state.only_copy("data").map(|copy| copy.node), Ok(TARGET));
}
