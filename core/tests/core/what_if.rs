//! The findings of predictions. The simulator compares their effects on services with losses.

use goat_core::model::backup::BackupMethod;
use goat_core::model::transfer::TransferPhase;
use goat_core::model::volume::FoundVolume;
use goat_core::model::{
    Availability, ImageInfo, Inventory, Job, Mode, OnDisconnect, Port, PullPolicy, RestartCondition, ServiceSpec,
    TaskState, VolumeOptions,
};
use goat_core::state::command::Action;
use goat_core::volumes::node_data::image_volume_warning;
use goat_core::what_if::{Effect, FindingKind, Prediction, Predictor, Surroundings, losses_by_label, machines};

use crate::support::{GIB, Leader, W1, WEB, needing, on_node, restarting, roomy, sized, spec, tcp};
use crate::transfers::{advance_to, backups, running};
use crate::volumes::mounting;

fn add_managers(leader: &mut Leader, count: u64) {
    for number in 1..=count {
        leader.done(Action::AddManager { name: format!("m{number}"), address: format!("127.0.0.{number}:7700") });
    }
}

fn predictor(leader: &Leader) -> Predictor {
    Predictor::new(leader.state.clone(), Surroundings { now_ms: leader.now_ms, ..Surroundings::default() })
}

fn without(leader: &Leader, name: &str) -> Prediction {
    let loss = machines(&leader.state).into_iter().find(|machine| machine.name == name).expect("it exists");
    predictor(leader).predict(&loss)
}

fn texts(prediction: &Prediction, kind: FindingKind) -> Vec<&str> {
    prediction.findings.iter().filter(|finding| finding.kind == kind).map(|finding| &*finding.text).collect()
}

#[test]
fn a_manager_is_lost_with_the_worker_at_its_address_and_leases_end_with_the_quorum() {
    let mut leader = Leader::new();
    add_managers(&mut leader, 2);
    leader.nodes(3);
    leader.service(1, ServiceSpec { on_disconnect: Some(OnDisconnect::Stop), ..spec("leased", 3) });
    leader.service(2, spec("web", 3));
    leader.run_workers();
    assert_eq!(Vec::from_iter(machines(&leader.state).into_iter().map(|it| it.managers.len())), [1, 1, 0]);
    let effects = |name| Vec::from_iter(without(&leader, name).services.into_iter().map(|it| (it.effect, it.after)));
    assert_eq!(effects("w1"), [(Effect::Stops, 0), (Effect::Shrinks, 2)]);
    assert_eq!(effects("w3"), [(Effect::GoesOn, 3), (Effect::GoesOn, 3)]);
}

#[test]
fn tasks_that_fit_nowhere_have_the_reason_of_the_scheduler() {
    let mut leader = Leader::new();
    add_managers(&mut leader, 3);
    for number in 1..=3 {
        leader.node(number, sized(1_000, 2 * GIB));
    }
    leader.start(1, ServiceSpec { reservations: needing(100, GIB), ..spec("web", 5) });
    let fullest = ["w1", "w2", "w3"].map(|name| without(&leader, name)).into_iter().next().expect("three");
    let [text] = texts(&fullest, FindingKind::Service)[..] else { panic!("{fullest:?}") };
    assert!(text.starts_with("web shrinks from 5 to 4 tasks: no node fits") && text.contains("memory"), "{text}");
    assert_eq!(predictor(&leader).caveats(), []);
    leader.start(2, spec("unsized", 1));
    assert!(predictor(&leader).caveats()[0].text.starts_with("no memory is reserved for unsized"));
}

#[test]
fn a_service_that_waits_for_a_drained_node_does_not_survive_its_loss() {
    let mut leader = running(mounting("data", 1));
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
    leader.run_workers_after(120_000);
    assert_eq!(texts(&without(&leader, "w1"), FindingKind::Service), ["db stops: it waits for its volume data on w1"]);
    assert_eq!(without(&leader, "w2").services, []);
}

