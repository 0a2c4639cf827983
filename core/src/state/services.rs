//! Applying commands about services.

use std::sync::Arc;

use super::apply::{Apply, ApplyResult, check_version};
use super::command::{Answer, Refusal};
use super::keys::Key;
use super::{Service, addresses, files, handovers, networks, revisions, runs, volumes};
use crate::model::validate::validate;
use crate::model::{
    Cause, ChangeNote, Desired, Mode, NodeId, ServiceId, ServiceSpec, Task, TaskId, TaskState, Version,
};

pub(super) fn create_service(
    apply: &mut Apply<'_>,
    id: ServiceId,
    spec: &ServiceSpec,
    note: &ChangeNote,
) -> ApplyResult {
    validate(spec)?;
    files::check_admission(apply, spec)?;
    if let Some(holder) = apply.state.service_by_name(&spec.name) {
        let name = spec.name.clone();
        let is_going = holder.removed && !apply.state.has_first_format();
        return Err(if is_going { Refusal::NameInRemoval { name } } else { Refusal::NameTaken { name } });
    }
    if apply.state.services.contains_key(&id) {
        return Err(Refusal::Impossible { what: format!("the id {id} is taken; repeat the request with a new one") });
    }
    let service = Service {
        id,
        spec: Arc::new(spec.clone()),
        spec_version: apply.version,
        removed: false,
        created_at_ms: apply.now_ms,
        updated_at_ms: apply.now_ms,
        version: apply.version,
        previous_settings: None,
    };
    revisions::record_creation(apply, &service, note);
    runs::record_job_creation(apply, &service, note);
    networks::on_service_written(apply, &service);
    Ok(apply.put_service(service))
}

pub(super) fn update_service(
    apply: &mut Apply<'_>,
    id: ServiceId,
    seen_version: Option<Version>,
    spec: &ServiceSpec,
    (force, note): (bool, &ChangeNote),
) -> ApplyResult {
    let service = apply.live_service(id)?.clone();
    check_version(seen_version.unwrap_or(service.version), service.version)?;
    validate(spec)?;
    files::check_admission(apply, spec)?;
    check_permanent_fields(&service.spec, spec)?;
    revisions::set_spec(apply, service, spec, force, note)
}

pub(super) fn scale_service(apply: &mut Apply<'_>, id: ServiceId, replicas: u32) -> ApplyResult {
    let mut service = apply.live_service(id)?.clone();
    if service.spec.mode == Mode::Global {
        let name = &service.spec.name;
        let problem = format!("{name:?} is a global service and runs once on each node; use constraints instead");
        return Err(Refusal::Invalid { field: "replicas".into(), problem });
    }
    let spec = ServiceSpec { mode: Mode::Replicated { replicas }, ..(*service.spec).clone() };
    validate(&spec)?;
    revisions::remember_settings(apply, &mut service);
    service.spec = Arc::new(spec);
    Ok(apply.put_service(service))
}

pub(super) fn stop_task(apply: &mut Apply<'_>, id: TaskId, is_moved: bool) -> ApplyResult {
    let live = apply.state.task(id).filter(|task| !task.state.is_terminal() && task.desired == Desired::Running);
    let Some(service) = live.map(|task| task.service) else {
        return Err(Refusal::Impossible { what: format!("task {id} does not run, or is being stopped already") });
    };
    let version = apply.live_service(service)?.version;
    if !(is_moved && handovers::request_successor(apply, id, Cause::Drain)) {
        apply.set_desired(id, Desired::Stopped, if is_moved { Cause::Drain } else { Cause::User });
    }
    Ok(Answer::Service { id: service, version })
}

pub(super) fn restart_task(apply: &mut Apply<'_>, id: TaskId) -> ApplyResult {
    let is_newest = |task: &&Task| {
        apply.state.incumbent(task.service, task.slot).is_some_and(|it| it.id == id) && task.desired != Desired::Removed
    };
    let Some(task) = apply.state.task(id).filter(is_newest) else {
        return Err(Refusal::Impossible { what: format!("task {id} was replaced or removed already") });
    };
    let (service, version) = (task.service, apply.live_service(task.service)?.version);
    let mut task = Task { desired: Desired::Stopped, stop_cause: Some(Cause::Update), failures: 0, ..task.clone() };
    if handovers::request_successor(apply, id, Cause::Update) {
        return Ok(Answer::Service { id: service, version });
    }
    if task.state == TaskState::Pending {
        (task.state, task.finished_at_ms) = (TaskState::Stopped, Some(apply.now_ms));
    }
    apply.put_task(task, Cause::User);
    Ok(Answer::Service { id: service, version })
}

pub(super) fn remove_volume(apply: &mut Apply<'_>, name: &str, node: NodeId) -> ApplyResult {
    apply.state.check_no_transfer(name)?;
    let mounts_it = |task: &&Task| {
        task.holds_resources() && volumes::volumes_of(apply.state, task).iter().any(|other| other == name)
    };
    if let Some(task) = apply.state.tasks_of_node(node).find(mounts_it) {
        return Err(Refusal::Impossible {
            what: format!("task {} mounts the volume {name}; remove its service first", task.id),
        });
    }
    volumes::give_up(apply.state, apply.rows, name, node);
    // Their pending tasks may have waited for the volume.
    for service in apply.state.services().filter(|service| !service.spec.mounts.is_empty()) {
        apply.changes.add_service(service.id);
    }
    Ok(Answer::Nothing)
}

pub(super) fn remove_service(apply: &mut Apply<'_>, id: ServiceId) -> ApplyResult {
    let mut service = apply.state.services.get(&id).ok_or(Refusal::NoSuchService { id })?.clone();
    if service.removed {
        return Ok(Answer::Service { id, version: service.version });
    }
    service.removed = true;
    addresses::on_service_written(apply, &service);
    let answer = apply.put_service(service);
    runs::record_job_removal(apply, id);
    if !apply.state.has_first_format() {
        // The planner stops and deletes the tasks in bounded plans, so that this command does not block later ones.
        return Ok(answer);
    }
    let tasks: Vec<TaskId> = apply.state.tasks_of_service(id).map(|task| task.id).collect();
    for task in tasks {
        apply.set_desired(task, Desired::Removed, Cause::User);
    }
    Ok(answer)
}

pub(super) fn delete_service(apply: &mut Apply<'_>, id: ServiceId) {
    if let Some(service) = apply.state.services.remove(&id) {
        apply.state.index.remove_service(&service);
        apply.delete(Key::Service(id));
        revisions::delete_revisions(apply, id);
        runs::delete_runs(apply, id);
        addresses::on_service_deleted(apply, id);
        apply.changes.add_service(id);
    }
}

/// Checks the fields that cannot change during the life of a service.
pub(super) fn check_permanent_fields(now: &ServiceSpec, new: &ServiceSpec) -> Result<(), Refusal> {
    let (field, problem) = if now.name != new.name {
        ("name", format!("a service cannot be renamed (it is {:?}); create another", now.name))
    } else if (now.mode == Mode::Global, now.job.is_some()) != (new.mode == Mode::Global, new.job.is_some()) {
        ("mode", format!("the mode of service {:?} cannot change; remove the service and create it again", now.name))
    } else {
        return Ok(());
    };
    Err(Refusal::Invalid { field: field.into(), problem })
}
