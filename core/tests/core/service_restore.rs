//! Restoring services from a saved state: planning the changes, and applying all of them or none.

use goat_core::model::{ServiceId, ServiceSpec, TaskId, TaskState, Version};
use goat_core::service_restore::{CurrentService, RestoreOptions, RestorePlan, plan};
use goat_core::state::State;
use goat_core::state::command::{Action, Command, Outcome, Refusal, ServiceChange};

use crate::support::{Leader, spec};

fn current(leader: &Leader) -> Vec<CurrentService> {
    let row = |service: &goat_core::state::Service| CurrentService {
        id: service.id,
        spec: (*service.spec).clone(),
        removed: service.removed,
        version: service.version,
    };
    leader.state.services().map(row).collect()
}

fn planned(saved: &State, leader: &Leader, options: &RestoreOptions) -> RestorePlan {
    plan(saved, &current(leader), options).expect("every name is known")
}

fn restore(leader: &mut Leader, plan: &RestorePlan) {
    leader.done(Action::restore_services(plan.changes()));
    leader.run_workers();
    leader.assert_settled();
}

/// Returns a cluster with four running services.
fn four_services() -> Leader {
    let mut leader = Leader::with_nodes(3);
    for (number, name) in (1..).zip(["a", "b", "c", "d"]) {
        leader.service(number, spec(name, 2));
    }
    leader.run_workers();
    leader
}

fn live(leader: &Leader, number: u64) -> Vec<TaskId> {
    let tasks = leader.state.tasks_of_service(ServiceId::from_bits(number));
    tasks.filter(|task| task.is_wanted()).map(|task| task.id).collect()
}

fn remove(leader: &mut Leader, number: u64) {
    leader.done(Action::RemoveService { id: ServiceId::from_bits(number) });
}

#[test]
fn removed_and_changed_services_are_restored_and_others_unchanged() {
    let mut leader = four_services();
    let saved = leader.reload();
    let unchanged = live(&leader, 1);
    remove(&mut leader, 2);
    leader.run_workers();
    leader.done(Action::ScaleService { id: ServiceId::from_bits(3), replicas: 0 });
    leader.update(ServiceId::from_bits(4), |spec| spec.image = "registry.example/app:2".into());
    leader.start(9, spec("new", 1));

    let restore_plan = planned(&saved, &leader, &RestoreOptions::default());
    assert_eq!(
        restore_plan.to_string(),
        "a is unchanged; b is created again: it was removed; c is reverted: replicas; \
         d is reverted: image; new is unchanged: it is not in the snapshot"
    );
    restore(&mut leader, &restore_plan);
    assert_eq!(live(&leader, 1), unchanged);
    let again = planned(&saved, &leader, &RestoreOptions::default());
    assert_eq!(again.changes(), [], "{again}");
    for number in 1..=4 {
        assert_eq!(leader.state.running(ServiceId::from_bits(number)), 2);
    }
    assert!(leader.state.service_by_name("new").is_some());
}

#[test]
fn delete_extra_removes_later_services_and_names_limit_the_restore() {
    let mut leader = four_services();
    let saved = leader.reload();
    leader.service(9, spec("new", 1));
    remove(&mut leader, 1);
    leader.run_workers();
    let only = RestoreOptions { delete_extra: true, names: vec!["a".into(), "b".into()] };
    let restore_plan = planned(&saved, &leader, &only);
    assert_eq!(restore_plan.to_string(), "a is created again: it was removed; b is unchanged");
    restore(&mut leader, &restore_plan);
    let all = planned(&saved, &leader, &RestoreOptions { delete_extra: true, names: vec![] });
    assert_eq!(
        all.services.last().map(ToString::to_string).as_deref(),
        Some("new is removed: it is not in the snapshot")
    );
    restore(&mut leader, &all);
    assert!(leader.state.service_by_name("new").is_none());
    let unknown =
        plan(&saved, &current(&leader), &RestoreOptions { names: vec!["unknown".into()], ..RestoreOptions::default() });
    assert_eq!(
        unknown.expect_err("the service is unknown").to_string(),
        "no service unknown in the snapshot or in the cluster"
    );
}

