//! The changes that make the services of the cluster match a stack. Pure: the caller reads the services and makes the
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use goat_core::model::docker_names::AWAITED_LABEL;
use goat_core::model::{Mode, Port, ServiceId, ServiceSpec, Version};
use goat_core::service_restore::CurrentService;
use goat_core::spec_diff::{changed_fields, changes, merge};
use goat_core::state::command::ServiceChange;

use super::{DependencyCondition, STACK_LABEL, Stack, StackService};

/// The effect of a file on a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    Created,
    /// With a description of each changed field.
    Updated(Vec<String>),
    Removed,
    Unchanged,
    /// The service belongs to the stack, but the file does not contain it.
    NotInFile,
}

/// A service of the stack, and its change.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedService {
    pub name: String,
    pub effect: Effect,
    /// `None` if nothing has to change.
    pub change: Option<ServiceChange>,
    /// The version that was compared with the file; 0 for a new service.
    pub seen_version: Version,
    /// The id of the service, which a new one has only after its change.
    id: ServiceId,
    dependencies: BTreeMap<String, DependencyCondition>,
    /// The services that the managers let complete first.
    pub after: Vec<String>,
    /// The changed services whose containers must exist first, since their images fill its new volumes.
    pub fillers: Vec<String>,
}

impl PlannedService {
    /// Returns the creation of a service that waits for no other.
    pub fn creation(id: ServiceId, spec: ServiceSpec) -> Self {
        let seen_version = Version(0);
        Self {
            name: spec.name.clone(),
            effect: Effect::Created,
            change: Some(ServiceChange { id, seen_version, spec: Some(Box::new(spec)) }),
            seen_version,
            id,
            dependencies: BTreeMap::new(),
            after: Vec::new(),
            fillers: Vec::new(),
        }
    }

    pub fn removal(now: &CurrentService) -> Self {
        Self {
            name: now.spec.name.clone(),
            effect: Effect::Removed,
            change: Some(ServiceChange { id: now.id, seen_version: now.version, spec: None }),
            seen_version: now.version,
            id: now.id,
            dependencies: BTreeMap::new(),
            after: Vec::new(),
            fillers: Vec::new(),
        }
    }

    pub fn id(&self) -> String {
        self.id.to_string()
    }

    /// Returns the spec of a service that is created or changed.
    pub fn new_spec(&self) -> Option<&ServiceSpec> {
        self.change.as_ref()?.spec.as_deref()
    }

    pub fn has_dependencies(&self) -> bool {
        !self.dependencies.is_empty()
    }

    /// Delays the change until that of another service has taken effect.
    pub fn follow(&mut self, service: &str) {
        self.depend_on(service, DependencyCondition::Running);
    }

    pub fn depend_on(&mut self, service: &str, on: DependencyCondition) {
        self.dependencies.insert(service.to_owned(), on);
    }

    pub fn dependencies(&self) -> impl Iterator<Item = &String> {
        self.dependencies.keys()
    }

    /// Returns the services that must be healthy or have completed before this one changes.
    pub fn conditions(&self) -> impl Iterator<Item = (&String, DependencyCondition)> {
        self.dependencies.iter().map(|(name, on)| (name, *on)).filter(|(_, on)| *on != DependencyCondition::Created)
    }
}

/// Compares a stack with the cluster's services. `prune` removes services that the file does not contain. `new_id`
/// returns the ids of new services.
pub fn plan(
    stack: &Stack,
    current: &[CurrentService],
    prune: bool,
    mut new_id: impl FnMut() -> ServiceId,
) -> Result<Vec<PlannedService>, String> {
    let belongs = |now: &CurrentService| now.spec.labels.get(STACK_LABEL) == Some(&stack.name);
    let mut planned = Vec::new();
    for service in &stack.services {
        let name = service.spec.name.clone();
        let now = current.iter().find(|now| now.spec.name == name);
        if now.is_some_and(|now| !belongs(now)) {
            return Err(format!("service {name} exists already and does not belong to the stack {}", stack.name));
        }
        let (effect, spec) = effect_on(service, now);
        let (id, seen_version) = now.map_or_else(|| (new_id(), Version(0)), |now| (now.id, now.version));
        let change =
            (effect != Effect::Unchanged).then(|| ServiceChange { id, seen_version, spec: Some(Box::new(spec)) });
        planned.push(PlannedService {
            name,
            effect,
            change,
            seen_version,
            id,
            dependencies: service.dependencies.clone(),
            after: service.spec.placement.after.clone(),
            fillers: Vec::new(),
        });
    }
    let names: BTreeSet<&String> =
        stack.services.iter().map(|service| &service.spec.name).chain(&stack.inactive).collect();
    for now in current.iter().filter(|now| belongs(now) && !now.removed && !names.contains(&now.spec.name)) {
        let removal = PlannedService::removal(now);
        planned.push(if prune {
            removal
        } else {
            PlannedService { effect: Effect::NotInFile, change: None, ..removal }
        });
    }
    Ok(planned)
}

/// Returns the spec of the service with this name, unless it is being removed.
pub fn current_spec<'a>(current: &'a [CurrentService], name: &str) -> Option<&'a ServiceSpec> {
    current.iter().find(|now| now.spec.name == name && !now.removed).map(|now| &now.spec)
}

