//! Starting and ending the runs of jobs.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Service;
use super::apply::{Apply, ApplyResult, check_note};
use super::command::{Answer, Refusal};
use super::keys::runs_key;
use crate::codec::{self, JOBS_FORMAT, SETTINGS_FORMAT, Versioned};
use crate::model::job::drop_oldest_runs;
use crate::model::validate::MAX_REPLICAS;
use crate::model::{ChangeNote, MAX_ACTIVE_RUNS, Overlap, Run, RunState, ServiceId};

/// The row with a job's runs, oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Runs {
    pub list: Vec<Run>,
    /// Scheduled times up to this one are not considered any more (Unix ms).
    pub scheduled_until_ms: u64,
}

impl Versioned for Runs {
    fn format(&self) -> u8 {
        if self.list.iter().any(|run| run.slots.is_some()) { SETTINGS_FORMAT } else { JOBS_FORMAT }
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

pub(super) fn start_run(apply: &mut Apply<'_>, id: ServiceId, note: &ChangeNote) -> ApplyResult {
    check_note(note)?;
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
pub(super) fn start_scheduled_run(apply: &mut Apply<'_>, id: ServiceId, due_at_ms: u64) -> bool {
    let Some(service) = apply.state.service(id).filter(|service| !service.removed).cloned() else { return false };
    let Some(schedule) = service.spec.job.as_ref().and_then(|job| job.schedule.as_ref()) else { return false };
    let mut runs = apply.state.runs.get(&id).cloned().unwrap_or_default();
    if due_at_ms <= runs.scheduled_until_ms {
        return false;
    }
    runs.scheduled_until_ms = due_at_ms;
    let (state, error) = match runs.active() {
        _ if apply.now_ms > due_at_ms.saturating_add(schedule.start_deadline_ms) => {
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

/// Ends a run whose tasks have all ended. Returns `false` if it is not in progress.
pub(super) fn finish_run(apply: &mut Apply<'_>, id: ServiceId, number: u32, error: Option<&str>) -> bool {
    let Some(mut runs) = apply.state.runs.get(&id).cloned() else { return false };
    let Some(run) = runs.all_active().find(|run| run.number == number) else { return false };
    run.state = if error.is_some() { RunState::Failed } else { RunState::Complete };
    (run.finished_at_ms, run.error) = (Some(apply.now_ms), error.map(str::to_owned));
    put_runs(apply, id, runs);
    true
}

fn begin_run(apply: &mut Apply<'_>, service: &Service, mut runs: Runs, due_at_ms: Option<u64>, note: ChangeNote) {
    let run = new_run(apply, service, &runs, due_at_ms);
    let slots = runs.allocate_slots(service.spec.replicas());
    runs.list.push(Run { note, slots, ..run });
    put_runs(apply, service.id, runs);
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
    }
}

fn put_runs(apply: &mut Apply<'_>, id: ServiceId, mut runs: Runs) {
    drop_oldest_runs(&mut runs.list);
    apply.write(runs_key(id), codec::encode(&runs));
    apply.changes.add_service(id);
    apply.state.runs.insert(id, runs);
}

/// Deletes the runs of a deleted service.
pub(super) fn delete_runs(apply: &mut Apply<'_>, id: ServiceId) {
    if apply.state.runs.remove(&id).is_some() {
        apply.delete(runs_key(id));
    }
}