#[test]
fn a_replica_that_waits_for_a_paused_node_is_lost_with_the_one_that_runs_there() {
    let mut leader = Leader::running(1, mounting("data-{{.Task.Slot}}", 2));
    add_managers(&mut leader, 3);
    leader.node(2, roomy());
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Pause });
    leader.done(Action::ScaleService { id: WEB, replicas: 3 });
    leader.end_newest(WEB, 1, TaskState::Failed);
    leader.run_workers_after(120_000);
    assert_eq!(leader.picture(WEB), ["1 pending -", "2 running w1", "3 running w2"]);
    let effects = without(&leader, "w1").services.into_iter().map(|it| (it.effect, it.before, it.after));
    assert_eq!(Vec::from_iter(effects), [(Effect::Shrinks, 3, 1)]);
}

#[test]
fn an_empty_start_is_predicted_to_fail_only_without_room() {
    let mut leader = Leader::new();
    leader.node(1, sized(1_000, 3 * GIB));
    leader.start(1, ServiceSpec { reservations: needing(100, 2 * GIB), ..mounting("data", 1) });
    leader.node(2, sized(1_000, GIB));
    let unplaced = |leader: &Leader| predictor(leader).unplaced_after_giving_up("data").expect("no task mounts it");
    leader.lose(W1);
    leader.run_workers();
    let [placement] = &unplaced(&leader)[..] else { panic!("{:?}", unplaced(&leader)) };
    assert_eq!((&*placement.service, placement.unplaced), ("db", 1));
    assert!(placement.reason.contains("1 lack memory"), "{}", placement.reason);
    leader.node(3, roomy());
    assert_eq!(unplaced(&leader), []);
}

#[test]
fn the_volume_of_a_device_is_saved_by_a_dump() {
    let remedy_for = |spec| {
        let findings = without(&running(spec), "w1").findings;
        findings.into_iter().find(|finding| finding.kind == FindingKind::Volume).expect("it has one copy").remedy
    };
    let mut spec = mounting("data", 1);
    assert!(remedy_for(spec.clone()).contains(" --stop "));
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv/data")];
    spec.mounts[0].volume.get_or_insert_default().options =
        options.map(|(key, value)| (key.into(), value.into())).into();
    assert!(remedy_for(spec).contains(" --dump COMMAND "));
}

#[test]
fn a_volume_has_the_age_of_its_backup() {
    let mut leader = backups::with_schedule(BackupMethod::Pause);
    backups::follow_schedule(&mut leader, 1);
    advance_to(&mut leader, TransferPhase::Done);
    leader.advance_clock(2 * 3_600_000);
    let prediction = without(&leader, "w1");
    let [text] = texts(&prediction, FindingKind::Volume)[..] else { panic!("{prediction:?}") };
    assert!(
        text.starts_with("the volume data is only on w1; its last backup is 2 h old, and in \"/srv/backups\""),
        "{text}"
    );
    assert_eq!(texts(&without(&leader, "w2"), FindingKind::Volume), [""; 0]);
}

#[test]
fn a_service_stops_with_the_only_copy_of_an_image_that_is_never_pulled() {
    let mut leader = Leader::new();
    add_managers(&mut leader, 3);
    let local = ServiceSpec { pull: PullPolicy::Never, ..spec("local", 1) };
    let image = ImageInfo { reference: local.image.clone(), size_bytes: 1, volumes: Vec::new() };
    leader.node(1, Inventory { images: vec![image], ..roomy() });
    leader.start(1, local);
    leader.node(2, roomy());
    let prediction = without(&leader, "w1");
    assert_eq!(prediction.services[0].effect, Effect::Stops);
    assert!(prediction.findings.iter().all(|it| it.remedy.starts_with("goatctl image push")), "{prediction:?}");
}

#[test]
fn a_label_groups_machines_and_those_without_it_stand_alone() {
    let mut leader = Leader::new();
    for node in leader.nodes(3).into_iter().take(2) {
        leader.set_label(node, "operator/zone", "a");
    }
    let losses = losses_by_label(&leader.state, "zone").expect("nodes have it");
    assert_eq!(Vec::from_iter(losses.iter().map(|it| (&*it.name, it.nodes.len()))), [("zone=a", 2), ("w3", 1)]);
    assert_eq!(losses_by_label(&leader.state, "rack"), None);
}

