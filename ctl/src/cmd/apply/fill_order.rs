//! Lets a new volume get the files of the right image. Docker fills it from the first container that mounts it.

use std::collections::BTreeSet;

use goat_core::model::ServiceSpec;
use goat_core::model::volume::local_mounts;
use goat_core::service_restore::CurrentService;

use super::findings::Findings;
use crate::compose::DependencyCondition;
use crate::compose::plan::{Effect, PlannedService, current_spec, split_by_dependencies};

/// Lets a new service wait for those of its dependencies whose volume it reads, as a web server reads the files of its application.
pub(super) fn follow_fillers(
    planned: &mut [PlannedService],
    current: &[CurrentService],
    created: &BTreeSet<String>,
    findings: &mut Findings,
) {
    for at in 0..planned.len() {
        for filler in fillers_of(&planned[at], planned, current, created, findings) {
            if planned.iter().any(|it| it.name == filler && it.change.is_some()) {
                planned[at].fillers.push(filler);
            } else {
                planned[at].depend_on(&filler, DependencyCondition::HasContainer);
            }
        }
    }
}

fn fillers_of(
    service: &PlannedService,
    planned: &[PlannedService],
    current: &[CurrentService],
    created: &BTreeSet<String>,
    findings: &mut Findings,
) -> Vec<String> {
    let Some(reader) = service.new_spec().filter(|_| service.effect == Effect::Created) else { return Vec::new() };
    let dependencies = all_dependencies(service, planned);
    let is_unawaited = |name: &String| dependencies.contains(name) && service.conditions().all(|(own, _)| own != name);
    for writer in planned.iter().filter(|it| !dependencies.contains(&it.name)).filter_map(PlannedService::new_spec) {
        warn_of_subpath(reader, writer, created, findings);
    }
    // The reader may replace a service that is removed with the first changes, and a wait could then leave neither.
    let has_removal = planned.iter().any(|it| it.effect == Effect::Removed);
    let mut fillers = Vec::new();
    for other in planned.iter().filter(|other| is_unawaited(&other.name) && other.effect != Effect::Removed) {
        // After a failed first `apply`, the writer exists, and has filled nothing yet.
        let Some(writer) = other.new_spec().or_else(|| current_spec(current, &other.name)) else { continue };
        let Some(volume) = filled_volume(writer, reader, created) else { continue };
        if other.change.is_none() || (can_follow(reader, writer, current) && !has_removal) {
            fillers.push(other.name.clone());
        } else if has_subpath(reader, volume) {
            findings.warn(format!(
                "the subpath of {0} may keep the new volume {volume} from getting the files of {1}; apply {1} without {0} first",
                reader.name, writer.name
            ));
        } else {
            findings.warn(format!(
                "the image of {0} may fill the new volume {volume} before that of {1}; add `nocopy` to the mount of {0}",
                reader.name, writer.name
            ));
        }
    }
    fillers
}

/// Warns of a subpath that may come before the files of another service's image. Only the user knows whether that order matters.
fn warn_of_subpath(reader: &ServiceSpec, writer: &ServiceSpec, created: &BTreeSet<String>, findings: &mut Findings) {
    let has_whole =
        |spec: &ServiceSpec, name: &str| local_mounts(spec).any(|it| it.source == name && it.subpath.is_empty());
    if let Some(volume) = filled_volume(writer, reader, created)
        && has_whole(writer, volume)
        && !has_whole(reader, volume)
    {
        findings.warn(format!(
            "the subpath of {0} may keep the new volume {volume} from getting the files that the image of {1} has there; if it has \
             any, add {1} to the `depends_on` of {0}",
            reader.name, writer.name
        ));
    }
}

/// Returns the names of the services on which one depends, also through others.
fn all_dependencies<'a>(service: &'a PlannedService, planned: &'a [PlannedService]) -> BTreeSet<&'a String> {
    let mut found = BTreeSet::new();
    let mut next: Vec<_> = service.dependencies().collect();
    while let Some(name) = next.pop() {
        if found.insert(name) {
            next.extend(planned.iter().filter(|it| it.name == *name).flat_map(PlannedService::dependencies));
        }
    }
    found.remove(&service.name);
    found
}

/// Splits changes into the first ones, and those that must wait for a container of these.
pub(super) fn split(changes: Vec<PlannedService>) -> (Vec<PlannedService>, Vec<PlannedService>) {
    let waits = |reader: &&PlannedService| changes.iter().any(|other| reader.fillers.contains(&other.name));
    let readers = changes.iter().filter(waits).map(|reader| reader.name.clone()).collect();
    split_by_dependencies(changes, &readers)
}

/// Whether the reader can run on the node that the writer chooses if it starts alone.
fn can_follow(reader: &ServiceSpec, writer: &ServiceSpec, current: &[CurrentService]) -> bool {
    let others = || current.iter().map(|now| &now.spec).filter(|spec| spec.name != writer.name);
    let is_in_use = |name: &str| others().flat_map(|spec| &spec.mounts).any(|mount| mount.source == name);
    let is_taken = |number: u16| others().flat_map(|spec| &spec.ports).any(|port| port.host_port == number);
    reader.placement.constraints == writer.placement.constraints
        && !local_mounts(reader).any(|it| is_in_use(&it.source))
        && !reader.ports.iter().any(|port| is_taken(port.host_port))
}

/// Docker does not fill a volume that has the directory of a subpath, whatever that mount's options are.
fn has_subpath(spec: &ServiceSpec, name: &str) -> bool {
    local_mounts(spec).any(|mount| mount.source == name && !mount.subpath.is_empty())
}

/// Returns a new volume that the reader would keep the writer's image from filling. The volumes of the project's directories get their files from `apply`.
fn filled_volume<'a>(writer: &ServiceSpec, reader: &'a ServiceSpec, created: &BTreeSet<String>) -> Option<&'a String> {
    let gets_image_files = |spec: &ServiceSpec, name: &str, read_only: bool| {
        local_mounts(spec).any(|mount| {
            mount.source == name && mount.read_only == read_only && mount.volume.as_ref().is_none_or(|it| !it.no_copy)
        })
    };
    let mut names = local_mounts(reader).map(|mount| &mount.source).filter(|name| !created.contains(*name));
    names.find(|name| {
        (gets_image_files(reader, name, true) || has_subpath(reader, name)) && gets_image_files(writer, name, false)
    })
}
