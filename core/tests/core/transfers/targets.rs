//! The node that the leader chooses for a transfer: its services can run there, and it loses no data that nobody has named.

use goat_core::model::backup::BackupMethod;
use goat_core::model::transfer::{BackupReference, TransferChange, TransferPhase, TransferProgress, TransferWork};
use goat_core::model::volume::FoundVolume;
use goat_core::model::{Availability, Constraint, Mode, Mount, NodeId, ServiceSpec, TransferId, VolumeOptions};
use goat_core::state::command::Action;
use goat_core::volumes::node_data::of_removal;
use goat_core::volumes::targets::{plan_move, plan_replacement, restore_target, spared_volumes};
use goat_core::volumes::transfers::MoveRequest;

use super::backups::{follow_schedule, hourly, restore, scheduled, store, with_schedule};
use super::{DB, SOURCE, TARGET, TRANSFER, advance_to, lose, running, start_move, with_logs};
use crate::support::{Leader, Registration, on_node, tcp};
use crate::volumes::mounting;

fn forced_move(leader: &Leader, to: Option<NodeId>) -> Result<TransferChange, String> {
    let request = MoveRequest { volumes: ["data".into()].into(), to, overwrites: true, takes_all: true };
    plan_move(&leader.state, TransferId::from_bits(2), &request)
}

fn forced_restore(leader: &Leader, to: Option<NodeId>) -> Result<TransferChange, String> {
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
    plan_replacement(&leader.state, TRANSFER, "data".into(), to, TransferWork::Restore { backup, overwrites: true })
}

fn forced_import(leader: &Leader, name: &str, to: NodeId) -> Result<TransferChange, String> {
    plan_replacement(&leader.state, TRANSFER, name.into(), Some(to), TransferWork::Import { overwrites: true })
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
fn the_only_node_keeps_a_volume_without_a_row_if_force_is_about_a_lost_copy() {
    let backup = BackupReference { store: store(), volume: "data".into(), snapshot: String::new() };
    let (restore, import) =
        (TransferWork::Restore { backup, overwrites: true }, TransferWork::Import { overwrites: true });
    for (work, name, is_spared) in [(&restore, "data", true), (&restore, "new", false), (&import, "new", true)] {
        let mut leader = with_schedule(BackupMethod::Pause);
        lose(&mut leader, SOURCE);
        leader.done(Action::RemoveNode { node: SOURCE });
        let start = plan_replacement(&leader.state, TRANSFER, name.into(), None, work.clone());
        leader.done(Action::ChangeTransfers(start.expect("the other node is free")));
        let spared = spared_volumes(&leader.state, leader.state.transfer(TRANSFER).expect("it has started"));
        assert_eq!(!spared.is_empty(), is_spared, "{name} {work:?}");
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
    assert!(restore_target(&leader.state, "data", None).is_err_and(|text| text.contains("data that no backup has")));
}

#[test]
fn a_restore_does_not_choose_among_the_volumes_of_a_global_service() {
    let mut leader = running(ServiceSpec { mode: Mode::Global, ..mounting("data", 1) });
    leader.run_workers();
    lose(&mut leader, SOURCE);
    assert!(restore_target(&leader.state, "data", None).is_err_and(|text| text.ends_with("with --to")));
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
    assert_eq!(restore_target(&leader.state, "data", None), Ok(third));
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

/// Returns a cluster in which the volumes of a service have moved to the second node.
fn moved(spec: ServiceSpec) -> Leader {
    let mut leader = scheduled(running(spec), BackupMethod::Pause);
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    leader.advance_clock(1);
    leader
}

/// Runs a transfer on the second node. `earlier_bytes` above 0 makes a backup small.
pub fn complete(leader: &mut Leader, name: &str, work: TransferWork, earlier_bytes: u64) {
    let id = TransferId::from_bits(if matches!(work, TransferWork::Backup(_)) { 8 } else { 9 });
    leader.done(Action::ChangeTransfers(TransferChange::start(id, vec![name.into()], TARGET, work)));
    for phase in [TransferPhase::Preparing, TransferPhase::Copying, TransferPhase::Finishing] {
        let progress = TransferProgress { snapshot: "bbbbbbbb".into(), earlier_bytes, ..Default::default() };
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress }));
        leader.run_workers();
    }
    assert_eq!(leader.state.transfer(id).map(|row| row.phase), Some(TransferPhase::Done));
}

