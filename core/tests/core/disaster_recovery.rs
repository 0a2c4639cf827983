//! Disaster recovery from a saved snapshot while workers keep running: tasks that the state does not contain, tasks
//! that workers no longer have, and that no leased task ever runs twice.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::transfer::TransferPhase;
use goat_core::model::volume::FoundVolume;
use goat_core::model::{
    Desired, ManagerRole, NodeId, NodeState, OnDisconnect, RestartCondition, RestartPolicy, ServiceId, ServiceSpec,
    Task, TaskId, TaskState, Version,
};
use goat_core::state::State;
use goat_core::state::command::{Action, KnownTask, Refusal, TaskOrigin};

use crate::support::{Leader, Random, W1, W2, W3, WEB, report_of, roomy, spec};
use crate::transfers;

const LEAP: u64 = 1_000_000;
/// The first manager id that the three managers and any lost ones cannot have used.
const NEXT: u64 = 103;

fn bootstrap(id: u64) -> Action {
    Action::BootstrapFromSnapshot { id, name: "m1".into(), address: "host:1".into(), skip_versions: LEAP }
}

/// Restores the saved state with a new manager.
fn restored(saved: &Saved) -> Leader {
    let mut leader = Leader::over(&saved.rows, saved.index, saved.now_ms + 60_000);
    leader.done(bootstrap(leader.state.next_free_manager_id()));
    leader
}

struct Saved {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    index: u64,
    now_ms: u64,
}

fn save(leader: &Leader) -> Saved {
    Saved { rows: leader.rows.clone(), index: leader.state.applied_index(), now_ms: leader.now_ms }
}

/// Returns a cluster with three managers and the given number of nodes.
fn cluster(nodes: u64) -> Leader {
    let mut leader = Leader::new();
    for name in ["m1", "m2", "m3"] {
        leader.done(Action::AddManager { name: name.into(), address: format!("{name}:1") });
    }
    leader.nodes(nodes);
    leader
}

fn stopping(name: &str, replicas: u32) -> ServiceSpec {
    let restart = RestartPolicy { condition: RestartCondition::Always, delay_ms: 0, ..RestartPolicy::default() };
    ServiceSpec { on_disconnect: Some(OnDisconnect::Stop), restart, ..spec(name, replicas) }
}

/// Returns the task as its worker reports it after a restore.
pub fn known(task: &Task) -> KnownTask {
    let Task { service, slot, attempt, spec_version, fencing_token, .. } = *task;
    let origin = Some(TaskOrigin { service, slot, attempt, spec_version, fencing_token });
    let state = if task.state == TaskState::Lost { TaskState::Running } else { task.state };
    KnownTask { task: task.id, origin, state, container_id: None, at_ms: 1 }
}

/// Returns all tasks of a node, as the lost managers knew them.
fn all_of(truth: &Leader, node: NodeId) -> Vec<KnownTask> {
    truth.state.tasks_of_node(node).filter(|task| task.state > TaskState::Pending).map(known).collect()
}

/// Starts a session of the node: registration, reports and all known tasks.
fn returns(leader: &mut Leader, node: NodeId, known: Vec<KnownTask>) {
    let number = node.bits();
    let running = known.iter().filter(|task| task.state == TaskState::Running).map(|task| task.task).collect();
    leader.node_with(number, roomy(), running);
    let reports = known.iter().map(|task| report_of(task.task, task.state, leader.now_ms)).collect();
    leader.done(Action::ReportTasks { node, reports });
    leader.done(Action::ReconcileWorker { node, known });
    leader.settle();
}

fn settle(leader: &mut Leader) {
    leader.finish_restore();
    leader.run_workers();
    leader.assert_settled();
}

/// Returns the live tasks of a service that should run, by slot.
fn wanted(leader: &Leader, service: ServiceId) -> Vec<(u32, TaskId)> {
    leader.state.tasks_of_service(service).filter(|task| task.is_wanted()).map(|task| (task.slot, task.id)).collect()
}

