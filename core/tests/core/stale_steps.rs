//! Stale steps: a step that is based on an older version of its task or service has no effect, whatever the current row
//! looks like.

use goat_core::model::{Cause, Desired, NodeId, NodeState, ServiceId, TaskId, TaskState, Version};
use goat_core::state::command::{Action, Answer, Command, Outcome, Step};
use goat_core::state::{LogPosition, State};

use crate::support::{GIB, Leader, WEB, first_attempt, roomy, sized, spec, using_cpu};

const LARGE: ServiceId = ServiceId::from_bits(2);
const NOT_CARRIED_OUT: Answer = Answer::Counted { applied: 0, stale: 1 };
const CARRIED_OUT: Answer = Answer::Counted { applied: 1, stale: 0 };

fn plan(state: &mut State, step: Step) -> Answer {
    let command = Command { now_ms: 2_000_000, request: None, action: Action::Plan { steps: vec![step] } };
    let at = LogPosition { index: state.applied_index() + 1, term: 1 };
    match state.apply(at, &command, &mut Vec::new()).0 {
        Outcome::Done(answer) => answer,
        Outcome::Refused(refusal) => panic!("refused: {refusal}"),
    }
}

/// Checks that the step has an effect only if it is based on `version`.
#[track_caller]
fn counts_only_for(leader: &Leader, version: Version, step: impl Fn(Version) -> Step) {
    let mut state = leader.reload();
    let before = state.rows();
    for other in [0, 1, version.0 - 1, version.0 + 1, u64::MAX].map(Version) {
        let step = step(other);
        assert_eq!(plan(&mut state, step.clone()), NOT_CARRIED_OUT, "version {version}: {step:?}");
        assert_eq!(before[1..], state.rows()[1..], "{step:?}");
    }
    assert_eq!(plan(&mut state, step(version)), CARRIED_OUT, "{:?}", step(version));
}

/// Returns a cluster with a service whose task is running, and one whose task is pending.
fn world() -> Leader {
    let mut leader = Leader::with_nodes(1);
    leader.service(1, spec("web", 1));
    leader.service(2, using_cpu("large", 1, 64_000));
    leader.run_workers();
    leader
}

#[test]
fn a_stale_step_neither_stops_nor_deletes_a_task() {
    let mut leader = world();
    let task = leader.newest(WEB, 1).clone();
    assert_eq!(task.state, TaskState::Running);
    counts_only_for(&leader, task.version, |seen_version| Step::SetDesired {
        task: task.id,
        seen_version,
        desired: Desired::Stopped,
        cause: Cause::Scale,
    });
    leader.report(task.id, TaskState::Failed);
    let version = leader.newest(WEB, 1).version;
    counts_only_for(&leader, version, |seen_version| Step::DeleteTask { task: task.id, seen_version });
}

#[test]
fn a_stale_step_neither_assigns_a_task_nor_sets_its_reason() {
    let mut leader = world();
    let task = leader.newest(LARGE, 1).clone();
    assert_eq!(task.state, TaskState::Pending);
    counts_only_for(&leader, task.version, |seen_version| Step::SetPendingReason {
        task: task.id,
        seen_version,
        error: "of another view".into(),
    });
    let node = leader.node(2, sized(128_000, 4 * GIB));
    let version = leader.newest(LARGE, 1).version;
    counts_only_for(&leader, version, |seen_version| Step::Assign { task: task.id, seen_version, node });
}

#[test]
fn a_stale_step_neither_creates_a_task_nor_deletes_a_service() {
    let mut leader = world();
    leader.done(Action::ScaleService { id: WEB, replicas: 2 });
    let version = leader.service_row(WEB).version;
    let new = |seen_version| first_attempt(TaskId::from_bits(4_711), WEB, seen_version, 2);
    counts_only_for(&leader, version, |seen_version| Step::CreateTask(new(seen_version)));
    let empty = leader.service(3, spec("empty", 0));
    leader.done(Action::RemoveService { id: empty });
    let version = leader.service_row(empty).version;
    counts_only_for(&leader, version, |seen_version| Step::DeleteService { service: empty, seen_version });
}

#[test]
fn steps_for_another_revision_have_no_effect() {
    let mut leader = Leader::new();
    leader.service(1, spec("web", 1));
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    let error = || String::from("exit");
    for revision in [1, 3] {
        let steps = [
            Step::CompleteUpdate { service: WEB, revision },
            Step::FailUpdate { service: WEB, revision, error: error() },
        ];
        for step in steps {
            assert_eq!(leader.done(Action::Plan { steps: vec![step] }), NOT_CARRIED_OUT);
        }
    }
    let step = Step::FailUpdate { service: WEB, revision: 2, error: error() };
    assert_eq!(leader.done(Action::Plan { steps: vec![step] }), CARRIED_OUT);
}

#[test]
fn a_task_whose_creation_was_made_stale_by_another_slot_is_planned_again() {
    let mut leader = Leader::running(2, spec("web", 2));
    let task_on = |node| leader.state.tasks_of_node(NodeId::from_bits(node)).next().expect("each node has a task").id;
    let lost = task_on(1);
    let failed = task_on(2);
    leader.set_state(NodeId::from_bits(1), NodeState::Down);
    leader.run_workers();
    leader.fail(failed, "exit");
    let replacement = leader.plan();
    // The readopted task and the one that stood in for it now take both places of the service.
    leader.node_with(1, roomy(), vec![lost]);
    assert_eq!(leader.carry_out(replacement), NOT_CARRIED_OUT);
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 2);
    leader.assert_settled();
}
