//! Tasks: list and get.
//!
//! Stopping single tasks, and finding those that should move to other nodes.

use goat_core::model::{Availability, Node, NodeId, ServiceId, Task, TaskId};
use goat_core::state::State;
use goat_core::state::command::{Action, Outcome};
use goat_core::{orchestrator, rebalance};
use goat_proto::{convert, v1};
use tonic::Status;

use super::lookup::{self, Access};
use super::pages::{Page, parse_slot, range_after, slot_token};
use super::services::reply;
use super::{Control, read_info, with_read_index};
use crate::read_model::{self, PendingReasons};
use crate::security::requester;

/// Work while the state is locked once, in examined rows: well below a millisecond. A list whose filter matches few
/// rows examines all of them for one page.
const MAX_WORK_PER_LOCK: usize = 1_000;

/// The cost of describing a task, in rows. For a task that should leave its node, all nodes are examined for a
/// replacement.
fn row_cost(state: &State, task: &Task) -> usize {
    let is_draining = |node: &Node| node.availability == Availability::Drain;
    let is_leaving = task.node.and_then(|node| state.node(node)).is_some_and(is_draining);
    match is_leaving || orchestrator::is_misplaced(state, task) {
        true => 1 + state.nodes().len() + state.spec_of(task).map_or(0, |spec| spec.replicas() as usize),
        false => 1,
    }
}

/// Selects the tasks of a list.
#[derive(Debug)]
struct Filter {
    service: Option<ServiceId>,
    node: Option<NodeId>,
    has_ended_ones: bool,
    reasons: PendingReasons,
}

impl Filter {
    fn of(state: &State, request: &v1::ListTasksRequest) -> Result<Self, Status> {
        let node = match request.node.as_str() {
            "" => None,
            reference => Some(lookup::node(state, reference, Access::Read)?.id),
        };
        let service = match request.service.as_str() {
            "" => None,
            reference => Some(lookup::service(state, reference, Access::Read)?.id),
        };
        Ok(Self { service, node, has_ended_ones: request.all, reasons: PendingReasons::default() })
    }

    fn fits(&self, task: &Task) -> bool {
        (self.has_ended_ones || !task.state.is_terminal()) && self.node.is_none_or(|node| task.node == Some(node))
    }

    /// Adds the next rows to the page, as many as may be examined while the state is locked once.
    fn read_more(&self, state: &State, page: &mut Page<v1::Task>) -> Result<(), Status> {
        let id = |task: &Task| task.id.to_string();
        match (self.service, self.node) {
            (None, None) => self.fill(state, state.tasks_in(range_after::<TaskId>(page.token())?), id, page),
            (None, Some(node)) => {
                self.fill(state, state.tasks_of_node_in(node, range_after::<TaskId>(page.token())?), id, page);
            }
            (Some(service), _) => {
                let from = parse_slot(page.token())?;
                let slots = state.slots_in(service, from.0..).flat_map(|(_, tasks)| tasks);
                let tasks = slots.filter_map(|id| state.task(*id)).filter(|task| (task.slot, task.attempt) > from);
                self.fill(state, tasks, |task| slot_token((task.slot, task.attempt)), page);
            }
        }
        Ok(())
    }

    fn fill<'a>(
        &self,
        state: &State,
        tasks: impl Iterator<Item = &'a Task>,
        token: impl Fn(&Task) -> String,
        page: &mut Page<v1::Task>,
    ) {
        let (mut done, mut tasks) = (0, tasks.peekable());
        while let Some(task) = tasks.next() {
            done += 1;
            if self.fits(task) {
                done += row_cost(state, task);
                page.push(read_model::task(state, task, &self.reasons));
            }
            if (done >= MAX_WORK_PER_LOCK || page.is_full()) && tasks.peek().is_some() {
                return page.pause(token(task));
            }
        }
        page.end();
    }
}

pub(super) async fn list(control: &Control, request: v1::ListTasksRequest) -> Result<v1::ListTasksReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let (filter, read) = {
        let state = group.view().read();
        (Filter::of(&state, &request)?, read_info(read, &state))
    };
    let mut page = Page::after(request.page);
    while page.wants_more() {
        filter.read_more(&group.view().read(), &mut page)?;
        tokio::task::yield_now().await;
    }
    let (tasks, next) = page.finish();
    Ok(v1::ListTasksReply { read: Some(read), tasks, next })
}

