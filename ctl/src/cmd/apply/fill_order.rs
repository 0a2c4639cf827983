//! Lets a new volume get the files of the right image. Docker fills it from the first container that mounts it.

use goat_core::model::ServiceSpec;
use goat_core::model::volume::local_mounts;
use goat_core::service_restore::CurrentService;

use crate::compose::plan::{Effect, PlannedService, split_by_dependencies};

/// Lets a new service wait for the changed ones in its `depends_on` whose volume it reads, as a web server reads the files of its application.
pub(super) fn follow_fillers(planned: &mut [PlannedService], current: &[CurrentService]) {
    // After a failed first `apply`, the writer exists, and has filled nothing yet.
    let changed: Vec<ServiceSpec> = planned.iter().filter_map(|it| it.new_spec().cloned()).collect();
    for service in planned.iter_mut().filter(|it| it.effect == Effect::Created) {
        let Some(reader) = service.new_spec() else { continue };
        let is_unawaited = |name: &String| {
            service.dependencies().any(|own| own == name) && service.conditions().all(|(own, _)| own != name)
        };
        let fillers = changed.iter().filter(|other| is_unawaited(&other.name) && fills_for(other, reader, current));
        service.fillers = fillers.map(|filler| filler.name.clone()).collect();
    }
}

/// Splits changes into the first ones, and those that must wait for a container of these.
pub(super) fn split(changes: Vec<PlannedService>) -> (Vec<PlannedService>, Vec<PlannedService>) {
    let waits = |reader: &&PlannedService| changes.iter().any(|other| reader.fillers.contains(&other.name));
    let readers = changes.iter().filter(waits).map(|reader| reader.name.clone()).collect();
    split_by_dependencies(changes, &readers)
}

fn fills_for(writer: &ServiceSpec, reader: &ServiceSpec, current: &[CurrentService]) -> bool {
    // A writer that starts alone chooses the node, and the reader must be able to follow it there.
    let others = || current.iter().filter(|now| now.spec.name != writer.name);
    let is_in_use = |name: &str| others().flat_map(|now| &now.spec.mounts).any(|mount| mount.source == name);
    if reader.placement.constraints != writer.placement.constraints
        || local_mounts(reader).any(|it| is_in_use(&it.source))
    {
        return false;
    }
    // The volumes of the project's directories get their files from `apply`.
    let gets_image_files = |spec: &ServiceSpec, name: &str, read_only: bool| {
        local_mounts(spec).any(|mount| {
            mount.source == name && mount.read_only == read_only && mount.volume.as_ref().is_none_or(|it| !it.no_copy)
        })
    };
    local_mounts(reader)
        .any(|it| gets_image_files(reader, &it.source, true) && gets_image_files(writer, &it.source, false))
}
