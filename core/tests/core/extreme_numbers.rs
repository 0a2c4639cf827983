//! Commands with extreme numbers: nothing overflows, and the planner continues to work.

use goat_core::codec::FORMAT;
use goat_core::model::{
    Availability, Cause, ClusterId, Desired, HealthCheck, HealthProbe, ImageInfo, Inventory, ManagerRole, Mode, NodeId,
    NodeState, Port, Protocol, Resources, RestartPolicy, ServiceId, ServiceSpec, TaskId, TaskState, Version,
};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::state::command::{
    Action, Command, KnownTask, NewTask, Outcome, ServiceChange, Step, TaskOrigin, TaskReport,
};
use goat_core::state::{LogPosition, State};
use proptest::prelude::*;

use crate::support::{Leader, Registration, W1, WEB, first_attempt, reloaded, report_of, roomy, spec};

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => 0_u64..6,
        2 => Just(u64::MAX),
        1 => Just(u64::MAX - 1),
        1 => Just(u64::from(u32::MAX)),
        1 => Just(i64::MAX as u64),
        1 => any::<u64>()
    ]
}

/// Numbers for one command, used for all of its fields.
type Numbers = (u8, u64, u64, u64, u64);

fn resources(amount: u64) -> Resources {
    Resources { cpu_millis: amount, memory_bytes: amount, disk_bytes: amount }
}

fn extreme_spec(a: u64, b: u64, c: u64) -> ServiceSpec {
    let mut some = spec(&format!("s{}", a % 3), 2);
    if b.is_multiple_of(2) {
        return ServiceSpec { reservations: resources(c % 3), ..some };
    }
    some.mode = Mode::Replicated { replicas: c as u32 };
    (some.reservations, some.limits, some.stop_grace_ms) = (resources(b), resources(c), b);
    some.ports = vec![Port { host_port: b as u16, container_port: c as u16, protocol: Protocol::Udp, host_ip: None }];
    some.restart = RestartPolicy {
        max_attempts: Some(c as u32),
        delay_ms: b,
        max_delay_ms: c,
        stable_after_ms: b,
        ..RestartPolicy::default()
    };
    some.placement.max_per_node = c as u32;
    some.health = Some(HealthCheck {
        probe: HealthProbe::Tcp { port: c as u16 },
        interval_ms: b,
        timeout_ms: c,
        start_period_ms: b,
        retries: c as u32,
        request: Default::default(),
        start_interval_ms: None,
    });
    some
}

fn extreme_inventory(a: u64, b: u64) -> Inventory {
    Inventory {
        total: resources(a),
        images: vec![ImageInfo { reference: "registry.example/app:1".into(), size_bytes: b, volumes: Vec::new() }],
        disk_free_bytes: b,
        ..roomy()
    }
}

fn extreme_step(state: &State, (what, a, b, c, d): Numbers) -> Step {
    let some = state.tasks().nth((a % 4) as usize);
    let (task, seen_version) = some.map_or((TaskId::from_bits(a), Version(c)), |task| (task.id, task.version));
    let service = ServiceId::from_bits(a % 3);
    let version = state.service(service).map_or(c, |service| service.version.0);
    match what % 6 {
        0 => Step::Assign { task, seen_version, node: NodeId::from_bits(b) },
        1 => Step::SetPendingReason { task, seen_version, error: String::new() },
        2 => Step::SetDesired { task, seen_version, desired: Desired::Stopped, cause: Cause::Drain },
        3 => Step::DeleteTask { task, seen_version },
        4 => Step::DeleteService { service, seen_version: Version(version) },
        _ => Step::CreateTask(NewTask {
            previous: state.slot(service, c as u32).last().copied(),
            attempt: d as u32,
            failures: d as u32,
            not_before_ms: d,
            node: Some(W1),
            ..first_attempt(TaskId::from_bits(b), service, Version(version), c as u32)
        }),
    }
}

