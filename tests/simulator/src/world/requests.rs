//! Users' requests. A client sends each of them to some manager, which forwards it to the leader, and repeats it with
//! the same id until it is answered. Requests and responses may be lost, delayed or duplicated.

use goat_core::model::access::{Requester, RequesterKind};
use goat_core::model::transfer::TransferChange;
use goat_core::model::{
    Authority, Availability, ChangeNote, Constraint, JoinRole, ManagerRole, NodeId, RequestId, Secret, ServiceId,
    ServiceSpec, TaskId, TransferId,
};
use goat_core::scheduler::mix;
use goat_core::state::command::{Action, Command, Outcome};
use goat_core::state::{Service, State};
use goat_core::volumes::targets::plan_move;
use goat_core::volumes::transfers::MoveRequest;

use super::{Event, ManagerEvent, Purpose, World, elections, log};
use crate::faults::{
    Host, ServiceParameters, UserRequest, create_network, remove_network, rename_action, restore_action, updated_spec,
    with_sent_files,
};
use crate::invariants;
use crate::script::Bug;

/// Maximum number of attempts for a request. Without a limit, a cluster without a leader would never finish.
const MAX_ATTEMPTS: u32 = 40;

#[derive(Debug)]
pub(super) struct ClientRequest {
    number: u64,
    id: RequestId,
    via: usize,
    request: UserRequest,
    attempts: u32,
    /// Whether the client has received a response.
    is_answered: bool,
    outcome: Option<(u64, Outcome)>,
}

impl ClientRequest {
    pub(super) fn new(number: u64, via: usize, request: UserRequest) -> Self {
        Self {
            number,
            id: RequestId::from_bits(mix(0x5eed ^ number)),
            via,
            request,
            attempts: 0,
            is_answered: false,
            outcome: None,
        }
    }
}

pub(super) fn submit_request(world: &mut World, request: ClientRequest) {
    world.requests.push(request);
    world.schedule_in(0, Event::SendRequest(world.requests.len() - 1));
}

pub(super) fn send_request(world: &mut World, request_index: usize) {
    let wait_ms = world.random.between(1_000, 2_500);
    let request = &mut world.requests[request_index];
    if request.is_answered || request.attempts >= MAX_ATTEMPTS {
        return;
    }
    request.attempts += 1;
    let (attempt, via) = (request.attempts, request.via);
    // The next attempt uses another manager.
    request.via = (via + 1) % world.managers.len();
    let delay_ms = world.network.delay_ms(world.now_ms);
    let event = ManagerEvent::Request { request: request_index, attempt, is_forwarded: false };
    if world.managers[via].is_up && world.raft.is_member(via) {
        world.schedule_in(delay_ms, Event::Manager(via, event));
        world.schedule_in(wait_ms, Event::SendRequest(request_index));
    } else {
        world.schedule_in(100, Event::SendRequest(request_index));
    }
}

/// Handles a request at a manager: the leader proposes it, others forward it.
pub(super) fn receive_request(
    world: &mut World,
    manager: usize,
    request_index: usize,
    attempt: u32,
    is_forwarded: bool,
) {
    if !world.managers[manager].is_up {
        return;
    }
    if let Some(term) = world.managers[manager].led_term() {
        let Some(action) = build_action(world, manager, request_index) else { return };
        let id = world.requests[request_index].id;
        let is_fresh = world.has_bug(Bug::FreshRequestIds);
        let request = if is_fresh { RequestId::from_bits(mix(id.bits() ^ u64::from(attempt))) } else { id };
        let now_ms = world.managers[manager].wall_ms(world.now_ms);
        let action = sign(&world.managers[manager].state, action);
        let command = Command { now_ms, request: Some(request), action };
        return log::propose(world, manager, term, command, Purpose::Request(request_index));
    }
    let Some(leader) = elections::leader_known_to(world, manager).filter(|_| !is_forwarded) else { return };
    if !world.network.is_open(Host::Manager(manager), Host::Manager(leader)) {
        return;
    }
    let delay_ms = world.network.delay_ms(world.now_ms);
    let event = || ManagerEvent::Request { request: request_index, attempt, is_forwarded: true };
    world.schedule_in(delay_ms, Event::Manager(leader, event()));
    if !world.is_healed && world.random.once_in(12) {
        // A duplicate arrives, possibly long after the response.
        let late_ms = delay_ms + world.random.below(6_000);
        world.schedule_in(late_ms, Event::Manager(leader, event()));
    }
}

