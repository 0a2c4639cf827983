//! Restoring services from a saved state: which services have to change, and how. The planner is pure. The caller shows
//! the plan to the user and proposes it as one command, which carries the versions of the services that the plan was
//! made on.

use std::collections::BTreeMap;
use std::fmt;

use crate::codec;
use crate::model::{ServiceId, ServiceSpec, Version};
use crate::spec_diff::changed_fields;
use crate::state::State;
use crate::state::command::{Action, Command, ServiceChange};

/// The current state of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CurrentService {
    pub id: ServiceId,
    pub spec: ServiceSpec,
    /// Whether the service is being removed.
    pub removed: bool,
    pub version: Version,
}

/// The options of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Delete services that the snapshot does not contain.
    pub delete_extra: bool,
    /// Names of the services to restore; empty for all.
    pub names: Vec<String>,
}

/// The effect of the restore on one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// The service was removed after the snapshot and is created again.
    Recreated,
    /// The service is being removed; the removal is cancelled.
    Undeleted,
    /// The spec is set back to the saved one. Lists the fields that differ.
    Reverted(Vec<&'static str>),
    /// The service is deleted because the snapshot does not contain it.
    Removed,
    /// The service is the same as in the snapshot.
    Unchanged,
    /// The snapshot does not contain the service, and [`RestoreOptions::delete_extra`] is not set.
    NotInSnapshot,
}

impl RestoreOutcome {
    /// Returns the name used in output and JSON.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Recreated => "comes-back",
            Self::Undeleted => "stays",
            Self::Reverted(_) => "changed-back",
            Self::Removed => "removed",
            Self::Unchanged => "same",
            Self::NotInSnapshot => "not-in-file",
        }
    }
}

/// A service and the effect of the restore on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRestore {
    pub name: String,
    pub outcome: RestoreOutcome,
    /// `None` if nothing has to change.
    pub change: Option<ServiceChange>,
}

/// The services of a restore, ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestorePlan {
    pub services: Vec<ServiceRestore>,
}

/// Requested names that neither the snapshot nor the cluster contains.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no service {} in the snapshot or in the cluster", .0.join(", "))]
pub struct UnknownServices(pub Vec<String>);

/// Compares the saved services with the current ones. Services match by id and name, or else by name alone: a service
/// that was removed and created again under its name is reverted.
///
/// # Errors
/// [`UnknownServices`]
pub fn plan(
    saved: &State,
    current: &[CurrentService],
    options: &RestoreOptions,
) -> Result<RestorePlan, UnknownServices> {
    let is_selected = |name: &str| options.names.is_empty() || options.names.iter().any(|other| other == name);
    let mut services: BTreeMap<String, ServiceRestore> = BTreeMap::new();
    for service in saved.services().filter(|service| !service.removed && is_selected(&service.spec.name)) {
        let by_id = current.iter().find(|now| now.id == service.id && now.spec.name == service.spec.name);
        let now = by_id.or_else(|| current.iter().find(|now| now.spec.name == service.spec.name));
        let service = restore_service(service.id, &service.spec, now);
        services.insert(service.name.clone(), service);
    }
    for now in current.iter().filter(|now| is_selected(&now.spec.name)) {
        services.entry(now.spec.name.clone()).or_insert_with(|| {
            let is_deleted = options.delete_extra && !now.removed;
            let change = is_deleted.then_some(ServiceChange { id: now.id, seen_version: now.version, spec: None });
            let outcome = if is_deleted { RestoreOutcome::Removed } else { RestoreOutcome::NotInSnapshot };
            ServiceRestore { name: now.spec.name.clone(), outcome, change }
        });
    }
    let unknown: Vec<String> = options.names.iter().filter(|name| !services.contains_key(*name)).cloned().collect();
    if unknown.is_empty() {
        Ok(RestorePlan { services: services.into_values().collect() })
    } else {
        Err(UnknownServices(unknown))
    }
}

fn restore_service(id: ServiceId, saved: &ServiceSpec, now: Option<&CurrentService>) -> ServiceRestore {
    let change = |id, seen_version| Some(ServiceChange { id, seen_version, spec: Some(Box::new(saved.clone())) });
    let (outcome, change) = match now {
        None => (RestoreOutcome::Recreated, change(id, Version(0))),
        Some(now) if now.removed => (RestoreOutcome::Undeleted, change(now.id, now.version)),
        Some(now) => match changed_fields(&now.spec, saved) {
            fields if fields.is_empty() => (RestoreOutcome::Unchanged, None),
            fields => (RestoreOutcome::Reverted(fields), change(now.id, now.version)),
        },
    };
    ServiceRestore { name: saved.name.clone(), outcome, change }
}

/// Returns the encoded size of the command that makes these changes.
pub fn command_bytes(changes: &[ServiceChange]) -> usize {
    let action = Action::restore_services(changes.to_vec());
    codec::encode(&Command { now_ms: u64::MAX, request: None, action }).len()
}

impl RestorePlan {
    /// Returns the changes to propose.
    pub fn changes(&self) -> Vec<ServiceChange> {
        self.services.iter().filter_map(|service| service.change.clone()).collect()
    }
}

impl fmt::Display for ServiceRestore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.outcome {
            RestoreOutcome::Recreated => write!(f, "{name} is created again: it was removed"),
            RestoreOutcome::Undeleted => write!(f, "{name} is kept: its removal is cancelled"),
            RestoreOutcome::Reverted(fields) => write!(f, "{name} is reverted: {}", fields.join(", ")),
            RestoreOutcome::Removed => write!(f, "{name} is removed: it is not in the snapshot"),
            RestoreOutcome::Unchanged => write!(f, "{name} is unchanged"),
            RestoreOutcome::NotInSnapshot => write!(f, "{name} is unchanged: it is not in the snapshot"),
        }
    }
}

impl fmt::Display for RestorePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, service) in self.services.iter().enumerate() {
            write!(f, "{}{service}", if at > 0 { "; " } else { "" })?;
        }
        Ok(())
    }
}