#[test]
fn a_restored_cluster_continues_with_higher_versions_and_rejects_lost_managers() {
    let leader = cluster(1);
    let (saved, before) = (save(&leader), leader.state.newest_version());
    let mut new = Leader::over(&saved.rows, saved.index, saved.now_ms);
    assert_eq!(new.state.next_free_manager_id(), NEXT);
    for used in [1, 3, NEXT - 1] {
        assert!(matches!(new.refused(bootstrap(used)), Refusal::Impossible { .. }), "{used}");
    }
    new.done(bootstrap(500));
    assert!(new.state.newest_version().0 > before.0 + LEAP);
    let members: Vec<u64> = new.state.managers().filter(|manager| manager.is_member()).map(|own| own.id).collect();
    assert_eq!(members, [500]);
    assert!([1, 2, 3, 4, 102, 499].into_iter().all(|lost| new.state.is_removed_manager(lost)));
    new.done(Action::AddManager { name: "m2".into(), address: "m2:1".into() });
    assert_eq!(new.state.manager(501).map(|manager| manager.role), Some(ManagerRole::Voter));
    assert_eq!(new.reload().hash(), new.state.hash());
}

#[test]
fn saved_tasks_keep_running_and_no_task_starts_before_the_restore_has_finished() {
    let mut truth = cluster(2);
    truth.start(1, spec("web", 4));
    let mut new = restored(&save(&truth));
    let before = wanted(&new, WEB);
    new.service(2, spec("later", 2));
    new.settle();
    for node in [W1, W2] {
        returns(&mut new, node, all_of(&truth, node));
        assert_eq!(wanted(&new, WEB), before, "node {node}");
    }
    let waiting = new.newest(ServiceId::from_bits(2), 1);
    assert_eq!(waiting.state, TaskState::Pending);
    assert!(waiting.error.as_ref().is_some_and(|text| text.contains("all workers")), "{:?}", waiting.error);
    settle(&mut new);
    assert_eq!(wanted(&new, WEB), before);
    assert_eq!(new.state.running(ServiceId::from_bits(2)), 2);
    assert!(matches!(new.refused(Action::FinishRestore { seen_version: Version(1) }), Refusal::Impossible { .. }));
}

#[test]
fn an_unknown_running_task_is_adopted_in_any_order_of_reports() {
    let mut truth = cluster(2);
    truth.start(1, stopping("web", 1));
    let saved = save(&truth);
    let old = truth.newest(WEB, 1).clone();
    let old_node = old.node.expect("it has one");
    truth.done(Action::SetAvailability { node: old_node, availability: goat_core::model::Availability::Drain });
    truth.run_workers();
    let moved = truth.newest(WEB, 1).clone();
    let new_node = moved.node.expect("it has one");
    assert_ne!((moved.id, new_node), (old.id, old_node));

    for order in [[old_node, new_node], [new_node, old_node]] {
        let mut new = restored(&saved);
        new.settle();
        for node in order {
            returns(&mut new, node, all_of(&truth, node));
        }
        assert_eq!(wanted(&new, WEB), [(1, moved.id)], "{order:?}");
        settle(&mut new);
        assert_eq!(wanted(&new, WEB), [(1, moved.id)], "{order:?}");
        let row = new.state.task(moved.id).expect("it is taken in");
        assert_eq!((row.fencing_token, row.node), (moved.fencing_token, Some(new_node)));
        // Its replacement has a higher attempt.
        new.report(moved.id, TaskState::Failed);
        new.run_workers();
        assert!(new.newest(WEB, 1).fencing_token.0 > moved.fencing_token.0 + LEAP);
    }
}

#[test]
fn an_adopted_task_of_another_spec_ends_before_its_slot_is_reused() {
    let mut truth = cluster(1);
    truth.start(1, stopping("web", 1));
    let saved = save(&truth);
    truth.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    truth.run_workers();
    let later = truth.newest(WEB, 1).clone();

    let mut new = restored(&saved);
    returns(&mut new, W1, all_of(&truth, W1));
    let row = new.state.task(later.id).expect("it is known while it runs");
    assert_eq!((row.state, row.desired), (TaskState::Running, Desired::Stopped));
    new.finish_restore();
    new.settle();
    assert_eq!(wanted(&new, WEB), [], "it may still run");
    new.report(later.id, TaskState::Stopped);
    new.run_workers();
    assert_eq!(new.state.running(WEB), 1);
}

