//! Deciding which tasks need a lease, and which tasks must wait for a lost one. A rival of a task is another instance of
//! it on another node.
//!
//! | policy of the service | a rival is possible | no rival is possible |
//! | --- | --- | --- |
//! | `keep` | not leased | not leased |
//! | `stop-if-isolated` | leased | exempt |
//! | `stop` | leased | leased: only a lease also holds after `node rm` and after a restore from a snapshot |
//!
//! A task that is lost while it is exempt, or before its worker has confirmed its lease, is *awaited*: it may still run,
//! and no rival starts. The wait ends when the node returns, or when an operator gives up the node, the task's volumes, the
//! service or its policy.

use super::{Service, State, allows_node, volumes_of};
use crate::codec::LIVES_FORMAT;
use crate::model::{
    Availability, Comparison, Constraint, Desired, Mode, Node, NodeId, NodeState, OnDisconnect, ServiceSpec, Task,
    Version, volume,
};

/// Managers that keep a quorum when one of them is lost.
const REDUNDANT_MANAGERS: usize = 3;

impl State {
    /// Returns the policy that the service promises for a task. During an update, it is the stricter one of both specs.
    pub fn promised_policy(&self, task: &Task) -> OnDisconnect {
        self.specs_of_successors(task).map(ServiceSpec::on_disconnect).fold(OnDisconnect::Keep, OnDisconnect::stricter)
    }

    /// Returns the policy that a task should follow on its node.
    pub fn wanted_policy(&self, task: &Task, node: &Node) -> OnDisconnect {
        match self.promised_policy(task) {
            OnDisconnect::StopIfIsolated if node.has_task_leases() && !self.is_rival_possible(task, node.id) => {
                OnDisconnect::Keep
            }
            promised => promised,
        }
    }

    /// Whether managers could start the task on a node other than `own`. A node's size counts, but not its free
    /// resources: they change with every task.
    pub fn is_rival_possible(&self, task: &Task, own: NodeId) -> bool {
        self.specs_of_successors(task).any(|spec| {
            let is_named = self.node(own).is_some_and(|own| spec.placement.constraints.iter().any(|on| names(on, own)));
            if spec.mode == Mode::Global || is_named || self.is_tied_by_own_volume(task, spec) {
                return false;
            }
            let homes = self.volumes().homes(self, task, spec);
            self.nodes().any(|node| {
                node.id != own
                    && node.state != NodeState::Down
                    && node.availability == Availability::Active
                    && allows_node(spec, node)
                    && is_large_enough(node, spec)
                    && homes.iter().all(|home| home.nodes.contains(&node.id))
            })
        })
    }

    /// Returns the specs that the next task of the slot may have: the task's own, and the service's if that is another.
    fn specs_of_successors(&self, task: &Task) -> impl Iterator<Item = &ServiceSpec> {
        let current = self.service(task.service).filter(|service| service.spec_version != task.spec_version);
        self.spec_of(task).into_iter().chain(current.map(|service| &service.spec)).map(|spec| &**spec)
    }

    /// Whether `spec` needs a volume that the task has on its node. The volume's row may not be written yet.
    fn is_tied_by_own_volume(&self, task: &Task, spec: &ServiceSpec) -> bool {
        let mut needed = volume::binding_mounts(spec).map(|mount| volume::name_of(mount, spec, task, None));
        needed.any(|name| volumes_of(self, task).contains(&name))
    }

    /// Whether the task is lost, may still run, and must not get a rival.
    pub fn is_awaited(&self, task: &Task) -> bool {
        task.lease.is_awaited
            && self.service(task.service).is_some_and(promises_one_instance)
            && task.node.and_then(|node| self.node(node)).is_some_and(|node| !node.has_lost_its_name())
            && !self.are_volumes_forgotten(task)
            && self.placed_after(task).all(|later| later.fencing_token < task.fencing_token)
    }

    /// Whether the task had volumes on its node, and an operator has given up all of them, or restored them elsewhere.
    fn are_volumes_forgotten(&self, task: &Task) -> bool {
        let names = volumes_of(self, task);
        let is_recorded = |name: &String| {
            task.node.and_then(|node| self.volumes().get(name, node)).is_some_and(|row| row.left_at_ms == 0)
        };
        !names.is_empty() && !names.iter().any(is_recorded)
    }

    /// Returns the later tasks of the slot that have got a node, without successors that never took over. Those with a smaller
    /// fencing token were readopted, and are no replacement of the task.
    pub(super) fn placed_after(&self, task: &Task) -> impl Iterator<Item = &Task> {
        let id = task.id;
        let newest_first = self.tasks_of_slot(task.service, task.slot).rev();
        newest_first
            .take_while(move |other| other.id != id)
            .filter(|later| later.node.is_some() && later.handover.is_none())
    }