/// Returns the remedies of a kind after they were tried, in a cluster of two nodes whose first runs the service.
fn remedies(spec: ServiceSpec, kind: FindingKind) -> Vec<String> {
    let mut leader = crate::transfers::running(spec);
    add_managers(&mut leader, 3);
    let mut prediction = without(&leader, "w1");
    predictor(&leader).try_remedies(&mut prediction);
    prediction.findings.into_iter().filter(|finding| finding.kind == kind).map(|finding| finding.remedy).collect()
}

#[test]
fn a_second_replica_is_advised_only_if_it_helps_and_gives_no_data_a_second_writer() {
    assert_eq!(remedies(spec("web", 1), FindingKind::Service), ["goatctl service scale web 2"]);
    let mut stuck_together = spec("web", 1);
    stuck_together.placement.affinities = vec![on_node("w1")];
    let once = ServiceSpec { on_disconnect: Some(OnDisconnect::Stop), ..spec("web", 1) };
    for spec in [mounting("/mnt/nas/db", 1), mounting("", 1), once, stuck_together] {
        let [remedy] = &remedies(spec.clone(), FindingKind::Service)[..] else { panic!("{spec:?}") };
        assert!(remedy.starts_with("# no remedy"), "{remedy} for {spec:?}");
    }
}

#[test]
fn a_port_with_an_address_is_never_published_on_all_nodes() {
    let private = Port { host_ip: Some([127, 0, 0, 1].into()), ..tcp(5432) };
    assert_eq!(remedies(ServiceSpec { ports: vec![private], ..spec("db", 1) }, FindingKind::Port), [""; 0]);
}

#[test]
fn the_volume_of_a_job_without_a_backup_counts_as_unsaved() {
    let job = ServiceSpec { job: Some(Job::default()), ..mounting("data", 1) };
    let mut leader = crate::transfers::running(restarting(RestartCondition::No, job));
    leader.end_newest(crate::transfers::DB, 1, TaskState::Complete);
    assert!(without(&leader, "w1").findings.iter().any(|finding| finding.is_unsaved));
}

#[test]
fn a_global_reader_does_not_hide_the_only_copy_of_a_job() {
    let job = ServiceSpec { job: Some(Job::default()), ..mounting("data", 1) };
    let mut leader = crate::transfers::running(restarting(RestartCondition::No, job));
    leader.end_newest(crate::transfers::DB, 1, TaskState::Complete);
    let mut reader = ServiceSpec { name: "reader".into(), mode: Mode::Global, ..mounting("data", 1) };
    reader.mounts[0].read_only = true;
    leader.start(9, reader);
    let is_unsaved = |node| without(&leader, node).findings.iter().any(|finding| finding.is_unsaved);
    assert_eq!((is_unsaved("w1"), is_unsaved("w2")), (true, false));
    let refusal = predictor(&leader).without_volumes_on(W1).map(drop).expect_err("the job needs the volume");
    assert!(refusal.contains("reader does not follow the volume data"), "{refusal}");
}

#[test]
fn a_volume_that_only_the_image_declares_is_named_unless_the_service_mounts_it() {
    for (spec, count) in [(spec("queue", 1), 1), (mounting("data", 1), 0)] {
        let mut leader = Leader::new();
        let image = ImageInfo { reference: spec.image.clone(), size_bytes: 1, volumes: vec!["/data".into()] };
        leader.node(1, Inventory { images: vec![image], ..roomy() });
        let id = leader.start(1, spec);
        let prediction = without(&leader, "w1");
        assert_eq!(
            texts(&prediction, FindingKind::Volume).iter().filter(|text| text.contains("only its image")).count(),
            count
        );
        assert_eq!(image_volume_warning(&leader.state, leader.service_row(id)).iter().count(), count);
    }
}

/// Returns a cluster whose first node runs the service from an image that declares these volumes.
fn declaring(spec: ServiceSpec, paths: &[&str]) -> Leader {
    let mut leader = Leader::new();
    add_managers(&mut leader, 3);
    let volumes = paths.iter().map(|path| (*path).to_owned()).collect();
    let image = ImageInfo { reference: spec.image.clone(), size_bytes: 1, volumes };
    leader.node(1, Inventory { images: vec![image], ..roomy() });
    leader.start(1, spec);
    leader.node(2, roomy());
    leader
}

