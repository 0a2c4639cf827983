//! Applying changes of what the tasks of a service run, and recording them as revisions.
//!
//! A rollback starts a revision with the spec of an earlier one and the version of that spec, so that tasks which still
//! run it are kept. Specs of earlier revisions are stored next to those that tasks refer to.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::apply::{Apply, ApplyResult, delete_old_spec, delete_unused_spec, is_spec_used};
use super::command::{Answer, Refusal};
use super::keys::Key;
use super::{Service, State, files, networks, runs};
use crate::codec::{SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned};
use crate::model::network::Routing;
use crate::model::revision::drop_oldest_revisions;
use crate::model::validate::{validate, validate_note};
use crate::model::{ChangeNote, Revision, ServiceId, ServiceSpec, Setting, Task, TaskState, UpdateState};

/// Slots that are examined to find out whether the first revision of a service has ever run.
const MAX_EXAMINED_SLOTS: usize = 100;

/// The row with a service's revisions, oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Revisions {
    pub list: Vec<Revision>,
}

impl Versioned for Revisions {
    fn format(&self) -> u8 {
        if self.list.iter().any(|revision| revision.changed_settings.is_some()) {
            SAFETY_FORMAT
        } else {
            SECOND_RELEASE_FORMAT
        }
    }
}

/// Records the first revision of a new service.
pub(super) fn record_creation(apply: &mut Apply<'_>, service: &Service, note: &ChangeNote) {
    if !apply.state.has_first_format() {
        let first = Revision {
            note: note.clone(),
            ..Revision::first(service.spec_version, &service.spec, service.created_at_ms)
        };
        put_revisions(apply, service.id, vec![first]);
    }
}

/// Gives a service another spec. If its tasks cannot be kept, or with `force`, they are replaced.
pub(super) fn set_spec(
    apply: &mut Apply<'_>,
    mut service: Service,
    spec: &ServiceSpec,
    force: bool,
    note: &ChangeNote,
) -> Result<Answer, Refusal> {
    validate_note(note)?;
    let (before, needs_new_tasks) = (service.clone(), force || !can_keep_tasks(spec, &service.spec));
    if needs_new_tasks {
        let revision = Revision { note: note.clone(), ..Revision::new(apply.version, spec, apply.now_ms) };
        add_revision(apply, &service, spec, revision);
        archive_spec(apply, &service);
        service.spec_version = apply.version;
        service.previous_settings = None;
    } else {
        record_settings(apply, &service, spec);
        remember_settings(apply, &mut service);
    }
    service.spec = Arc::new(spec.clone());
    runs::record_job_change(apply, &before, &service, needs_new_tasks, note);
    networks::on_service_written(apply, &service);
    Ok(apply.put_service(service))
}

/// Records that settings were changed on their own, so that no rollback takes them back.
fn record_settings(apply: &mut Apply<'_>, service: &Service, spec: &ServiceSpec) {
    if apply.state.format() < SAFETY_FORMAT {
        return;
    }
    let changed = Setting::changed(&service.spec, spec);
    let mut revisions = apply.state.revisions(service.id).to_vec();
    // The oldest revision is never taken back.
    for revision in revisions.iter_mut().skip(1).filter(|revision| !revision.settings_to_revert().is_disjoint(&changed))
    {
        revision.changed_settings = Some(&revision.settings_to_revert() - &changed);
    }
    if revisions != apply.state.revisions(service.id) {
        put_revisions(apply, service.id, revisions);
    }
}

pub(super) fn roll_back_service(
    apply: &mut Apply<'_>,
    id: ServiceId,
    to: Option<u32>,
    note: &ChangeNote,
) -> ApplyResult {
    validate_note(note)?;
    let service = apply.live_service(id)?.clone();
    let target = rollback_target(apply.state, &service, to)?.clone();
    if let Some(spec) = apply.state.old_specs.get(&(id, target.spec_version)) {
        files::check_admission(apply, spec)?;
    }
    Ok(restore_revision(apply, service, &target, note.clone()))
}

