//! A default task is leased only while another node could run it, and gets no rival before its worker has confirmed that.

use goat_core::assignments::SentAssignments;
use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::OnDisconnect::{Keep, Stop, StopIfIsolated};
use goat_core::model::{
    Availability, Constraint, Desired, Job, Mode, NodeId, NodeState, RestartCondition, RunState, ServiceId,
    ServiceSpec, TASK_LEASES_LABEL, TaskId, TaskLease, TaskState,
};
use goat_core::state::command::{Action, Answer, LeaseConfirmation};
use goat_core::volumes::node_data::of_removal;

use crate::support::{Leader, Registration, W1, W2, W3, data_mount, on_node, plain_spec, restarting};

const DB: ServiceId = ServiceId::from_bits(1);
const EXEMPT: TaskLease = TaskLease::confirmed(Keep);
const LEASED: TaskLease = TaskLease::confirmed(StopIfIsolated);

fn register(leader: &mut Leader, node: NodeId, name: &str, running: Vec<TaskId>) {
    leader.register(Registration { running, ..Registration::named(node, name) }.labelled(TASK_LEASES_LABEL, "true"));
    leader.settle();
}

fn join(leader: &mut Leader, node: NodeId) {
    register(leader, node, &format!("w{}", node.bits()), Vec::new());
}

fn single() -> ServiceSpec {
    plain_spec("db", 1)
}

fn pinned() -> ServiceSpec {
    let mut spec = single();
    spec.placement.constraints = vec![on_node("w1")];
    spec
}

fn with_volume() -> ServiceSpec {
    ServiceSpec { mounts: vec![data_mount("data")], ..single() }
}

/// Returns a cluster of one node that runs the service, and its task.
fn on_one_node(spec: ServiceSpec) -> (Leader, TaskId) {
    let mut leader = Leader::new();
    join(&mut leader, W1);
    leader.start(1, spec);
    let task = leader.newest(DB, 1).id;
    (leader, task)
}

fn confirmation(leader: &Leader, task: TaskId) -> Action {
    let confirmations = vec![LeaseConfirmation { task, seen_version: leader.task(task).version }];
    Action::ConfirmLeases { node: W1, confirmations }
}

fn confirm(leader: &mut Leader, task: TaskId) {
    assert_eq!(leader.done(confirmation(leader, task)), Answer::Counted { applied: 1, stale: 0 });
    leader.settle();
}

fn lose_first_node(leader: &mut Leader) {
    leader.set_state(W1, NodeState::Down);
    leader.run_workers();
}

#[track_caller]
fn assert_waits(leader: &mut Leader) {
    leader.run_workers();
    let next = leader.newest(DB, 1);
    let reason = next.error.as_deref().unwrap_or_default();
    assert_eq!(next.state, TaskState::Pending);
    assert!(reason.starts_with("waiting for node w1") && reason.contains("`goatctl node rm w1`"), "{reason}");
    leader.assert_settled();
}

#[test]
fn a_task_that_only_one_node_can_run_is_exempt() {
    let global = ServiceSpec { mode: Mode::Global, on_disconnect: Some(StopIfIsolated), ..single() };
    for spec in [pinned(), with_volume(), global] {
        let (mut leader, task) = on_one_node(spec);
        assert_eq!(leader.task(task).lease, EXEMPT);
        join(&mut leader, W2);
        assert_eq!(leader.task(task).lease, EXEMPT);
        leader.assert_settled();
    }
}

#[test]
fn the_lease_follows_whether_another_node_is_usable() {
    let (mut leader, task) = on_one_node(single());
    assert_eq!(leader.task(task).lease, EXEMPT);
    join(&mut leader, W2);
    confirm(&mut leader, task);
    assert_eq!(leader.task(task).lease, LEASED);
    for availability in [Availability::Drain, Availability::Pause] {
        leader.done(Action::SetAvailability { node: W2, availability });
        leader.settle();
        assert_eq!(leader.task(task).lease, EXEMPT);
        leader.done(Action::SetAvailability { node: W2, availability: Availability::Active });
        leader.settle();
        confirm(&mut leader, task);
    }
    leader.set_state(W2, NodeState::Disconnected);
    leader.settle();
    assert_eq!(leader.task(task).lease, LEASED);
    leader.set_state(W2, NodeState::Down);
    leader.settle();
    assert_eq!(leader.task(task).lease, EXEMPT);
}

