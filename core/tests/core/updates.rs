//! Service updates, and changes that happen between a plan and its application.

use goat_core::model::{Availability, Cause, Constraint, Inventory, Mode, RestartCondition, TaskState};
use goat_core::orchestrator::Policy;
use goat_core::state::command::{Action, Answer};

use crate::support::{Leader, WEB, needing, restarting, roomy, sized, spec, using_cpu};

#[test]
fn an_update_replaces_one_task_at_a_time() {
    let mut leader = Leader::running(3, spec("web", 3));
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    leader.prepare_successors();
    let leaving = leader.state.tasks().filter(|task| task.desired != goat_core::model::Desired::Running).count();
    assert_eq!(leaving, 1);
    leader.run_workers();
    let version = leader.service_row(WEB).spec_version;
    for slot in 1..=3 {
        let task = leader.newest(WEB, slot);
        let seen = (task.state, task.spec_version, task.attempt, task.cause, task.failures);
        assert_eq!(seen, (TaskState::Running, version, 2, Cause::Update, 0));
    }
    assert!(!leader.state.is_updating(WEB), "ended tasks of the old spec are history, not work");
    leader.assert_settled();
}

#[test]
fn an_update_that_fits_nowhere_stops_no_task() {
    let mut leader = Leader::running(1, spec("web", 3));
    leader.update(WEB, |spec| spec.reservations = needing(99_000, 0));
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 3);
    leader.update(WEB, |spec| spec.reservations = needing(100, 0));
    leader.run_workers();
    assert!(!leader.state.is_updating(WEB));
    assert_eq!(leader.state.running(WEB), 3, "the next update gets through");
    leader.assert_settled();
}

#[test]
fn a_change_that_does_not_affect_tasks_restarts_none() {
    let mut leader = Leader::running(1, spec("web", 2));
    leader.update(WEB, |spec| {
        spec.mode = Mode::Replicated { replicas: 3 };
        spec.labels.insert("team".into(), "blue".into());
        spec.restart.delay_ms = 5;
    });
    leader.run_workers();
    assert!((1..=3).all(|slot| leader.newest(WEB, slot).attempt == 1));
}

#[test]
fn an_update_restarts_a_slot_that_was_given_up() {
    let mut leader = Leader::running(1, restarting(RestartCondition::No, spec("web", 2)));
    leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
    leader.run_workers();
    leader.assert_settled();
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 running w1", "2 running w1"]);
    assert!((1..=2).all(|slot| leader.newest(WEB, slot).cause == Cause::Update));
    leader.assert_settled();
}

#[test]
fn a_slot_that_completes_with_the_new_spec_does_not_block_the_update() {
    let mut leader = Leader::running(1, restarting(RestartCondition::OnFailure, spec("job", 3)));
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    let leaving = leader.newest(WEB, 1).id;
    leader.prepare_successors();
    leader.report(leaving, TaskState::Stopped);
    leader.settle();
    leader.report(leader.newest(WEB, 1).id, TaskState::Complete);
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 complete w1", "2 running w1", "3 running w1"]);
    assert!(!leader.state.is_updating(WEB));
    leader.assert_settled();
}

#[test]
fn a_relaxed_constraint_places_pending_tasks() {
    let mut strict = spec("web", 1);
    strict.placement.constraints = vec![Constraint::equality("zone", true, "a")];
    let mut leader = Leader::running(1, strict);
    assert_eq!(leader.newest(WEB, 1).state, TaskState::Pending);
    leader.update(WEB, |spec| spec.placement.constraints.clear());
    leader.run_workers();
    assert_eq!(leader.newest(WEB, 1).state, TaskState::Running);
}

