//! Applying `RestoreServices`: changes of several services, all checked before the first is made.

use std::collections::BTreeSet;

use super::apply::{Apply, ApplyResult, check_version};
use super::command::{Answer, Refusal, ServiceChange};
use super::services::{self, check_permanent_fields};
use super::{Service, files, networks, revisions};
use crate::model::validate::{validate, validate_note};
use crate::model::{ChangeNote, ServiceId, ServiceSpec, Version};

pub(super) fn restore_services(apply: &mut Apply<'_>, changes: &[ServiceChange], note: &ChangeNote) -> ApplyResult {
    validate_note(note)?;
    let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
    for change in changes {
        check_change(apply, change)?;
        let name = change.spec.as_ref().map(|spec| spec.name.as_str());
        if !ids.insert(change.id) || !name.is_none_or(|name| names.insert(name)) {
            let what = format!("the service {} is named twice in one request", name.unwrap_or_default());
            return Err(Refusal::Impossible { what });
        }
    }
    let specs: Vec<&ServiceSpec> = changes.iter().filter_map(|change| change.spec.as_deref()).collect();
    networks::check_admission(apply.state, &specs)?;
    super::routes::check_admission(apply.state, &specs)?;
    for ServiceChange { id, spec, .. } in changes {
        match spec {
            Some(spec) if apply.state.service(*id).is_some() => revert_service(apply, *id, spec, note)?,
            Some(spec) => services::create_service(apply, *id, spec, note).map(drop)?,
            None => services::remove_service(apply, *id).map(drop)?,
        }
    }
    Ok(Answer::Counted { applied: u32::try_from(changes.len()).unwrap_or(u32::MAX), stale: 0 })
}

fn check_change(apply: &Apply<'_>, change: &ServiceChange) -> Result<(), Refusal> {
    let ServiceChange { id, seen_version: seen, spec } = change;
    let now = apply.state.service(*id);
    check_version(*seen, now.map_or(Version(0), |service| service.version))?;
    let Some(spec) = spec else {
        return now.map(drop).ok_or(Refusal::NoSuchService { id: *id });
    };
    validate(spec)?;
    files::check_admission(apply, spec)?;
    match now {
        Some(service) => check_permanent_fields(&service.spec, spec),
        None if apply.state.service_by_name(&spec.name).is_some() => {
            Err(Refusal::NameTaken { name: spec.name.clone() })
        }
        _ => Ok(()),
    }
}

/// Sets a service back to a saved spec. If it is being removed, its tasks still end and are replaced.
fn revert_service(apply: &mut Apply<'_>, id: ServiceId, spec: &ServiceSpec, note: &ChangeNote) -> Result<(), Refusal> {
    let Some(service) = apply.state.service(id).cloned() else { return Ok(()) };
    revisions::set_spec(apply, Service { removed: false, ..service }, spec, false, note).map(drop)
}