    /// Returns the awaited task whose rival `task` would be if it got a node.
    pub fn awaited_before(&self, task: &Task) -> Option<&Task> {
        let service = self.service(task.service).filter(|service| promises_one_instance(service))?;
        if let Some(awaited) = self.tasks_of_slot(task.service, task.slot).find(|other| self.is_awaited(other)) {
            return Some(awaited);
        }
        let spec = &service.spec;
        if spec.mode == Mode::Global || spec.job.is_some() || volume::has_slot_volumes(spec) {
            return None;
        }
        let awaited = self.surplus_tasks(service).find(|other| self.is_awaited(other))?;
        let may_run = |other: &&Task| other.holds_resources() || self.is_awaited(other);
        let most = spec.replicas().saturating_add(self.additional_tasks(service));
        (self.tasks_of_service(service.id).filter(may_run).count() >= most as usize).then_some(awaited)
    }

    /// Returns the tasks above the replica count, which may stand in for others, and those that were scaled away in their place.
    fn surplus_tasks<'a>(&'a self, service: &Service) -> impl Iterator<Item = &'a Task> + use<'a> {
        let replicas = service.spec.replicas();
        let above = replicas.saturating_add(1);
        let has_stand_in = self.format() >= LIVES_FORMAT && self.slots_in(service.id, above..).next().is_some();
        let first_slot = if has_stand_in { 1 } else { above };
        let tasks = self.slots_in(service.id, first_slot..).flat_map(|(_, ids)| ids).filter_map(|id| self.task(*id));
        tasks.filter(move |other| other.slot > replicas || other.desired == Desired::Removed)
    }

    /// Whether a pending task would be one too many, since a task that was scaled away has returned with its node and still stops.
    pub(crate) fn waits_for_returned_surplus(&self, task: &Task) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        if task.handover.is_some() || !promises_one_instance(service) || self.has_free_replicas(service, 0) {
            return false;
        }
        let is_leaving = |other: &Task| other.holds_resources() && other.desired != Desired::Running;
        self.surplus_tasks(service).any(|other| other.readopted_version > Version(0) && is_leaving(other))
    }

    /// Returns why a pending task gets no node although one may fit, and what an operator can do.
    pub fn rival_wait_reason(&self, task: &Task) -> Option<String> {
        let awaited = self.awaited_before(task)?;
        let node = self.node(awaited.node?)?;
        let service = &self.service(task.service)?.spec.name;
        // After a transfer, even a paused node may take the task back.
        let may_return = self.resumes_on(task).is_some_and(|source| source != node.id);
        (may_return || [awaited, task].into_iter().any(|task| self.is_rival_possible(task, node.id))).then(|| {
            format!(
                "waiting for node {name}, where task {id} may still run: it was lost without a confirmed lease; if the \
                 machine is off, run `goatctl node rm {name}`; to allow two instances, run `goatctl service update \
                 {service} --on-disconnect keep`",
                name = node.name,
                id = awaited.id
            )
        })
    }

    /// Returns the services with `stop-if-isolated` that would stop on a healthy machine if the other one was lost with the
    /// managers' quorum. The remaining worker then has no peer that tells it that the managers are gone.
    pub fn services_without_a_third_worker(&self) -> Vec<&Service> {
        let workers = self.nodes().filter(|node| node.state != NodeState::Down).take(3).count();
        if workers != 2 || self.managers().filter(|manager| manager.is_member()).count() >= REDUNDANT_MANAGERS {
            return Vec::new();
        }
        let is_leased = |task: &Task| task.holds_resources() && task.lease.policy == OnDisconnect::StopIfIsolated;
        let services = self.services().filter(|service| !service.removed && service.spec.job.is_none());
        services.filter(|service| self.tasks_of_service(service.id).any(is_leased)).collect()
    }
}

fn promises_one_instance(service: &Service) -> bool {
    !service.removed && service.spec.on_disconnect().is_leased()
}

fn is_large_enough(node: &Node, spec: &ServiceSpec) -> bool {
    spec.reservations.fits_into(node.inventory.total)
        && spec.generic_resources.iter().all(|(kind, count)| node.units(kind).len() >= *count as usize)
}

/// Whether the constraint holds on this node and cannot hold on another one. Saves a search over all nodes.
fn names(constraint: &Constraint, node: &Node) -> bool {
    matches!(constraint.label.as_str(), "node.id" | "node.name")
        && constraint.comparison == Comparison::Equal
        && constraint.equal
        && constraint.holds_on(node)
}

impl Node {
    /// Whether another worker has registered under the node's name. The node is named after its id since then.
    pub fn has_lost_its_name(&self) -> bool {
        self.name.starts_with(&self.id.to_string())
    }
}
