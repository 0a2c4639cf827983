//! Keeps a renamed service until the conditions of its new name hold, so that a failed migration leaves it running.

use std::collections::BTreeSet;

use goat_core::model::volume::path_mounts;
use goat_core::model::{Resources, ServiceSpec};
use goat_core::service_restore::CurrentService;

use super::mounts::{has_same_command, has_same_program, shares_address};
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::second_writers::Rivals;
use crate::compose::DependencyCondition;
use crate::compose::plan::{Effect, PlannedService, current_spec};

/// Whether a service is new, and has the program of one that is removed.
fn is_heir(service: &PlannedService, old: &ServiceSpec) -> bool {
    service.effect == Effect::Created && service.new_spec().is_some_and(|new| has_same_program(old, new))
}

/// Makes the steps of a renamed service its conditions, and returns them. As in an update, they run next to its old tasks.
pub(super) fn put_steps_first(planned: &mut [PlannedService], current: &[CurrentService]) -> BTreeSet<String> {
    let removals = planned.iter().filter(|service| service.effect == Effect::Removed);
    let removed: Vec<&ServiceSpec> = removals.filter_map(|service| current_spec(current, &service.name)).collect();
    // A step finds the node with the data of a path only once the old service is removed.
    let has_no_path = |new: &ServiceSpec| path_mounts(new).next().is_none();
    let mut steps = BTreeSet::new();
    let heirs = planned.iter_mut().filter(|service| removed.iter().any(|old| is_heir(service, old)));
    for heir in heirs.filter(|heir| heir.new_spec().is_some_and(has_no_path)) {
        // Only dependencies are known to have no cycle, and a user may name other services in `after`.
        let own: Vec<String> = heir.dependencies().filter(|name| heir.after.contains(name)).cloned().collect();
        for step in own {
            heir.depend_on(&step, DependencyCondition::Completed);
            steps.insert(step);
        }
    }
    steps
}

/// Gives each removal the dependencies of the services that get its program, its data or an address.
pub(super) fn delay_removals(planned: &mut [PlannedService], current: &[CurrentService]) {
    let later = removals_and_dependents(planned);
    let changes = planned.to_vec();
    for removal in planned.iter_mut().filter(|service| service.effect == Effect::Removed) {
        let Some(old) = current_spec(current, &removal.name) else { continue };
        let takes_over = |new: &ServiceSpec| takes_from(current_spec(current, &new.name), new, old);
        let heirs = || changes.iter().filter(|it| is_heir(it, old) || it.new_spec().is_some_and(takes_over));
        let mut dependencies: Vec<_> =
            heirs().flat_map(PlannedService::dependencies).filter(|name| !later.contains(*name)).collect();
        let mut conditions: Vec<_> =
            heirs().flat_map(PlannedService::conditions).filter(|(name, _)| !later.contains(*name)).collect();
        // A service that gets a port or a route of the old one cannot start before the removal, which must not wait for more.
        let with_address = changes.iter().filter(|it| it.new_spec().is_some_and(|new| shares_address(old, new)));
        // So it may be with the room that the old one has reserved.
        let with_room = heirs().filter(|heir| heir.new_spec().is_some_and(|new| needs_same_room(old, new)));
        for service in with_address.chain(with_room) {
            dependencies.retain(|name| service.dependencies().any(|own| own == *name));
            conditions.retain(|condition| service.conditions().any(|own| own == *condition));
        }
        // A plain dependency holds the removal while it waits itself. A condition on the same service replaces it.
        for name in dependencies {
            removal.depend_on(name, DependencyCondition::Created);
        }
        for (name, on) in conditions {
            removal.depend_on(name, on);
        }
    }
}

