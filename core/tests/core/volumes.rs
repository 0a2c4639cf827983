//! Tasks stay with their volumes, and share no unit of a generic resource.

mod kept_room;
mod node_data;

use std::collections::BTreeSet;

use goat_core::codec::{FORMAT, SAFETY_FORMAT};
use goat_core::model::volume::FoundVolume;
use goat_core::model::{Mode, Mount, NodeId, ServiceId, ServiceSpec, TaskState, VolumeOptions};
use goat_core::orchestrator::Policy;
use goat_core::state::command::{Action, Answer, Step};

use crate::support::{Leader, W1, data_mount, on_node, roomy, spec};

const DB: ServiceId = ServiceId::from_bits(1);

/// An empty source stands for an anonymous volume.
pub fn mounting(source: &str, replicas: u32) -> ServiceSpec {
    let volume = source.is_empty().then(VolumeOptions::default);
    ServiceSpec { mounts: vec![Mount { volume, ..data_mount(source) }], ..spec("db", replicas) }
}

/// Declares the node of the first slot down, and returns it.
fn lose_node(leader: &mut Leader) -> NodeId {
    let node = leader.newest(DB, 1).node.expect("placed");
    leader.lose(node);
    leader.run_workers();
    node
}

#[test]
fn a_task_that_mounts_its_volume_twice_is_no_second_writer() {
    let mut spec = mounting("data", 1);
    spec.mounts.push(Mount { target: "/again".into(), ..spec.mounts[0].clone() });
    let leader = crate::transfers::running(spec);
    assert_eq!(leader.picture(DB), ["1 running w1"]);
    assert_eq!(goat_core::check::check_state(&leader.state), []);
}

#[test]
fn a_slot_waits_for_the_node_with_its_data_while_other_slots_start() {
    let mut leader = Leader::running(3, mounting("data-{{.Task.Slot}}", 3));
    assert_eq!(leader.nodes_of(DB).len(), 3);
    let node = lose_node(&mut leader);
    assert_eq!(
        leader.newest(DB, 1).error,
        Some(format!("no node fits: without the volume data-1 (on w{})", node.bits()))
    );
    for replicas in [4, 2] {
        leader.done(Action::ScaleService { id: DB, replicas });
        leader.run_workers();
        assert_eq!(leader.state.running(DB), replicas - 1, "no slot stands in for the first");
    }
    leader.node(node.bits(), roomy());
    leader.run_workers();
    assert_eq!(leader.newest(DB, 1).node, Some(node));
    assert_eq!(leader.reload().rows(), leader.state.rows());
}

#[test]
fn all_tasks_with_one_volume_meet_on_its_node_also_after_the_service_was_removed() {
    let mut leader = Leader::running(3, mounting("data", 3));
    let home = leader.nodes_of(DB);
    assert_eq!(home.len(), 1);
    leader.done(Action::RemoveService { id: DB });
    leader.run_workers();
    let again = leader.start(2, mounting("data", 3));
    assert_eq!(leader.nodes_of(again), home);
}

#[test]
fn a_service_finds_its_data_among_the_empty_volumes_of_a_global_reader() {
    let mut leader = Leader::running(5, mounting("data", 1));
    let home = leader.nodes_of(DB);
    let mut reader = ServiceSpec { name: "reader".into(), mode: Mode::Global, ..mounting("data", 1) };
    reader.mounts[0].read_only = true;
    leader.start(2, reader);
    // The node with the data becomes the last choice.
    leader.start(3, busy_on(&home));
    for replicas in [0, 1] {
        leader.done(Action::ScaleService { id: DB, replicas });
        leader.run_workers();
    }
    assert_eq!(leader.nodes_of(DB), home);
    assert_eq!(leader.reload().rows(), leader.state.rows());
}