fn rollback_target<'a>(state: &'a State, service: &Service, to: Option<u32>) -> Result<&'a Revision, Refusal> {
    let (name, revisions) = (&service.spec.name, state.revisions(service.id));
    let others = || revisions.iter().rev().skip(1).filter(|earlier| !state.is_same_as_current(service, earlier));
    let target = match to {
        Some(number) => revisions.iter().find(|revision| revision.number == number),
        None => others()
            .find(|earlier| earlier.has_worked(state.format()))
            .or_else(|| others().find(|earlier| earlier.state != UpdateState::Failed)),
    };
    let what = match (target, to) {
        (Some(target), _) if target.spec_version != service.spec_version => return Ok(target),
        (Some(target), _) => format!("service {name:?} runs the spec of revision {} already", target.number),
        (None, Some(number)) => format!("service {name:?} has no revision {number}"),
        (None, None) => format!("service {name:?} has no earlier revision that ran something else successfully"),
    };
    Err(Refusal::Impossible { what: format!("{what}; see `goatctl service history {name}`") })
}

impl State {
    /// Whether a rollback would undo the last revision. That of a restart would go on to the release before.
    pub(crate) fn can_take_back(&self, service: &Service) -> bool {
        let previous = self.revisions(service.id).iter().rev().skip(1);
        let mut same = previous.take_while(|earlier| self.is_same_as_current(service, earlier));
        !same.any(|earlier| earlier.has_worked(self.format())) && rollback_target(self, service, None).is_ok()
    }
}

/// Returns the spec that a rollback would restore; `None` if it would be refused.
pub(super) fn rollback_spec(state: &State, id: ServiceId, to: Option<u32>) -> Option<&ServiceSpec> {
    let target = rollback_target(state, state.service(id)?, to).ok()?;
    state.spec(id, target.spec_version).map(AsRef::as_ref)
}

/// Starts a revision with the spec of an earlier one. The replica count stays as it is, and so do settings that were changed
/// on their own.
pub(super) fn restore_revision(
    apply: &mut Apply<'_>,
    mut service: Service,
    target: &Revision,
    note: ChangeNote,
) -> Answer {
    let before = service.clone();
    let key = (service.id, target.spec_version);
    let restored = apply.state.old_specs.get(&key).cloned().unwrap_or_else(|| service.spec.clone());
    let spec = spec_after_rollback(apply.state, &service, target, &restored);
    let revision = Revision {
        note: note.clone(),
        restores: Some(target.number),
        ..Revision::new(target.spec_version, &spec, apply.now_ms)
    };
    add_revision(apply, &service, &spec, revision);
    archive_spec(apply, &service);
    delete_old_spec(apply, key);
    service.spec_version = target.spec_version;
    service.previous_settings = None;
    service.spec = Arc::new(spec);
    runs::record_job_change(apply, &before, &service, true, &note);
    networks::on_service_written(apply, &service);
    apply.put_service(service)
}

fn spec_after_rollback(state: &State, service: &Service, target: &Revision, restored: &ServiceSpec) -> ServiceSpec {
    let whole = ServiceSpec { mode: service.spec.mode, ..restored.clone() };
    if state.format() < SAFETY_FORMAT {
        return whole;
    }
    let later = state.revisions(service.id).iter().filter(|revision| revision.number > target.number);
    let reverted: Vec<Setting> = later.flat_map(Revision::settings_to_revert).collect();
    let reverting = |reverted: &[Setting]| {
        let mut spec = whole.clone();
        for setting in Setting::ALL.iter().filter(|setting| !reverted.contains(setting)) {
            setting.copy(&service.spec, &mut spec);
        }
        // The restored tasks may not listen on the ports of newer routes.
        if route_ports(&spec) != route_ports(&whole) || !can_keep_tasks(&spec, &whole) {
            Setting::Routes.copy(&whole, &mut spec);
        }
        Some(spec).filter(|spec| validate(spec).is_ok())
    };
    // Settings of different times may contradict each other. The newer ones then win.
    reverting(&reverted).or_else(|| reverting(&[])).unwrap_or(whole)
}

fn route_ports(spec: &ServiceSpec) -> BTreeSet<u16> {
    spec.routing.routes.iter().map(|route| route.port).collect()
}

/// Whether the history shows all tasks that a service has had, and none of them has worked.
fn has_never_run(state: &State, service: &Service) -> bool {
    let has_worked = |task: &Task| {
        let ran_ms = task.ran_ms();
        matches!(task.state, TaskState::Running | TaskState::Complete)
            || ran_ms.is_some_and(|ran_ms| task.state != TaskState::Failed || ran_ms >= service.spec.update.monitor_ms)
    };
    let mut slots = state.slots(service.id).take(MAX_EXAMINED_SLOTS).peekable();
    slots.peek().is_some()
        && slots.all(|(_, ids)| {
            let mut tasks = ids.iter().filter_map(|id| state.task(*id)).peekable();
            tasks.peek().is_some_and(|oldest| oldest.attempt == 1) && !tasks.any(has_worked)
        })
}

