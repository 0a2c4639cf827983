//! Warnings about services for `goatctl status`: missing tasks, updates that are paused or stalled, and jobs whose runs fail,
//! are skipped or cannot continue.
//!
//! They are collected in pieces, between which the state may change. Their number, their length and the total work are bounded.
//! Slots are examined only for services whose counters or revisions indicate a problem.

use std::ops::Bound;
use std::time::Duration;

use super::paths;
use crate::model::text::truncated;
use crate::model::{Availability, Mode, Run, RunState, ServiceId, Task, TaskState, UpdateState};
use crate::orchestrator::status::{Convergence, ServiceStatus, SlotReport, SlotStatus};
use crate::state::{Service, State};

/// Maximum number of warnings about single services. One more line counts the others.
pub const MAX_SERVICE_WARNINGS: usize = 20;
/// Maximum length of a warning.
pub const MAX_WARNING_BYTES: usize = 600;
/// Maximum number of services, slots and nodes that are examined in one piece, and in all pieces.
const MAX_COST_PER_PIECE: usize = 1_000;
const MAX_COST: usize = 1_000_000;
/// A task that has no known problem is missing after this time. Until then it is starting.
const SLOW_START_MS: u64 = 30_000;
/// An update is stalled if no task has changed for this long, in addition to the update's own waits.
const STALLED_AFTER_MS: u64 = 60_000;

/// The kinds of problems, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Down,
    Job,
    Degraded,
    Update,
}

/// The warnings about all services.
#[derive(Debug, Default)]
pub struct ServiceWarnings {
    /// The last service that was examined completely.
    last: Option<ServiceId>,
    /// The service whose slots are being examined.
    current: Option<(ServiceId, ServiceStatus)>,
    cost: usize,
    found: Vec<(Severity, String)>,
    omitted: usize,
    unexamined: usize,
}