#[test]
fn an_upgrade_tells_the_copies_of_a_global_reader_from_that_of_the_writer() {
    for (read_only, untied) in [(true, 2), (false, 0)] {
        let mut leader = Leader::of_format(SAFETY_FORMAT, Policy::default());
        leader.nodes(3);
        leader.start(1, mounting("data", 1));
        let home = leader.nodes_of(DB);
        let mut global = ServiceSpec { name: "global".into(), mode: Mode::Global, ..mounting("data", 1) };
        global.mounts[0].read_only = read_only;
        leader.start(2, global);
        leader.start(3, busy_on(&home));
        leader.done(Action::SetFormat { format: FORMAT });
        assert_eq!(leader.state.volumes().after(None).filter(|row| row.is_untied).count(), untied);
        assert_eq!(leader.reload().rows(), leader.state.rows());
        if read_only {
            leader.done(Action::RemoveService { id: DB });
            leader.run_workers();
            let again = leader.start(4, mounting("data", 1));
            assert_eq!(leader.nodes_of(again), home);
        }
    }
}

#[test]
fn a_renamed_service_prefers_the_node_with_the_data_of_its_path() {
    let mut leader = Leader::running(5, mounting("/srv/db", 1));
    let home = leader.nodes_of(DB);
    let found = vec![FoundVolume { name: "/srv/db:db".into(), ..Default::default() }];
    leader.done(Action::ReportVolumes { node: *home.first().expect("it runs"), found });
    leader.start(3, busy_on(&home));
    leader.done(Action::RemoveService { id: DB });
    leader.run_workers();
    let renamed = leader.start(2, ServiceSpec { name: "postgres".into(), ..mounting("/srv/db", 1) });
    assert_eq!(leader.nodes_of(renamed), home);
}

#[test]
fn a_renamed_service_needs_the_data_of_its_path_while_that_node_is_away() {
    let of_stack = |stack: &str, name: &str| {
        let mut spec = ServiceSpec { name: format!("{stack}-{name}"), ..mounting("/srv/db", 1) };
        spec.labels.insert(goat_core::model::docker_names::STACK_LABEL.into(), stack.into());
        spec
    };
    for (stack, expected) in [("shop", vec!["/srv/db"]), ("wiki", vec![])] {
        let mut leader = Leader::running(3, of_stack("shop", "db"));
        let found = vec![FoundVolume { name: "/srv/db:shop-db".into(), ..Default::default() }];
        leader.done(Action::ReportVolumes { node: *leader.nodes_of(DB).first().expect("it runs"), found });
        lose_node(&mut leader);
        leader.done(Action::RemoveService { id: DB });
        leader.run_workers();
        let renamed = leader.start(2, of_stack(stack, "postgres"));
        let mut task = leader.state.tasks().find(|task| task.service == renamed).expect("it has a task").clone();
        task.state = TaskState::Assigned;
        let required = goat_core::state::required_data(&leader.state, &task);
        assert_eq!(required.iter().map(|data| &data.source).collect::<Vec<_>>(), expected);
    }
}

/// Returns a service with some tasks on the first of these nodes.
fn busy_on(nodes: &BTreeSet<NodeId>) -> ServiceSpec {
    let mut busy = spec("busy", 3);
    busy.placement.constraints = vec![on_node(&format!("w{}", nodes.first().expect("there is one").bits()))];
    busy
}

#[test]
fn a_task_moves_if_its_data_is_elsewhere_or_dispensable() {
    let (mut shared, mut cache) = (mounting("data", 1), mounting("data", 1));
    shared.mounts[0].volume =
        Some(VolumeOptions { options: [("type".into(), "nfs".into())].into(), ..Default::default() });
    cache.placement.allow_empty_volumes = true;
    for spec in [shared, cache, mounting("data-{{.Node.ID}}", 1), mounting("/srv", 1)] {
        let mut leader = Leader::running(3, spec);
        lose_node(&mut leader);
        assert_eq!(leader.state.running(DB), 1);
    }
}