/// Adds a revision with `spec` after the current one of `service`, which still has the previous spec.
fn add_revision(apply: &mut Apply<'_>, service: &Service, spec: &ServiceSpec, revision: Revision) {
    if apply.state.has_first_format() {
        return;
    }
    let mut revisions = apply.state.revisions(service.id).to_vec();
    if revisions.is_empty() {
        revisions.push(Revision::first(service.spec_version, &service.spec, service.created_at_ms));
    }
    let is_safe = apply.state.format() >= SAFETY_FORMAT;
    let mut number = 1;
    if let Some(current) = revisions.last_mut() {
        current.supersede(apply.now_ms);
        // The first revision replaces no tasks, so it is completed from the start.
        if is_safe && current.number == 1 && service.spec.job.is_none() && has_never_run(apply.state, service) {
            current.state = UpdateState::Superseded;
        }
        number = current.number.saturating_add(1);
    }
    let changed_settings = is_safe.then(|| Setting::changed(&service.spec, spec));
    let mut revision = Revision { number, version: apply.version, changed_settings, ..revision };
    if service.spec.job.is_some() {
        // Runs in progress keep their spec, so there are no tasks to replace.
        (revision.state, revision.finished_at_ms) = (UpdateState::Completed, Some(apply.now_ms));
    }
    revisions.push(revision);
    let dropped = drop_oldest_revisions(&mut revisions, apply.state.format());
    put_revisions(apply, service.id, revisions);
    for spec_version in dropped {
        delete_unused_spec(apply, service.id, spec_version);
    }
}

pub(super) fn put_revisions(apply: &mut Apply<'_>, id: ServiceId, list: Vec<Revision>) {
    let revisions = Revisions { list };
    apply.write(Key::Revisions(id), &revisions);
    apply.changes.add_service(id);
    apply.state.revisions.insert(id, revisions);
}

/// Stores the current spec under its version if tasks still run it or a revision may restore it.
fn archive_spec(apply: &mut Apply<'_>, service: &Service) {
    let (id, version) = (service.id, service.spec_version);
    if is_spec_used(apply, id, version) {
        apply.write(Key::OldSpec(id, version), &*service.spec);
        apply.state.old_specs.insert((id, version), service.spec.clone());
    }
}

/// Deletes the revisions of a deleted service.
pub(super) fn delete_revisions(apply: &mut Apply<'_>, id: ServiceId) {
    let Some(revisions) = apply.state.revisions.remove(&id) else { return };
    apply.delete(Key::Revisions(id));
    for revision in revisions.list {
        delete_unused_spec(apply, id, revision.spec_version);
    }
}

/// Returns the spec that describes the tasks as `tasks` does, and has all else from `settings`.
fn with_settings_of(tasks: &ServiceSpec, settings: &ServiceSpec) -> ServiceSpec {
    ServiceSpec {
        mode: settings.mode,
        job: settings.job.clone(),
        pull: settings.pull,
        labels: settings.labels.clone(),
        annotations: settings.annotations.clone(),
        restart: settings.restart.clone(),
        placement: settings.placement.clone(),
        on_disconnect: settings.on_disconnect,
        update: settings.update,
        rollback: settings.rollback,
        routing: Routing { routes: settings.routing.routes.clone(), ..tasks.routing.clone() },
        ..tasks.clone()
    }
}

/// Must be called before a change that replaces no tasks.
pub(super) fn remember_settings(apply: &Apply<'_>, service: &mut Service) {
    if apply.state.format() >= SAFETY_FORMAT {
        service.previous_settings = Some(Arc::new(with_settings_of(&ServiceSpec::default(), &service.spec)));
    }
}

impl Service {
    /// Returns the spec before the last change, if that has replaced no tasks. Otherwise a revision has it.
    pub fn spec_before_settings(&self) -> Option<ServiceSpec> {
        Some(with_settings_of(&self.spec, self.previous_settings.as_deref()?))
    }
}

/// Whether tasks that run one spec can be kept when the service gets the other.
pub fn can_keep_tasks(a: &ServiceSpec, b: &ServiceSpec) -> bool {
    // A task gets its address in the ingress network, and a process its ports, when it is placed.
    let has_routes = |spec: &ServiceSpec| !spec.routing.routes.is_empty();
    with_settings_of(a, b) == *b && has_routes(a) == has_routes(b) && a.host_ports() == b.host_ports()
}