/// Returns the effect on a service, with its new spec.
fn effect_on(service: &StackService, now: Option<&CurrentService>) -> (Effect, ServiceSpec) {
    let mut spec = service.spec.clone();
    // A service that is being removed is kept, with the new spec.
    let Some(now) = now.filter(|now| !now.removed) else {
        spec.resolve_defaults(None);
        return (Effect::Created, spec);
    };
    if !service.has_replicas && spec.mode != Mode::Global && now.spec.mode != Mode::Global {
        spec.mode = now.spec.mode;
    }
    // They belong to other clients, and a file cannot contain them.
    spec.annotations.clone_from(&now.spec.annotations);
    // A default that is only stored now is not a change to report.
    let before = ServiceSpec { on_disconnect: spec.on_disconnect.and(now.spec.on_disconnect), ..now.spec.clone() };
    let on_disconnect = spec.on_disconnect;
    spec.resolve_defaults(Some(&now.spec));
    if is_unchanged(&now.spec, &spec) {
        return (Effect::Unchanged, spec);
    }
    let described = describe_changes(&before, &ServiceSpec { on_disconnect, ..spec.clone() });
    // Lists keep their order, since another one would replace the tasks.
    (Effect::Updated(described), merge(&now.spec, &now.spec, &spec).unwrap_or(spec))
}

/// An evident migration gets or loses its label only with another change, so that a file of an earlier release changes nothing.
fn is_unchanged(now: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let unmarked = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        spec.labels.remove(AWAITED_LABEL);
        spec
    };
    now.runs_once() == spec.runs_once() && changes(&unmarked(now), &unmarked(spec)).is_empty()
}

/// Describes what differs. Values of variables are not shown, since they may be secret.
fn describe_changes(now: &ServiceSpec, spec: &ServiceSpec) -> Vec<String> {
    let describe = |field: &'static str| match field {
        "image" if now.image == spec.image && spec.pushed_digest().is_some() => {
            format!("image {}, a new version", spec.image)
        }
        "image" if now.image == spec.image => format!("image {}, whose tag has moved", spec.image),
        "image" => format!("image {} -> {}", now.image, spec.image),
        "replicas" => format!("replicas {} -> {}", now.replicas(), spec.replicas()),
        "env" => format!("env {}", changed_keys(&now.env, &spec.env)),
        "labels" => format!("labels {}", changed_keys(&now.labels, &spec.labels)),
        "ports" => format!("ports{}", changed_modes(now, spec)),
        "secrets and configs" => format!("{field} {}", changed_keys(&files_by_target(now), &files_by_target(spec))),
        field => field.to_owned(),
    };
    changed_fields(now, spec).into_iter().map(describe).collect()
}

fn files_by_target(spec: &ServiceSpec) -> BTreeMap<String, String> {
    spec.files.iter().map(|file| (file.target.clone(), format!("{file:?}"))).collect()
}

/// Names the ports that answer on other nodes afterwards, as in ` 8080 ingress -> host`.
fn changed_modes(now: &ServiceSpec, then: &ServiceSpec) -> String {
    let moved = |from: &[Port], to: &[Port], modes: &str| {
        let is_same = |a: &Port, b: &Port| a.host_port == b.host_port && a.protocol == b.protocol;
        let ports = from.iter().filter(|port| to.iter().any(|other| is_same(port, other)));
        ports.map(|port| format!(" {} {modes}", port.host_port)).collect::<String>()
    };
    moved(&now.routing.ingress_ports, &then.ports, "ingress -> host")
        + &moved(&now.ports, &then.routing.ingress_ports, "host -> ingress")
}

/// `+A ~B -C` for an added, a changed and a removed key.
fn changed_keys(now: &BTreeMap<String, String>, then: &BTreeMap<String, String>) -> String {
    let keys: BTreeSet<&String> = now.keys().chain(then.keys()).collect();
    let sign = |key: &String| match (now.get(key), then.get(key)) {
        (None, _) => Some('+'),
        (_, None) => Some('-'),
        (now, then) => (now != then).then_some('~'),
    };
    let changed = keys.into_iter().filter_map(|key| Some(format!("{}{key}", sign(key)?)));
    changed.collect::<Vec<_>>().join(" ")
}

/// Splits changes into those that can be made now, and those that must wait until another one has taken effect, or because they
/// are `blocked`. A service also waits if one that it depends on does.
pub fn split_by_dependencies(
    changes: Vec<PlannedService>,
    blocked: &BTreeSet<String>,
) -> (Vec<PlannedService>, Vec<PlannedService>) {
    let open: BTreeSet<&String> = changes.iter().map(|service| &service.name).collect();
    let mut waiting = blocked.clone();
    let waits = |service: &PlannedService, waiting: &BTreeSet<String>| {
        service.conditions().any(|(name, _)| open.contains(name))
            || service.dependencies.keys().any(|name| waiting.contains(name))
    };
    while let Some(next) = changes.iter().find(|service| !waiting.contains(&service.name) && waits(service, &waiting)) {
        waiting.insert(next.name.clone());
    }
    changes.into_iter().partition(|service| !waiting.contains(&service.name))
}

impl Effect {
    /// Returns the name used in JSON.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Updated(_) => "updated",
            Self::Removed => "removed",
            Self::Unchanged => "unchanged",
            Self::NotInFile => "not-in-file",
        }
    }
}

impl fmt::Display for PlannedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.effect {
            Effect::Created => {
                let spec = self.change.as_ref().and_then(|change| change.spec.as_ref());
                let program =
                    spec.map_or("", |spec| if spec.image.is_empty() { &spec.command[0] } else { &spec.image });
                if spec.is_some_and(|spec| spec.mode == Mode::Global) {
                    return write!(f, "+ {name}: {program}, on each node");
                }
                write!(f, "+ {name}: {program}, replicas {}", spec.map_or(0, |spec| spec.replicas()))
            }
            Effect::Updated(fields) => write!(f, "~ {name}: {}", fields.join(", ")),
            Effect::Removed => write!(f, "- {name}"),
            Effect::Unchanged => write!(f, "  {name}: unchanged"),
            Effect::NotInFile => write!(f, "  {name}: not in the file; --prune removes it"),
        }
    }
}