fn moved_and_saved(earlier_bytes: u64) -> Leader {
    let mut leader = moved(mounting("data", 1));
    let settings = leader.state.backups_of("data").expect("it has a schedule").settings.clone();
    complete(&mut leader, "data", TransferWork::Backup(settings.into()), earlier_bytes);
    leader
}

fn reference(snapshot: &str) -> BackupReference {
    BackupReference { store: store(), volume: "data".into(), snapshot: snapshot.into() }
}

fn is_set_aside(leader: &Leader) -> bool {
    leader.state.volumes().get("data", SOURCE).expect("the move has left it").is_diverged
}

#[test]
fn other_data_in_place_sets_aside_the_unsaved_copy_that_a_move_has_left() {
    for work in [
        TransferWork::Restore { backup: reference(""), overwrites: true },
        TransferWork::Import { overwrites: true },
        TransferWork::Load { backup: reference(""), command: vec!["load".into()], service: String::new() },
    ] {
        for (mut leader, is_unsaved) in [(moved(mounting("data", 1)), true), (moved_and_saved(0), false)] {
            complete(&mut leader, "data", work.clone(), 0);
            assert_eq!(is_set_aside(&leader), is_unsaved, "{work:?}");
        }
    }
}

#[test]
fn a_backup_that_is_small_or_passed_over_does_not_stand_for_an_earlier_copy() {
    for (earlier_bytes, snapshot, is_kept) in [(0, "", false), (0, "bbbb", false), (0, "aaaa", true), (9, "bbbb", true)]
    {
        let work = TransferWork::Restore { backup: reference(snapshot), overwrites: true };
        let mut leader = moved_and_saved(earlier_bytes);
        lose(&mut leader, TARGET);
        let plan = |to| plan_replacement(&leader.state, TRANSFER, "data".into(), to, work.clone());
        assert_eq!(plan(None).err().map(|text| text.contains("may be newer")), is_kept.then_some(true));
        assert!(plan(Some(SOURCE)).is_ok());

        let mut leader = moved_and_saved(earlier_bytes);
        complete(&mut leader, "data", work, 0);
        assert_eq!(is_set_aside(&leader), is_kept);
    }
}

#[test]
fn the_refusal_of_a_move_names_each_copy_that_force_would_replace() {
    let mut leader = moved(with_logs());
    complete(&mut leader, "logs", TransferWork::Import { overwrites: true }, 0);
    let request = MoveRequest { volumes: ["data".into()].into(), to: Some(SOURCE), overwrites: false, takes_all: true };
    let unforced = plan_move(&leader.state, TransferId::from_bits(2), &request);
    for plan in [unforced, forced_move(&leader, None)] {
        let text = plan.expect_err("w1 has copies");
        assert!(text.starts_with("w1 has an earlier copy of data, logs; its logs may have data"), "{text}");
        assert!(text.ends_with("`--to w1 --force`"), "{text}");
    }
    assert!(forced_move(&leader, Some(SOURCE)).is_ok());
}

#[test]
fn the_removal_of_a_node_needs_consent_if_its_earlier_copy_may_be_the_only_one() {
    let needs_consent =
        |leader: &Leader| of_removal(&leader.state, leader.state.node(SOURCE).expect("it is there")).loss.is_some();
    let mut leader = moved(mounting("data", 1));
    assert!(!needs_consent(&leader));
    lose(&mut leader, TARGET);
    assert!(needs_consent(&leader));

    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(TARGET, true));
    advance_to(&mut leader, TransferPhase::Done);
    assert!(needs_consent(&leader));
    lose(&mut leader, SOURCE);
    assert!(!needs_consent(&leader), "a dead machine is removed after the restore");
}