#[test]
fn a_node_without_the_units_of_a_task_is_no_place_for_a_rival() {
    let add_gpu = |leader: &mut Leader, node| {
        leader.set_label(node, "operator/resources.gpu", "1");
        leader.run_workers();
    };
    let (mut leader, task) = on_one_node(ServiceSpec { generic_resources: [("gpu".into(), 1)].into(), ..single() });
    join(&mut leader, W2);
    add_gpu(&mut leader, W1);
    assert_eq!((leader.task(task).state, leader.task(task).lease), (TaskState::Running, EXEMPT));
    add_gpu(&mut leader, W2);
    confirm(&mut leader, task);
}

#[test]
fn the_removal_of_a_silent_node_names_the_tasks_that_may_run_on() {
    let (mut leader, _) = on_one_node(single());
    let warnings = |leader: &Leader| of_removal(&leader.state, leader.state.node(W1).expect("it is there")).warnings;
    assert_eq!(warnings(&leader), [""; 0]);
    for state in [NodeState::Disconnected, NodeState::Down] {
        leader.set_state(W1, state);
        assert_eq!(warnings(&leader), ["no lease stops db.1 on w1: unless that machine is off, it may run twice"]);
    }
}

#[test]
fn an_explicit_stop_is_never_exempt() {
    let (mut leader, task) = on_one_node(ServiceSpec { on_disconnect: Some(Stop), ..with_volume() });
    assert_eq!(leader.task(task).lease, TaskLease::confirmed(Stop));
    lose_first_node(&mut leader);
    assert!(leader.task(task).fenced);
}

#[test]
fn a_confirmed_task_is_replaced_when_its_node_is_lost() {
    let (mut leader, task) = on_one_node(single());
    join(&mut leader, W2);
    confirm(&mut leader, task);
    lose_first_node(&mut leader);
    assert_eq!(leader.picture(DB), ["1 running w2"]);
}

#[test]
fn a_rival_that_becomes_possible_while_the_worker_is_silent_waits() {
    for (way, is_down_first) in (0..3).flat_map(|way| [(way, false), (way, true)]) {
        let (mut leader, task) = on_one_node(single());
        leader.set_label(W1, "operator/disk", "ssd");
        if way > 0 {
            let on_ssd = Constraint::equality("operator/disk", true, "ssd");
            leader.update(DB, |spec| spec.placement.constraints = vec![on_ssd]);
            join(&mut leader, W2);
        }
        leader.set_state(W1, if is_down_first { NodeState::Down } else { NodeState::Disconnected });
        leader.settle();
        match way {
            0 => join(&mut leader, W2),
            1 => leader.update(DB, |spec| spec.placement.constraints.clear()),
            _ => leader.set_label(W2, "operator/disk", "ssd"),
        }
        leader.settle();
        leader.set_state(W1, NodeState::Down);
        assert_waits(&mut leader);
        let mut next = Leader::over(&leader.rows, leader.state.applied_index(), leader.now_ms);
        assert_waits(&mut next);
        register(&mut next, W1, "w1", vec![task]);
        assert_eq!((next.newest(DB, 1).id, next.picture(DB)), (task, vec!["1 running w1".to_owned()]));
        confirm(&mut next, task);
    }
}