#[test]
fn an_update_stops_no_task_that_has_just_got_an_empty_volume() {
    let mut leader = Leader::running(3, mounting("data", 1));
    let node = lose_node(&mut leader);
    leader.done(Action::RemoveNode { node });
    leader.run_workers();
    let waiting = leader.newest(DB, 1).id;
    leader.update(DB, |spec| spec.image = "db:2".into());
    leader.run_workers();

    leader.done(Action::RemoveVolume { name: "data".into(), node });
    (0..3).for_each(|_| leader.run_workers_after(10_000));
    assert_eq!(leader.state.task(waiting).and_then(|task| task.node), None);
    assert_eq!((leader.state.current_update(DB), leader.state.running(DB)), (None, 1));
}

#[test]
fn only_a_user_gives_up_the_data_of_a_lost_node() {
    let mut leader = Leader::running(3, mounting("data", 1));
    let remove = Action::RemoveVolume { name: "data".into(), node: leader.newest(DB, 1).node.expect("placed") };
    leader.refused(remove.clone());
    let node = lose_node(&mut leader);
    leader.done(Action::RemoveNode { node });
    leader.run_workers();
    let (task, other) = (leader.newest(DB, 1), leader.state.nodes().next().expect("two are left").id);
    let steps = vec![Step::Assign { task: task.id, seen_version: task.version, node: other }];
    assert_eq!(leader.done(Action::Plan { steps }), Answer::Counted { applied: 0, stale: 1 });
    leader.done(remove);
    leader.run_workers();
    assert_eq!(leader.state.running(DB), 1);
}

#[test]
fn a_failed_start_frees_the_slot_only_if_no_task_has_used_the_volume() {
    let mut leader = Leader::assigned(2, mounting("data", 1));
    let fail_and_move = |leader: &mut Leader| {
        let before = leader.nodes_of(DB);
        leader.fail(leader.newest(DB, 1).id, "disk-full");
        leader.settle();
        leader.settle_after(60_000);
        leader.nodes_of(DB) != before
    };
    assert!(fail_and_move(&mut leader));
    leader.run_workers();
    (0..3).for_each(|_| assert!(!fail_and_move(&mut leader)));
}

#[test]
fn after_an_upgrade_each_replica_keeps_the_copy_that_it_had() {
    let mut leader = Leader::of_the_first_format();
    leader.nodes(3);
    leader.start(1, mounting("data", 3));
    leader.done(Action::SetFormat { format: FORMAT });
    assert_eq!(leader.state.volumes().after(None).count(), 3);
    lose_node(&mut leader);
    assert_eq!(leader.newest(DB, 1).state, TaskState::Pending);
}

#[test]
fn each_unit_of_a_generic_resource_belongs_to_one_task() {
    let mut leader = Leader::running(3, ServiceSpec { generic_resources: [("gpu".into(), 2)].into(), ..spec("db", 3) });
    assert_eq!(leader.newest(DB, 1).error.as_deref(), Some("no node fits: lack generic resources (need gpu=2)"));
    leader.set_label(W1, "operator/resources.gpu", "a b c d e");
    leader.run_workers();
    assert_eq!(leader.state.running(DB), 2);
    let holder = leader.state.tasks().find(|task| task.units.len() == 2).expect("two tasks run").id;
    leader.report(holder, TaskState::Failed);
    leader.run_workers();
    assert_eq!(leader.state.running(DB), 2);
}

#[test]
fn slots_with_data_of_their_own_are_leased_unless_the_user_says_otherwise() {
    use goat_core::model::OnDisconnect::{Keep, StopIfIsolated};
    for (source, submitted, stored) in [
        ("/mnt/nas/{{.Task.Slot}}", None, StopIfIsolated),
        ("/mnt/nas/{{.Task.Slot}}", Some(Keep), Keep),
        ("/mnt/nas/all", None, Keep),
    ] {
        let mut spec = ServiceSpec { on_disconnect: submitted, ..mounting(source, 2) };
        spec.resolve_defaults(None);
        assert_eq!(spec.on_disconnect, Some(stored), "{source} {submitted:?}");
    }
}