#[test]
fn no_plain_volume_takes_the_place_of_a_device() {
    let mut spec = mounting("data", 1);
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv/data")];
    spec.mounts[0].volume.get_or_insert_default().options =
        options.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let leader = scheduled(running(spec), BackupMethod::Pause);
    assert!(forced_restore(&leader, Some(TARGET)).is_err_and(|text| text.contains("from a device or a path")));
}

#[test]
fn the_device_of_a_slot_does_not_claim_a_similar_name() {
    let mut spec = mounting("data-{{.Task.Slot}}", 1);
    spec.mounts[0].volume.get_or_insert_default().options.insert("device".into(), "/dev/sdb".into());
    let leader = running(spec);
    assert!(forced_import(&leader, "data-old", TARGET).is_ok());
    assert!(forced_import(&leader, "data-2", TARGET).is_err_and(|text| text.contains("from a device or a path")));
}

#[test]
fn a_volume_leaves_the_path_of_a_service_without_tasks_only_if_its_node_is_lost() {
    let mut spec = with_logs();
    spec.mounts[1].source = "/srv/logs".into();
    let mut leader = scaled_to_0(spec);
    assert!(forced_move(&leader, Some(TARGET)).is_ok());
    let found = vec![FoundVolume { name: "/srv/logs:db".into(), ..Default::default() }];
    leader.done(Action::ReportVolumes { node: SOURCE, found });
    for result in [forced_move(&leader, Some(TARGET)), forced_import(&leader, "data", TARGET)] {
        let text = result.expect_err("the path would stay");
        assert!(text.starts_with("db has data in the path"), "{text}");
    }
    assert!(forced_import(&leader, "data", SOURCE).is_ok());
    lose(&mut leader, SOURCE);
    assert!(forced_import(&leader, "data", TARGET).is_ok());
}

#[test]
fn no_import_fills_a_local_volume_for_a_slot_that_has_a_driver() {
    let mut spec = mounting("data-{{.Task.Slot}}", 1);
    spec.mounts[0].volume = Some(VolumeOptions { driver: "rclone".into(), ..Default::default() });
    let leader = running(spec);
    assert!(forced_import(&leader, "data-1", TARGET).is_err_and(|text| text.contains("with a driver")));
    assert!(forced_import(&leader, "data-old", TARGET).is_ok());
}

#[test]
fn a_refused_move_proposes_the_copy_without_data_of_its_own() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(TARGET, true));
    advance_to(&mut leader, TransferPhase::Done);
    leader.done(Action::ScaleService { id: DB, replicas: 0 });
    let third = leader.register(Registration::current(3));
    leader.run_workers();
    leader.done(Action::ChangeTransfers(forced_move(&leader, Some(third)).expect("it can move")));
    let id = TransferId::from_bits(2);
    for phase in [TransferPhase::Preparing, TransferPhase::Copying] {
        leader.done(Action::ChangeTransfers(TransferChange::Complete { id, phase, progress: Default::default() }));
        leader.run_workers();
    }
    let unforced = MoveRequest { volumes: ["data".into()].into(), ..MoveRequest::default() };
    let refusal = plan_move(&leader.state, TransferId::from_bits(3), &unforced).expect_err("both have a copy");
    assert!(refusal.contains("w2") && !refusal.contains("w1"), "{refusal}");
}

#[test]
fn a_task_that_waits_for_its_step_holds_up_no_restore() {
    let mut leader = with_schedule(BackupMethod::Pause);
    lose(&mut leader, SOURCE);
    let mut web = ServiceSpec { name: "web".into(), ..mounting("data", 1) };
    web.placement.after.extend(["step".to_owned()]);
    leader.start(2, ServiceSpec { name: "step".into(), ..mounting("data", 1) });
    leader.start(3, web);
    assert_eq!(restore_target(&leader.state, "data", None), Ok(TARGET));
}

