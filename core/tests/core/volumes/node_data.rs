//! Data that existed is found or missed aloud, has one writer, and is named before a node goes.

use goat_core::codec::FORMAT;
use goat_core::model::docker_names::STACK_LABEL;
use goat_core::model::validate::{data_warnings, validate_writers};
use goat_core::model::volume::{self, FoundVolume, MAX_REPORTED};
use goat_core::model::{
    Availability, Job, LifeId, Mode, Mount, NodeId, OnDisconnect, RestartCondition, ServiceSpec, TaskState,
    UpdateOrder, Version,
};
use goat_core::orphans::{LabeledContainer, is_orphaned};
use goat_core::state::command::Action;
use goat_core::state::required_data;
use goat_core::volumes::node_data::{self, DataAtStake};

use super::{DB, mounting};
use crate::support::{Leader, Registration, restarting, roomy, spec};

fn starting_first(mut spec: ServiceSpec) -> ServiceSpec {
    spec.update.order = UpdateOrder::StartFirst;
    spec
}

/// Returns a cluster of three nodes that runs the service, and the node of its first slot.
fn running(spec: ServiceSpec) -> (Leader, NodeId) {
    let leader = Leader::running(3, spec);
    let node = leader.newest(DB, 1).node.expect("placed");
    (leader, node)
}

fn lose(leader: &mut Leader, node: NodeId) {
    leader.lose(node);
    leader.settle();
}

fn report(leader: &mut Leader, node: NodeId, name: &str, creator: Option<NodeId>) {
    let found = vec![FoundVolume { name: name.into(), creator, ..Default::default() }];
    leader.done(Action::ReportVolumes { node, found });
    leader.settle();
}

/// Registers a worker with a new identity under the name of an earlier node.
fn join_as(leader: &mut Leader, former: NodeId) -> NodeId {
    let node = NodeId::from_bits(100 + former.bits());
    leader.register(Registration::named(node, &format!("w{}", former.bits())));
    leader.settle();
    node
}

fn required(leader: &Leader, slot: u32) -> Vec<String> {
    required_data(&leader.state, leader.newest(DB, slot)).into_iter().map(|data| data.source).collect()
}

#[test]
fn only_writable_sources_that_outlive_a_task_are_exclusive() {
    for source in ["pg", "pg-{{.Task.Slot}}", "/srv/pg", "/device", "/run/media/disk", "x.sock"] {
        let mut spec = mounting(source, 1);
        assert!(volume::has_exclusive_data(&spec), "{source}");
        spec.mounts[0].read_only = true;
        assert!(!volume::has_exclusive_data(&spec), "{source}");
        spec.mounts[0] = Mount { read_only: false, is_shared: true, ..spec.mounts[0].clone() };
        assert!(!volume::has_exclusive_data(&spec), "{source}");
    }
    for source in ["", "t-{{.Task.ID}}", "/var/run/docker.sock", "/srv/a/docker.sock", "/dev", "/sys/fs/cgroup"] {
        assert!(!volume::has_exclusive_data(&mounting(source, 1)), "{source}");
    }
}

#[test]
fn start_first_is_refused_for_exclusive_data_unless_the_service_has_it_already() {
    let plain = mounting("pg", 1);
    let both = starting_first(plain.clone());
    let mut rolling_back = plain.clone();
    rolling_back.rollback.order = UpdateOrder::StartFirst;
    let field = |spec, current| validate_writers(spec, current).err().map(|invalid| invalid.field);
    assert_eq!(field(&both, None), Some("update.order"));
    assert_eq!(field(&rolling_back, Some(&plain)), Some("rollback.order"));
    let without_data = starting_first(spec("db", 1));
    assert_eq!(field(&both, Some(&without_data)), Some("update.order"));
    assert_eq!(field(&both, Some(&both)), None);
    assert!(data_warnings(&both)[0].starts_with("db is updated stop-first"));
    assert_eq!(field(&starting_first(mounting("pg", 0)), None), None);
}

