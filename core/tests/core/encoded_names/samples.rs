//! One sample of each command, answer and refusal, and rows of every table with all of their fields.

use std::collections::BTreeMap;

use goat_core::model::{
    Authority, Availability, Cause, ChangeNote, ClusterId, Constraint, ContainerOptions, Desired, Device, Driver,
    FailureAction, HealthCheck, HealthProbe, ImageInfo, Inventory, JoinRole, JoinSecrets, ManagerRole, Mode, Mount,
    NodeId, NodeState, OnDisconnect, Placement, Port, Protocol, PullPolicy, RequestId, Resources, RestartCondition,
    RestartPolicy, Secret, ServiceId, ServiceSpec, Strategy, TaskId, TaskState, Tmpfs, Ulimit, UpdatePolicy, Version,
    VolumeOptions,
};
use goat_core::state::command::{Action, Command, KnownTask, NewTask, ServiceChange, Step, TaskOrigin, TaskReport};

use crate::support::{Leader, Registration, first_attempt, rows_of};

pub const SERVICE: ServiceId = ServiceId::from_bits(10);
pub const TASK: TaskId = TaskId::from_bits(20);
pub const NODE: NodeId = NodeId::from_bits(30);
const OTHER_NODE: NodeId = NodeId::from_bits(31);

pub fn text(text: &str) -> String {
    text.to_owned()
}

fn map(key: &str, value: &str) -> BTreeMap<String, String> {
    [(text(key), text(value))].into()
}

fn resources() -> Resources {
    Resources { cpu_millis: 100, memory_bytes: 64 << 20, disk_bytes: 3 }
}

pub fn spec(image: &str) -> Box<ServiceSpec> {
    Box::new(ServiceSpec {
        name: text("web"),
        driver: Driver::Docker,
        image: text(image),
        command: vec![text("run")],
        args: vec![text("-v")],
        env: map("KEY", "value"),
        labels: map("team", "a"),
        mode: Mode::Replicated { replicas: 2 },
        reservations: resources(),
        limits: resources(),
        ports: vec![Port { host_port: 8080, container_port: 80, protocol: Protocol::Udp, host_ip: None }],
        mounts: vec![Mount { source: text("/srv"), target: text("/data"), read_only: true, ..Mount::default() }],
        restart: RestartPolicy {
            condition: RestartCondition::OnFailure,
            max_attempts: Some(3),
            ..RestartPolicy::default()
        },
        placement: Placement {
            strategy: Strategy::Binpack,
            constraints: vec![Constraint::equality(text("disk"), true, text("ssd"))],
            max_per_node: 1,
            spread_over: Vec::new(),
            ..Placement::default()
        },
        on_disconnect: Some(OnDisconnect::StopIfIsolated),
        health: Some(HealthCheck {
            probe: HealthProbe::Http { port: 80, path: text("/") },
            interval_ms: 1_000,
            timeout_ms: 500,
            start_period_ms: 0,
            retries: 3,
            request: Default::default(),
            start_interval_ms: None,
        }),
        stop_grace_ms: 10_000,
        ..ServiceSpec::default()
    })
}

/// A spec with the fields that are left out while they have their defaults.
pub fn optional_fields() -> ServiceSpec {
    let update = UpdatePolicy { failure_action: FailureAction::Rollback, ..UpdatePolicy::default() };
    let rollback = UpdatePolicy { parallelism: 2, ..UpdatePolicy::default() };
    ServiceSpec { init: true, pids_limit: Some(100), update, rollback, ..ServiceSpec::default() }
}

/// A spec with options that need the seventh format.
pub fn image_options() -> ServiceSpec {
    let placement = Placement { spread_over: vec![text("zone")], auto_rebalance: Some(true), ..Placement::default() };
    let image_digest = Some(format!("sha256:{}", "0".repeat(64)));
    ServiceSpec { image_digest, pull: PullPolicy::Always, placement, ..ServiceSpec::default() }
}

/// A spec with options that need the eighth format.
pub fn container_options() -> ServiceSpec {
    let container = ContainerOptions {
        sysctls: map("net.core.somaxconn", "1024"),
        ulimits: vec![Ulimit { name: text("nofile"), soft: 1_024, hard: 4_096 }],
        devices: vec![Device { source: text("/dev/fuse"), target: text("/dev/fuse"), permissions: text("rwm") }],
        log_options: map("max-size", "10m"),
        ..ContainerOptions::default()
    };
    let tmpfs = Mount { target: text("/tmp"), tmpfs: Some(Tmpfs::default()), ..Mount::default() };
    let volume = Some(VolumeOptions { options: map("type", "nfs"), ..VolumeOptions::default() });
    let volume = Mount { source: text("data"), target: text("/data"), volume, ..Mount::default() };
    ServiceSpec { container, mounts: vec![tmpfs, volume], ..ServiceSpec::default() }
}