impl ServiceWarnings {
    /// Examines further services. Returns whether there are more. `now_ms` is the replicated time.
    pub fn add_piece(&mut self, state: &State, now_ms: u64) -> bool {
        let limit = self.cost + MAX_COST_PER_PIECE;
        let mut services = state.services_in((self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        if self.cost >= MAX_COST {
            self.unexamined = services.count();
            return false;
        }
        while self.cost < limit {
            let Some(service) = services.next() else { return false };
            if !self.examine(state, service, now_ms) {
                break;
            }
            self.last = Some(service.id);
        }
        true
    }

    /// Returns the warnings, the most urgent first.
    pub fn into_lines(self) -> Vec<String> {
        let mut lines: Vec<String> = self.found.into_iter().map(|(_, text)| text).collect();
        if self.omitted > 0 {
            lines.push(format!("{} more warnings about services; see `goatctl service ls`", self.omitted));
        }
        if self.unexamined > 0 {
            lines.push(format!("{} services were not examined; see `goatctl service ls`", self.unexamined));
        }
        lines
    }

    /// Examines a service, or a part of its slots. Returns whether the service is done.
    fn examine(&mut self, state: &State, service: &Service, now_ms: u64) -> bool {
        self.cost += 1;
        if service.removed {
            return true;
        }
        let mut status = match self.current.take().filter(|(id, _)| *id == service.id) {
            Some((_, status)) => status,
            None => {
                self.cost += if service.spec.mode == Mode::Global { state.nodes().len() } else { 0 };
                self.add(Severity::Job, service, last_run_warning(state, service));
                if paths::writes_path(service) {
                    self.cost += state.services().count();
                    self.add(Severity::Degraded, service, paths::warning(state, service));
                }
                if !needs_examination(state, service) {
                    return true;
                }
                ServiceStatus::default()
            }
        };
        if status.add_slots(state, service, MAX_COST_PER_PIECE) {
            self.cost += MAX_COST_PER_PIECE;
            self.current = Some((service.id, status));
            return false;
        }
        self.cost += (status.desired as usize).min(MAX_COST_PER_PIECE);
        if service.spec.job.is_some() {
            self.add(Severity::Job, service, active_run_warning(state, service, &status));
        } else {
            let severity = if state.running(service.id) == 0 { Severity::Down } else { Severity::Degraded };
            self.add(severity, service, missing_tasks_warning(state, service, &status, now_ms));
            self.add(Severity::Update, service, update_warning(state, service, &status, now_ms));
        }
        true
    }

    fn add(&mut self, severity: Severity, service: &Service, warning: Option<String>) {
        let Some(text) = warning else { return };
        let kind = if service.spec.job.is_some() { "job" } else { "service" };
        // Reasons come from workers and users' programs.
        let line = format!("{kind} {} {text}", service.spec.name).replace(char::is_control, " ");
        self.found.push((severity, truncated(line, MAX_WARNING_BYTES)));
        self.found.sort();
        if self.found.len() > MAX_SERVICE_WARNINGS {
            self.found.pop();
            self.omitted += 1;
        }
    }
}

fn needs_examination(state: &State, service: &Service) -> bool {
    if service.spec.job.is_some() {
        return state.active_run(service.id).is_some();
    }
    // Tasks on paused and draining nodes run in addition to the wanted ones, and can hide missing ones.
    let is_count_uncertain = || state.nodes().any(|node| node.availability != Availability::Active);
    let running = state.running(service.id);
    state.open_revision(service.id).is_some()
        || running < state.wanted_tasks(service)
        || (service.spec.mode == Mode::Global && (running == 0 || is_count_uncertain()))
}

/// Whether the slot's task runs, or is not meant to run any more.
const fn is_served(status: SlotStatus) -> bool {
    use SlotStatus::{Completed, Misplaced, Outdated, Running, Stopped};
    matches!(status, Running | Outdated | Misplaced | Completed | Stopped)
}

fn missing_tasks_warning(state: &State, service: &Service, status: &ServiceStatus, now_ms: u64) -> Option<String> {
    let running = state.running(service.id);
    if service.spec.mode == Mode::Global && status.desired == 0 && running == 0 {
        return Some("runs nowhere: no node that is up and active satisfies its constraints".into());
    }
    // A slot whose successor is blocked still has its running task.
    let served = status.counts.iter().filter(|((of, task), _)| is_served(*of) || *task == TaskState::Running);
    let served: u32 = served.map(|(_, slots)| slots).sum();
    if served >= status.desired || (service.spec.mode != Mode::Global && running >= status.desired) {
        return None;
    }
    let reason = first_problem(state, service, status).or_else(|| slow_start(state, service, status, now_ms))?;
    let running = if service.spec.mode == Mode::Global { running.min(served) } else { running };
    let what = if running == 0 { "is down" } else { "lacks tasks" };
    Some(format!("{what} ({running} of {} running): {reason}", status.desired))
}

/// Describes the slot that needs most attention, if it has a known problem.
fn first_problem(state: &State, service: &Service, status: &ServiceStatus) -> Option<String> {
    let describe = |slot: &SlotReport| {
        let task = state.task(slot.task)?;
        let previous = task.previous.filter(|_| task.failures > 0).and_then(|id| state.task(id));
        let problem = match task.state {
            TaskState::Pending if task.error.is_some() => format!("is pending: {}", task.error.as_deref()?),
            TaskState::Failed | TaskState::Rejected | TaskState::Lost => describe_end(state, task),
            TaskState::Running => return None,
            _ if state.transfer_succeeded_by(task).is_some() => {
                format!("waits for {}", state.transfer_succeeded_by(task)?.title())
            }
            _ => format!("is restarted (attempt {}) after it {}", task.attempt, describe_end(state, previous?)),
        };
        Some(format!("{}.{} {problem}", service.spec.name, slot.slot))
    };
    status.slots.iter().filter(|slot| !is_served(slot.status)).find_map(describe)
}

fn describe_end(state: &State, task: &Task) -> String {
    let node = task.node.and_then(|id| state.node(id)).map(|node| format!(" on {}", node.name)).unwrap_or_default();
    let why = match (task.error.as_deref(), task.reason.as_deref(), task.exit_code) {
        (Some(error), Some(reason), _) => format!("{reason}: {error}"),
        (None, None | Some("exit"), Some(code)) => format!("exit code {code}"),
        (error, reason, _) => error.or(reason).unwrap_or("unknown reason").to_owned(),
    };
    let verb = if task.state == TaskState::Failed { "failed" } else { "ended" };
    format!("{verb}{node}: {why}")
}

/// Describes a task without a known problem that should be running by now.
fn slow_start(state: &State, service: &Service, status: &ServiceStatus, now_ms: u64) -> Option<String> {
    let waited_ms = |task: &Task| now_ms.saturating_sub(task.created_at_ms);
    let unserved = status.slots.iter().filter(|slot| !is_served(slot.status)).filter_map(|slot| state.task(slot.task));
    let mut starting = unserved.filter(|task| task.state < TaskState::Running);
    let Some(task) = starting.find(|task| waited_ms(task) >= SLOW_START_MS) else {
        let has_no_task = state.live_tasks(service) == 0;
        let is_overdue = now_ms.saturating_sub(service.updated_at_ms) >= SLOW_START_MS;
        return (has_no_task && is_overdue).then(|| "it has no task".to_owned());
    };
    let waited = Duration::from_secs(waited_ms(task) / 1_000);
    Some(format!("{}.{} is still {} after {waited:?}", service.spec.name, task.slot, task.state.as_str()))
}

fn remedy_for_failed_update(state: &State, service: &Service) -> String {
    let name = &service.spec.name;
    // The rollback of a step completes it, so the new release would start without its migration.
    if let Some(owner) = state.services().find(|other| !other.removed && other.spec.placement.after.contains(name)) {
        return format!("`goatctl apply` of a corrected or the earlier file lets {} go on", owner.spec.name);
    }
    if !state.can_take_back(service) {
        return format!("once the cause is gone, `goatctl service resume {name}` continues it");
    }
    format!("`goatctl service rollback {name}` takes it back")
}

fn update_warning(state: &State, service: &Service, status: &ServiceStatus, now_ms: u64) -> Option<String> {
    let revision = state.open_revision(service.id)?;
    let name = &service.spec.name;
    let kind = if revision.restores.is_some() { "rollback" } else { "update" };
    let subject = |condition: &str| format!("has a {condition} {kind} (revision {})", revision.number);
    if revision.state == UpdateState::Paused {
        let why = match &revision.error {
            // Another rollback would go back past the revision that this one restores.
            Some(error) if revision.restores.is_some() => {
                format!("{error}; once the cause is gone, `goatctl service resume {name}` continues it")
            }
            Some(error) => format!("{error}; {}", remedy_for_failed_update(state, service)),
            None if revision.has_passed_canary => format!("`goatctl service promote {name}` continues it"),
            None => format!("`goatctl service resume {name}` continues it"),
        };
        return Some(format!("{}: {why}", subject("paused")));
    }
    let policy = revision.policy(&service.spec);
    let idle_ms = now_ms.saturating_sub(status.last_progress_ms.max(revision.started_at_ms));
    let is_idle = idle_ms >= STALLED_AFTER_MS.saturating_add(policy.delay_ms).saturating_add(policy.monitor_ms);
    let why = match first_problem(state, service, status) {
        Some(problem) if is_idle || matches!(status.convergence(state), Convergence::Blocked(_)) => problem,
        _ if is_idle => format!("no task has started for {:?}", Duration::from_secs(idle_ms / 1_000)),
        _ => return None,
    };
    Some(format!("{}: {why}", subject("stalled")))
}

/// The warning about the newest run that has ended, unless it completed or a user ended it.
fn last_run_warning(state: &State, service: &Service) -> Option<String> {
    let runs = state.runs(service.id);
    let last = runs.iter().rfind(|run| run.state != RunState::Running)?;
    let name = &service.spec.name;
    let is_followed_by_schedule = |run: &Run| run.number > last.number && run.due_at_ms.is_some();
    let (what, why) = match last.state {
        // A job is suspended by scaling it to 0.
        _ if service.spec.mode == (Mode::Replicated { replicas: 0 }) => return None,
        RunState::Failed => ("failed", last.error.as_deref()?),
        RunState::Skipped => ("was skipped", last.error.as_deref()?),
        RunState::Missed => ("was missed", last.error.as_deref()?),
        RunState::Replaced if runs.iter().any(is_followed_by_schedule) => {
            ("was replaced", "it had not ended at the next scheduled time")
        }
        RunState::Running | RunState::Complete | RunState::Stopped | RunState::Replaced => return None,
    };
    Some(format!("needs attention: run {} {what}: {why}; see `goatctl job runs {name}`", last.number))
}

/// The warning about a run in progress whose tasks fail or find no node.
fn active_run_warning(state: &State, service: &Service, status: &ServiceStatus) -> Option<String> {
    let run = state.active_run(service.id)?;
    let worst = status.slots.first()?.status;
    // A task may wait for the room that another task of the run holds.
    if worst == SlotStatus::Unplaceable && state.running(service.id) > 0 {
        return None;
    }
    Some(format!("is failing in run {}: {}", run.number, first_problem(state, service, status)?))
}
