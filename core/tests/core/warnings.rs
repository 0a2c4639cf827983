//! The warnings about services in `goatctl status`.

use goat_core::model::{
    Availability, FailureAction, Job, Mode, NodeId, NodeState, RestartCondition, ServiceSpec, TaskState,
};
use goat_core::problems::warnings::{MAX_SERVICE_WARNINGS, MAX_WARNING_BYTES, ServiceWarnings};
use goat_core::state::command::{Action, TaskReport};

use crate::support::{Leader, WEB, in_utc, plain_spec, report_of};

fn leader_with(replicas: u32, change: impl FnOnce(&mut ServiceSpec)) -> Leader {
    let mut spec = plain_spec("web", replicas);
    change(&mut spec);
    Leader::running(2, spec)
}

fn warnings(leader: &Leader) -> Vec<String> {
    let mut warnings = ServiceWarnings::default();
    while warnings.add_piece(&leader.state, leader.now_ms) {}
    warnings.into_lines()
}

#[track_caller]
fn assert_warns(leader: &Leader, start: &str) {
    let warnings = warnings(leader);
    assert!(warnings.iter().any(|warning| warning.starts_with(start)), "{warnings:#?}");
}

#[test]
fn services_that_run_have_completed_or_are_starting_cause_no_warning() {
    let mut leader = leader_with(2, |spec| spec.restart.condition = RestartCondition::OnFailure);
    leader.end_newest(WEB, 1, TaskState::Complete);
    leader.service(2, plain_spec("idle", 0));
    leader.service(3, plain_spec("new", 1));
    leader.settle();
    assert_eq!(warnings(&leader), [""; 0]);
    leader.advance_clock(45_000);
    assert_eq!(warnings(&leader), ["service new is down (0 of 1 running): new.1 is still assigned after 45s"]);
}

#[test]
fn a_missing_task_is_named_with_its_reason() {
    let leader = leader_with(1, |spec| spec.reservations.memory_bytes = 1 << 40);
    assert_warns(&leader, "service web is down (0 of 1 running): web.1 is pending: no node fits");
    let mut leader = leader_with(2, |_| {});
    leader.end_newest(WEB, 1, TaskState::Failed);
    assert_warns(
        &leader,
        "service web lacks tasks (1 of 2 running): web.1 is restarted (attempt 2) after it failed on w",
    );
}

#[test]
fn a_paused_node_does_not_hide_a_missing_task_of_a_global_service() {
    let mut leader = leader_with(0, |spec| spec.mode = Mode::Global);
    leader.done(Action::SetAvailability { node: NodeId::from_bits(2), availability: Availability::Pause });
    assert_eq!(warnings(&leader), [""; 0]);
    leader.end_newest(WEB, 1, TaskState::Failed);
    assert_warns(&leader, "service web is down (0 of 1 running): web.1 is restarted");
    (1..=2).for_each(|number| leader.set_state(NodeId::from_bits(number), NodeState::Down));
    assert_warns(&leader, "service web runs nowhere");
}

#[test]
fn paused_and_stalled_updates_are_named() {
    let mut leader = leader_with(2, |_| {});
    leader.update(WEB, |spec| drop(spec.env.insert("A".into(), "1".into())));
    leader.settle();
    assert_eq!(warnings(&leader), [""; 0]);
    leader.advance_clock(70_000);
    assert_warns(&leader, "service web has a stalled update (revision 2): no task has started for 70s");
    leader.done(Action::SetUpdatePaused { id: WEB, paused: true });
    assert_warns(&leader, "service web has a paused update (revision 2): `goatctl service resume web` continues it");
}

#[test]
fn the_remedy_of_a_failed_rollback_goes_no_further_back() {
    let mut leader = leader_with(1, |spec| {
        spec.update.monitor_ms = 5_000;
        spec.update.failure_action = FailureAction::Rollback;
        spec.rollback.monitor_ms = 5_000;
    });
    leader.run_workers_for(60_000, 10_000);
    leader.update(WEB, |spec| spec.image = "app:2".into());
    for _ in ["update", "rollback"] {
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
    }
    let text = warnings(&leader).join("\n");
    assert!(text.contains("paused rollback") && text.contains("`goatctl service resume web`"), "{text}");
    assert!(!text.contains("service rollback"), "{text}");
}

