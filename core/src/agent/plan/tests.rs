//! Each rule of the plan, as one line of text.

use super::*;

const TASK: TaskId = TaskId::from_bits(1);

fn assigned(desired: Desired) -> AssignedTask {
    AssignedTask { desired, driver: Driver::Docker, on_disconnect: OnDisconnect::Keep, spec_error: None }
}

fn local(state: TaskState, activity: Activity) -> LocalTask {
    LocalTask { state, activity, on_disconnect: OnDisconnect::Keep, stop_grace_ms: 10_000 }
}

/// The plan for one task as text. `has_assignments`: whether the managers have sent any assignments yet.
fn plan_text(
    has_assignments: bool,
    assigned: Option<AssignedTask>,
    local: Option<LocalTask>,
    is_lease_valid: bool,
) -> String {
    let assigned: BTreeMap<_, _> = assigned.into_iter().map(|assigned| (TASK, assigned)).collect();
    let local: BTreeMap<_, _> = local.into_iter().map(|local| (TASK, local)).collect();
    let drivers = BTreeSet::from([Driver::Docker]);
    let input = PlanInput {
        assigned: has_assignments.then_some(&assigned),
        local: &local,
        drivers: &drivers,
        lease: LeaseStatus { is_leased: is_lease_valid, is_leased_or_extended: is_lease_valid },
        has_watchdog: true,
        lease_stop_grace_ms: 500,
    };
    let actions: Vec<String> = plan(&input).iter().map(ToString::to_string).collect();
    actions.join("; ")
}

#[test]
fn a_wanted_task_is_started_once() {
    let want = || Some(assigned(Desired::Running));
    assert_eq!(plan_text(true, want(), None, true), "start 000000000001");
    assert_eq!(plan_text(true, want(), Some(local(TaskState::Assigned, Activity::Idle)), true), "start 000000000001");
    assert_eq!(plan_text(true, want(), Some(local(TaskState::Starting, Activity::Running)), true), "");
    for ended in [TaskState::Complete, TaskState::Failed, TaskState::Stopped, TaskState::Rejected] {
        assert_eq!(plan_text(true, want(), Some(local(ended, Activity::Idle)), true), "", "{ended:?}");
    }
}

#[test]
fn a_stop_is_never_taken_back() {
    let stopping = Some(local(TaskState::Running, Activity::Stopping { grace_ms: 10_000 }));
    assert_eq!(plan_text(true, Some(assigned(Desired::Running)), stopping, true), "");
}

#[test]
fn a_task_that_is_not_wanted_is_stopped_and_then_removed() {
    let running = || Some(local(TaskState::Running, Activity::Running));
    let stop = "stop 000000000001 within 10000 ms: stop-requested";
    assert_eq!(plan_text(true, Some(assigned(Desired::Stopped)), running(), true), stop);
    assert_eq!(plan_text(true, Some(assigned(Desired::Removed)), running(), true), stop);
    assert_eq!(plan_text(true, None, running(), true), "stop 000000000001 within 10000 ms: not-assigned");
    let ended = || Some(local(TaskState::Stopped, Activity::Idle));
    assert_eq!(plan_text(true, Some(assigned(Desired::Removed)), ended(), true), "");
    assert_eq!(plan_text(true, None, ended(), true), "remove 000000000001");
    assert_eq!(plan_text(true, None, Some(local(TaskState::Stopped, Activity::Removing)), true), "");
}

#[test]
fn nothing_is_stopped_or_removed_before_the_managers_have_sent_assignments() {
    assert_eq!(plan_text(false, None, Some(local(TaskState::Running, Activity::Running)), false), "");
    assert_eq!(plan_text(false, None, Some(local(TaskState::Failed, Activity::Idle)), false), "");
}

#[test]
fn a_task_that_never_started_is_declined_if_it_should_stop() {
    assert_eq!(plan_text(true, Some(assigned(Desired::Stopped)), None, true), "decline 000000000001");
    let idle = Some(local(TaskState::Assigned, Activity::Idle));
    assert_eq!(plan_text(true, Some(assigned(Desired::Removed)), idle, true), "decline 000000000001");
}

#[test]
fn a_task_that_cannot_run_here_is_rejected() {
    let other = AssignedTask { driver: Driver::Process, ..assigned(Desired::Running) };
    assert_eq!(
        plan_text(true, Some(other), None, true),
        "reject 000000000001: the runtime Process is not enabled here"
    );
    let bad = AssignedTask { spec_error: Some("driver: no".into()), ..assigned(Desired::Running) };
    assert_eq!(plan_text(true, Some(bad), None, true), "reject 000000000001: driver: no");
}

#[test]
fn only_leased_tasks_depend_on_the_lease() {
    let leased = |activity| {
        let local = local(TaskState::Running, activity);
        Some(LocalTask { on_disconnect: OnDisconnect::Stop, ..local })
    };
    let stop = "stop 000000000001 within 500 ms: lease-expired";
    let want = || Some(AssignedTask { on_disconnect: OnDisconnect::Stop, ..assigned(Desired::Running) });
    assert_eq!(plan_text(true, want(), leased(Activity::Running), true), "");
    assert_eq!(plan_text(true, want(), leased(Activity::Running), false), stop);
    assert_eq!(plan_text(false, None, leased(Activity::Running), false), stop);
    assert_eq!(plan_text(true, want(), leased(Activity::Stopping { grace_ms: 10_000 }), false), stop);
    assert_eq!(plan_text(true, want(), leased(Activity::Stopping { grace_ms: 500 }), false), "");
    assert_eq!(plan_text(true, want(), None, false), "");
    assert_eq!(plan_text(true, want(), None, true), "start 000000000001");
    let kept = local(TaskState::Running, Activity::Running);
    assert_eq!(plan_text(true, Some(assigned(Desired::Running)), Some(kept), false), "");
}

/// The plan for a `stop-if-isolated` task that is assigned; `runs`: whether it runs already.
fn plan_text_if_isolated(runs: bool, is_leased: bool, is_leased_or_extended: bool, has_watchdog: bool) -> String {
    let on_disconnect = OnDisconnect::StopIfIsolated;
    let assigned = BTreeMap::from([(TASK, AssignedTask { on_disconnect, ..assigned(Desired::Running) })]);
    let running = LocalTask { on_disconnect, ..local(TaskState::Running, Activity::Running) };
    let local: BTreeMap<_, _> = runs.then_some((TASK, running)).into_iter().collect();
    let drivers = BTreeSet::from([Driver::Docker]);
    let lease = LeaseStatus { is_leased, is_leased_or_extended };
    let input = PlanInput {
        assigned: Some(&assigned),
        local: &local,
        drivers: &drivers,
        lease,
        has_watchdog,
        lease_stop_grace_ms: 500,
    };
    plan(&input).iter().map(ToString::to_string).collect()
}

#[test]
fn an_extension_keeps_a_task_running_but_starting_needs_a_lease_and_a_watchdog() {
    assert_eq!(plan_text_if_isolated(true, false, true, true), "");
    assert_eq!(plan_text_if_isolated(true, false, false, true), "stop 000000000001 within 500 ms: lease-expired");
    assert_eq!(plan_text_if_isolated(false, false, true, true), "");
    assert_eq!(plan_text_if_isolated(false, true, true, false), "");
    assert_eq!(plan_text_if_isolated(true, true, true, false), "");
    assert_eq!(plan_text_if_isolated(false, true, true, true), "start 000000000001");
}