#[test]
fn a_restore_chooses_a_node_that_the_services_of_linked_volumes_allow() {
    for (excluded, expected) in [("w2", 3), ("w3", 2)] {
        let mut leader = running(with_logs());
        leader.register(Registration::current(3));
        let mut shipper = ServiceSpec { name: "shipper".into(), ..mounting("logs", 1) };
        shipper.placement.constraints = vec![Constraint { equal: false, ..on_node(excluded) }];
        leader.start(2, shipper);
        lose(&mut leader, SOURCE);
        assert_eq!(restore_target(&leader.state, "data", None), Ok(NodeId::from_bits(expected)));
    }
}

#[test]
fn a_restore_follows_the_constraint_of_an_update_that_waits_for_it() {
    let mut pinned = mounting("data", 1);
    pinned.placement.constraints = vec![on_node("w1")];
    let mut leader = running(pinned);
    leader.done(crate::files::create("password", 9));
    lose(&mut leader, SOURCE);
    leader.update(DB, |spec| {
        spec.placement.constraints = vec![on_node("w2")];
        spec.image = "app:2".into();
    });
    leader.run_workers();
    leader.done(Action::ChangeTransfers(forced_restore(&leader, None).expect("the new constraint allows w2")));
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers_for(60_000, 10_000);
    assert_eq!(leader.picture(DB), ["1 running w2"]);
    assert_eq!(leader.state.current_update(DB), None);
}

#[test]
fn a_restore_follows_the_port_of_an_update_that_waits_for_it() {
    let mut leader = running(ServiceSpec { ports: vec![tcp(8080)], ..mounting("data", 1) });
    leader.done(crate::files::create("password", 9));
    leader.start(2, ServiceSpec { ports: vec![tcp(8080)], ..crate::support::spec("other", 1) });
    lose(&mut leader, SOURCE);
    assert!(forced_restore(&leader, None).is_err_and(|text| text.contains("8080")));
    leader.update(DB, |spec| spec.ports = vec![tcp(8081)]);
    leader.run_workers();
    leader.done(Action::ChangeTransfers(forced_restore(&leader, None).expect("the new port is free")));
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers_for(60_000, 10_000);
    assert_eq!(leader.picture(DB), ["1 running w2"]);
}

#[test]
fn a_move_that_only_a_waiting_update_allows_names_a_remedy_that_works() {
    let mut pinned = mounting("data", 1);
    pinned.placement.constraints = vec![on_node("w1")];
    let mut leader = running(pinned);
    leader.done(crate::files::create("password", 9));
    leader.update(DB, |spec| {
        spec.placement.constraints = vec![on_node("w2")];
        spec.image = "app:2".into();
    });
    leader.run_workers();
    assert!(forced_move(&leader, Some(TARGET)).is_err_and(|text| text.contains("change only the constraints")));
    leader.done(Action::RollBackService { id: DB, to: None, note: Default::default() });
    leader.update(DB, |spec| spec.placement.constraints = vec![on_node("w2")]);
    leader.run_workers();
    start_move(&mut leader);
    advance_to(&mut leader, TransferPhase::Done);
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w2"]);
}

#[test]
fn a_volume_without_a_service_is_restored_on_the_node_that_it_names() {
    let leader = running(mounting("data", 1));
    for (name, node) in [("logs-w1", SOURCE), ("logs-w2", TARGET), ("w1_logs", SOURCE), ("w10-w2", TARGET)] {
        assert_eq!(restore_target(&leader.state, name, None), Ok(node), "{name}");
    }
}

#[test]
fn a_restore_does_not_leave_a_paused_node_by_itself() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(Action::SetAvailability { node: SOURCE, availability: Availability::Pause });
    leader.fail(leader.newest(DB, 1).id, "exit");
    leader.settle_after(60_000);
    assert_eq!(leader.newest(DB, 1).error.as_deref(), Some("no node fits: without the volume data (on w1), paused"));
    let refusal = forced_restore(&leader, None).expect_err("no task could start there");
    assert!(refusal.ends_with("run `goatctl node activate w1` first"), "{refusal}");
    assert!(forced_restore(&leader, Some(TARGET)).is_ok());
}