#[test]
fn a_prepared_successor_does_not_take_over_from_a_task_that_may_still_run() {
    let (mut leader, task) = on_one_node(pinned());
    join(&mut leader, W2);
    leader.update(DB, |spec| {
        spec.image.push('2');
        spec.placement.constraints = vec![on_node("w2")];
    });
    leader.prepare_successors();
    assert_eq!((leader.task(task).desired, leader.newest(DB, 1).node), (Desired::Stopped, Some(W2)));
    lose_first_node(&mut leader);
    assert_waits(&mut leader);
    join(&mut leader, W1);
    leader.run_workers();
    assert_eq!((leader.task(task).state, leader.picture(DB)), (TaskState::Stopped, vec!["1 running w2".to_owned()]));
}

#[test]
fn a_stale_plan_starts_no_rival() {
    let (mut leader, _) = on_one_node(single());
    lose_first_node(&mut leader);
    join(&mut leader, W2);
    let next = leader.newest(DB, 1);
    let steps = vec![goat_core::state::command::Step::Assign { task: next.id, seen_version: next.version, node: W2 }];
    assert_eq!(leader.done(Action::Plan { steps }), Answer::Counted { applied: 0, stale: 1 });
}

#[test]
fn a_confirmation_of_an_earlier_lease_or_by_another_node_is_skipped() {
    let (mut leader, task) = on_one_node(single());
    join(&mut leader, W2);
    let late = confirmation(&leader, task);
    for availability in [Availability::Pause, Availability::Active] {
        leader.done(Action::SetAvailability { node: W2, availability });
        leader.settle();
    }
    let confirmations = vec![LeaseConfirmation { task, seen_version: leader.task(task).version }];
    for action in [late, Action::ConfirmLeases { node: W2, confirmations }] {
        assert_eq!(leader.done(action), Answer::Counted { applied: 0, stale: 1 });
    }
    assert!(leader.task(task).lease.is_unconfirmed());
}

#[test]
fn a_down_that_was_decided_before_a_confirmation_is_stale() {
    let (mut leader, task) = on_one_node(single());
    join(&mut leader, W2);
    let seen_version = leader.state.node(W1).expect("it is there").version;
    confirm(&mut leader, task);
    leader.refused(Action::SetNodeState { node: W1, seen_version, state: NodeState::Down });
}

#[test]
fn an_operator_ends_the_wait() {
    let remedies: [fn(&mut Leader); 3] = [
        |leader| {
            leader.done(Action::RemoveNode { node: W1 });
        },
        |leader| leader.update(DB, |spec| spec.on_disconnect = Some(Keep)),
        |leader| register(leader, W3, "w1", Vec::new()),
    ];
    for remedy in remedies {
        let (mut leader, _) = on_one_node(single());
        lose_first_node(&mut leader);
        join(&mut leader, W2);
        assert_waits(&mut leader);
        remedy(&mut leader);
        leader.run_workers();
        assert_eq!(leader.state.running(DB), 1);
        leader.assert_settled();
    }
}

#[test]
fn forgetting_its_volume_gives_up_a_lost_task() {
    let (mut leader, _) = on_one_node(with_volume());
    join(&mut leader, W2);
    lose_first_node(&mut leader);
    let reason = leader.newest(DB, 1).error.clone().unwrap_or_default();
    assert!(reason.contains("volume data"), "{reason}");
    leader.done(Action::RemoveVolume { name: "data".into(), node: W1 });
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w2"]);
}

#[test]
fn neither_scaling_nor_updates_end_the_wait() {
    let (mut leader, _) = on_one_node(single());
    lose_first_node(&mut leader);
    join(&mut leader, W2);
    for replicas in [0, 1] {
        leader.done(Action::ScaleService { id: DB, replicas });
        leader.settle();
    }
    assert_waits(&mut leader);
    for image in 0..10 {
        leader.update(DB, |spec| spec.image = format!("db:{image}"));
        leader.run_workers();
        assert_eq!(leader.state.running(DB), 0);
    }
}