/// Returns reported tasks, some of which do not exist.
fn known(state: &State, a: u64, b: u64, c: u64) -> Vec<KnownTask> {
    let versions = |service: ServiceId| state.service(service).map_or(c, |service| service.spec_version.0);
    let task = |number: u64, attempt: u64| {
        let service = ServiceId::from_bits(a % 3);
        let spec_version = if b.is_multiple_of(2) { versions(service) } else { c };
        let (slot, attempt) = ((number % 3) as u32, attempt as u32);
        KnownTask {
            task: TaskId::from_bits(number.wrapping_add(1_000)),
            origin: Some(TaskOrigin {
                service,
                slot,
                attempt,
                spec_version: Version(spec_version),
                fencing_token: Version(b),
            }),
            state: if a.is_multiple_of(2) { TaskState::Running } else { TaskState::Complete },
            container_id: None,
            at_ms: c,
        }
    };
    vec![task(a, b), task(a.wrapping_add(1), c), task(b, a)]
}

fn action(state: &State, numbers: Numbers) -> Action {
    let (what, a, b, c, d) = numbers;
    let (node, service) = (NodeId::from_bits(a % 3), ServiceId::from_bits(a % 3));
    let report = |task, own_state, exit: u64, at_ms| TaskReport {
        exit_code: Some(exit as i32),
        ..report_of(task, own_state, at_ms)
    };
    match what % 24 {
        0 | 1 => Action::create_service(service, extreme_spec(a, b, c)),
        2 => Action::update_service(service, None, extreme_spec(a, b, c)),
        3 => Action::ScaleService { id: service, replicas: b as u32 },
        4 => Action::RemoveService { id: service },
        5 | 6 => {
            let running = state.tasks().map(|task| task.id).collect();
            let worker = Registration::numbered(a % 3);
            Registration { address: "here".into(), inventory: extreme_inventory(b, c), running, ..worker }.action()
        }
        7 => Action::UpdateInventory { node, inventory: extreme_inventory(b, c) },
        8 | 9 => Action::ReconcileWorker { node, known: known(state, b, c, d) },
        10 => Action::Freeze { duration_ms: b },
        11 if b.is_multiple_of(2) => Action::StopFreeze,
        11 => Action::EndFreeze { seen_version: Version(b) },
        12 => Action::DrainNode { node, within_ms: b },
        13 => Action::SetAvailability { node, availability: Availability::Active },
        14 => {
            let seen_version = state.node(node).map_or(Version(b), |node| node.version);
            let state = if b.is_multiple_of(2) { NodeState::Down } else { NodeState::Disconnected };
            Action::SetNodeState { node, seen_version, state }
        }
        15 => Action::restore_services(vec![ServiceChange {
            id: service,
            seen_version: state.service(service).map_or(Version(0), |service| service.version),
            spec: (!b.is_multiple_of(3)).then(|| Box::new(extreme_spec(a, c, d))),
        }]),
        16 => Action::FinishRestore {
            seen_version: state.pending_restore().map_or(Version(b), |restored| restored.version),
        },
        17 => Action::SetManager { id: b, role: ManagerRole::Learner },
        18 => Action::AddManager { name: format!("m{}", a % 5), address: format!("10.0.0.{}:7700", a % 250 + 1) },
        19 => Action::InitCluster { id: ClusterId::from_bits(b) },
        20..=22 => {
            let reports = state.tasks_of_node(node).enumerate().map(|(at, task)| {
                let states = [TaskState::Running, TaskState::Failed, TaskState::Complete];
                report(task.id, states[(at + b as usize % 3) % 3], c, d)
            });
            Action::ReportTasks { node, reports: reports.collect() }
        }
        _ => Action::Plan { steps: vec![extreme_step(state, (a as u8, b, c, d, a))] },
    }
}

fn apply(state: &mut State, planner: &mut Planner, now_ms: u64, action: Action) -> Outcome {
    let at = LogPosition { index: state.applied_index() + 1, term: 1 };
    let (outcome, changes) = state.apply(at, &Command { now_ms, request: None, action }, &mut Vec::new());
    planner.observe(state, &changes);
    outcome
}

