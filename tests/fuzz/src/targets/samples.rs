//! Typical production values, shared by several targets.

use std::collections::BTreeMap;

use goat_core::archive::Row;
use goat_core::model::{
    Authority, Availability, Cause, ClusterId, Constraint, Desired, Driver, HealthCheck, HealthProbe, Inventory,
    JoinRole, JoinSecrets, ManagerRole, Mode, Mount, NodeId, NodeState, OnDisconnect, Port, Protocol, RequestId,
    Resources, RestartCondition, Secret, ServiceId, ServiceSpec, TaskId, TaskState, Version,
};
use goat_core::state::State;
use goat_core::state::command::{Action, Command, NewTask, Step, TaskReport};

pub(super) fn spec() -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: "web".into(),
        driver: Driver::Docker,
        image: "registry.example:5000/app/web:1.0".into(),
        command: vec!["/bin/web".into()],
        args: vec!["--port".into(), "80".into()],
        env: BTreeMap::from([("A".to_owned(), "b".to_owned())]),
        mode: Mode::Replicated { replicas: 3 },
        reservations: Resources { cpu_millis: 250, memory_bytes: 64 << 20, disk_bytes: 0 },
        limits: Resources { cpu_millis: 500, memory_bytes: 128 << 20, disk_bytes: 0 },
        ports: vec![Port { host_port: 8_080, container_port: 80, protocol: Protocol::Tcp, host_ip: None }],
        mounts: vec![Mount { source: "data".into(), target: "/data".into(), read_only: true, ..Mount::default() }],
        on_disconnect: Some(OnDisconnect::Stop),
        health: Some(HealthCheck {
            probe: HealthProbe::Http { port: 80, path: "/health".into() },
            interval_ms: 5_000,
            timeout_ms: 1_000,
            start_period_ms: 10_000,
            retries: 3,
            request: Default::default(),
            start_interval_ms: None,
        }),
        stop_grace_ms: 10_000,
        ..ServiceSpec::default()
    };
    spec.restart.condition = RestartCondition::OnFailure;
    spec.restart.max_attempts = Some(5);
    spec.placement.constraints = vec![Constraint::equality("zone", true, "a")];
    spec
}

pub(super) fn report(task: u64, state: TaskState) -> TaskReport {
    TaskReport {
        task: TaskId::from_bits(task),
        state,
        exit_code: Some(1),
        reason: Some("exit".into()),
        error: Some("it ended".into()),
        container_id: Some("0123456789abcdef".into()),
        at_ms: 1_700_000_000_000,
    }
}

pub(super) fn inventory() -> Inventory {
    Inventory {
        total: Resources { cpu_millis: 4_000, memory_bytes: 4 << 30, disk_bytes: 10 << 30 },
        drivers: [Driver::Docker, Driver::Process].into(),
        disk_free_bytes: 10 << 30,
        agent_version: "0.1.0".into(),
        agent_address: "10.0.0.1:7800".into(),
        ..Inventory::default()
    }
}

pub(super) fn new_task() -> NewTask {
    NewTask {
        id: TaskId::from_bits(1),
        service: ServiceId::from_bits(1),
        seen_version: Version(3),
        slot: 1,
        previous: None,
        attempt: 1,
        failures: 0,
        not_before_ms: 0,
        cause: Cause::User,
        handover: None,
        spec_version: None,
        node: Some(NodeId::from_bits(1)),
    }
}

fn steps() -> Vec<Step> {
    let task = TaskId::from_bits(1);
    let seen_version = Version(4);
    vec![
        Step::CreateTask(new_task()),
        Step::Assign { task, seen_version, node: NodeId::from_bits(1) },
        Step::SetPendingReason { task, seen_version, error: "no node fits: there is no node".into() },
        Step::SetDesired { task, seen_version, desired: Desired::Stopped, cause: Cause::Drain },
        Step::DeleteTask { task, seen_version },
        Step::DeleteService { service: ServiceId::from_bits(1), seen_version },
    ]
}

/// One action of each kind.
pub(super) fn actions() -> Vec<Action> {
    let (service, node) = (ServiceId::from_bits(1), NodeId::from_bits(1));
    let secret = || Secret::new("secret".into());
    let authority = || Authority { certificate: "PEM".into(), key: secret() };
    vec![
        Action::InitCluster { id: ClusterId::from_bits(1) },
        Action::InitSecurity { authority: authority(), secrets: JoinSecrets { manager: secret(), worker: secret() } },
        Action::RegisterNode {
            node,
            name: "w1".into(),
            address: "10.0.0.1".into(),
            labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
            inventory: inventory(),
            running: vec![TaskId::from_bits(1)],
            unverified: Vec::new(),
        },
        Action::create_service(service, spec()),
        Action::Plan { steps: steps() },
        Action::ReportTasks { node, reports: vec![report(1, TaskState::Running), report(1, TaskState::Failed)] },
        Action::update_service(service, Some(Version(4)), spec()),
        Action::ScaleService { id: service, replicas: 2 },
        Action::SetAvailability { node, availability: Availability::Drain },
        Action::SetNodeState { node, seen_version: Version(3), state: NodeState::Down },
        Action::UpdateInventory { node, inventory: inventory() },
        Action::RemoveNode { node },
        Action::AddManager { name: "m1".into(), address: "10.0.0.2:7700".into() },
        Action::SetManager { id: 1, role: ManagerRole::Learner },
        Action::Recover { survivor: 1, address: None, skip_versions: 1_000 },
        Action::RotateJoinSecret { role: JoinRole::Worker, secret: secret() },
        Action::AnnounceAuthority { authority: authority() },
        Action::AdvanceRotation { seen_version: Version(5) },
        Action::Freeze { duration_ms: 60_000 },
        Action::StopFreeze,
        Action::EndFreeze { seen_version: Version(6) },
        Action::SetFormat { format: 1 },
        Action::RemoveService { id: service },
    ]
}

pub(super) fn rows_of(state: &State) -> impl Iterator<Item = Row> + use<> {
    state.rows().into_iter().filter_map(|row| Some((row.key, row.value?)))
}

pub(super) fn commands() -> Vec<Command> {
    let request = |number: usize| number.is_multiple_of(2).then(|| RequestId::from_bits(number as u64));
    let command = |(number, action)| Command { now_ms: 1_700_000_000_000, request: request(number), action };
    actions().into_iter().enumerate().map(command).collect()
}