#[test]
fn a_task_that_stood_in_for_another_slot_is_awaited_too() {
    let (mut leader, first) = on_one_node(single());
    leader.done(Action::ScaleService { id: DB, replicas: 2 });
    leader.run_workers();
    leader.report(first, TaskState::Failed);
    leader.done(Action::ScaleService { id: DB, replicas: 1 });
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["2 running w1"]);
    lose_first_node(&mut leader);
    join(&mut leader, W2);
    assert_waits(&mut leader);
}

#[test]
fn the_successor_on_a_returning_node_waits_for_the_end_of_the_lost_task() {
    let (mut leader, task) = on_one_node(with_volume());
    lose_first_node(&mut leader);
    leader.update(DB, |spec| spec.image = "db:2".into());
    leader.settle();
    // The worker is stopping the task, so it does not list it as running.
    register(&mut leader, W1, "w1", Vec::new());
    let placed: Vec<TaskId> =
        leader.state.tasks().filter(|task| task.holds_resources() && !task.is_held()).map(|task| task.id).collect();
    assert_eq!(placed, [task]);
    leader.report(task, TaskState::Stopped);
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w1"]);
}

#[test]
fn a_change_from_keep_to_stop_counts_when_the_worker_has_confirmed_it() {
    for is_confirmed in [false, true] {
        let (mut leader, task) = on_one_node(ServiceSpec { on_disconnect: Some(Keep), ..single() });
        join(&mut leader, W2);
        leader.update(DB, |spec| spec.on_disconnect = Some(Stop));
        leader.settle();
        let lease = SentAssignments::new(W1).full(&leader.state)[0].lease;
        assert_eq!((lease.policy, lease.unconfirmed_version), (Some(Stop), Some(leader.task(task).version)));
        if is_confirmed {
            confirm(&mut leader, task);
        }
        lose_first_node(&mut leader);
        assert_eq!(leader.task(task).fenced, is_confirmed);
        assert_eq!(leader.picture(DB), [if is_confirmed { "1 running w2" } else { "1 pending -" }]);
    }
}

#[test]
fn the_task_of_an_older_worker_stays_leased_and_is_replaced() {
    let mut leader = Leader::running(1, single());
    assert_eq!(leader.newest(DB, 1).lease, LEASED);
    lose_first_node(&mut leader);
    join(&mut leader, W2);
    leader.run_workers();
    assert_eq!(leader.picture(DB), ["1 running w2"]);
}

#[test]
fn raising_the_format_exempts_running_tasks_and_keeps_the_leases_of_others() {
    let mut leader = Leader::of_the_second_release();
    join(&mut leader, W1);
    join(&mut leader, W2);
    leader.service(1, pinned());
    let free = leader.service(2, plain_spec("web", 1));
    leader.run_workers();
    let task = leader.newest(DB, 1).id;
    assert!(SentAssignments::new(W1).full(&leader.state).iter().all(|assigned| assigned.lease.policy.is_none()));
    leader.done(Action::SetFormat { format: SAFETY_FORMAT });
    leader.settle();
    assert_eq!((leader.newest(DB, 1).id, leader.task(task).lease), (task, EXEMPT));
    assert_eq!(leader.newest(free, 1).lease, LEASED);
    assert_eq!(
        leader.state.services_without_a_third_worker().iter().map(|service| service.id).collect::<Vec<_>>(),
        [free]
    );
    join(&mut leader, W3);
    assert!(leader.state.services_without_a_third_worker().is_empty());
}

#[test]
fn a_job_that_ended_while_its_node_was_down_completes_and_does_not_run_again() {
    let cases =
        [(None, RestartCondition::No), (None, RestartCondition::OnFailure), (Some(Stop), RestartCondition::OnFailure)];
    for (on_disconnect, condition) in cases {
        let job = ServiceSpec { job: Some(Job::default()), on_disconnect, ..single() };
        let (mut leader, task) = on_one_node(restarting(condition, job));
        lose_first_node(&mut leader);
        register(&mut leader, W1, "w1", Vec::new());
        leader.report(task, TaskState::Complete);
        leader.run_workers();
        assert_eq!(leader.state.runs(DB)[0].state, RunState::Complete, "{on_disconnect:?} {condition:?}");
        assert_eq!(leader.state.tasks().filter(|task| task.node.is_some()).count(), 1);
    }
}

