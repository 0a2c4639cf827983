//! Bounded work: a command or plan changes a limited number of rows whatever the size of a service, and no service or
//! queue has to wait until another is finished.

use goat_core::check::check_state;
use goat_core::model::{
    Availability, Constraint, Desired, Inventory, NodeId, Placement, ServiceId, ServiceSpec, TaskState,
};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Answer, Command, Refusal, Step};
use goat_core::state::{LogPosition, State};

use crate::support::{Leader, Registration, W1, WEB, on_node, report_of, roomy, sized, spec, using_cpu};

const SMALL: ServiceId = ServiceId::from_bits(9);
const POLICY: Policy =
    Policy { max_history_bytes: usize::MAX, history_per_slot: 5, max_steps: 50, max_evaluations: 200 };

/// A leader without the checker, for thousands of tasks.
struct Large {
    state: State,
    planner: Planner,
    most_rows: usize,
}

impl Large {
    fn new(leader: &Leader) -> Self {
        let state = leader.reload();
        let planner = Planner::new(&state, POLICY);
        Self { state, planner, most_rows: 0 }
    }

    fn apply(&mut self, action: Action) -> ChangeSet {
        let (at, mut rows) = (LogPosition { index: self.state.applied_index() + 1, term: 1 }, Vec::new());
        let command = Command { now_ms: 2_000_000, request: None, action };
        let (_, changes) = self.state.apply(at, &command, &mut rows);
        self.planner.observe(&self.state, &changes);
        self.most_rows = self.most_rows.max(rows.len());
        changes
    }

    /// Plans until nothing is left to do. Returns the number of plans.
    fn settle(&mut self) -> usize {
        for plans in 0..1_000 {
            if !self.planner.has_work(2_000_000) {
                return plans;
            }
            let plan = self.planner.plan(&self.state, 2_000_000, 1);
            self.apply(Action::Plan { steps: plan.steps });
        }
        panic!("still planning");
    }
}

fn stuck(name: &str, replicas: u32) -> ServiceSpec {
    using_cpu(name, replicas, 64_000)
}

#[test]
fn a_large_service_is_removed_in_bounded_plans() {
    let leader = Leader::with_service(1, stuck("web", 3_000));
    let mut large = Large::new(&leader);
    large.settle();
    assert_eq!(large.state.tasks().len(), 3_000);
    large.most_rows = 0;
    let changes = large.apply(Action::RemoveService { id: WEB });
    assert_eq!((changes.services.as_slice(), changes.tasks.len(), large.most_rows), ([WEB].as_slice(), 0, 2));
    assert!(large.state.service(WEB).is_some_and(|service| service.removed), "it is shown as being removed");
    assert_eq!(check_state(&large.state), []);
    let plans = large.settle();
    // A step for each task and a few more, each with two rows: a task ends and is deleted.
    assert!(large.most_rows <= POLICY.max_steps + 10, "{} rows at once", large.most_rows);
    assert!((2 * 3_000 / POLICY.max_steps..=200).contains(&plans), "{plans} plans");
    assert_eq!((large.state.services().len(), large.state.tasks().len()), (0, 0));
    assert_eq!(check_state(&large.state), []);
}

#[test]
fn an_entry_of_the_first_format_keeps_its_effect() {
    let mut leader = Leader::of_the_first_format();
    leader.nodes(1);
    leader.service(1, stuck("web", 20));
    leader.settle();
    let changes = leader.changes(Action::RemoveService { id: WEB });
    assert_eq!(changes.tasks.len(), 20);
    assert!(leader.state.tasks().all(|task| task.state == TaskState::Stopped));
    let refused = leader.refused(Action::create_service(SMALL, spec("web", 1)));
    assert!(matches!(refused, Refusal::NameTaken { .. }), "{refused:?}");
}

#[test]
fn a_service_being_removed_starts_no_tasks_and_keeps_its_name() {
    let mut leader = Leader::new();
    let node = leader.node(1, sized(1_000, 0));
    leader.start(1, using_cpu("web", 2, 1_000));
    let waits = leader.newest(WEB, 2).clone();
    assert_eq!(waits.state, TaskState::Pending);
    leader.done(Action::RemoveService { id: WEB });
    // Room appears before the tasks are stopped, and an older plan assigns them to it.
    leader.done(Action::UpdateInventory { node, inventory: roomy() });
    let assign = Step::Assign { task: waits.id, seen_version: waits.version, node };
    assert_eq!(leader.done(Action::Plan { steps: vec![assign] }), Answer::Counted { applied: 0, stale: 1 });
    let refused = leader.refused(Action::create_service(SMALL, spec("web", 1)));
    assert!(refused.to_string().starts_with("a service named \"web\" is being removed"), "{refused}");
    leader.settle();
    assert_eq!(leader.newest(WEB, 1).desired, Desired::Removed);
    leader.run_workers();
    assert_eq!(leader.state.services().len(), 0);
    leader.service(9, spec("web", 1));
}

