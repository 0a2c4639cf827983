//! Workers that join again as new nodes, after moves and restores have left several copies.

use goat_core::model::backup::BackupMethod;
use goat_core::model::transfer::{TransferPhase, TransferWork};
use goat_core::model::volume::FoundVolume;
use goat_core::model::{Availability, Constraint, Mode, NodeId, ServiceSpec, Version};
use goat_core::problems::copies::copy_warnings;
use goat_core::state::command::Action;
use goat_core::volumes::targets::restore_target;
use goat_core::volumes::transfers::check_restore;

use super::backups::{follow_schedule, restore, with_schedule};
use super::{DB, SOURCE, TARGET, advance_to, home, lose, running, start_move};
use crate::support::{Leader, Registration};
use crate::volumes::mounting;

fn join(leader: &mut Leader, number: u64, name: &str) -> NodeId {
    leader.register(Registration { name: name.into(), ..Registration::current(number) })
}

/// Returns the volume as it is on the disk of the node that has created it.
fn disk_of(leader: &Leader, node: NodeId) -> FoundVolume {
    let row = leader.state.volumes().get("data", node).expect("the node has a copy");
    FoundVolume {
        name: "data".into(),
        creator: Some(node),
        life: row.life,
        last_use: row.last_use,
        ..FoundVolume::default()
    }
}

fn report(leader: &mut Leader, node: NodeId, disk: &FoundVolume) {
    leader.done(Action::ReportVolumes { node, found: vec![disk.clone()] });
    leader.run_workers();
}

fn finish(leader: &mut Leader) {
    advance_to(leader, TransferPhase::Done);
    leader.run_workers();
}

fn moved() -> Leader {
    let mut leader = running(mounting("data", 1));
    start_move(&mut leader);
    finish(&mut leader);
    leader
}

#[test]
fn a_worker_does_not_take_over_the_row_of_a_lost_disk_with_its_name() {
    for records_tasks in [true, false] {
        let mut leader = with_schedule(BackupMethod::Pause);
        lose(&mut leader, SOURCE);
        let mut node = join(&mut leader, 11, "w1");
        leader.done(restore(node, true));
        finish(&mut leader);
        let mut disk = disk_of(&leader, node);
        for number in [12, 13] {
            disk.last_use = if records_tasks { disk_of(&leader, node).last_use } else { Version(0) };
            lose(&mut leader, node);
            node = join(&mut leader, number, "w1");
            for _ in 0..2 {
                report(&mut leader, node, &disk);
                assert_eq!(home(&leader), node);
            }
        }
    }
}

#[test]
fn an_old_clone_of_a_lost_machine_gets_no_task() {
    let mut leader = running(mounting("data", 1));
    let clone = disk_of(&leader, SOURCE);
    leader.fail(leader.newest(DB, 1).id, "exit");
    leader.run_workers_for(2_000, 500);
    assert!(disk_of(&leader, SOURCE).last_use > clone.last_use);
    lose(&mut leader, SOURCE);
    // The original has lost its name, as it does with its removal.
    join(&mut leader, 11, "w1");
    report(&mut leader, TARGET, &clone);
    assert_eq!(leader.nodes_of(DB), [].into());
    assert!(leader.state.volumes().get("data", TARGET).is_some_and(|row| row.is_spare));
}

#[test]
fn machines_that_exchange_their_names_keep_their_copies() {
    let mut leader = moved();
    let [old, new] = [SOURCE, TARGET].map(|node| disk_of(&leader, node));
    lose(&mut leader, SOURCE);
    lose(&mut leader, TARGET);
    let with_old = join(&mut leader, 11, "w2");
    report(&mut leader, with_old, &old);
    assert_eq!(leader.nodes_of(DB), [].into());
    let with_new = join(&mut leader, 12, "w1");
    report(&mut leader, with_new, &new);
    report(&mut leader, with_old, &old);
    assert_eq!(leader.nodes_of(DB), [with_new].into());
    assert!(leader.state.volumes().get("data", with_old).is_some_and(|row| row.is_spare));
}

