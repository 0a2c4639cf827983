//! Starting and ending the runs of jobs, and the record of how far their schedules have been followed.
//!
//! From [`SAFETY_FORMAT`] on, the work of a run is fixed at its start: the replicas, or the active nodes that the placement allows,
//! whether they are up or down.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::apply::{Apply, ApplyResult};
use super::command::{Action, Answer, Command, Outcome, Refusal};
use super::keys::Key;
use super::{Service, State, allows_node};
use crate::codec::{SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned, is_default};
use crate::model::job::{HandledTimes, RunTiming, drop_oldest_runs};
use crate::model::validate::{MAX_REPLICAS, validate_note};
use crate::model::{
    Availability, ChangeNote, MAX_ACTIVE_RUNS, Mode, Node, Overlap, Run, RunState, ServiceId, Task, TaskState, Version,
};
use crate::schedule::Timetable;

/// The row with a job's runs, oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Runs {
    pub list: Vec<Run>,
    /// Scheduled times up to this one are not considered any more (Unix ms).
    pub scheduled_until_ms: u64,
    /// Prevents a second run for a time after `scheduled_until_ms` was set back.
    #[serde(default, skip_serializing_if = "is_default")]
    handled: HandledTimes,
    /// The time of the last restore from a snapshot (Unix ms, by the wall clock). Lost managers may have handled earlier times.
    #[serde(default, skip_serializing_if = "is_default")]
    restored_at_ms: u64,
}

impl Versioned for Runs {
    fn format(&self) -> u8 {
        match self {
            _ if self.restored_at_ms > 0 || !is_default(&self.handled) => SAFETY_FORMAT,
            _ if self.list.iter().any(|run| run.version > Version(0)) => SAFETY_FORMAT,
            _ => SECOND_RELEASE_FORMAT,
        }
    }
}

impl Runs {
    pub(super) fn active(&self) -> Option<&Run> {
        self.list.iter().rev().find(|run| run.state == RunState::Running)
    }

    fn all_active(&mut self) -> impl Iterator<Item = &mut Run> {
        self.list.iter_mut().filter(|run| run.state == RunState::Running)
    }

    fn end_active(&mut self, state: RunState, now_ms: u64) {
        self.all_active().for_each(|run| (run.state, run.finished_at_ms) = (state, Some(now_ms)));
    }

    /// Whether a run can begin without ending another one.
    fn has_room(&self, service: &Service) -> bool {
        let active = self.list.iter().filter(|run| run.state == RunState::Running).count();
        let most = MAX_ACTIVE_RUNS.min((MAX_REPLICAS / service.spec.replicas().max(1)) as usize);
        active == 0 || (service.spec.allows_overlap() && active < most)
    }

    /// Fixes the slots of the runs in progress, and returns the lowest free ones. `None` if no run is in progress.
    fn allocate_slots(&mut self, count: u32) -> Option<Range<u32>> {
        let from = |start: u32| start..start.saturating_add(count);
        let taken: Vec<_> = self.all_active().map(|run| run.slots.get_or_insert(from(1)).clone()).collect();
        let is_free =
            |slots: &Range<u32>| taken.iter().all(|other| slots.end <= other.start || other.end <= slots.start);
        taken.iter().flat_map(|other| [from(1), from(other.end)]).filter(is_free).min_by_key(|slots| slots.start)
    }

    /// Takes over the scheduled times of runs that an earlier format recorded.
    fn import_handled_times(&mut self) {
        if is_default(&self.handled) {
            self.handled = HandledTimes::of_runs(&self.list);
        }
    }
}

impl State {
    /// Returns the end of the period of handled times that contains a scheduled time; `None` if the time had no run.
    pub fn handled_until_ms(&self, service: ServiceId, due_at_ms: u64) -> Option<u64> {
        self.runs.get(&service)?.handled.end_of_period(due_at_ms)
    }

    /// Returns when the schedule of a job is due next (Unix ms).
    pub fn next_run_ms(&self, service: &Service) -> Option<u64> {
        let schedule = service.spec.job.as_ref()?.schedule.as_ref().filter(|_| !service.removed)?;
        let timetable = Timetable::new(schedule).ok()?;
        let followed_ms = self.scheduled_until_ms(service.id);
        let after_ms = if self.format() >= SAFETY_FORMAT { followed_ms } else { followed_ms.max(self.clock_ms()) };
        let mut next_ms = timetable.next_after(after_ms)?;
        while let Some(handled_ms) = self.handled_until_ms(service.id, next_ms) {
            next_ms = timetable.next_after(handled_ms)?;
        }
        Some(next_ms)
    }