#[test]
fn several_writers_and_anonymous_volumes_cause_a_warning() {
    let warning = |spec: &ServiceSpec| data_warnings(spec).concat();
    assert!(warning(&mounting("pg", 2)).contains("consistency=shared"));
    assert!(warning(&mounting("/srv", 2)).contains("the path \"/srv\""));
    assert!(warning(&mounting("", 1)).contains("empty anonymous volume"));
    let global = ServiceSpec { mode: Mode::Global, ..mounting("pg", 1) };
    for quiet in [mounting("pg", 1), mounting("pg-{{.Task.Slot}}", 3), global] {
        assert_eq!(warning(&quiet), "");
    }
}

#[test]
fn rabbitmq_needs_a_host_name_to_find_its_data() {
    let mut broker = ServiceSpec { image: "rabbitmq:4-management".into(), ..mounting("mq", 1) };
    assert!(data_warnings(&broker).concat().contains("set `hostname`"));
    broker.container.hostname = "mq".into();
    assert_eq!(data_warnings(&broker).concat(), "");
}

#[test]
fn the_copy_in_use_becomes_the_volume_when_empty_ones_are_forbidden_again() {
    let (mut leader, first) = running(mounting("pg", 1));
    leader.update(DB, |spec| {
        spec.placement.allow_empty_volumes = true;
    });
    lose(&mut leader, first);
    leader.run_workers();
    let second = leader.newest(DB, 1).node.expect("it has started empty");
    assert_ne!(first, second);
    leader.update(DB, |spec| spec.placement.allow_empty_volumes = false);
    assert_eq!(leader.state.only_copy("pg").map(|copy| copy.node), Ok(second));
    assert!(leader.state.volumes().get("pg", first).is_some_and(|copy| copy.is_spare && copy.is_diverged));
    assert_eq!(leader.reload().rows(), leader.state.rows());
}

#[test]
fn a_volume_must_exist_once_a_task_has_had_it() {
    let mut leader = Leader::assigned(1, mounting("pg", 2));
    assert!(required(&leader, 1).is_empty() && required(&leader, 2).is_empty());
    leader.run_workers();
    leader.end_newest(DB, 1, TaskState::Failed);
    assert_eq!(required(&leader, 1), ["pg"]);
    assert_eq!(leader.reload().rows(), leader.state.rows());
    leader.update(DB, |spec| spec.placement.allow_empty_volumes = true);
    assert!(required(&leader, 1).is_empty());
}

#[test]
fn a_volume_of_the_previous_format_must_exist_after_the_upgrade() {
    let mut leader = Leader::of_the_second_release();
    leader.nodes(1);
    leader.start(1, mounting("pg", 1));
    leader.done(Action::SetFormat { format: FORMAT });
    leader.end_newest(DB, 1, TaskState::Failed);
    assert_eq!(required(&leader, 1), ["pg"]);
}

#[test]
fn an_unknown_volume_is_recorded_only_with_the_label_of_its_node() {
    let mut leader = Leader::new();
    let nodes = leader.nodes(3);
    report(&mut leader, nodes[0], "pg", None);
    report(&mut leader, nodes[1], "pg", Some(nodes[2]));
    assert_eq!(leader.state.volumes().after(None).count(), 0);
    report(&mut leader, nodes[2], "pg", Some(nodes[2]));
    report(&mut leader, nodes[0], "pg", Some(nodes[0]));
    leader.service(1, mounting("pg", 3));
    leader.settle();
    assert_eq!(leader.nodes_of(DB), [nodes[2]].into(), "the later copy is a spare one");
    assert_eq!(required(&leader, 1), ["pg"]);
}

