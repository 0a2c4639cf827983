//! Tasks whose start or node depends on another service.

use goat_core::model::volume::FoundVolume;
use goat_core::model::{NodeState, RestartCondition, ServiceSpec, TaskState};
use goat_core::state::command::Action;

use crate::images::with_current_nodes;
use crate::support::{data_mount, plain_spec, restarting};
use crate::transfers::{SOURCE, running};

#[test]
fn only_the_first_task_of_a_revision_waits_for_a_step() {
    let mut leader = with_current_nodes(3);
    let once = restarting(RestartCondition::No, plain_spec("step", 1));
    let mut web = plain_spec("web", 1);
    web.placement.after = vec!["step".into()];
    let (step, web) = (leader.service(1, once), leader.service(2, web));
    leader.run_workers();
    assert_eq!(leader.newest(web, 1).state, TaskState::Pending);
    leader.report(leader.newest(step, 1).id, TaskState::Complete);
    leader.run_workers();
    assert_eq!(leader.state.running(web), 1);
    leader.update(step, |spec| spec.args = vec!["again".into()]);
    leader.run_workers();
    leader.fail(leader.newest(web, 1).id, "exit");
    leader.run_workers_after(60_000);
    assert_eq!((leader.state.running(step), leader.state.running(web)), (1, 1));
}

#[test]
fn a_task_in_the_namespace_of_another_follows_it() {
    let mut leader = with_current_nodes(3);
    let mut follower = plain_spec("app", 1);
    follower.container.namespaces.insert("net".into(), "service:vpn".into());
    let (app, vpn) = (leader.service(1, follower), leader.service(2, plain_spec("vpn", 1)));
    leader.run_workers();
    let first = leader.newest(vpn, 1).node.expect("it is placed");
    assert_eq!(leader.newest(app, 1).node, Some(first));
    leader.set_state(first, NodeState::Disconnected);
    leader.advance_clock(600_000);
    leader.set_state(first, NodeState::Down);
    leader.run_workers();
    assert!(leader.newest(vpn, 1).node.is_some_and(|node| node != first));
    assert_eq!(leader.newest(app, 1).node, leader.newest(vpn, 1).node);
}

#[test]
fn volumes_that_a_third_service_will_mount_are_created_on_one_node() {
    let mut leader = with_current_nodes(3);
    let mounting = |own: &str, near: &str| {
        let mut spec = ServiceSpec { mounts: vec![data_mount(own)], ..plain_spec(own, 1) };
        spec.placement.near_volumes = vec![near.into()];
        spec
    };
    let (db, files) = (leader.service(1, mounting("db", "files")), leader.service(2, mounting("files", "db")));
    leader.run_workers();
    assert_eq!((leader.nodes_of(db).len(), leader.nodes_of(db)), (1, leader.nodes_of(files)));
}

#[test]
fn no_task_starts_on_an_empty_volume_before_its_repeated_step() {
    let mut leader = with_current_nodes(2);
    let mounting = |name: &str| ServiceSpec { mounts: vec![data_mount("data")], ..plain_spec(name, 1) };
    let mut db = mounting("db");
    db.placement.after = vec!["step".into()];
    let step = leader.start(1, restarting(RestartCondition::No, mounting("step")));
    leader.report(leader.newest(step, 1).id, TaskState::Complete);
    let db = leader.start(2, db);
    leader.run_workers_after(60_000);
    let node = leader.newest(db, 1).node.expect("it is placed");
    leader.lose(node);
    leader.run_workers_after(600_000);
    for service in [step, db] {
        leader.update(service, |spec| spec.args = vec!["again".into()]);
    }
    leader.run_workers_after(1_000);
    leader.done(Action::RemoveVolume { name: "data".into(), node });
    leader.run_workers();
    assert_eq!((leader.state.running(step), leader.state.running(db)), (1, 0));
    leader.report(leader.newest(step, 1).id, TaskState::Complete);
    leader.run_workers();
    assert_eq!(leader.state.running(db), 1);
}

#[test]
fn an_owner_stays_with_the_path_of_its_follower_after_an_update_and_after_failures() {
    let mut leader = running(plain_spec("vpn", 1));
    let vpn = leader.state.service_by_name("vpn").expect("it runs").id;
    let mut follower = ServiceSpec { mounts: vec![data_mount("/srv/app")], ..plain_spec("app", 1) };
    follower.container.namespaces.insert("net".into(), "service:vpn".into());
    leader.start(2, follower);
    let found = vec![FoundVolume { name: "/srv/app:app".into(), ..Default::default() }];
    leader.done(Action::ReportVolumes { node: SOURCE, found });
    leader.update(vpn, |spec| spec.args = vec!["again".into()]);
    leader.run_workers_for(120_000, 10_000);
    assert_eq!(leader.newest(vpn, 1).node, Some(SOURCE));
    for _ in 0..3 {
        leader.fail(leader.newest(vpn, 1).id, "exit");
        leader.run_workers_for(20_000, 5_000);
        assert_eq!(leader.newest(vpn, 1).node, Some(SOURCE));
    }
}