    /// Returns the slots in which a run needs a task that completes, in order.
    pub fn slots_of_run(&self, service: &Service, run: &Run) -> impl Iterator<Item = u32> {
        let fixed = run.fixed_slots();
        let of_service = fixed.is_none().then(|| self.required_slots(service, 1));
        fixed.into_iter().flatten().chain(of_service.into_iter().flatten())
    }

    /// Returns the newest run that a user or a change of the job has started, up to the command with this version.
    pub fn requested_run(&self, service: ServiceId, until: Version) -> Option<&Run> {
        self.runs(service).iter().rev().find(|run| run.due_at_ms.is_none() && run.version <= until)
    }

    /// Whether a lost task may still do its work: its service is not a job, or its run is in progress or can be resumed.
    pub(super) fn is_run_open_to(&self, task: &Task) -> bool {
        let is_active = || self.active_runs(task.service).any(|run| run.number == task.run);
        task.run == 0 || self.format() < SAFETY_FORMAT || is_active() || self.can_resume_run_of(task)
    }

    /// Whether the task belongs to a failed run that nothing has superseded: no later run, no other spec, no time limit.
    fn can_resume_run_of(&self, task: &Task) -> bool {
        let Some(service) = self.service(task.service).filter(|service| !service.removed) else { return false };
        let Some(run) = self.runs(service.id).iter().rfind(|run| run.was_started()) else { return false };
        let deadline_ms = service.spec.job.as_ref().and_then(|job| run.deadline_ms(job));
        run.number == task.run
            && run.state == RunState::Failed
            && run.version > Version(0)
            && run.spec_version == service.spec_version
            && deadline_ms.is_none_or(|at_ms| at_ms > self.clock_ms())
    }
}

/// Applies the consequences for runs of a command about something else.
pub(super) fn follow_command(apply: &mut Apply<'_>, command: &Command, outcome: &Outcome) {
    if matches!((&command.action, outcome), (Action::BootstrapFromSnapshot { .. }, Outcome::Done(_))) {
        // The command has the wall clock's time, which the replicated clock may be ahead of.
        record_restore(apply, command.now_ms);
    }
    resume_runs(apply);
}

/// Resumes the failed runs whose lost tasks the current command has found alive or complete. The planner judges them again.
fn resume_runs(apply: &mut Apply<'_>) {
    let is_alive_or_done = |state: TaskState| !state.is_terminal() || state == TaskState::Complete;
    let changes = apply.changes.tasks.iter();
    let returned =
        changes.filter(|change| change.from == Some(TaskState::Lost) && change.to.is_some_and(is_alive_or_done));
    for id in returned.map(|change| change.task).collect::<Vec<_>>() {
        let Some(task) = apply.state.task(id).filter(|task| apply.state.can_resume_run_of(task)) else { continue };
        let service = task.service;
        let mut runs = apply.state.runs.get(&service).cloned().unwrap_or_default();
        if let Some(run) = runs.list.iter_mut().find(|run| run.number == task.run) {
            run.state = RunState::Running;
            run.finished_at_ms = None;
            run.error = None;
        }
        put_runs(apply, service, runs);
    }
}

/// Records that lost managers may have continued the runs in progress, and started those that were due until now.
fn record_restore(apply: &mut Apply<'_>, wall_ms: u64) {
    if apply.state.format() < SAFETY_FORMAT {
        return;
    }
    for (id, mut runs) in apply.state.runs.clone() {
        runs.restored_at_ms = wall_ms;
        // A failed run may have been resumed.
        let unfinished = runs.list.iter_mut().filter(|run| matches!(run.state, RunState::Running | RunState::Failed));
        unfinished.for_each(|run| run.is_restored = true);
        put_runs(apply, id, runs);
    }
}

/// Fixes the replicas of the runs in progress when the cluster begins to use [`SAFETY_FORMAT`]. Scaling down would otherwise
/// delete the record of their completed work, and scaling up repeat it.
pub(super) fn fix_slots_of_active(apply: &mut Apply<'_>) {
    for (id, mut runs) in apply.state.runs.clone() {
        let mode = apply.state.service(id).map(|service| service.spec.mode);
        if let Some(Mode::Replicated { replicas }) = mode
            && runs.all_active().any(|run| run.slots.is_none())
        {
            runs.allocate_slots(replicas);
            put_runs(apply, id, runs);
        }
    }
}

/// Starts the first run of a new job, unless it has a schedule.
pub(super) fn record_job_creation(apply: &mut Apply<'_>, service: &Service, note: &ChangeNote) {
    let Some(job) = &service.spec.job else { return };
    if job.schedule.is_none() {
        begin_run(apply, service, Runs::default(), None, note.clone());
    } else {
        put_runs(apply, service.id, Runs { scheduled_until_ms: apply.now_ms, ..Runs::default() });
    }
}