#[test]
fn a_task_with_a_stale_assignment_is_placed_on_another_node() {
    let mut leader = Leader::new();
    leader.service(1, spec("web", 1));
    leader.settle();
    let node = leader.node(1, roomy());
    let plan = leader.plan();
    leader.done(Action::SetAvailability { node, availability: Availability::Drain });
    assert_eq!(leader.carry_out(plan), Answer::Counted { applied: 0, stale: 1 });
    leader.settle();
    leader.node(2, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 running w2"]);
}

#[test]
fn a_task_whose_node_has_filled_up_is_placed_when_there_is_room() {
    let mut leader = Leader::new();
    leader.service(1, using_cpu("web", 1, 1_000));
    leader.settle();
    leader.node(1, roomy());
    let plan = leader.plan();
    leader.node(1, sized(10, 0));
    assert_eq!(leader.carry_out(plan), Answer::Counted { applied: 0, stale: 1 });
    leader.settle();
    leader.node(1, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 running w1"]);
}

#[test]
fn steps_beyond_a_plans_limit_follow_in_later_plans() {
    let mut leader = Leader::with(Policy { max_steps: 10, ..Policy::default() });
    leader.service(1, spec("web", 95));
    leader.settle();
    assert_eq!(leader.state.pending().len(), 95);
    leader.nodes(2);
    let mut plans = 0;
    while leader.planner.has_work(leader.now_ms) {
        let plan = leader.plan();
        assert!(plan.steps.len() <= 10, "{} steps", plan.steps.len());
        leader.carry_out(plan);
        plans += 1;
        assert!(plans < 40, "it goes round in circles");
    }
    assert_eq!(leader.state.pending().len(), 0);
    leader.assert_settled();
}

#[test]
fn a_large_service_is_evaluated_completely_over_several_plans() {
    let mut leader = Leader::with(Policy { max_evaluations: 7, ..Policy::default() });
    leader.service(1, spec("web", 30));
    leader.service(2, spec("db", 12));
    leader.settle();
    assert!(
        leader.state.tasks().count() == 42 && leader.state.tasks().all(|task| task.error.is_some()),
        "the reason is recorded for all"
    );
    leader.nodes(1);
    leader.elect();
    leader.settle();
    assert_eq!(leader.state.pending().len(), 0, "room is found by a leader that has all to look at");
    leader.run_workers();
    leader.done(Action::ScaleService { id: WEB, replicas: 3 });
    // Both change while the service is being evaluated.
    leader.plan_once();
    leader.done(Action::ScaleService { id: WEB, replicas: 20 });
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 20);
    leader.done(Action::RemoveService { id: WEB });
    leader.run_workers();
    assert_eq!((leader.state.tasks().count(), leader.state.services().count()), (12, 1));
}

#[test]
fn a_capacity_change_tries_only_one_pending_task_per_group() {
    let mut leader = Leader::with(Policy { max_evaluations: 5, ..Policy::default() });
    leader.service(1, using_cpu("web", 50, 100_000));
    leader.nodes(1);
    leader.settle();
    leader.node(1, roomy());
    let plan = leader.plan();
    assert!(plan.is_empty(), "{plan}");
    assert!(!leader.planner.has_work(leader.now_ms), "one look was enough for all fifty");
    // A new reason is recorded for all tasks.
    leader.node(2, Inventory { drivers: Default::default(), ..roomy() });
    leader.settle();
    let reason = "no node fits: without the docker driver, lack CPU";
    let has_reason =
        |task: &goat_core::model::Task| task.error.as_deref().is_some_and(|error| error.starts_with(reason));
    assert!(leader.state.tasks().all(has_reason));
}

#[test]
fn removing_a_service_deletes_each_task_once() {
    let mut leader = Leader::with(Policy { max_steps: 7, ..Policy::default() });
    leader.nodes(3);
    leader.start(1, spec("web", 30));
    leader.done(Action::RemoveService { id: WEB });
    leader.run_workers();
    assert_eq!((leader.state.tasks().count(), leader.state.services().count()), (0, 0));
    leader.assert_settled();
}

#[test]
fn simultaneous_changes_of_a_slot_and_its_service_are_planned_once() {
    let mut leader = Leader::running(1, spec("web", 2));
    leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
    leader.done(Action::ScaleService { id: WEB, replicas: 3 });
    let plan = leader.plan();
    assert_eq!(plan.steps.len(), 2, "{plan}");
    leader.carry_out(plan);
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 3);
}

#[test]
fn a_rejected_task_is_retried_regardless_of_the_restart_policy() {
    let mut leader = Leader::assigned(1, restarting(RestartCondition::No, spec("job", 1)));
    for failures in 1..=3 {
        leader.end_newest(WEB, 1, TaskState::Rejected);
        let next = leader.newest(WEB, 1);
        assert_eq!((next.attempt, next.failures), (failures + 1, failures), "and waits in between");
        leader.now_ms = leader.now_ms.max(next.not_before_ms);
        leader.settle();
    }
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 running w1"]);
}

#[test]
fn a_finished_job_is_not_run_again_without_a_history() {
    let mut leader = Leader::with(Policy { history_per_slot: 0, ..Policy::default() });
    leader.nodes(1);
    leader.start(1, restarting(RestartCondition::No, spec("job", 1)));
    let task = leader.newest(WEB, 1).id;
    leader.report(task, TaskState::Complete);
    leader.run_workers();
    assert_eq!((leader.newest(WEB, 1).id, leader.newest(WEB, 1).state), (task, TaskState::Complete));
}