fn start_global_reader(leader: &mut Leader) {
    let mut reader = ServiceSpec { name: "reader".into(), mode: Mode::Global, ..mounting("data", 1) };
    reader.mounts[0].read_only = true;
    leader.start(2, reader);
}

#[test]
fn a_slot_does_not_return_to_the_earlier_copy_that_a_reader_uses() {
    let mut leader = moved();
    start_global_reader(&mut leader);
    let disk = disk_of(&leader, TARGET);
    lose(&mut leader, TARGET);
    let node = join(&mut leader, 11, "w2");
    leader.run_workers();
    report(&mut leader, node, &disk);
    assert_eq!(leader.nodes_of(DB), [node].into());
}

#[test]
fn a_restore_into_the_empty_copy_of_a_reader_takes_the_place_of_the_lost_one() {
    let mut leader = with_schedule(BackupMethod::Pause);
    start_global_reader(&mut leader);
    lose(&mut leader, SOURCE);
    leader.done(restore(TARGET, true));
    finish(&mut leader);
    assert_eq!(leader.nodes_of(DB), [TARGET].into());
}

#[test]
fn a_restore_into_a_copy_that_a_global_writer_has_left_sets_the_tied_one_aside() {
    let mut leader = with_schedule(BackupMethod::Pause);
    let tool = leader.start(2, ServiceSpec { name: "tool".into(), mode: Mode::Global, ..mounting("data", 1) });
    leader.update(tool, |spec| spec.placement.constraints = vec![Constraint::equality("absent", true, "label")]);
    leader.update(DB, |spec| spec.mode = Mode::Replicated { replicas: 0 });
    leader.run_workers_for(60_000, 5_000);
    leader.done(restore(TARGET, true));
    finish(&mut leader);
    assert!(leader.state.volumes().get("data", SOURCE).is_some_and(|row| row.is_spare && row.is_diverged));
}

#[test]
fn the_empty_copy_of_a_reader_does_not_pass_for_the_data_under_another_name() {
    let mut leader = running(mounting("data", 1));
    start_global_reader(&mut leader);
    let [data, empty] = [SOURCE, TARGET].map(|node| disk_of(&leader, node));
    lose(&mut leader, TARGET);
    let reinstalled = join(&mut leader, 11, "w2");
    report(&mut leader, reinstalled, &empty);
    lose(&mut leader, SOURCE);
    let with_data = join(&mut leader, 12, "w3");
    leader.run_workers();
    report(&mut leader, with_data, &data);
    assert!(leader.state.has_former_row(with_data, &data));

    lose(&mut leader, reinstalled);
    let with_empty = join(&mut leader, 13, "w1");
    report(&mut leader, with_empty, &empty);
    report(&mut leader, with_data, &data);
    assert_eq!(leader.nodes_of(DB), [with_data].into());
}

#[test]
fn a_backup_saves_the_copy_of_the_writer_next_to_a_global_reader() {
    for method in [BackupMethod::Pause, BackupMethod::Stop] {
        let mut leader = with_schedule(method);
        start_global_reader(&mut leader);
        assert_eq!(home(&leader), SOURCE);
        follow_schedule(&mut leader, 1);
        finish(&mut leader);
        assert_eq!(leader.picture(DB), ["1 running w1"]);
        leader.start(3, ServiceSpec { name: "writer".into(), mode: Mode::Global, ..mounting("data", 1) });
        assert!(leader.state.only_copy("data").is_err(), "each copy has data of its own now");
    }
}

#[test]
fn a_restore_fills_the_copy_of_a_reader_only_if_that_of_the_writer_is_lost() {
    let check = |leader: &Leader| {
        check_restore(&leader.state, &["data".to_owned()], leader.state.node(TARGET).expect("it has joined"))
    };
    let mut leader = with_schedule(BackupMethod::Pause);
    start_global_reader(&mut leader);
    assert_eq!(restore_target(&leader.state, "data", None), Ok(SOURCE));
    assert!(check(&leader).is_err_and(|text| text.ends_with("`--to w1`")));
    lose(&mut leader, SOURCE);
    assert_eq!(check(&leader), Ok(()));
}

