//! The reconciler's control loop: owns the table of tracked tasks, plans after each change and executes the plan.

mod adoption;
mod containers;
mod outage;
mod policies;
mod task_table;
mod tombstones;
mod tracked;
mod used_images;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use goat_core::agent::plan::{self, Action, LeaseStatus, PlanInput, RejectReason};
use goat_core::lease::STOP_GRACE_MS;
use goat_core::model::{Desired, Driver, FailureReason, TaskId, TaskState};
use goat_system::clock;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use super::actor::Actor;
use super::adopt::Adoption;
use super::desired_action::DesiredAction;
use super::stages::Stages;
use super::{Command, ConcurrencyLimits, Handle, Outputs, ReconcilerDeps};
use crate::runtime::Event;
use crate::task::{Assignment, StartRequest, TaskRecord};
use task_table::TaskTable;
use tombstones::Tombstones;
use tracked::{ActorHandle, TrackedTask, to_assigned_task};

/// The control loop.
#[derive(Debug)]
pub struct Reconciler {
    deps: ReconcilerDeps,
    drivers: BTreeSet<Driver>,
    concurrency: ConcurrencyLimits,
    tracked: TaskTable,
    assigned: Option<BTreeMap<TaskId, Assignment>>,
    tombstones: Tombstones,
    outages: outage::Outages,
    commands: mpsc::Receiver<Command>,
    updates: mpsc::Receiver<TaskRecord>,
    updates_tx: mpsc::Sender<TaskRecord>,
    removed_rx: mpsc::Receiver<TaskId>,
    removed_tx: mpsc::Sender<TaskId>,
}

impl Reconciler {
    /// `adoptions` and `tombstones` are what the previous agent left.
    pub fn new(deps: ReconcilerDeps, adoptions: Vec<Adoption>, tombstones: Vec<TaskId>) -> (Self, Handle) {
        let (commands, commands_rx) = mpsc::channel(64);
        let (updates_tx, updates) = mpsc::channel(1_024);
        let (removed_tx, removed_rx) = mpsc::channel(1_024);
        let mut reconciler = Self {
            drivers: deps.runtimes.iter().map(|runtime| runtime.driver()).collect(),
            concurrency: ConcurrencyLimits::new(deps.limits.max_concurrent_starts),
            tombstones: Tombstones::new(tombstones, &deps),
            deps,
            tracked: TaskTable::default(),
            assigned: None,
            outages: outage::Outages::default(),
            commands: commands_rx,
            updates,
            updates_tx,
            removed_rx,
            removed_tx,
        };
        for adoption in adoptions {
            adoption::adopt_task(&mut reconciler, adoption);
        }
        (reconciler, Handle { commands })
    }

    /// Runs until the senders are gone. May be dropped at any await.
    pub async fn run(mut self, mut events: mpsc::Receiver<(Driver, Event)>) {
        let mut lease = self.deps.fencing.lease.status();
        let mut watched = self.deps.fencing.has_watchdog.clone();
        let mut last_conditions = None;
        loop {
            let conditions = (*lease.borrow_and_update(), *watched.borrow_and_update());
            let (lease_now, has_watchdog) = conditions;
            self.deps.outputs.health.send_if_modified(|health| {
                std::mem::replace(&mut health.is_watchdog_down, !has_watchdog) == has_watchdog
            });
            if last_conditions.replace(conditions) != Some(conditions) {
                self.mark_all_changed();
            }
            self.reconcile(lease_now, has_watchdog);
            self.deps.outputs.meters.tasks(self.tracked.count_by_state());
            tokio::select! {
                // Updates of actors come before events of runtimes, so that a task's container is known before its
                // start event.
                biased;
                Some(record) = self.updates.recv() => self.apply_update(record),
                Some(task) = self.removed_rx.recv() => {
                    self.tracked.remove(task);
                    self.tombstones.add(task);
                }
                Ok(()) = lease.changed() => {
                    let LeaseStatus { is_leased, is_leased_or_extended } = *lease.borrow();
                    info!(is_leased, is_leased_or_extended, "the lease status changed");
                    if !is_leased {
                        self.deps.outputs.meters.lease_expired();
                    }
                }
                Ok(()) = watched.changed() => {}
                Some(command) = self.commands.recv() => self.handle_command(command),
                Some((driver, event)) = events.recv() => self.handle_event(driver, event),
                else => return,
            }
        }
    }

