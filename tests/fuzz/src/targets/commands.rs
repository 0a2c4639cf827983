//! Applies arbitrary sequences of commands. Every manager must reach the same state without a panic, also a manager
//! that is restarted from its rows, and the checker must find no violation.
//!
//! Each command is encoded in four bytes: kind, target and two parameters. So most commands refer to existing objects.

use std::collections::BTreeMap;

use goat_core::check::check_state;
use goat_core::model::{
    Authority, Availability, Cause, ClusterId, Desired, ManagerRole, NodeId, NodeState, OnDisconnect, RequestId,
    Resources, Secret, ServiceId, ServiceSpec, TaskId, TaskState, Version,
};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::state::command::{Action, Command, NewTask, Step};
use goat_core::state::{LogPosition, State};

use super::samples;

pub(super) fn samples() -> Vec<Vec<u8>> {
    // Registers nodes, creates services, plans and reports. Then a node disconnects and returns, and an update, a drain
    // and a removal follow.
    let history: &[[u8; 4]] = &[
        [0, 0, 1, 0],
        [0, 1, 1, 0],
        [1, 0, 2, 1],
        [9, 0, 0, 0],
        [7, 0, 4, 0],
        [7, 1, 4, 0],
        [8, 0, 2, 0],
        [9, 0, 0, 0],
        [0, 0, 1, 1],
        [9, 0, 0, 0],
        [2, 0, 3, 0],
        [9, 0, 0, 0],
        [5, 1, 1, 0],
        [9, 0, 0, 0],
        [4, 0, 0, 0],
        [9, 0, 0, 0],
        [9, 0, 0, 0],
    ];
    vec![history.concat(), history.iter().rev().copied().collect::<Vec<_>>().concat()]
}

fn pick<T: Copy>(all: impl Iterator<Item = T>, at: u8) -> Option<T> {
    let all: Vec<T> = all.collect();
    (!all.is_empty()).then(|| all[usize::from(at) % all.len()])
}

fn service(a: u8, b: u8) -> ServiceSpec {
    let leased = [None, Some(OnDisconnect::Keep), Some(OnDisconnect::Stop), Some(OnDisconnect::StopIfIsolated)];
    let mut spec =
        ServiceSpec { name: format!("s{}", a % 4), on_disconnect: leased[usize::from(b % 4)], ..samples::spec() };
    spec.mode = goat_core::model::Mode::Replicated { replicas: u32::from(b) % 6 };
    spec.image = format!("app:{}", b / 32);
    spec.placement = Default::default();
    spec.reservations = Resources { cpu_millis: u64::from(b) * 20, ..Resources::ZERO };
    spec.limits = Resources::ZERO;
    if !b.is_multiple_of(3) {
        spec.ports.clear();
    }
    spec
}

/// Decodes a command. Returns `None` if its target does not exist.
fn action(state: &State, [kind, target, a, b]: [u8; 4]) -> Option<Action> {
    let node = NodeId::from_bits(u64::from(target % 4) + 1);
    let id = pick(state.services().map(|service| service.id), target);
    let seen_version = |state: &State| state.node(node).map_or(u64::from(b), |row| row.version.0);
    Some(match kind % 16 {
        0 => register(state, node, a, b),
        1 => Action::create_service(ServiceId::from_bits(u64::from(target)), service(a, b)),
        2 => Action::update_service(id?, None, service(a, b)),
        3 => Action::ScaleService { id: id?, replicas: u32::from(a) % 7 },
        4 => Action::RemoveService { id: id? },
        5 => {
            let availability = if a % 2 == 0 { Availability::Active } else { Availability::Drain };
            Action::SetAvailability { node, availability }
        }
        6 => Action::RemoveNode { node },
        7 => {
            let task = pick(state.tasks().map(|task| (task.id, task.node)), target)?;
            let report = samples::report(task.0.bits(), TaskState::ALL[usize::from(a) % TaskState::ALL.len()]);
            Action::ReportTasks { node: task.1.filter(|_| b < 250).unwrap_or(node), reports: vec![report] }
        }
        8 => {
            let state_to = [NodeState::Ready, NodeState::Disconnected, NodeState::Down][usize::from(a) % 3];
            Action::SetNodeState { node, seen_version: Version(seen_version(state)), state: state_to }
        }
        9 | 10 => {
            let mut planner = Planner::new(state, Policy::default());
            let plan = planner.plan(state, state.clock_ms(), u64::from(a));
            Action::Plan { steps: plan.steps }
        }
        11 => Action::Plan { steps: steps(state, target, a, b) },
        12 => Action::AddManager { name: format!("m{}", target % 4), address: format!("10.0.0.{}:7700", a % 4) },
        13 => {
            let standing = [ManagerRole::Voter, ManagerRole::Learner, ManagerRole::Removed][usize::from(a) % 3];
            Action::SetManager { id: u64::from(target % 6), role: standing }
        }
        14 => security(state, target, b),
        _ => cluster(state, target, a, b),
    })
}