#[test]
fn a_restore_fills_the_copy_of_an_untied_writer_only_while_no_task_is_tied_to_another() {
    let check = |leader: &Leader, node| {
        check_restore(&leader.state, &["data".to_owned()], leader.state.node(node).expect("it has joined"))
    };
    let changes: [fn(&mut Leader); 2] = [
        |leader| lose(leader, SOURCE),
        |leader| {
            leader.update(DB, |spec| spec.mode = Mode::Replicated { replicas: 0 });
            leader.run_workers();
        },
    ];
    for change in changes {
        let mut leader = with_schedule(BackupMethod::Pause);
        leader.start(2, ServiceSpec { name: "tool".into(), mode: Mode::Global, ..mounting("data", 1) });
        assert!(restore_target(&leader.state, "data", None).is_err_and(|text| text.ends_with("uses that on w1")));
        assert!(check(&leader, TARGET).is_err_and(|text| text.contains("use `--to w1`, or scale")));
        assert_eq!(check(&leader, SOURCE), Ok(()));
        change(&mut leader);
        assert_eq!(check(&leader, TARGET), Ok(()));
    }
}

#[test]
fn a_restore_works_while_only_a_global_reader_runs() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(Action::RemoveService { id: DB });
    leader.run_workers();
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    start_global_reader(&mut leader);
    leader.done(restore(TARGET, true));
    let row = leader.state.transfer_of("data").expect("it was started");
    assert_eq!(Vec::from_iter(leader.state.tasks_stopped_by(row).iter().map(|task| task.node)), [Some(TARGET)]);
    finish(&mut leader);
    let writer = leader.start(3, ServiceSpec { name: "writer".into(), ..mounting("data", 1) });
    assert_eq!(leader.nodes_of(writer), [TARGET].into());
}

#[test]
fn a_copy_stays_set_aside_while_a_global_service_reads_it() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(TARGET, true));
    finish(&mut leader);
    start_global_reader(&mut leader);
    assert!(leader.state.volumes().get("data", SOURCE).is_some_and(|copy| copy.is_diverged));
    assert!(copy_warnings(&leader.state).concat().starts_with("w1 has an unused copy of data"));
}

#[test]
fn status_names_a_copy_that_was_set_aside_after_the_loss_of_the_one_in_use() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(TARGET, true));
    finish(&mut leader);
    let settings = leader.state.backups_of("data").expect("it has a schedule").settings.clone();
    super::targets::complete(&mut leader, "data", TransferWork::Backup(settings.into()), 0);
    lose(&mut leader, TARGET);
    assert!(copy_warnings(&leader.state).concat().ends_with("`goatctl volume export data data-w1.tar --node w1`"));
}

#[test]
fn status_advises_no_deletion_of_a_copy_while_the_one_in_use_is_missing() {
    let mut leader = with_schedule(BackupMethod::Pause);
    leader.done(restore(TARGET, true));
    finish(&mut leader);
    leader.run_workers();
    assert!(copy_warnings(&leader.state).concat().contains("volume rm"));
    leader.fail(leader.newest(DB, 1).id, "volume-missing");
    let warning = copy_warnings(&leader.state).concat();
    assert!(warning.contains("volume export data data-w1.tar") && !warning.contains("volume rm"), "{warning}");
}

#[test]
fn the_way_back_to_an_earlier_copy_activates_its_node() {
    let mut leader = moved();
    leader.done(Action::SetAvailability { node: SOURCE, availability: Availability::Drain });
    lose(&mut leader, TARGET);
    assert!(copy_warnings(&leader.state).concat().ends_with("`goatctl node activate w1`"));
}

#[test]
fn status_names_a_volume_that_has_left_with_its_node() {
    let mut leader = running(mounting("data", 1));
    lose(&mut leader, SOURCE);
    leader.done(Action::RemoveNode { node: SOURCE });
    assert!(copy_warnings(&leader.state).concat().starts_with("the volume data is on the former node w1"));
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    assert!(copy_warnings(&leader.state).is_empty());
}