#[test]
fn a_cancelled_removal_keeps_the_tasks_that_were_not_stopped() {
    let mut leader = Leader::with(Policy { max_steps: 4, max_evaluations: 8, ..POLICY });
    leader.node(1, sized(64_000, 0));
    leader.start(1, spec("web", 12));
    leader.done(Action::RemoveService { id: WEB });
    leader.plan_once();
    let wanted = |leader: &Leader| leader.state.tasks().filter(|task| task.desired == Desired::Running).count();
    let left = wanted(&leader);
    assert!((1..12).contains(&left), "{left}");
    leader.cancel_removal(WEB);
    leader.settle();
    assert_eq!(wanted(&leader), left, "the others go on");
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 12);
    leader.assert_settled();
}

/// Nodes and specs may change before a plan is applied.
#[test]
fn placement_is_checked_again_when_a_plan_is_applied() {
    let mut leader = Leader::new();
    let node = leader.nodes(1)[0];
    let constraint = Constraint::equality("zone", true, "a");
    let in_zone =
        |inventory, zone| Registration { inventory, ..Registration::numbered(1) }.labelled("zone", zone).action();
    let placement = Placement { constraints: vec![constraint], max_per_node: 1, ..Placement::default() };
    let full = Inventory { conditions: ["disk-pressure".into()].into(), ..roomy() };
    let no_driver = Inventory { drivers: Default::default(), ..roomy() };
    for change in [in_zone(roomy(), "b"), in_zone(full, "a"), in_zone(no_driver, "a")] {
        leader.done(in_zone(roomy(), "a"));
        let service = leader.service(1, ServiceSpec { placement: placement.clone(), ..spec("web", 1) });
        let plan = leader.plan();
        leader.done(change.clone());
        leader.carry_out(plan);
        assert_eq!(leader.newest(service, 1).state, TaskState::Pending, "{change:?}");
        leader.done(Action::RemoveService { id: service });
        leader.run_workers();
        assert_eq!(leader.state.services().len(), 0);
    }
    // Plans of two leaders.
    leader.done(in_zone(roomy(), "a"));
    leader.service(1, ServiceSpec { placement: Placement { max_per_node: 0, ..placement.clone() }, ..spec("web", 2) });
    let plan = leader.plan();
    assert_eq!(plan.steps.len(), 2);
    leader.carry_out(goat_core::plan::Plan { steps: plan.steps[..1].to_vec(), ..plan.clone() });
    let waits = plan.steps[1].clone();
    leader.update(WEB, |spec| spec.placement.max_per_node = 1);
    leader.elect();
    leader.settle();
    let second = leader.newest(WEB, 2);
    let assign = Step::Assign { task: second.id, seen_version: second.version, node };
    assert_eq!(leader.done(Action::Plan { steps: vec![assign, waits] }), Answer::Counted { applied: 0, stale: 2 });
}

/// A node drains until a deadline and has more tasks without room elsewhere than one plan evaluates, while other things
/// change all the time.
#[test]
fn a_large_drain_does_not_delay_other_services() {
    let mut leader = Leader::with(Policy { max_evaluations: 4, ..Policy::default() });
    let nodes: Vec<NodeId> = (1..=2).map(|number| leader.node(number, sized(4_000, 0))).collect();
    let on = |node| Placement { constraints: vec![on_node(node)], ..Placement::default() };
    leader.service(1, ServiceSpec { placement: on("w1"), ..spec("web", 5) });
    leader.service(9, ServiceSpec { placement: on("w2"), ..spec("small", 1) });
    leader.run_workers();
    leader.done(Action::DrainNode { node: nodes[0], within_ms: 86_400_000 });
    leader.settle();
    let failed = leader.newest(SMALL, 1).id;
    leader.report(failed, TaskState::Failed);
    for plans in 1.. {
        leader.done(Action::UpdateInventory { node: nodes[0], inventory: sized(4_000 + plans, 0) });
        leader.plan_once();
        if leader.newest(SMALL, 1).id != failed {
            break;
        }
        assert!(plans < 5, "it is not looked at");
    }
    assert_eq!(leader.state.node(nodes[0]).map(|node| node.availability), Some(Availability::Drain));
}