/// Follows a change of a job. `is_rerun`: whether the change affects what the tasks run. A job without a schedule then
/// runs again; others use the new spec from their next run on.
pub(super) fn record_job_change(
    apply: &mut Apply<'_>,
    old: &Service,
    new: &Service,
    is_rerun: bool,
    note: &ChangeNote,
) {
    let (Some(before), Some(job)) = (&old.spec.job, &new.spec.job) else { return };
    let mut runs = apply.state.runs.get(&new.id).cloned().unwrap_or_default();
    if job.schedule.is_none() && is_rerun {
        runs.end_active(RunState::Replaced, apply.now_ms);
        begin_run(apply, new, runs, None, note.clone());
    } else if job.schedule != before.schedule {
        // Times of the new schedule that have passed do not count as missed.
        runs.scheduled_until_ms = apply.now_ms;
        put_runs(apply, new.id, runs);
    }
}

/// Ends the runs of a job that is being removed. The tasks that record their completed work are deleted, so a run that
/// continued after a cancelled removal would repeat that work.
pub(super) fn record_job_removal(apply: &mut Apply<'_>, id: ServiceId) {
    let runs = apply.state.runs.get(&id).filter(|runs| runs.active().is_some());
    if let Some(mut runs) = runs.filter(|_| apply.state.format() >= SAFETY_FORMAT).cloned() {
        runs.end_active(RunState::Stopped, apply.now_ms);
        put_runs(apply, id, runs);
    }
}

pub(super) fn start_run(apply: &mut Apply<'_>, id: ServiceId, note: &ChangeNote) -> ApplyResult {
    validate_note(note)?;
    let service = live_job(apply, id)?;
    let (name, version) = (&service.spec.name, service.version);
    let runs = apply.state.runs.get(&id).cloned().unwrap_or_default();
    if let Some(run) = runs.active().filter(|_| !runs.has_room(&service)) {
        let what = format!("run {} of job {name:?} is in progress; stop it with `goatctl job stop {name}`", run.number);
        return Err(Refusal::Impossible { what });
    }
    begin_run(apply, &service, runs, None, note.clone());
    Ok(Answer::Service { id, version })
}

/// Ends the runs in progress. The planner stops their tasks.
pub(super) fn stop_run(apply: &mut Apply<'_>, id: ServiceId) -> ApplyResult {
    let service = live_job(apply, id)?;
    let runs = apply.state.runs.get(&id).filter(|runs| runs.active().is_some()).cloned();
    let Some(mut runs) = runs else {
        return Err(Refusal::Impossible { what: format!("no run of job {:?} is in progress", service.spec.name) });
    };
    runs.end_active(RunState::Stopped, apply.now_ms);
    put_runs(apply, id, runs);
    Ok(Answer::Service { id, version: service.version })
}

fn live_job(apply: &Apply<'_>, id: ServiceId) -> Result<Service, Refusal> {
    let service = apply.live_service(id)?;
    if service.spec.job.is_none() {
        return Err(Refusal::Impossible { what: format!("service {:?} is not a job", service.spec.name) });
    }
    Ok(service.clone())
}

/// Starts the run that is due at a scheduled time, or records why it does not start. Returns `false` if that time was
/// handled before, so that each time has at most one run whatever leaders propose.
pub(super) fn start_scheduled_run(
    apply: &mut Apply<'_>,
    id: ServiceId,
    due_at_ms: u64,
    timing: Option<RunTiming>,
) -> bool {
    let Some(service) = apply.state.service(id).filter(|service| !service.removed).cloned() else { return false };
    let Some(schedule) = service.spec.job.as_ref().and_then(|job| job.schedule.as_ref()) else { return false };
    let mut runs = apply.state.runs.get(&id).cloned().unwrap_or_default();
    if due_at_ms <= runs.scheduled_until_ms || runs.handled.end_of_period(due_at_ms).is_some() {
        return false;
    }
    runs.scheduled_until_ms = due_at_ms;
    if apply.state.format() >= SAFETY_FORMAT {
        runs.import_handled_times();
        runs.handled.insert(due_at_ms, timing.map_or(0, |timing| timing.previous_ms));
    }
    let now_ms = timing.map_or(apply.now_ms, |timing| timing.wall_ms);
    let (state, error) = match runs.active() {
        // A run for a time before a restore starts no task. It only takes over those that workers still run.
        _ if now_ms > due_at_ms.saturating_add(schedule.start_deadline_ms) && due_at_ms > runs.restored_at_ms => {
            (RunState::Missed, "no manager could start it within its start deadline".to_owned())
        }
        Some(active) if schedule.overlap != Overlap::Replace && !runs.has_room(&service) => {
            (RunState::Skipped, format!("run {} was still in progress", active.number))
        }
        _ => {
            if schedule.overlap == Overlap::Replace {
                runs.end_active(RunState::Replaced, apply.now_ms);
            }
            begin_run(apply, &service, runs, Some(due_at_ms), ChangeNote::default());
            return true;
        }
    };
    let run = new_run(apply, &service, &runs, Some(due_at_ms));
    runs.list.push(Run { state, error: Some(error), finished_at_ms: Some(apply.now_ms), ..run });
    put_runs(apply, id, runs);
    true
}