#[test]
fn a_global_reader_takes_no_copy_into_use() {
    let mut leader = moved();
    let third = join(&mut leader, 11, "w11");
    let before = leader.state.volumes().get("data", SOURCE).cloned();
    start_global_reader(&mut leader);
    let volumes = leader.state.volumes();
    assert_eq!(volumes.get("data", SOURCE), before.as_ref());
    assert!(volumes.get("data", third).expect("a reader runs there").is_made_for_reader());
    assert_eq!(Vec::from_iter(volumes.nodes_with("data")), [TARGET]);
}

/// Returns a cluster in which only a global reader has had the volume.
fn with_reader_first() -> Leader {
    let mut leader = running(mounting("other", 1));
    start_global_reader(&mut leader);
    leader
}

fn start_writer(leader: &mut Leader) -> NodeId {
    let writer = leader.start(4, ServiceSpec { name: "writer".into(), ..mounting("data", 1) });
    *leader.nodes_of(writer).first().expect("it runs")
}

#[test]
fn a_writer_sets_aside_the_copies_of_a_reader_that_has_started_first() {
    let mut leader = with_reader_first();
    let from = start_writer(&mut leader);
    let to = if from == SOURCE { TARGET } else { SOURCE };
    assert_eq!(Vec::from_iter(leader.state.volumes().nodes_with("data")), [from]);
    assert!(copy_warnings(&leader.state).is_empty());
    assert_eq!(leader.reload().rows(), leader.state.rows());

    let check =
        |overwrites| leader.state.check_transfer(&["data".into()], to, &TransferWork::Move { from, overwrites });
    assert!(check(true).is_ok());
    assert!(check(false).is_err(), "a person may have filled that copy");
}

#[test]
fn the_copies_of_a_reader_stay_in_use_if_a_task_has_written_them() {
    let mut leader = with_reader_first();
    let id = leader.start(3, ServiceSpec { name: "filler".into(), mode: Mode::Global, ..mounting("data", 1) });
    leader.done(Action::RemoveService { id });
    leader.run_workers();
    start_writer(&mut leader);
    assert_eq!(Vec::from_iter(leader.state.volumes().nodes_with("data")), [SOURCE, TARGET]);
}

#[test]
fn a_waiting_task_promises_an_empty_start_only_without_another_copy() {
    for (mut leader, expected) in
        [(running(mounting("data", 1)), "or start empty"), (moved(), "or fall back to another copy")]
    {
        let node = home(&leader);
        lose(&mut leader, node);
        leader.done(Action::RemoveNode { node });
        leader.run_workers();
        let reason = leader.newest(DB, 1).error.clone().expect("it waits");
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn a_forgotten_copy_of_the_same_life_does_not_take_over_by_the_name_of_its_machine() {
    let mut leader = moved();
    let old = disk_of(&leader, SOURCE);
    for node in [SOURCE, TARGET] {
        lose(&mut leader, node);
        leader.done(Action::RemoveNode { node });
    }
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    let node = join(&mut leader, 11, "w2");
    for _ in 0..2 {
        report(&mut leader, node, &old);
        assert_eq!(home(&leader), TARGET);
        assert_eq!(leader.newest(DB, 1).node, None);
        assert!(leader.state.volumes().get("data", node).is_some_and(|row| row.is_spare));
    }
}

#[test]
fn the_returning_copy_of_an_untied_writer_is_set_aside() {
    let mut spec = mounting("data", 1);
    spec.placement.allow_empty_volumes = true;
    let mut leader = super::backups::scheduled(running(spec), BackupMethod::Pause);
    leader.advance_clock(1);
    lose(&mut leader, SOURCE);
    leader.run_workers();
    leader.done(Action::RemoveVolume { name: "data".into(), node: SOURCE });
    // After a load, both copies have the same life.
    let disk = FoundVolume { creator: Some(SOURCE), last_use: Version(0), ..disk_of(&leader, TARGET) };
    report(&mut leader, SOURCE, &disk);
    assert!(leader.state.volumes().get("data", SOURCE).is_some_and(|copy| copy.is_diverged));
}
