//! Random commands of every kind, valid or not.

use goat_core::model::{
    Availability, Cause, ClusterId, Desired, NodeId, NodeState, OnDisconnect, RequestId, RestartCondition, ServiceId,
    ServiceSpec, TaskId, TaskState, Version,
};
use goat_core::scheduler::mix;
use goat_core::state::command::{Action, Command, NewTask, Step, TaskReport};
use proptest::prelude::*;

use crate::support::{GIB, Leader, needing, sized, spec, tcp};

/// A random command. Its numbers select among the existing objects, so that most commands have an effect.
#[derive(Debug, Clone)]
pub enum RandomCommand {
    /// Makes a plan and applies it. Without plans there would be no tasks.
    PlanAndCarryOut,
    /// The same with another command in between, so that the plan is stale.
    PlanLate(Box<RandomCommand>),
    Elect,
    Service {
        number: u64,
        what: u8,
        variant: u8,
    },
    Node {
        number: u64,
        what: u8,
        variant: u8,
    },
    Report {
        task: u8,
        own_node: bool,
        state: u8,
        at_ms: u64,
    },
    Step {
        what: u8,
        task: u8,
        node: u64,
        sees: Sees,
        variant: u8,
    },
    Pass {
        ms: u64,
    },
}

#[derive(Debug, Clone, Copy)]
pub enum Sees {
    Now,
    Version(u64),
}

fn sees() -> impl Strategy<Value = Sees> {
    prop_oneof![3 => Just(Sees::Now), 1 => prop_oneof![0_u64..40, Just(u64::MAX)].prop_map(Sees::Version)]
}

pub fn any_command() -> impl Strategy<Value = RandomCommand> {
    let number = || prop_oneof![9 => 1_u64..5, 1 => any::<u64>()];
    let at_ms = prop_oneof![9 => 0_u64..2_000_000, 1 => any::<u64>()];
    let plain = prop_oneof![
        6 => Just(RandomCommand::PlanAndCarryOut),
        1 => Just(RandomCommand::Elect),
        4 => (number(), any::<u8>(), any::<u8>()).prop_map(|(number, what, variant)| RandomCommand::Service { number, what, variant }),
        4 => (number(), any::<u8>(), any::<u8>()).prop_map(|(number, what, variant)| RandomCommand::Node { number, what, variant }),
        6 => (any::<u8>(), prop::bool::weighted(0.9), any::<u8>(), at_ms)
            .prop_map(|(task, own_node, state, at_ms)| RandomCommand::Report { task, own_node, state, at_ms }),
        4 => (any::<u8>(), any::<u8>(), number(), sees(), any::<u8>())
            .prop_map(|(what, task, node, sees, variant)| RandomCommand::Step { what, task, node, sees, variant }),
        2 => (0_u64..100_000).prop_map(|ms| RandomCommand::Pass { ms }),
    ];
    plain.prop_flat_map(
        |command| prop_oneof![6 => Just(command.clone()), 1 => Just(RandomCommand::PlanLate(Box::new(command)))],
    )
}

fn some_spec(number: u64, variant: u8) -> ServiceSpec {
    let mut some = spec(&format!("s{}", number % 7), u32::from(variant % 5));
    some.image = format!("app:{}", variant / 5 % 3);
    some.reservations = needing(u64::from(variant % 4) * 700, u64::from(variant % 3) * GIB / 2);
    if variant % 4 == 1 {
        some.ports = vec![tcp(7_000 + u16::from(variant % 3))];
    }
    some.placement.max_per_node = u32::from(variant % 11 == 3);
    some.restart.condition =
        [RestartCondition::Always, RestartCondition::No, RestartCondition::OnFailure][usize::from(variant % 3)];
    some.on_disconnect = [None, Some(OnDisconnect::Keep), Some(OnDisconnect::Stop)][usize::from(variant / 3 % 3)];
    if variant == 255 {
        some.name = "NOT A NAME".into();
    }
    some
}

fn service_action(leader: &Leader, number: u64, what: u8, variant: u8) -> Action {
    let id = ServiceId::from_bits(number);
    let boxed = || Box::new(some_spec(number, variant));
    match what % 8 {
        0..=2 => Action::create_service(id, boxed()),
        3 | 4 => {
            let name = leader.state.service(id).map(|service| service.spec.name.clone());
            let spec = Box::new(ServiceSpec { name: name.unwrap_or_default(), ..*boxed() });
            Action::update_service(id, (what > 200).then_some(Version(u64::from(variant))), spec)
        }
        5 => Action::ScaleService { id, replicas: if variant == 255 { u32::MAX } else { u32::from(variant % 6) } },
        6 => Action::RemoveService { id },
        _ => Action::InitCluster { id: ClusterId::from_bits(number) },
    }
}

