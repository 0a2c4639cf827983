//! Preferences for services that must run on one node. The first of them to start chooses it for all, since it creates their volumes.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{Constraint, Mode, ServiceSpec, volume};

use super::{Context, StackService};

/// A thing that keeps the services which share it on one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Tie {
    Volume(String),
    /// A path of the node that the only replica of a service writes.
    Path(String),
    /// The namespaces of the only replica of this service.
    Namespaces(String),
}

pub fn place_together(services: &mut [StackService], context: &Context<'_>) {
    prefer_volumes(services, context);
    if context.follows_compose() {
        prefer_constraints(services, context);
    }
}

fn own_volumes(spec: &ServiceSpec) -> BTreeSet<String> {
    volume::binding_mounts(spec).map(|mount| mount.source.clone()).filter(|name| !name.contains("{{")).collect()
}

/// Joins the sets that have an item in common.
fn connect<T: Ord>(sets: impl Iterator<Item = BTreeSet<T>>) -> Vec<BTreeSet<T>> {
    let mut groups: Vec<BTreeSet<T>> = Vec::new();
    for mut set in sets {
        let connected: Vec<_> = groups.extract_if(.., |group| !group.is_disjoint(&set)).collect();
        set.extend(connected.into_iter().flatten());
        groups.push(set);
    }
    groups
}

fn current<'a>(context: &'a Context<'_>, service: &StackService) -> Option<&'a ServiceSpec> {
    context.target.current.iter().find(|now| now.name == service.spec.name)
}

/// Makes new services prefer the node of all volumes that must be on one node with their own.
fn prefer_volumes(services: &mut [StackService], context: &Context<'_>) {
    let groups = connect(services.iter().map(|service| own_volumes(&service.spec)));
    // The owner of a namespace may be created before its followers, whose volumes then cannot draw it.
    let mut of_followers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for service in services.iter().filter(|_| context.follows_compose()) {
        for (_, owner) in service.spec.container.joined_services() {
            of_followers.entry(owner.to_owned()).or_default().extend(own_volumes(&service.spec));
        }
    }
    for service in services.iter_mut().filter(|service| service.spec.placement.near_volumes.is_empty()) {
        let volumes = own_volumes(&service.spec);
        let current = current(context, service);
        service.spec.placement.near_volumes = match (current, groups.iter().find(|group| !group.is_disjoint(&volumes)))
        {
            // Its volumes have their node.
            (Some(now), _) => now.placement.near_volumes.clone(),
            (None, Some(group)) if context.follows_compose() => group.difference(&volumes).cloned().collect(),
            (None, _) => Vec::new(),
        };
        let near = &mut service.spec.placement.near_volumes;
        for name in of_followers.remove(&service.spec.name).into_iter().flatten().filter(|_| current.is_none()) {
            if !near.contains(&name) && !volumes.contains(&name) {
                near.push(name);
            }
        }
    }
}

fn ties_of(spec: &ServiceSpec) -> BTreeSet<Tie> {
    let mut ties: BTreeSet<Tie> = own_volumes(spec).into_iter().map(Tie::Volume).collect();
    if spec.mode == (Mode::Replicated { replicas: 1 }) {
        let owners = spec.container.joined_services().map(|(_, owner)| owner.to_owned());
        ties.extend(owners.chain([spec.name.clone()]).map(Tie::Namespaces));
        ties.extend(volume::path_mounts(spec).filter(|it| !it.is_shared).map(|it| Tie::Path(it.source.clone())));
    }
    ties
}

/// Makes new services prefer a node that meets the constraints of those which are tied to them, also through others.
fn prefer_constraints(services: &mut [StackService], context: &Context<'_>) {
    for group in connect(services.iter().map(|service| ties_of(&service.spec))) {
        let is_member = |service: &StackService| !ties_of(&service.spec).is_disjoint(&group);
        let members = services.iter().filter(|service| is_member(service));
        let of_group: Vec<Constraint> = members.flat_map(|it| it.spec.placement.constraints.clone()).collect();
        for service in services.iter_mut().filter(|service| is_member(service)) {
            // A service that exists has its node. It keeps what it has got, so that the same file changes nothing.
            let candidates = current(context, service).map_or(&of_group, |now| &now.placement.affinities);
            let placement = &mut service.spec.placement;
            for constraint in candidates.iter().filter(|constraint| of_group.contains(constraint)) {
                if !placement.constraints.contains(constraint) && !placement.affinities.contains(constraint) {
                    placement.affinities.push(constraint.clone());
                }
            }
        }
    }
}