#[test]
fn the_remedy_of_a_failed_step_starts_no_release_without_it() {
    for (is_step, expected) in
        [(false, "`goatctl service rollback web` takes it back"), (true, "the earlier file lets owner go on")]
    {
        let mut leader = leader_with(1, |spec| spec.update.monitor_ms = 5_000);
        let mut owner = plain_spec("owner", 0);
        owner.placement.after.extend(is_step.then(|| "web".to_owned()));
        leader.start(2, owner);
        leader.run_workers_for(60_000, 10_000);
        leader.update(WEB, |spec| spec.image = "app:2".into());
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
        let text = warnings(&leader).join("\n");
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn the_remedy_of_a_failed_restart_is_no_rollback_to_the_release_before() {
    let mut leader = leader_with(1, |spec| spec.update.monitor_ms = 5_000);
    leader.run_workers_for(60_000, 10_000);
    leader.update(WEB, |spec| spec.image = "app:2".into());
    leader.run_workers_for(60_000, 10_000);
    let mut restart = Action::update_service(WEB, None, leader.spec(WEB));
    if let Action::UpdateService { force, .. } = &mut restart {
        *force = true;
    }
    leader.done(restart);
    leader.run_workers();
    leader.end_newest(WEB, 1, TaskState::Failed);
    let text = warnings(&leader).join("\n");
    assert!(text.contains("`goatctl service resume web` continues it") && !text.contains("rollback"), "{text}");
}

#[test]
fn an_update_that_fits_nowhere_is_stalled_and_its_service_is_not_down() {
    for mode in [Mode::Global, Mode::Replicated { replicas: 2 }] {
        let mut leader = leader_with(0, |spec| spec.mode = mode);
        leader.update(WEB, |spec| spec.reservations.memory_bytes = 1 << 40);
        leader.run_workers();
        assert_warns(&leader, "service web has a stalled update (revision 2): web.");
        assert_eq!(warnings(&leader).len(), 1);
    }
}

#[test]
fn a_schedule_that_fails_or_is_skipped_is_named_until_a_run_completes() {
    let mut leader = leader_with(1, |spec| {
        spec.job = Some(Job { schedule: Some(in_utc("* * * * *")), ..Job::default() });
        spec.restart.condition = RestartCondition::No;
    });
    let next_minute = |leader: &mut Leader| leader.settle_after(60_000);
    next_minute(&mut leader);
    assert_eq!(warnings(&leader), [""; 0]);
    leader.fail(leader.newest(WEB, 1).id, "registry-unreachable");
    leader.settle();
    assert_warns(&leader, "job web is failing in run 1: web.1 is restarted (attempt 2) after it failed on w");
    next_minute(&mut leader);
    assert_warns(&leader, "job web needs attention: run 2 was skipped: run 1 was still in progress");
    leader.end_newest(WEB, 1, TaskState::Failed);
    next_minute(&mut leader);
    leader.end_newest(WEB, 1, TaskState::Failed);
    assert_warns(&leader, "job web needs attention: run 3 failed: web.1 failed on w");
    next_minute(&mut leader);
    leader.end_newest(WEB, 1, TaskState::Complete);
    assert_eq!(warnings(&leader), [""; 0]);
}

#[test]
fn warnings_are_bounded_and_contain_no_control_characters() {
    let mut leader = leader_with(1, |spec| spec.restart.condition = RestartCondition::No);
    let task = leader.newest(WEB, 1);
    let error = Some(format!("\u{1b}[2J\n{}", "é".repeat(400)));
    let reports = vec![TaskReport { error, ..report_of(task.id, TaskState::Failed, leader.now_ms) }];
    leader.done(Action::ReportTasks { node: task.node.expect("it is placed"), reports });
    for number in 2..=25 {
        let mut spec = plain_spec(&format!("x{number}"), 1);
        spec.reservations.memory_bytes = 1 << 40;
        leader.service(number, spec);
    }
    leader.settle();
    let warnings = warnings(&leader);
    assert_eq!(warnings.len(), MAX_SERVICE_WARNINGS + 1);
    assert!(warnings[0].starts_with("service web") && warnings[MAX_SERVICE_WARNINGS].starts_with("5 more warnings"));
    assert!(warnings.iter().all(|warning| warning.len() <= MAX_WARNING_BYTES && !warning.contains(char::is_control)));
}