fn inventory() -> Inventory {
    Inventory {
        total: Resources { cpu_millis: 4_000, memory_bytes: 4 << 30, disk_bytes: 10 << 30 },
        drivers: [Driver::Docker, Driver::Process].into(),
        images: vec![ImageInfo { reference: text("a:1"), size_bytes: 5, volumes: Vec::new() }],
        disk_free_bytes: 10 << 30,
        agent_version: text("0.1.0"),
        conditions: Default::default(),
        agent_address: text("10.0.0.5:7710"),
        max_tasks: 100,
    }
}

fn authority(certificate: &str) -> Authority {
    Authority { certificate: text(certificate), key: Secret::new(text("key")) }
}

fn secrets() -> JoinSecrets {
    JoinSecrets { manager: Secret::new(text("m")), worker: Secret::new(text("w")) }
}

fn register(node: NodeId, name: &str) -> Action {
    let worker = Registration::named(node, name).labelled("disk", "ssd");
    Registration { address: text("10.0.0.5"), inventory: inventory(), running: vec![TASK], ..worker }.action()
}

pub fn new_task(seen_version: Version) -> NewTask {
    NewTask { node: Some(NODE), ..first_attempt(TASK, SERVICE, seen_version, 1) }
}

fn report() -> TaskReport {
    TaskReport {
        task: TASK,
        state: TaskState::Running,
        exit_code: Some(1),
        reason: Some(text("exit")),
        error: Some(text("error")),
        container_id: Some(text("c1")),
        at_ms: 1_000_000,
    }
}

fn known(task: TaskId) -> KnownTask {
    let origin =
        TaskOrigin { service: SERVICE, slot: 2, attempt: 1, spec_version: Version(2), fencing_token: Version(3) };
    KnownTask { task, origin: Some(origin), state: TaskState::Running, container_id: Some(text("c2")), at_ms: 9 }
}

pub fn note() -> ChangeNote {
    ChangeNote { author: text("ann"), message: text("new image") }
}

fn steps() -> Vec<Step> {
    vec![
        Step::CreateTask(new_task(Version(1))),
        Step::Assign { task: TASK, seen_version: Version(1), node: NODE },
        Step::SetPendingReason { task: TASK, seen_version: Version(1), error: text("no node fits") },
        Step::SetDesired { task: TASK, seen_version: Version(1), desired: Desired::Stopped, cause: Cause::Drain },
        Step::DeleteTask { task: TASK, seen_version: Version(1) },
        Step::DeleteService { service: SERVICE, seen_version: Version(1) },
        Step::CompleteUpdate { service: SERVICE, revision: 2 },
        Step::FailUpdate { service: SERVICE, revision: 2, error: text("exit") },
    ]
}

pub fn actions() -> Vec<Action> {
    let (name, address) = (|| text("m2"), || text("10.0.0.2:7700"));
    vec![
        Action::InitCluster { id: ClusterId::from_bits(1) },
        Action::create_service(SERVICE, spec("a:1")),
        Action::update_service(SERVICE, Some(Version(1)), spec("a:2")),
        Action::RollBackService { id: SERVICE, to: Some(2), note: note() },
        Action::SetUpdatePaused { id: SERVICE, paused: true },
        Action::ScaleService { id: SERVICE, replicas: 3 },
        Action::RemoveService { id: SERVICE },
        Action::restore_services(vec![ServiceChange { id: SERVICE, seen_version: Version(1), spec: None }]),
        Action::SetAvailability { node: NODE, availability: Availability::Drain },
        Action::DrainNode { node: NODE, within_ms: 5 },
        Action::SetNodeLabels { node: NODE, set: map("operator/a", "b"), remove: vec![text("operator/c")] },
        Action::RevokeNode { node: NODE },
        Action::RemoveNode { node: NODE },
        Action::AddManager { name: name(), address: address() },
        Action::SetManager { id: 2, role: ManagerRole::Learner },
        Action::SetManagerAddress { id: 2, address: address() },
        Action::Recover { survivor: 1, address: Some(address()), skip_versions: 1_000 },
        Action::BootstrapFromSnapshot { id: 200, name: name(), address: address(), skip_versions: 1_000 },
        Action::RotateJoinSecret { role: JoinRole::Manager, secret: Secret::new(text("s")) },
        Action::AnnounceAuthority { authority: authority("new") },
        Action::IssueClient { name: text("ann"), expires_at_ms: 9 },
        Action::RevokeClient { name: text("ann") },
        register(NODE, "w1"),
        Action::ReconcileWorker { node: NODE, known: vec![known(TASK)] },
        Action::UpdateInventory { node: NODE, inventory: Inventory::default() },
        Action::ReportTasks { node: NODE, reports: vec![report()] },
        Action::InitSecurity { authority: authority("first"), secrets: secrets() },
        Action::AdvanceRotation { seen_version: Version(1) },
        Action::SetNodeState { node: NODE, seen_version: Version(1), state: NodeState::Disconnected },
        Action::Freeze { duration_ms: 60_000 },
        Action::StopFreeze,
        Action::EndFreeze { seen_version: Version(1) },
        Action::FinishRestore { seen_version: Version(1) },
        Action::SetFormat { format: 2 },
        Action::Plan { steps: steps() },
    ]
}