    fn track_ended(&mut self, record: TaskRecord) {
        self.tracked.insert(TrackedTask::new(record, None));
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::AssignAll(assignments) => {
                let all = assignments.into_iter().map(|assignment| (assignment.meta.task, assignment)).collect();
                self.assigned = Some(all);
                used_images::report(self);
                self.mark_all_changed();
                adoption::replace_unreachable(self);
            }
            Command::AssignChanges { set, removed } => {
                let has_new_image = used_images::has_new(self, &set);
                let assigned = self.assigned.get_or_insert_default();
                self.tracked.mark_changed(removed.iter().copied().chain(set.iter().map(|set| set.meta.task)));
                for task in removed {
                    assigned.remove(&task);
                }
                assigned.extend(set.into_iter().map(|assignment| (assignment.meta.task, assignment)));
                if has_new_image {
                    used_images::report(self);
                }
            }
            Command::ListTasks(reply) => {
                let _ = reply.send(self.tracked.values().map(TrackedTask::snapshot).collect());
            }
            Command::FindTask(task, reply) => {
                let _ = reply.send(self.tracked.get(&task).map(|tracked| tracked.record.meta.clone()));
            }
        }
    }

    /// An actor's task has entered a new state.
    fn apply_update(&mut self, record: TaskRecord) {
        let Some(tracked) = self.tracked.get(&record.meta.task) else {
            return;
        };
        info!(
            task_id = %record.meta.task,
            service = record.meta.service,
            state_from = tracked.record.state.as_str(),
            state_to = record.state.as_str(),
            exit_code = record.exit_code,
            reason = record.reason,
            error = record.error,
            "a task changed its state"
        );
        if record.reason.as_deref() == Some(FailureReason::DiskFull.as_str()) {
            self.deps.outputs.health.send_modify(|health| health.disk_full_failures += 1);
        }
        self.deps.outputs.outbox.push(&record);
        self.tracked.update(record);
    }

    fn handle_event(&mut self, driver: Driver, event: Event) {
        match event {
            Event::Up => outage::runtime_up(self, driver),
            Event::Down { problem } => outage::runtime_down(self, driver, &problem),
            Event::ImagesChanged => self.deps.outputs.health.send_modify(|health| health.images_version += 1),
            Event::Exited { task, container_id, exit } => {
                containers::handle_exit(self, task, container_id.as_deref(), exit)
            }
            Event::Started { task, container_id } => {
                used_images::list_again_after_start(self, task);
                containers::handle_container_start(self, task, container_id)
            }
            Event::Resync { requested_at, observed } => adoption::resync(self, driver, requested_at, observed),
        }
    }

    fn assignment(&self, task: TaskId) -> Option<&Assignment> {
        self.assigned.as_ref()?.get(&task)
    }

    /// Whether the managers want the task to run now.
    fn is_released(&self, task: TaskId) -> bool {
        self.assignment(task).is_some_and(|assignment| assignment.desired == Desired::Running && !assignment.is_held)
    }

    /// Makes the next plan examine all tasks.
    fn mark_all_changed(&mut self) {
        self.tracked.mark_all_changed();
        self.tracked.mark_changed(self.assigned.iter().flatten().map(|(task, _)| *task));
    }

    /// Plans the tasks that have changed. What happens to a task does not depend on the others.
    fn reconcile(&mut self, lease: LeaseStatus, has_watchdog: bool) {
        let changed = self.tracked.take_changed();
        changed.iter().for_each(|task| policies::follow_assignment(self, *task, lease, has_watchdog));
        let assigned = self.assigned.as_ref().map(|assigned| {
            let found = changed.iter().filter_map(|task| Some((*task, to_assigned_task(assigned.get(task)?))));
            found.collect::<BTreeMap<_, _>>()
        });
        let fence = &self.deps.fencing.fence;
        let local =
            changed.iter().filter_map(|task| Some((*task, self.tracked.get(task)?.to_local_task(fence)))).collect();
        let actions = plan::plan(&PlanInput {
            assigned: assigned.as_ref(),
            local: &local,
            drivers: &self.drivers,
            lease,
            has_watchdog,
            lease_stop_grace_ms: STOP_GRACE_MS,
        });
        for action in actions {
            self.execute(action);
        }
        changed.into_iter().for_each(|task| self.release(task));
    }

    /// Lets a prepared task start, if the managers have released it.
    fn release(&mut self, task: TaskId) {
        let Some(actor) = self.tracked.get(&task).and_then(|tracked| tracked.actor.as_ref()) else { return };
        if !self.is_released(task) || !*actor.is_held.borrow() {
            return;
        }
        if writers::waits_for_other_service(self, task) {
            // The end of the other task causes the next plan.
            self.tracked.mark_changed([task]);
        } else {
            actor.is_held.send_replace(false);
        }
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Start { task } if self.tombstones.contains(task) => {
                self.finish_unstarted(task, TaskState::Rejected, "ended-here-before", None);
            }
            // The end of the other task causes the next plan.
            Action::Start { task } if writers::must_wait(self, task) => self.tracked.mark_changed([task]),
            Action::Start { task } => self.start_task(task),
            Action::Stop { task, reason, grace_ms } => {
                if let Some(actor) = self.tracked.get(&task).and_then(|tracked| tracked.actor.as_ref()) {
                    actor.desired_action.send_replace(DesiredAction::Stop { reason, grace_ms });
                }
            }
            Action::Reject { task, reason } => {
                let (reason, error) = match reason {
                    RejectReason::NoRuntime(driver) => {
                        ("no-runtime", format!("the runtime {driver:?} is not enabled on this worker").to_lowercase())
                    }
                    RejectReason::BadSpec(problem) => ("bad-spec", problem),
                };
                self.finish_unstarted(task, TaskState::Rejected, reason, Some(error));
            }
            Action::Decline { task } => self.finish_unstarted(task, TaskState::Stopped, "stop-requested", None),
            Action::Remove { task } => self.remove_task(task),
        }
    }

    fn start_task(&mut self, task: TaskId) {
        let Some(assignment) = self.assignment(task) else { return };
        let Ok(spec) = &assignment.spec else { return };
        let request = StartRequest {
            meta: assignment.meta.clone(),
            spec: spec.clone(),
            cluster: self.deps.node.identity.cluster_id(),
            node_id: self.deps.node.identity.node_id(),
            node: self.deps.node.name.clone(),
            address: self.deps.node.address,
            traceparent: assignment.traceparent.clone(),
            units: assignment.units.clone(),
            addresses: assignment.addresses.clone(),
            required_data: assignment.required_data.clone(),
            arriving_volumes: assignment.arriving_volumes.clone(),
            is_held: assignment.is_held,
            resumed_container: assignment.resumed_container.clone(),
            replaced_image: None,
            updated_archives: assignment.updated_archives.clone(),
            is_job: assignment.is_job,
            archive_servers: assignment.archive_servers.clone(),
            volume_lives: assignment.volume_lives.clone(),
            records_use: assignment.records_use,
            may_load_long: assignment.may_load_long,
            secret_env: Vec::new(),
            outgoing_address: None,
            docker_name: assignment.docker_name.clone(),
            cluster_api: assignment.cluster_api,
        };
        let published_at = adoption::published_at(&request);
        let exclusive_data = writers::exclusive_data(self, assignment);
        let record =
            TaskRecord { published_at, exclusive_data, ..TaskRecord::new(request.meta.clone(), clock::now_ms()) };
        self.spawn_actor(record, Some(request));
    }

    /// Records a task as ended that never started. It is not journaled: if it is assigned again, the result is the
    /// same.
    fn finish_unstarted(&mut self, task: TaskId, state: TaskState, reason: &str, error: Option<String>) {
        let Some(assignment) = self.assignment(task) else { return };
        let mut record = TaskRecord::new(assignment.meta.clone(), clock::now_ms());
        record.state = state;
        record.reason = Some(reason.to_owned());
        record.error = error;
        self.track_ended(record.clone());
        self.apply_update(record);
    }

    fn spawn_actor(&mut self, record: TaskRecord, request: Option<StartRequest>) {
        let Some(runtime) = self.deps.runtimes.get(record.meta.driver).cloned() else {
            // The agent does not start if this is the case, and the plan rejects such a task.
            warn!(task_id = %record.meta.task, "a task's runtime is not enabled");
            return self.track_ended(record);
        };
        let (desired_action, exit) = (watch::Sender::new(DesiredAction::Run), watch::Sender::new(None));
        let is_held = watch::Sender::new(request.is_some() && !self.is_released(record.meta.task));
        let is_running = record.was_started();
        let ReconcilerDeps { files, networks, fencing, outputs: Outputs { meters, .. }, .. } = &self.deps;
        let actor = Actor {
            record: record.clone(),
            may_be_oom_killed: request.as_ref().is_none_or(|request| request.spec.limits.memory_bytes > 0),
            may_load_long: false,
            request,
            stages: Stages::new(runtime.clone(), files.clone(), networks.clone(), fencing.clone(), meters.clone()),
            runtime,
            concurrency: self.concurrency.clone(),
            journal: self.deps.journal.clone(),
            fencing: fencing.clone(),
            meters: meters.clone(),
            desired_action: desired_action.subscribe(),
            is_held: is_held.subscribe(),
            exit: exit.subscribe(),
            updates: self.updates_tx.clone(),
            may_be_running: false,
        };
        self.deps.tasks.spawn("task", actor.run());
        let running_since = is_running.then(Instant::now);
        let actor = ActorHandle { desired_action, is_held, exit, running_since, paused_since: None };
        self.tracked.insert(TrackedTask::new(record, Some(actor)));
    }

    fn remove_task(&mut self, task: TaskId) {
        self.tracked.mark_being_removed(task);
        let Some(tracked) = self.tracked.get(&task) else { return };
        let (meta, journal, removed_tx) =
            (tracked.record.meta.clone(), self.deps.journal.clone(), self.removed_tx.clone());
        // A new session waits for this loop, which must therefore not wait for the disk.
        let fence = self.deps.fencing.fence.clone();
        let Some(runtime) = self.deps.runtimes.get(meta.driver).cloned() else {
            // Without its runtime nothing else of the task can be removed.
            self.deps.tasks.spawn("remove-task", async move {
                fence.remove(task);
                let _ = journal.bury(meta.task).await;
                let _ = removed_tx.send(meta.task).await;
            });
            return;
        };
        self.deps.tasks.spawn("remove-task", async move {
            fence.remove(task);
            containers::remove_with_retries(&*runtime, &meta).await;
            // Last: as long as anything is left of the task, the journal must say that it has ended.
            if let Err(error) = journal.bury(meta.task).await {
                warn!(task_id = %meta.task, %error, "a task could not be removed from the journal");
            }
            let _ = removed_tx.send(meta.task).await;
        });
    }
}