/// During the removal of a large service, a large drain and with very many pending tasks, a failed task is replaced and
/// a new service starts within a few plans.
#[test]
fn the_planners_queues_do_not_starve_each_other() {
    // Enough for as many tasks as a node may have.
    const MEMORY: u64 = 1 << 40;
    let mut leader = Leader::new();
    let first = leader.node(1, sized(400_000, MEMORY));
    leader.service(1, spec("web", 1_000));
    leader.service(2, stuck("stuck", 1_000));
    leader.service(3, spec("leaves", 1_000));
    leader.service(9, spec("small", 1));
    let mut large = Large::new(&leader);
    large.settle();
    let small = large.state.slot(SMALL, 1)[0];
    let running: Vec<_> = large.state.tasks().filter(|task| task.node.is_some()).map(|task| task.id).collect();
    let report = |task, state| report_of(task, state, 2_000_000);
    let reports = running.iter().map(|id| report(*id, TaskState::Running)).collect();
    large.apply(Action::ReportTasks { node: first, reports });
    large.settle();
    large.apply(Action::DrainNode { node: first, within_ms: 86_400_000 });
    large.apply(Action::RemoveService { id: WEB });
    large.apply(Action::ScaleService { id: ServiceId::from_bits(2), replicas: 2_000 });
    let reports = vec![report(small, TaskState::Failed)];
    large.apply(Action::ReportTasks { node: first, reports });
    let fresh = ServiceId::from_bits(10);
    large.apply(Action::create_service(fresh, spec("fresh", 1)));
    let (mut replaced, mut begun, mut stopped) = (None, None, None);
    for plans in 1..=12 {
        large.apply(Action::UpdateInventory { node: first, inventory: sized(400_000 + plans, MEMORY) });
        let plan = large.planner.plan(&large.state, 2_000_000, plans);
        assert!(plan.steps.len() <= POLICY.max_steps + 10, "{}", plan.steps.len());
        large.apply(Action::Plan { steps: plan.steps });
        let removing = |task: &goat_core::model::Task| task.desired == Desired::Removed;
        replaced = replaced.or((large.state.slot(SMALL, 1).last() != Some(&small)).then_some(plans));
        begun = begun.or(large.state.slots(fresh).next().map(|_| plans));
        stopped = stopped.or(large.state.tasks_of_service(WEB).any(removing).then_some(plans));
    }
    assert!(replaced.is_some() && begun.is_some() && stopped.is_some(), "{replaced:?} {begun:?} {stopped:?}");
}

/// The planner searches all nodes for each task to evict that needs a node with its image.
#[test]
fn searching_for_nodes_counts_towards_a_plans_evaluations() {
    let mut leader = Leader::new();
    for number in 1..=400 {
        leader.node(number, sized(4_000, 0));
    }
    for number in 1..=100 {
        let mut spec = using_cpu(&format!("s{number}"), 1, 1_000);
        spec.pull = goat_core::model::PullPolicy::Never;
        leader.service(number, spec);
    }
    leader.run_workers();
    for node in leader.state.nodes().map(|node| node.id).take(200).collect::<Vec<_>>() {
        leader.done(Action::DrainNode { node, within_ms: 86_400_000 });
    }
    let draining = |leader: &Leader| {
        let live = leader.state.tasks().filter(|task| task.desired == Desired::Running);
        let drains = |node: NodeId| leader.state.node(node).is_some_and(|node| node.drain_until_ms.is_some());
        live.filter(|task| task.node.is_some_and(drains)).count()
    };
    let before = draining(&leader);
    assert!(before > 20, "{before}");
    let mut planner = Planner::new(&leader.state, POLICY);
    let plan = planner.plan(&leader.state, leader.now_ms, 1);
    // A search costs 10 evaluations here, and a plan has 200.
    assert!(plan.steps.len() <= 20 && planner.has_work(leader.now_ms), "{} searches in one plan", plan.steps.len());
    leader.prepare_successors();
    assert_eq!(draining(&leader), 0);
}

#[test]
fn a_change_of_free_disk_space_does_not_evaluate_the_nodes_tasks() {
    let mut leader = Leader::running(1, spec("web", 3));
    leader.done(Action::UpdateInventory { node: W1, inventory: sized(5_000, 0) });
    assert!(!leader.planner.has_work(leader.now_ms));
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
    assert!(leader.planner.has_work(leader.now_ms));
}