/// Keeps each removed service, with its steps, until those run that an earlier `apply` may have created in its place.
pub(super) fn follow_present_heirs(planned: &mut [PlannedService], current: &[CurrentService]) {
    let later = removals_and_dependents(planned);
    let changes = planned.to_vec();
    let (removals, others): (Vec<_>, Vec<_>) = changes.iter().partition(|it| it.effect == Effect::Removed);
    let staying: Vec<(&PlannedService, &ServiceSpec)> = others
        .into_iter()
        .filter_map(|it| Some((it, it.new_spec().or_else(|| current_spec(current, &it.name))?)))
        .collect();
    for old in removals.iter().filter_map(|it| current_spec(current, &it.name)) {
        let is_alike = |new: &ServiceSpec| has_same_program(old, new) && has_same_command(old, new);
        // A rename within this run is rolled back instead.
        let is_renamed_now = staying.iter().any(|(it, new)| it.effect == Effect::Created && is_alike(new));
        // Such a service may be unable to run before the removal.
        let has_rival = staying.iter().any(|(_, new)| takes_from(None, new, old) || needs_same_room(old, new));
        let may_hold_any_port =
            old.image.is_empty() || old.container.networks.iter().any(|network| network.name == "host");
        if is_renamed_now || has_rival || may_hold_any_port || old.job.is_some() || !has_tasks(old) {
            continue;
        }
        for (heir, _) in staying.iter().filter(|(it, new)| is_alike(new) && !later.contains(&it.name)) {
            let is_own = |name: &String| *name == old.name || old.placement.after.contains(name);
            for removal in planned.iter_mut().filter(|it| it.effect == Effect::Removed && is_own(&it.name)) {
                if removal.conditions().all(|(name, _)| *name != heir.name) {
                    removal.follow(&heir.name);
                }
                // A failed step would keep the heir pending until the timeout.
                for step in &heir.after {
                    removal.depend_on(step, DependencyCondition::Completed);
                }
            }
        }
    }
}

/// Returns the names of the removed services, and of all that wait for one of them.
fn removals_and_dependents(planned: &[PlannedService]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let is_next = |service: &PlannedService, names: &BTreeSet<String>| {
        let waits = service.dependencies().chain(&service.after).any(|name| names.contains(name));
        !names.contains(&service.name) && (service.effect == Effect::Removed || waits)
    };
    while let Some(next) = planned.iter().find(|service| is_next(service, &names)) {
        names.insert(next.name.clone());
    }
    names
}

/// Whether a service has data, a port or a route of `old` that it did not have `before`.
pub(super) fn takes_from(before: Option<&ServiceSpec>, spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let had_address = before.is_some_and(|before| shares_address(before, old));
    Rivals::between(before, spec, old).is_some() || (shares_address(spec, old) && !had_address)
}

fn needs_same_room(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let reserves = |spec: &ServiceSpec| spec.reservations != Resources::default() || !spec.generic_resources.is_empty();
    reserves(old) && reserves(new) && has_same_command(old, new)
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Mount, ServiceId, Version};

    use super::*;
    use crate::compose::plan::split_by_dependencies;

    fn spec(name: &str, image: &str) -> ServiceSpec {
        ServiceSpec { name: name.into(), image: image.into(), ..ServiceSpec::default() }
    }

    fn waiting(spec: ServiceSpec, name: &str, on: DependencyCondition) -> PlannedService {
        let mut service = PlannedService::creation(ServiceId::from_bits(1), spec);
        service.depend_on(name, on);
        service
    }

    /// Whether the removal of `old` waits for the new service `migrate`.
    fn is_delayed(old: ServiceSpec, mut planned: Vec<PlannedService>) -> bool {
        let old = CurrentService { id: ServiceId::from_bits(2), spec: old, removed: false, version: Version(1) };
        planned.push(PlannedService::creation(ServiceId::from_bits(3), spec("migrate", "app")));
        planned.push(PlannedService::removal(&old));
        delay_removals(&mut planned, &[old]);
        split_by_dependencies(planned, &BTreeSet::new()).1.iter().any(|service| service.effect == Effect::Removed)
    }

    #[test]
    fn a_renamed_service_stays_while_a_plain_dependency_waits() {
        for (on, expected) in [(DependencyCondition::Completed, true), (DependencyCondition::Created, false)] {
            let web = waiting(spec("web", "app"), "migrate", on);
            let proxy = waiting(spec("proxy", "nginx"), "web", DependencyCondition::Created);
            assert_eq!(is_delayed(spec("old", "nginx"), vec![web, proxy]), expected);
        }
    }

    #[test]
    fn a_plain_dependency_of_one_heir_does_not_weaken_the_condition_of_another() {
        let web = waiting(spec("web", "app"), "migrate", DependencyCondition::Completed);
        let queue = waiting(spec("queue", "app"), "migrate", DependencyCondition::Created);
        assert!(is_delayed(spec("old", "app"), vec![web, queue]));
    }

    #[test]
    fn a_service_stays_until_another_program_may_take_its_data() {
        let writer = |name: &str, volume: &str| ServiceSpec {
            mounts: vec![Mount { source: volume.into(), target: "/data".into(), ..Mount::default() }],
            ..spec(name, &format!("{name}:1"))
        };
        for (volume, expected) in [("data", true), ("other", false)] {
            let new = waiting(writer("valkey", volume), "migrate", DependencyCondition::Completed);
            assert_eq!(is_delayed(writer("redis", "data"), vec![new]), expected);
        }
    }
}