#[test]
fn a_worker_that_joins_again_gets_its_services_back_only_with_its_data() {
    for is_labelled in [true, false] {
        let (mut leader, former) = running(mounting("pg", 1));
        lose(&mut leader, former);
        let node = join_as(&mut leader, former);
        assert_eq!(leader.newest(DB, 1).state, TaskState::Pending);
        report(&mut leader, node, "pg", is_labelled.then_some(former));
        assert_eq!(leader.newest(DB, 1).node, Some(node));
        assert_eq!(required(&leader, 1), ["pg"]);
        assert_eq!(leader.state.volumes().after(None).count(), 1);
    }
}

#[test]
fn a_volume_stays_with_a_node_that_may_return() {
    let (mut leader, home) = running(mounting("pg", 1));
    lose(&mut leader, home);
    let other = leader.node(9, roomy());
    report(&mut leader, other, "pg", Some(home));
    assert_eq!(leader.newest(DB, 1).state, TaskState::Pending);
    leader.done(Action::RemoveNode { node: home });
    report(&mut leader, other, "pg", None);
    let reason = leader.newest(DB, 1).error.clone().expect("it waits");
    assert!(reason.contains("the former node") && reason.contains("volume rm --forget"), "{reason}");
    report(&mut leader, other, "pg", Some(home));
    assert_eq!(leader.newest(DB, 1).node, Some(other));
}

#[test]
fn the_reports_of_a_node_add_a_limited_number_of_rows() {
    let mut leader = Leader::new();
    let node = leader.node(1, roomy());
    let found = |number| FoundVolume { name: format!("v{number}"), creator: Some(node), ..Default::default() };
    leader.done(Action::ReportVolumes { node, found: (0..=MAX_REPORTED).map(found).collect() });
    report(&mut leader, node, "more", Some(node));
    assert_eq!(leader.state.volumes().after(None).count(), MAX_REPORTED);
}

#[test]
fn a_task_keeps_the_node_of_its_path_and_needs_data_on_another() {
    let (mut leader, home) = running(mounting("/srv", 1));
    report(&mut leader, home, "/srv:db", None);
    assert_eq!(leader.state.volumes().after(None).count(), 0, "paths are not listed as volumes");
    for number in 0..5 {
        leader.update(DB, |spec| spec.args = vec![number.to_string()]);
        leader.run_workers();
        assert_eq!(leader.nodes_of(DB), [home].into());
    }
    lose(&mut leader, home);
    leader.done(Action::RemoveNode { node: home });
    leader.settle();
    assert_eq!(required(&leader, 1), ["/srv"]);
}

#[test]
fn a_path_without_data_or_of_an_older_service_holds_up_no_task() {
    let (mut leader, home) = running(mounting("/srv", 1));
    report(&mut leader, home, "/srv:db", None);
    let found = vec![FoundVolume { name: "/srv:db".into(), is_empty: true, ..Default::default() }];
    leader.done(Action::ReportVolumes { node: home, found });
    lose(&mut leader, home);
    assert!(leader.newest(DB, 1).node.is_some() && required(&leader, 1).is_empty());

    let mut leader = Leader::of_the_second_release();
    leader.nodes(3);
    leader.start(1, mounting("/srv", 1));
    leader.done(Action::SetFormat { format: FORMAT });
    let home = leader.newest(DB, 1).node.expect("placed");
    report(&mut leader, home, "/srv:db", None);
    lose(&mut leader, home);
    assert!(leader.newest(DB, 1).node.is_some() && required(&leader, 1).is_empty());
}