fn register(state: &State, node: NodeId, a: u8, b: u8) -> Action {
    Action::RegisterNode {
        node,
        name: format!("w{}", a % 5),
        address: "10.0.0.1".into(),
        labels: BTreeMap::new(),
        inventory: samples::inventory(),
        running: if b.is_multiple_of(2) { vec![] } else { state.tasks().map(|task| task.id).collect() },
        unverified: if b.is_multiple_of(3) { state.tasks().map(|task| task.id).collect() } else { vec![] },
    }
}

fn security(state: &State, target: u8, b: u8) -> Action {
    let authority = Authority { certificate: format!("c{b}"), key: Secret::new(format!("k{b}")) };
    let secrets =
        || goat_core::model::JoinSecrets { manager: Secret::new("m".into()), worker: Secret::new("w".into()) };
    match target % 3 {
        0 => Action::InitSecurity { authority, secrets: secrets() },
        1 => Action::AnnounceAuthority { authority },
        _ => Action::AdvanceRotation { seen_version: state.security().map_or(Version(0), |security| security.version) },
    }
}

fn cluster(state: &State, target: u8, a: u8, b: u8) -> Action {
    match target % 6 {
        0 => Action::InitCluster { id: ClusterId::from_bits(u64::from(a)) },
        1 => Action::Freeze { duration_ms: u64::from(a) * u64::from(b) },
        2 => Action::EndFreeze { seen_version: state.freeze().map_or(Version(0), |freeze| freeze.version) },
        3 => Action::SetFormat { format: goat_core::codec::FORMAT },
        4 => Action::StopFreeze,
        _ => Action::Recover { survivor: u64::from(a % 4), address: None, skip_versions: u64::from(b) },
    }
}

/// Steps that no planner would create.
fn steps(state: &State, target: u8, a: u8, b: u8) -> Vec<Step> {
    let Some(task) = pick(state.tasks(), target) else { return Vec::new() };
    let (id, seen_version) = (task.id, task.version);
    let node = NodeId::from_bits(u64::from(b % 4) + 1);
    let desired = [Desired::Running, Desired::Stopped, Desired::Removed][usize::from(b) % 3];
    vec![match a % 5 {
        0 => Step::Assign { task: id, seen_version, node },
        1 => Step::SetDesired { task: id, seen_version, desired, cause: Cause::Drain },
        2 => Step::DeleteTask { task: id, seen_version },
        3 => Step::DeleteService { service: task.service, seen_version },
        _ => Step::CreateTask(NewTask {
            id: TaskId::from_bits(u64::from(b)),
            service: task.service,
            seen_version: state.service(task.service).map_or(Version(0), |service| service.version),
            slot: task.slot + u32::from(b % 2),
            previous: Some(id),
            attempt: task.attempt.saturating_add(1),
            failures: u32::from(b),
            node: Some(node),
            ..samples::new_task()
        }),
    }]
}

pub(super) fn apply(bytes: &[u8]) {
    let (mut one, mut other) = (State::new(), State::new());
    let restart_at = bytes.len() / 8;
    for (number, &choice) in bytes.as_chunks::<4>().0.iter().take(400).enumerate() {
        let Some(action) = action(&one, choice) else { continue };
        let request = (choice[0] >= 128).then(|| RequestId::from_bits(u64::from(choice[3] % 8)));
        let command = Command { now_ms: 1_000 * number as u64, request, action };
        let at = LogPosition { index: number as u64 + 1, term: 1 };
        let outcome = one.apply(at, &command, &mut Vec::new());
        assert_eq!(outcome, other.apply(at, &command, &mut Vec::new()), "{command:?}");
        if number == restart_at {
            other = State::from_rows(samples::rows_of(&other)).expect("its own rows make a state");
        }
        if number % 16 == 0 {
            assert_eq!(check_state(&one), [], "after {command:?}");
        }
    }
    assert_eq!(check_state(&one), []);
    assert_eq!(check_state(&other), []);
    assert_eq!(one.hash(), other.hash());
}