#[test]
fn a_lost_task_stays_assigned_for_its_logs() {
    let (mut leader, task) = on_one_node(single());
    let desired =
        |leader: &Leader| SentAssignments::new(W1).full(&leader.state).iter().map(|it| it.desired).collect::<Vec<_>>();
    lose_first_node(&mut leader);
    assert_eq!(desired(&leader), [Desired::Running], "nothing replaces it");
    register(&mut leader, W1, "w1", vec![task]);
    join(&mut leader, W2);
    confirm(&mut leader, task);
    lose_first_node(&mut leader);
    join(&mut leader, W1);
    assert_eq!((leader.task(task).state, desired(&leader)), (TaskState::Lost, vec![Desired::Stopped]));
}

#[test]
fn a_session_that_outlives_the_down_of_its_node_stops_no_kept_task() {
    let (mut leader, task) = on_one_node(ServiceSpec { on_disconnect: Some(Keep), ..single() });
    let mut sent = SentAssignments::new(W1);
    sent.full(&leader.state);
    lose_first_node(&mut leader);
    let (changed, removed) = sent.changes(&leader.state, [task]);
    assert_eq!((changed.len(), removed.len()), (0, 0));
}

#[test]
fn a_replica_waits_until_a_returned_task_that_was_scaled_away_has_ended() {
    let (mut leader, first) = on_one_node(plain_spec("db", 2));
    let surplus = leader.newest(DB, 2).id;
    leader.done(Action::ScaleService { id: DB, replicas: 0 });
    leader.settle();
    leader.report(first, TaskState::Stopped);
    leader.set_state(W1, NodeState::Down);
    join(&mut leader, W2);
    leader.done(Action::ScaleService { id: DB, replicas: 1 });
    assert_waits(&mut leader);

    register(&mut leader, W1, "w1", vec![surplus]);
    assert_eq!(leader.newest(DB, 1).state, TaskState::Pending);
    leader.run_workers();
    assert_eq!(leader.newest(DB, 1).state, TaskState::Running);
}

#[test]
fn a_slot_runs_again_when_its_removed_node_returns_with_the_volume() {
    let (mut leader, lost) = on_one_node(with_volume());
    lose_first_node(&mut leader);
    leader.done(Action::RemoveNode { node: W1 });
    leader.settle();
    join(&mut leader, W1);
    leader.run_workers();
    assert_eq!((leader.task(lost).state, leader.newest(DB, 1).state), (TaskState::Stopped, TaskState::Running));
}

#[test]
fn no_replica_restarts_next_to_a_lost_lower_slot_that_was_scaled_away() {
    // The third slot stands in for the first, which had not begun to run.
    for failing in [2, 3] {
        let mut leader = Leader::new();
        join(&mut leader, W1);
        leader.service(1, ServiceSpec { on_disconnect: Some(StopIfIsolated), ..single() });
        leader.settle();
        join(&mut leader, W2);
        join(&mut leader, W3);
        leader.done(Action::ScaleService { id: DB, replicas: 3 });
        leader.settle();
        for slot in [2, 3] {
            leader.report(leader.newest(DB, slot).id, TaskState::Running);
        }
        leader.done(Action::ScaleService { id: DB, replicas: 2 });
        leader.settle();
        assert_eq!(leader.newest(DB, 1).desired, Desired::Removed);
        lose_first_node(&mut leader);

        leader.end_newest(DB, failing, TaskState::Failed);
        leader.run_workers_after(60_000);
        assert_eq!(leader.nodes_of(DB).len(), 1, "{:?}", leader.picture(DB));
        register(&mut leader, W1, "w1", Vec::new());
        leader.run_workers_after(60_000);
        assert_eq!(leader.nodes_of(DB).len(), 2, "{:?}", leader.picture(DB));
    }
}