#[test]
fn all_data_without_a_name_is_copied_before_a_remedy_replaces_its_task() {
    for (mut spec, paths) in [(spec("db", 1), &["/data", "/keys"][..]), (mounting("", 1), &["/keys"][..])] {
        spec.ports = vec![tcp(6379)];
        spec.placement.constraints = vec![on_node("w1")];
        let leader = declaring(spec, paths);
        let findings = [without(&leader, "w1").findings, predictor(&leader).caveats()].concat();
        for kind in [FindingKind::Service, FindingKind::Volume, FindingKind::Port, FindingKind::Reservations] {
            let remedy = &findings.iter().find(|it| it.kind == kind).expect("it is found").remedy;
            assert!(remedy.contains("cp 'db.1:/data'") && remedy.contains("cp 'db.1:/keys'"), "{remedy}");
        }
    }
}

#[test]
fn each_replica_is_advised_a_volume_of_its_own() {
    let findings = without(&declaring(spec("db", 2), &["/data"]), "w1").findings;
    assert!(findings.iter().any(|it| it.remedy.ends_with("'VOLUME-{{.Task.Slot}}:/data'")), "{findings:?}");
}

#[test]
fn a_constraint_stays_if_it_keeps_further_writers_from_a_server() {
    let mut nfs = mounting("data", 1);
    nfs.mounts[0].volume =
        Some(VolumeOptions { options: [("type".into(), "nfs".into())].into(), ..Default::default() });
    for mut spec in [nfs, mounting("/mnt/nas/db", 1)] {
        spec.mode = Mode::Global;
        spec.placement.constraints = vec![on_node("w1")];
        let [remedy] = &remedies(spec.clone(), FindingKind::Service)[..] else { panic!("{spec:?}") };
        assert!(remedy.starts_with("# no remedy: without its constraint"), "{remedy}");
    }
}

#[test]
fn a_finding_says_that_its_remedy_was_not_tried() {
    let leader = declaring(ServiceSpec { ports: (8_000..8_016).map(tcp).collect(), ..spec("web", 1) }, &[]);
    let mut prediction = without(&leader, "w1");
    predictor(&leader).try_remedies(&mut prediction);
    // A second replica is the first of 17 remedies.
    assert_eq!(prediction.findings.iter().filter(|it| it.text.contains("was not tried")).count(), 1);
}

#[test]
fn a_rebalance_keeps_the_volume_of_an_image_also_next_to_a_mounted_file() {
    for (paths, moves) in [(["/data"], 0), (["/tmp"], 1)] {
        let mut spec = spec("queue", 2);
        spec.mounts = mounting("/srv/queue.conf", 2).mounts;
        spec.mounts[0].target = "/data/queue.conf".into();
        spec.mounts[0].read_only = true;
        assert_eq!(goat_core::rebalance::plan(&declaring(spec, &paths).state).len(), moves, "{paths:?}");
    }
}

#[test]
fn a_path_is_imported_on_the_node_of_its_task() {
    let mut leader = declaring(mounting("/srv/db", 1), &[]);
    let found = vec![FoundVolume { name: "/srv/db:db".into(), ..Default::default() }];
    leader.done(Action::ReportVolumes { node: W1, found });
    let findings = without(&leader, "w1").findings;
    assert!(findings.iter().any(|it| it.remedy.contains("import VOLUME DIRECTORY --to w1 &&")), "{findings:?}");
}

#[test]
fn the_data_of_a_follower_is_copied_before_a_remedy_replaces_its_owner() {
    let mut leader = running(spec("app", 1));
    for (number, mut follower, owner) in [(2, spec("proxy", 1), "app"), (3, mounting("", 1), "proxy")] {
        follower.container.namespaces.insert("net".into(), format!("service:{owner}"));
        leader.start(number, follower);
    }
    let findings = predictor(&leader).caveats();
    assert!(findings[0].subject == "app" && findings[0].remedy.contains("cp 'db.1:/data'"), "{findings:?}");
    assert!(findings[0].caution.is_some_and(|text| text.contains("save its memory")), "{findings:?}");
}