#[test]
fn a_volume_that_has_moved_after_the_snapshot_stays_with_its_task() {
    for is_updated in [false, true] {
        let mut truth = transfers::running(crate::volumes::mounting("data", 1));
        let saved = save(&truth);
        transfers::start_move(&mut truth);
        transfers::advance_to(&mut truth, TransferPhase::Done);
        if is_updated {
            truth.update(WEB, |spec| spec.image = "app:2".into());
        }
        truth.run_workers();
        let mut leader = restored(&saved);
        for at in [transfers::SOURCE, transfers::TARGET] {
            returns(&mut leader, at, all_of(&truth, at));
            let found = vec![FoundVolume { name: "data".into(), creator: Some(at), ..Default::default() }];
            leader.done(Action::ReportVolumes { node: at, found });
        }
        settle(&mut leader);
        leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
        leader.run_workers_after(60_000);
        assert_eq!((transfers::home(&leader), leader.picture(WEB)), (transfers::TARGET, vec!["1 running w2".into()]));
    }
}

#[test]
fn a_task_unknown_to_its_node_is_not_started_again() {
    let mut truth = cluster(1);
    truth.start(1, stopping("web", 1));
    let old = truth.newest(WEB, 1).id;
    let mut new = restored(&save(&truth));
    returns(&mut new, W1, vec![]);
    let row = new.state.task(old).expect("it is remembered");
    assert_eq!((row.state, row.reason.as_deref(), row.fenced), (TaskState::Lost, Some("not-there"), true));
    settle(&mut new);
    assert_ne!(wanted(&new, WEB), [(1, old)]);
    assert_eq!(new.state.running(WEB), 1);
}

#[test]
fn tasks_of_a_worker_that_reports_no_origin_keep_running() {
    let mut truth = cluster(1);
    truth.start(1, stopping("web", 2));
    let mut new = restored(&save(&truth));
    let before = wanted(&new, WEB);
    let bare = all_of(&truth, W1).into_iter().map(|task| KnownTask { origin: None, ..task });
    returns(&mut new, W1, bare.collect());
    settle(&mut new);
    assert_eq!(wanted(&new, WEB), before);
}

#[test]
fn after_the_restore_an_unknown_task_is_stopped() {
    let mut truth = cluster(2);
    truth.start(1, spec("web", 1));
    let saved = save(&truth);
    truth.start(2, spec("later", 1));
    let later = truth.newest(ServiceId::from_bits(2), 1).clone();
    let mut new = restored(&saved);
    let all = all_of(&truth, later.node.expect("it has one"));
    returns(&mut new, later.node.expect("it has one"), all.clone());
    assert!(new.state.task(later.id).is_none(), "its service is unknown");
    new.finish_restore();
    let tasks: BTreeSet<TaskId> = new.state.tasks().map(|task| task.id).collect();
    new.done(Action::ReconcileWorker { node: later.node.expect("it has one"), known: vec![] });
    assert!(tasks.iter().all(|id| new.state.task(*id).is_some_and(|task| task.state != TaskState::Lost)));
}

#[test]
fn a_node_lost_during_a_restore_goes_down_as_usual() {
    let mut truth = cluster(2);
    truth.start(1, stopping("web", 2));
    let mut new = restored(&save(&truth));
    returns(&mut new, W1, all_of(&truth, W1));
    new.set_state(W2, NodeState::Down);
    new.settle();
    assert_eq!(new.state.running(WEB), 1, "nothing is placed yet");
    settle(&mut new);
    assert_eq!(new.state.running(WEB), 2);
    assert_eq!(new.nodes_of(WEB), [W1].into());
}

/// The tasks that workers actually run, whatever managers know.
struct World {
    running: BTreeMap<TaskId, (NodeId, ServiceId, u32)>,
}

impl World {
    fn of(truth: &State) -> Self {
        let running = truth.tasks().filter(|task| task.state == TaskState::Running);
        Self {
            running: running.map(|task| (task.id, (task.node.expect("it runs"), task.service, task.slot))).collect(),
        }
    }