/// Returns the action as an admin's request, if the format has those.
fn sign(state: &State, action: Action) -> Action {
    if state.format() < goat_core::codec::SAFETY_FORMAT {
        return action;
    }
    let by =
        Requester { name: "user".into(), kind: RequesterKind::Client, address: String::new(), uses_docker_api: false };
    Action::Requested { by: Box::new(by), action: Box::new(action) }
}

/// The action that a manager derives from the request and its own state. `None` if the request names something that
/// does not exist.
fn build_action(world: &World, manager: usize, request_index: usize) -> Option<Action> {
    let state = &world.managers[manager].state;
    let ClientRequest { ref request, number, .. } = world.requests[request_index];
    let find = |service| state.service_by_name(&ServiceParameters::name(service));
    let node = |worker: usize| world.machines.get(worker).map(|machine| machine.id);
    let set_availability = |worker, availability| Some(Action::SetAvailability { node: node(worker)?, availability });
    let secret = || Secret::new(format!("secret-{number}"));
    Some(match *request {
        UserRequest::Create(ref service) => {
            Action::create_service(ServiceId::from_bits(1_000 + number), with_sent_files(state, service.spec(), 0))
        }
        UserRequest::Update { service, image, defect } => {
            update(find(service)?, |spec| *spec = with_sent_files(state, updated_spec(spec, image, defect), image))
        }
        UserRequest::SetOnDisconnect { service, policy } => {
            update(find(service)?, |spec| spec.on_disconnect = Some(policy))
        }
        UserRequest::Pin { service, worker } => {
            let constraint = worker.map(|worker| Constraint::equality("node.name", true, format!("w{worker}")));
            update(find(service)?, |spec| spec.placement.constraints = Vec::from_iter(constraint))
        }
        UserRequest::RollBack { service } => roll_back(find(service)?.id),
        UserRequest::SetUpdatePaused { service, paused } => Action::SetUpdatePaused { id: find(service)?.id, paused },
        UserRequest::StartRun { service } => Action::StartRun { id: find(service)?.id, note: ChangeNote::default() },
        UserRequest::StopRun { service } => Action::StopRun { id: find(service)?.id },
        UserRequest::StopTask { service, is_moved } => {
            Action::StopTask { id: running_task(state, find(service)?.id)?, is_moved }
        }
        UserRequest::RestartTask { service } => Action::RestartTask { id: running_task(state, find(service)?.id)? },
        UserRequest::Scale { service, replicas } => Action::ScaleService { id: find(service)?.id, replicas },
        UserRequest::Remove { service } => Action::RemoveService { id: find(service)?.id },
        UserRequest::Rename { service } => rename_action(state, service, ServiceId::from_bits(1_000 + number))?,
        UserRequest::Drain { worker } => set_availability(worker, Availability::Drain)?,
        UserRequest::Pause { worker } => set_availability(worker, Availability::Pause)?,
        UserRequest::Activate { worker } => set_availability(worker, Availability::Active)?,
        UserRequest::DrainWithin { worker, within_ms } => Action::DrainNode { node: node(worker)?, within_ms },
        UserRequest::RemoveNode { worker } => Action::RemoveNode { node: node(worker)? },
        UserRequest::Freeze { for_ms } => Action::Freeze { duration_ms: for_ms },
        UserRequest::StopFreeze => Action::StopFreeze,
        // A manager that is being removed can join again once it is gone.
        UserRequest::AddManager { manager } if world.raft.is_member(manager) => return None,
        UserRequest::AddManager { manager } => {
            Action::AddManager { name: format!("m{manager}"), address: format!("10.0.0.{}:7700", manager + 1) }
        }
        UserRequest::SetManager { manager, role } => set_manager(state, manager, role)?,
        UserRequest::MoveVolume { choice, worker } => move_volume(state, choice, world.machines[worker].id, number)?,
        UserRequest::CancelMove => {
            Action::ChangeTransfers(TransferChange::Cancel { id: state.active_transfers().next()?.id })
        }
        UserRequest::ChangeBackups(request) => request.action(state, node, transfer_id(number))?,
        UserRequest::ChangeSecret(request) => request.action(state)?,
        UserRequest::ChangeArchive(request) => request.action(state)?,
        UserRequest::Restore { is_exact } => restore_action(world.snapshot.as_ref()?, state, is_exact)?,
        UserRequest::RotateSecret => Action::RotateJoinSecret { role: JoinRole::Worker, secret: secret() },
        UserRequest::RotateAuthority => {
            let authority = Authority { certificate: format!("certificate-{number}"), key: secret() };
            Action::AnnounceAuthority { authority }
        }
        UserRequest::RaiseFormat => Action::SetFormat { format: crate::leader::newest_format(world) },
        UserRequest::CreateNetwork { network } => create_network(network),
        UserRequest::RemoveNetwork { network } => remove_network(network),
    })
}