/// Commands with fields that are left out while they have their default.
pub fn optional_actions() -> Vec<Action> {
    let changes = vec![ServiceChange { id: SERVICE, seen_version: Version(1), spec: None }];
    vec![
        Action::RestoreServices { changes, note: note() },
        Action::Plan {
            steps: vec![Step::CreateTask(NewTask { spec_version: Some(Version(2)), ..new_task(Version(1)) })],
        },
    ]
}

/// The rows of a service whose update was rolled back.
pub fn revision_rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_second_release();
    leader.done(register(NODE, "w1"));
    leader.done(Action::CreateService { id: SERVICE, spec: spec("a:1"), note: note() });
    let seen_version = leader.service_row(SERVICE).version;
    leader.done(Action::Plan { steps: vec![Step::CreateTask(new_task(seen_version))] });
    leader.done(Action::ReportTasks { node: NODE, reports: vec![report()] });
    let mut changed = spec("a:2");
    changed.update.failure_action = FailureAction::Rollback;
    let action = Action::UpdateService {
        id: SERVICE,
        seen_version: None,
        spec: changed,
        force: true,
        note: ChangeNote::default(),
    };
    leader.done(action);
    let steps = vec![Step::FailUpdate { service: SERVICE, revision: 2, error: text("exit") }];
    leader.done(Action::Plan { steps });
    rows_of(&leader.state)
}

/// The rows of a cluster after commands that set every field which is left out while it has its default.
pub fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut leader = Leader::of_the_second_release();
    leader.done(Action::AddManager { name: text("m1"), address: text("10.0.0.1:7700") });
    leader.done(Action::InitSecurity { authority: authority("first"), secrets: secrets() });
    leader.done(Action::IssueClient { name: text("ann"), expires_at_ms: 9 });
    leader.done(Action::AnnounceAuthority { authority: authority("new") });
    let seen_version = leader.state.security().expect("it was initialized").version;
    leader.done(Action::AdvanceRotation { seen_version });
    leader.done(register(NODE, "w1"));
    leader.done(register(OTHER_NODE, "w2"));
    leader.done(Action::RevokeNode { node: OTHER_NODE });
    leader.done(Action::create_service(SERVICE, spec("a:1")));
    let seen_version = leader.service_row(SERVICE).version;
    leader.done(Action::Plan { steps: vec![Step::CreateTask(new_task(seen_version))] });
    leader.done(Action::ReportTasks { node: NODE, reports: vec![report()] });
    let action = Action::update_service(SERVICE, None, spec("a:2"));
    leader.command(&Command { now_ms: leader.now_ms, request: Some(RequestId::from_bits(1)), action });
    leader.done(Action::Freeze { duration_ms: 60_000 });
    leader.done(Action::StopFreeze);
    leader.done(Action::BootstrapFromSnapshot {
        id: 200,
        name: text("m2"),
        address: text("10.0.0.2:7700"),
        skip_versions: 1_000,
    });
    leader.done(Action::ReconcileWorker { node: NODE, known: vec![known(TASK), known(TaskId::from_bits(21))] });
    leader.done(Action::DrainNode { node: NODE, within_ms: 60_000 });
    rows_of(&leader.state)
}
