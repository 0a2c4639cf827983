//! `depends_on` of a service, and the checks of all dependencies together.

use std::collections::BTreeMap;

use goat_core::model::RestartCondition;
use goat_core::model::docker_names::AWAITED_LABEL;

use super::field::Field;
use super::{DependencyCondition, StackService};

/// Returns the name of the service that a field refers to.
pub fn find(field: &Field<'_>, key: &str, names: &BTreeMap<&str, String>) -> Option<String> {
    let unknown = || field.reject(format!("there is no service {key:?}; add it, or select its profile with --profile"));
    names.get(key).cloned().or_else(unknown)
}

pub fn read(field: &Field<'_>, names: &BTreeMap<&str, String>) -> BTreeMap<String, DependencyCondition> {
    if !field.is_mapping() {
        let listed = field.items().into_iter().filter_map(|item| find(&item, &item.text()?, names));
        return listed.map(|name| (name, DependencyCondition::Created)).collect();
    }
    let mut found = BTreeMap::new();
    for (service, options) in field.entries() {
        let (mut condition, mut is_required) = (DependencyCondition::Created, true);
        for (key, option) in options.options() {
            match (key, option.node.text()) {
                ("condition", Some("service_started")) => {}
                ("condition", Some("service_healthy")) => condition = DependencyCondition::Running,
                ("condition", Some("service_completed_successfully")) => condition = DependencyCondition::Completed,
                ("condition", _) => {
                    option.error("expected service_started, service_healthy or service_completed_successfully");
                }
                ("required", _) => is_required = option.boolean().unwrap_or(true),
                // Compose restarts a service to give it the new address of another. Here that address stays.
                ("restart", _) => {}
                _ => option.error("expected condition, required or restart"),
            }
        }
        if is_required || names.contains_key(service) {
            found.extend(find(&options, service, names).map(|name| (name, condition)));
        }
    }
    found
}

/// `read` is ordered by name.
pub fn check(services: &Field<'_>, read: &[StackService]) {
    if read.is_empty() && !services.has_errors() {
        services.error("no service is enabled; add one, or select a profile with --profile");
    }
    for twice in read.windows(2).filter(|pair| pair[0].spec.name == pair[1].spec.name && !services.has_errors()) {
        services.error(format!("{} is also the name of a step of pre_start; rename the service", twice[0].spec.name));
    }
    for service in read {
        let awaited = service.dependencies.iter().filter(|(_, on)| **on == DependencyCondition::Completed);
        for (endless, _) in awaited.filter(|(name, _)| never_completes(read, name)) {
            services.error(format!(
                "{} waits until {endless} has completed, but that restarts always: set its `restart` to no or on-failure",
                service.spec.name
            ));
        }
    }
    if let Some(cycle) = find_cycle(read) {
        services.error(format!("depends_on is circular: {}", cycle.join(" -> ")));
    }
}

/// Tells the managers which services are migrations, however long they run. A label replaces no task.
pub fn mark_awaited(read: &mut [StackService]) {
    let awaited = read.iter().flat_map(|it| &it.dependencies).filter(|(_, on)| **on == DependencyCondition::Completed);
    let mut names: Vec<String> = awaited.map(|(name, _)| name.clone()).collect();
    // The managers know jobs and steps by their specs.
    let is_step = |name: &String| read.iter().any(|owner| owner.spec.placement.after.contains(name));
    let is_known = |it: &StackService| it.spec.job.is_some() || (it.spec.runs_once() && is_step(&it.spec.name));
    names.retain(|name| !read.iter().any(|it| it.spec.name == *name && is_known(it)));
    for service in read.iter_mut().filter(|it| names.contains(&it.spec.name)) {
        service.spec.labels.insert(AWAITED_LABEL.into(), "true".into());
    }
}

fn never_completes(services: &[StackService], name: &str) -> bool {
    let restart = services.iter().find(|service| service.spec.name == name).map(|found| found.spec.restart.condition);
    matches!(restart, Some(RestartCondition::Always | RestartCondition::UnlessStopped))
}

/// Returns the names of services that depend on each other in a circle, the first one also at the end.
fn find_cycle(services: &[StackService]) -> Option<Vec<String>> {
    let mut rest: BTreeMap<&str, Vec<&str>> = services
        .iter()
        .map(|service| (service.spec.name.as_str(), service.dependencies.keys().map(String::as_str).collect()))
        .collect();
    // Services whose dependencies are all gone cannot be part of a circle.
    while let Some((&free, _)) = rest.iter().find(|(_, needed)| !needed.iter().any(|name| rest.contains_key(name))) {
        rest.remove(free);
    }
    let mut path = vec![*rest.keys().next()?];
    loop {
        let next = *rest.get(path.last()?)?.iter().find(|name| rest.contains_key(*name))?;
        let seen_at = path.iter().position(|name| *name == next);
        path.push(next);
        if let Some(start) = seen_at {
            return Some(path.split_off(start).into_iter().map(str::to_owned).collect());
        }
    }
}