#[test]
fn a_drain_and_a_removal_name_the_data_at_stake() {
    let at_stake = |source: &str| {
        let (leader, node) = running(mounting(source, 1));
        let node = leader.state.node(node).expect("it is there");
        let text = |DataAtStake { loss, warnings }| {
            [loss.unwrap_or_default(), warnings.concat()].map(|text| text.replace(&node.name, "N"))
        };
        [text(node_data::of_drain(&leader.state, node)), text(node_data::of_removal(&leader.state, node))]
    };
    assert_eq!(
        at_stake("pg"),
        [
            ["", "db cannot move: its volume pg is on N, so it waits for this node; --move-volumes takes it along"],
            ["node N has the data of the volume pg (service db)", ""]
        ]
    );
    assert_eq!(at_stake(""), [["db loses its anonymous volume at \"/data\"", ""], ["", ""]]);
    assert!(at_stake("/srv")[0][1].starts_with("db may have data in the path \"/srv\" of N"));
    assert_eq!(at_stake("cache-{{.Node.ID}}"), [["", ""], ["", ""]]);
}

#[test]
fn the_cache_of_each_node_gives_up_no_volume_with_a_similar_name() {
    let (mut leader, node) = running(mounting("{{.Node.ID}}_data", 1));
    report(&mut leader, node, "shop_data", Some(node));
    let node = leader.state.node(node).expect("it is there");
    let expected = format!("node {} has the data of the volume shop_data", node.name);
    assert_eq!(node_data::of_removal(&leader.state, node).loss, Some(expected));
}

#[test]
fn a_container_of_the_former_identity_is_stopped_for_its_volume() {
    let (mut leader, node) = running(ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..mounting("pg", 1) });
    let container =
        LabeledContainer { container_id: "c".into(), node, task: leader.newest(DB, 1).id, is_unattended: true };
    lose(&mut leader, node);
    assert!(!is_orphaned(&leader.state, &container, leader.now_ms));
    join_as(&mut leader, node);
    assert!(is_orphaned(&leader.state, &container, leader.now_ms));
}

#[test]
fn a_volume_counts_as_mounted_until_the_update_that_removes_the_mount_has_finished() {
    let (mut leader, _) = running(mounting("pg", 1));
    leader.update(DB, |spec| spec.mounts.clear());
    leader.settle();
    assert_eq!(leader.state.services_mounting("pg").count(), 1);
    leader.run_workers();
    leader.run_workers_after(60_000);
    assert_eq!(leader.state.services_mounting("pg").count(), 0);
}

#[test]
fn an_older_copy_does_not_take_over_the_row_of_a_later_machine_with_its_name() {
    let (mut leader, later) = running(mounting("pg", 1));
    lose(&mut leader, later);
    let node = join_as(&mut leader, later);
    let creator = Some(NodeId::from_bits(77));
    let life = Some(LifeId::from_bits(77));
    let found = FoundVolume { name: "pg".into(), creator, life, last_use: Version(1), ..Default::default() };
    leader.done(Action::ReportVolumes { node, found: vec![found] });
    leader.settle();
    assert!(leader.state.volumes().get("pg", later).is_some_and(|row| !row.is_spare));
    assert!(leader.state.volumes().get("pg", node).is_some_and(|row| row.is_spare));
    assert_eq!(leader.newest(DB, 1).node, None);
}

#[test]
fn the_first_run_of_a_job_needs_the_data_that_its_stack_has_in_a_path() {
    for (is_paused, replicas, expected) in [(true, 1, &["/srv/db"][..]), (false, 1, &[]), (true, 2, &[])] {
        let in_stack = ServiceSpec { labels: [(STACK_LABEL.into(), "shop".into())].into(), ..mounting("/srv/db", 1) };
        let (mut leader, node) = running(in_stack.clone());
        report(&mut leader, node, &volume::path_record("/srv/db", &in_stack.name), Some(node));
        if is_paused {
            leader.done(Action::SetAvailability { node, availability: Availability::Pause });
        }
        let job = ServiceSpec {
            name: "job".into(),
            job: Some(Job::default()),
            mode: Mode::Replicated { replicas },
            ..in_stack
        };
        let id = leader.service(2, restarting(RestartCondition::No, job));
        leader.settle();
        let required = required_data(&leader.state, leader.newest(id, 1));
        assert_eq!(Vec::from_iter(required.into_iter().map(|data| data.source)), expected);
    }
}