pub(super) async fn get(control: &Control, request: v1::GetTaskRequest) -> Result<v1::TaskDetail, Status> {
    let (group, _) = control.group_for_read(request.read).await?;
    let grant = requester::grant()?;
    let state = group.view().read();
    let task = lookup::task(&state, &request.reference, Access::Read)?;
    Ok(read_model::task_detail(&state, task, &grant))
}

pub(super) async fn stop_task(control: &Control, request: v1::StopTaskRequest) -> Result<v1::ServiceReply, Status> {
    let (group, read) = control.group_for_read(None).await?;
    let request_id = convert::parse("request_id", &request.request_id)?;
    let (id, name, is_moved) = {
        let state = group.view().read();
        let is_moved = request.moved && !state.has_first_format();
        let named = with_read_index(lookup::task(&state, &request.reference, Access::Change), read, &state);
        match (named, state.cached_response(request_id)) {
            (Ok(task), _) => (task.id, state.service(task.service).map(|service| service.spec.name.clone()), is_moved),
            // The first attempt has stopped the task, which has been deleted since.
            (Err(_), Some(Outcome::Done(_))) => (TaskId::from_bits(0), None, is_moved),
            (Err(status), _) => return Err(status),
        }
    };
    let action = if request.restart { Action::RestartTask { id } } else { Action::StopTask { id, is_moved } };
    reply(control.mutate(&group, &request.request_id, action).await?, name.unwrap_or_default())
}

pub(super) async fn plan_rebalance(
    control: &Control,
    request: v1::PlanRebalanceRequest,
) -> Result<v1::PlanRebalanceReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let state = group.view().read();
    let moves = rebalance::plan(&state).into_iter().filter_map(|moved| {
        let task = state.task(moved.task)?;
        Some(v1::TaskMove {
            task_id: task.id.to_string(),
            service: state.service(task.service)?.spec.name.clone(),
            slot: task.slot,
            from: node_name(&state, moved.from),
            to: node_name(&state, moved.to),
        })
    });
    let moves = moves.collect();
    Ok(v1::PlanRebalanceReply { read: Some(read_info(read, &state)), moves })
}

fn node_name(state: &State, id: NodeId) -> String {
    state.node(id).map(|node| node.name.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Mode, ServiceSpec};
    use goat_core::orchestrator::{Planner, Policy};
    use goat_core::state::LogPosition;
    use goat_core::state::command::{Action, Command};

    use super::*;

    const WEB: ServiceId = ServiceId::from_bits(1);

    fn state_with_tasks(replicas: u32) -> State {
        let (mut state, mut index) = (State::new(), 0);
        let mut apply = |state: &mut State, action| {
            index += 1;
            let command = Command { now_ms: 1, request: None, action };
            state.apply(LogPosition { index, term: 1 }, &command, &mut Vec::new());
        };
        let mode = Mode::Replicated { replicas };
        let spec = ServiceSpec { name: "web".into(), image: "web:1".into(), mode, ..ServiceSpec::default() };
        apply(&mut state, Action::create_service(WEB, spec));
        while state.tasks().len() < replicas as usize {
            let steps = Planner::new(&state, Policy::default()).plan(&state, 1, 1).steps;
            apply(&mut state, Action::Plan { steps });
        }
        state
    }

    #[test]
    fn a_list_whose_filter_matches_nothing_releases_the_state_in_between() {
        let state = state_with_tasks(2 * MAX_WORK_PER_LOCK as u32 + 1);
        let node = Some(NodeId::from_bits(7));
        let filter = Filter { service: Some(WEB), node, has_ended_ones: true, reasons: PendingReasons::default() };
        let (mut page, mut locks) = (Page::after(String::new()), 0);
        while page.wants_more() {
            filter.read_more(&state, &mut page).expect("valid tokens");
            locks += 1;
        }
        assert_eq!((locks, page.finish().0.len()), (3, 0));
    }
}