/// Returns a state restored from a snapshot, to which workers report their tasks.
fn restored(leader: &Leader, skipped: u64) -> State {
    let mut state = leader.reload();
    let id = state.next_free_manager_id();
    let action = Action::BootstrapFromSnapshot {
        id,
        name: "new".into(),
        address: "10.0.0.200:7700".into(),
        skip_versions: skipped,
    };
    let outcome = apply(&mut state, &mut Planner::default(), leader.now_ms, action);
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    state
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn extreme_numbers_in_commands_never_cause_a_panic(
        commands in prop::collection::vec((any::<u8>(), number(), number(), number(), number()), 1..60),
        skipped in prop_oneof![Just(1_000_000_u64), number()],
        clocks in prop::collection::vec(number(), 1..4),
        is_first in prop::bool::weighted(0.2),
    ) {
        let policy = Policy::default();
        let mut leader = if is_first { Leader::of_the_first_format() } else { Leader::new() };
        leader.nodes(2);
        leader.start(1, spec("s1", 2));
        let mut state = restored(&leader, skipped);
        let mut planner = Planner::new(&state, policy);
        for (at, numbers) in commands.into_iter().enumerate() {
            let made = action(&state, numbers);
            // Most managers have correct clocks.
            let now_ms = if at % 16 == 9 { clocks[at % clocks.len()] } else { leader.now_ms };
            apply(&mut state, &mut planner, now_ms, made);
            if numbers.0 % 3 == 0 {
                let plan = planner.plan(&state, now_ms, numbers.1);
                let _ = plan.to_string();
                apply(&mut state, &mut planner, plan.at_ms, Action::Plan { steps: plan.steps });
            }
        }
        for now_ms in [0, leader.now_ms, u64::MAX] {
            let _ = Planner::new(&state, policy).plan(&state, now_ms, 1);
        }
        prop_assert_eq!(reloaded(&state).hash(), state.hash());
        prop_assert!(state.format() <= FORMAT);
    }
}

/// The planner of this leader, and of every later one, would stop working at such a number.
#[test]
fn a_false_attempt_number_from_a_worker_does_not_stop_the_planner() {
    for attempt in [u32::MAX, u32::MAX - 1] {
        let leader = Leader::with_service(1, spec("web", 1));
        let mut state = restored(&leader, 1_000_000);
        let mut planner = Planner::new(&state, Policy::default());
        let spec_version = state.service(WEB).expect("it is there").spec_version;
        let origin = TaskOrigin { service: WEB, slot: 1, attempt, spec_version, fencing_token: Version(500) };
        let task = TaskId::from_bits(77);
        let known = KnownTask { task, origin: Some(origin), state: TaskState::Running, container_id: None, at_ms: 1 };
        apply(&mut state, &mut planner, 1, Action::ReconcileWorker { node: W1, known: vec![known] });
        assert!(state.task(task).is_some(), "it is taken in");
        let seen_version = state.pending_restore().expect("it is not settled").version;
        apply(&mut state, &mut planner, 1, Action::FinishRestore { seen_version });
        for round in 1..=8 {
            let newest = state.slot(WEB, 1).last().copied().expect("the slot has a task");
            let reports = vec![report_of(newest, TaskState::Failed, 1)];
            apply(&mut state, &mut planner, 1, Action::ReportTasks { node: W1, reports });
            // All waits are over by then.
            let now_ms = 1_000_000_000 * round;
            while planner.has_work(now_ms) {
                let plan = planner.plan(&state, now_ms, 1);
                apply(&mut state, &mut planner, now_ms, Action::Plan { steps: plan.steps });
            }
        }
        let newest = state.slot(WEB, 1).last().copied().expect("the slot has a task");
        let failures = state.task(newest).map_or(0, |task| task.failures);
        assert!(newest != task && failures >= 3, "{failures} attempts follow {attempt}");
    }
}