    /// The node follows its assignments, but does not start tasks again that it knows to have ended.
    fn follow_assignments(&mut self, leader: &mut Leader, at: NodeId, seed: u64) {
        let own: Vec<TaskId> =
            self.running.iter().filter(|(_, (node, ..))| *node == at).map(|(task, _)| *task).collect();
        for task in own {
            let row = leader.state.task(task).filter(|row| row.node == Some(at) && row.state != TaskState::Lost);
            if row.is_some_and(|row| row.desired == Desired::Running && !row.state.is_terminal()) {
                continue;
            }
            let is_known = row.is_some_and(|row| !row.state.is_terminal());
            self.running.remove(&task);
            if is_known {
                leader.report(task, TaskState::Stopped);
            }
        }
        let wanted = leader.state.tasks_of_node(at).filter(|task| !task.state.is_terminal());
        let begins: Vec<Task> = wanted.filter(|task| !self.running.contains_key(&task.id)).cloned().collect();
        assert!(begins.iter().all(|task| task.desired != Desired::Running), "seed {seed}: {begins:?} would begin");
    }

    fn assert_once(&self, leased: ServiceId, seed: u64) {
        let mut slots = BTreeSet::new();
        for (_, service, slot) in self.running.values().filter(|(_, service, _)| *service == leased) {
            assert!(slots.insert((*service, *slot)), "seed {seed}: slot {slot} runs twice");
        }
    }
}

fn disturb(truth: &mut Leader, random: &mut Random) {
    let service = ServiceId::from_bits(1 + random.below(2));
    match random.below(4) {
        0 => {
            let image = format!("registry.example/app:{}", random.below(3));
            truth.update(service, |spec| spec.image = image);
        }
        1 => {
            let replicas = 1 + random.below(4) as u32;
            truth.done(Action::ScaleService { id: service, replicas });
        }
        _ => {
            let running: Vec<TaskId> =
                truth.state.tasks().filter(|task| task.state == TaskState::Running).map(|task| task.id).collect();
            if let Some(task) = random.pick(&running) {
                truth.report(task, TaskState::Failed);
            }
        }
    }
    truth.run_workers_after(60_000);
}

#[test]
fn after_a_restore_no_task_runs_twice_and_matching_tasks_keep_running() {
    for seed in 0..300 {
        let mut random = Random(seed);
        let mut truth = cluster(3);
        truth.service(1, stopping("leased", 3));
        truth.service(2, ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..stopping("kept", 3) });
        truth.run_workers();
        for _ in 0..random.below(4) {
            disturb(&mut truth, &mut random);
        }
        let saved = save(&truth);
        for _ in 0..random.below(6) {
            disturb(&mut truth, &mut random);
        }
        let mut world = World::of(&truth.state);
        let mut new = restored(&saved);
        new.settle();
        let fits = |task: &TaskId, new: &Leader| {
            let task = truth.state.task(*task).expect("it runs");
            let service = new.state.service(task.service).expect("it was there all the time");
            task.spec_version == service.spec_version && task.slot <= service.spec.replicas()
        };
        let lasting: Vec<TaskId> = world.running.keys().filter(|task| fits(task, &new)).copied().collect();
        let mut nodes = vec![W1, W2, W3];
        while !nodes.is_empty() {
            let at = nodes.swap_remove(random.below(nodes.len() as u64) as usize);
            let mut all = all_of(&truth, at);
            all.retain(|task| !task.state.is_terminal() || random.once_in(2));
            returns(&mut new, at, all);
            world.follow_assignments(&mut new, at, seed);
            new.settle();
            world.assert_once(WEB, seed);
        }
        for node in [W1, W2, W3] {
            world.follow_assignments(&mut new, node, seed);
        }
        assert!(lasting.iter().all(|task| world.running.contains_key(task)), "seed {seed}: something was stopped");
        settle(&mut new);
        for task in &lasting {
            assert_eq!(new.state.task(*task).map(|row| row.state), Some(TaskState::Running), "seed {seed}");
        }
        for service in new.state.services() {
            assert_eq!(new.state.running(service.id), service.spec.replicas(), "seed {seed}");
        }
    }
}