/// Follows a schedule again from an earlier time. Returns `false` if the schedule was followed further in the meantime.
pub(super) fn rewind_schedule(apply: &mut Apply<'_>, id: ServiceId, from_ms: u64, to_ms: u64) -> bool {
    let runs = apply.state.runs.get(&id).filter(|runs| runs.scheduled_until_ms == from_ms && to_ms < from_ms);
    let Some(mut runs) = runs.cloned() else { return false };
    runs.import_handled_times();
    runs.scheduled_until_ms = to_ms;
    runs.restored_at_ms = runs.restored_at_ms.min(to_ms);
    put_runs(apply, id, runs);
    true
}

/// Ends a run. The planner stops the tasks that are left. Returns `false` if it is not in progress.
pub(super) fn finish_run(apply: &mut Apply<'_>, id: ServiceId, number: u32, error: Option<&str>) -> bool {
    let Some(mut runs) = apply.state.runs.get(&id).cloned() else { return false };
    let Some(run) = runs.all_active().find(|run| run.number == number) else { return false };
    run.state = match error {
        None => RunState::Complete,
        Some(_) if run.is_restored && run.due_at_ms.is_some() && !has_tasks(apply.state, id, run) => RunState::Missed,
        Some(_) => RunState::Failed,
    };
    (run.finished_at_ms, run.error) = (Some(apply.now_ms), error.map(str::to_owned));
    if let Some((service, error)) = apply.state.service(id).zip(error).filter(|_| run.state == RunState::Failed) {
        let name = service.spec.name.clone();
        let text = format!("run {number} of the job {name} has failed: {error}");
        super::notices::notify(apply, crate::model::notice::NoticeKind::RunFailed, &name, text);
    }
    put_runs(apply, id, runs);
    true
}

fn begin_run(apply: &mut Apply<'_>, service: &Service, mut runs: Runs, due_at_ms: Option<u64>, note: ChangeNote) {
    let mut run = Run { note, ..new_run(apply, service, &runs, due_at_ms) };
    run.is_restored = due_at_ms.is_some_and(|due_at_ms| due_at_ms <= runs.restored_at_ms);
    match service.spec.mode {
        _ if apply.state.format() < SAFETY_FORMAT => run.slots = runs.allocate_slots(service.spec.replicas()),
        Mode::Replicated { replicas: 0 } => {
            run.state = RunState::Skipped;
            run.finished_at_ms = Some(apply.now_ms);
            run.error = Some("the job has 0 replicas".into());
        }
        Mode::Replicated { replicas } => {
            run.slots = runs.allocate_slots(replicas).or(Some(1..replicas.saturating_add(1)));
        }
        Mode::Global => {
            runs.list.iter_mut().for_each(|earlier| earlier.nodes = None);
            let takes_part =
                |node: &&Node| node.availability == Availability::Active && allows_node(&service.spec, node);
            run.nodes = Some(apply.state.nodes().filter(takes_part).map(|node| node.number).collect());
        }
    }
    runs.list.push(run);
    put_runs(apply, service.id, runs);
}

fn has_tasks(state: &State, id: ServiceId, run: &Run) -> bool {
    state.tasks_of_service(id).any(|task| task.run == run.number)
}

fn new_run(apply: &Apply<'_>, service: &Service, runs: &Runs, due_at_ms: Option<u64>) -> Run {
    Run {
        number: runs.list.last().map_or(1, |last| last.number.saturating_add(1)),
        due_at_ms,
        started_at_ms: apply.now_ms,
        finished_at_ms: None,
        state: RunState::Running,
        error: None,
        spec_version: service.spec_version,
        note: ChangeNote::default(),
        slots: None,
        nodes: None,
        version: if apply.state.format() >= SAFETY_FORMAT { apply.version } else { Version(0) },
        is_restored: false,
    }
}

fn put_runs(apply: &mut Apply<'_>, id: ServiceId, mut runs: Runs) {
    drop_oldest_runs(&mut runs.list);
    apply.write(Key::Runs(id), &runs);
    apply.changes.add_service(id);
    apply.state.runs.insert(id, runs);
}

/// Deletes the runs of a deleted service.
pub(super) fn delete_runs(apply: &mut Apply<'_>, id: ServiceId) {
    if apply.state.runs.remove(&id).is_some() {
        apply.delete(Key::Runs(id));
    }
}