pub(super) fn respond(world: &mut World, request_index: usize, index: u64, outcome: Outcome) {
    invariants::check_answer(world, world.requests[request_index].id, index, &outcome);
    let before = world.requests[request_index].outcome.replace((index, outcome.clone()));
    if let Some((_, before)) = before.filter(|(_, before)| *before != outcome) {
        world.fail(format!("a request got the response {before:?}, and after a retry {outcome:?}"));
    }
    // The response may be lost.
    if world.is_healed || !world.random.once_in(10) {
        let delay_ms = world.network.delay_ms(world.now_ms);
        world.schedule_in(delay_ms, Event::Response(request_index));
    }
}

pub(super) fn on_response(world: &mut World, request_index: usize) {
    let request = &mut world.requests[request_index];
    if !std::mem::replace(&mut request.is_answered, true) {
        world.coverage.count("requests acknowledged");
        if let Some((_, Outcome::Done(_))) = request.outcome {
            world.checker.acknowledged.insert(request.id);
        }
    }
}

/// Real ids are random. Small ones would overlap the versions with which they are joined into the id of a successor.
const fn transfer_id(number: u64) -> TransferId {
    TransferId::from_bits(number << 32)
}

fn move_volume(state: &State, choice: usize, to: NodeId, number: u64) -> Option<Action> {
    let volumes = [state.volumes().after(None).collect::<Vec<_>>().into_iter().cycle().nth(choice)?.name.clone()];
    let request = MoveRequest { volumes: volumes.into(), to: Some(to), overwrites: true, takes_all: true };
    plan_move(state, transfer_id(number), &request).ok().map(Action::ChangeTransfers)
}

fn roll_back(id: ServiceId) -> Action {
    let note = ChangeNote { author: "user".into(), message: "rollback".into() };
    Action::RollBackService { id, to: None, note }
}

fn update(service: &Service, change: impl FnOnce(&mut ServiceSpec)) -> Action {
    let mut spec = (*service.spec).clone();
    change(&mut spec);
    Action::update_service(service.id, None, spec)
}

fn running_task(state: &State, service: ServiceId) -> Option<TaskId> {
    let mut tasks = state.tasks_of_service(service);
    tasks.find(|task| task.is_ready()).map(|task| task.id)
}

fn set_manager(state: &State, manager: usize, role: ManagerRole) -> Option<Action> {
    let name = format!("m{manager}");
    let row = state.managers().find(|row| row.name == name && row.is_member())?;
    Some(Action::SetManager { id: row.id, role })
}