#[test]
fn a_restore_cancels_a_removal_in_progress_and_replaces_its_tasks() {
    let mut leader = four_services();
    let saved = leader.reload();
    let before = live(&leader, 1);
    remove(&mut leader, 1);
    leader.settle();
    let restore_plan = planned(&saved, &leader, &RestoreOptions::default());
    assert!(restore_plan.to_string().starts_with("a is kept: its removal is cancelled; "), "{restore_plan}");
    restore(&mut leader, &restore_plan);
    assert_eq!(leader.state.running(ServiceId::from_bits(1)), 2);
    let ended = |id: &TaskId| leader.state.task(*id).is_none_or(|task| task.state == TaskState::Stopped);
    assert!(before.iter().all(ended), "they were stopped");
}

#[test]
fn a_service_created_again_under_its_name_is_reverted() {
    let mut leader = four_services();
    let saved = leader.reload();
    remove(&mut leader, 1);
    leader.run_workers();
    leader.start(7, ServiceSpec { image: "registry.example/app:9".into(), ..spec("a", 1) });
    let restore_plan = planned(&saved, &leader, &RestoreOptions::default());
    assert!(restore_plan.to_string().starts_with("a is reverted: image, replicas; "), "{restore_plan}");
    restore(&mut leader, &restore_plan);
    let service = leader.state.service_by_name("a").expect("it is there");
    assert_eq!((service.id, service.spec.replicas()), (ServiceId::from_bits(7), 2));
}

#[test]
fn one_stale_change_refuses_the_whole_restore() {
    let mut leader = four_services();
    let saved = leader.reload();
    remove(&mut leader, 1);
    leader.done(Action::ScaleService { id: ServiceId::from_bits(2), replicas: 1 });
    leader.run_workers();
    let restore_plan = planned(&saved, &leader, &RestoreOptions::default());
    leader.done(Action::ScaleService { id: ServiceId::from_bits(2), replicas: 3 });
    let before = leader.state.services().map(|service| service.version).collect::<Vec<_>>();
    let refusal = leader.refused(Action::restore_services(restore_plan.changes()));
    assert!(matches!(refusal, Refusal::Stale { .. }), "{refusal}");
    assert_eq!(leader.state.services().map(|service| service.version).collect::<Vec<_>>(), before);
    assert!(leader.state.service_by_name("a").is_none());
}

#[test]
fn one_invalid_change_refuses_the_whole_restore() {
    let mut leader = four_services();
    let version = leader.state.service_by_name("b").expect("it is there").version;
    let change = |number, seen_version, spec: Option<ServiceSpec>| ServiceChange {
        id: ServiceId::from_bits(number),
        seen_version,
        spec: spec.map(Box::new),
    };
    let good = change(2, version, Some(spec("b", 5)));
    for bad in [
        change(11, Version(0), Some(spec("Not A Name", 1))),
        change(11, Version(0), Some(spec("a", 1))),
        change(11, Version(0), None),
        change(2, version, None),
        change(3, leader.state.service(ServiceId::from_bits(3)).expect("there").version, Some(spec("x", 1))),
    ] {
        leader.refused(Action::restore_services(vec![good.clone(), bad.clone()]));
        assert_eq!(leader.state.service_by_name("b").expect("it is there").version, version, "{bad:?}");
    }
}

#[test]
fn a_retry_gets_the_first_response_and_changes_nothing() {
    let mut leader = four_services();
    let saved = leader.reload();
    remove(&mut leader, 1);
    leader.run_workers();
    let action = Action::restore_services(planned(&saved, &leader, &RestoreOptions::default()).changes());
    let request = Some(goat_core::model::RequestId::from_bits(5));
    let command = Command { now_ms: leader.now_ms, request, action };
    let (first, _) = leader.command(&command);
    assert!(matches!(first, Outcome::Done(_)), "{first:?}");
    remove(&mut leader, 1);
    assert_eq!(leader.command(&command).0, first);
    assert!(leader.state.service_by_name("a").is_some_and(|service| service.removed));
}