fn node_action(leader: &Leader, number: u64, what: u8, variant: u8) -> Action {
    let node = NodeId::from_bits(number);
    let inventory = || sized(u64::from(variant % 5) * 1_000, u64::from(variant % 4) * GIB);
    let name = match variant {
        0..=199 => format!("w{}", number % 6),
        // Some workers use another's name, or the name that a node without one gets.
        200..=225 => format!("w{}", variant % 6),
        226..=250 => NodeId::from_bits(u64::from(variant % 6)).to_string(),
        _ => String::new(),
    };
    let state = [NodeState::Ready, NodeState::Disconnected, NodeState::Down][usize::from(variant % 3)];
    let seen_version = leader.state.node(node).map_or(Version(0), |node| node.version);
    match what % 8 {
        0..=2 => Action::RegisterNode {
            node,
            name,
            address: "here".into(),
            labels: Default::default(),
            inventory: inventory(),
            running: claims(leader, node, variant),
            unverified: claims(leader, node, variant / 4),
        },
        3 => Action::UpdateInventory { node, inventory: inventory() },
        5 if variant.is_multiple_of(4) && leader.state.format() >= goat_core::codec::SAFETY_FORMAT => {
            Action::GiveUpUnleased { node, seen_version }
        }
        4 | 5 if what > 200 => Action::SetNodeState { node, seen_version: Version(u64::from(variant)), state },
        4 | 5 => Action::SetNodeState { node, seen_version, state },
        6 => Action::RemoveNode { node },
        _ => {
            let availability = if variant.is_multiple_of(2) { Availability::Active } else { Availability::Drain };
            Action::SetAvailability { node, availability }
        }
    }
}

/// Returns the tasks that a worker reports as running: some exist, some do not, and some are reported by two workers.
fn claims(leader: &Leader, node: NodeId, variant: u8) -> Vec<TaskId> {
    match variant % 4 {
        0 => vec![],
        1 => leader.state.tasks_of_node(node).map(|task| task.id).collect(),
        _ => leader.state.tasks().map(|task| task.id).chain([TaskId::from_bits(u64::from(variant)); 2]).collect(),
    }
}

fn some_task(leader: &Leader, pick: u8) -> TaskId {
    let count = leader.state.tasks().len();
    let at = usize::from(pick) % (count + 1);
    leader.state.tasks().nth(at).map_or(TaskId::from_bits(u64::from(pick)), |task| task.id)
}

fn report_action(leader: &Leader, task: u8, own_node: bool, state: u8, at_ms: u64) -> Action {
    let id = some_task(leader, task);
    let own = leader.state.task(id).and_then(|task| task.node).filter(|_| own_node);
    let report = TaskReport {
        task: id,
        state: TaskState::ALL[usize::from(state) % TaskState::ALL.len()],
        exit_code: (state > 128).then_some(i32::from(state)),
        reason: state.is_multiple_of(2).then(|| "exit".to_owned()),
        error: None,
        container_id: state.is_multiple_of(3).then(|| format!("c{task}")),
        at_ms,
    };
    Action::ReportTasks {
        node: own.unwrap_or(NodeId::from_bits(u64::from(task % 5))),
        reports: vec![report.clone(), report],
    }
}

fn some_step(leader: &Leader, what: u8, pick: u8, node: u64, sees: Sees, variant: u8) -> Step {
    let id = some_task(leader, pick);
    let task = leader.state.task(id);
    let version = |now: Option<Version>| match sees {
        Sees::Now => now.unwrap_or(Version(0)),
        Sees::Version(version) => Version(version),
    };
    let node = NodeId::from_bits(node);
    let seen_version = version(task.map(|task| task.version));
    let service = task.map_or(ServiceId::from_bits(u64::from(pick % 5)), |task| task.service);
    let service_version = version(leader.state.service(service).map(|service| service.version));
    match what % 6 {
        0 => Step::Assign { task: id, seen_version, node },
        1 => Step::SetPendingReason { task: id, seen_version, error: format!("because {variant}") },
        2 => {
            let desired = [Desired::Running, Desired::Stopped, Desired::Removed][usize::from(variant % 3)];
            Step::SetDesired { task: id, seen_version, desired, cause: Cause::Health }
        }
        3 => Step::DeleteTask { task: id, seen_version },
        4 => Step::DeleteService { service, seen_version: service_version },
        _ => {
            let slot = u32::from(variant % 7);
            let previous = leader.state.slot(service, slot).last().copied();
            let newest = previous.and_then(|id| leader.state.task(id));
            let attempt = newest.map_or(1, |task| task.attempt.saturating_add(1));
            Step::CreateTask(NewTask {
                id: TaskId::from_bits(mix(u64::from(what) << 16 | u64::from(variant) << 8 | u64::from(pick))),
                service,
                seen_version: service_version,
                slot,
                previous: if variant > 240 { Some(id) } else { previous },
                attempt: if variant % 16 == 5 { u32::MAX } else { attempt },
                failures: u32::from(variant),
                not_before_ms: 0,
                cause: Cause::User,
                handover: None,
                spec_version: newest.map(|task| task.spec_version),
                node: Some(node),
            })
        }
    }
}

pub fn apply_command(leader: &mut Leader, command: &RandomCommand, request: Option<RequestId>, log: &mut Vec<Command>) {
    let action = match command {
        RandomCommand::Elect => return leader.elect(),
        RandomCommand::Pass { ms } => return leader.advance_clock(*ms),
        RandomCommand::PlanAndCarryOut => Action::Plan { steps: leader.plan().steps },
        RandomCommand::PlanLate(between) => {
            let plan = leader.plan();
            apply_command(leader, between, None, log);
            Action::Plan { steps: plan.steps }
        }
        RandomCommand::Service { number, what, variant } => service_action(leader, *number, *what, *variant),
        RandomCommand::Node { number, what, variant } => node_action(leader, *number, *what, *variant),
        RandomCommand::Report { task, own_node, state, at_ms } => {
            report_action(leader, *task, *own_node, *state, *at_ms)
        }
        RandomCommand::Step { what, task, node, sees, variant } => {
            let step = some_step(leader, *what, *task, *node, *sees, *variant);
            Action::Plan { steps: vec![step.clone(), step] }
        }
    };
    let command = Command { now_ms: leader.now_ms, request, action };
    leader.command(&command);
    log.push(command);
}
