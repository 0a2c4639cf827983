//! Names the data that an update leaves behind in volumes that only an image declares, before any task stops. Compose passes such
//! a volume on to the next container; GOAT and Swarm do not.

use std::path::Path;

use goat_core::model::volume::{local_mounts, loses_image_volume};
use goat_core::model::{Mode, Mount, ServiceSpec};

use super::findings::Findings;
use super::mounts::{Comparison, has_same_program};
use crate::client::Client;
use crate::cmd::changed_mounts::{describe, is_lasting, lost_paths, source_of};
use crate::compose::plan::PlannedService;
use crate::exit::Failure;

pub async fn check(client: &Client, comparison: &Comparison<'_>, findings: &mut Findings) -> Result<(), Failure> {
    let specs = comparison.planned.iter().filter_map(PlannedService::new_spec);
    // A renamed service may have had no mount by which to know it.
    let before = |spec: &ServiceSpec| {
        comparison.spec_before(spec).or_else(|| comparison.left().find(|old| has_same_program(old, spec)))
    };
    let mut changes: Vec<_> = specs.filter_map(|spec| Some((before(spec)?, spec))).collect();
    // A step has the mounts of its owner, and no task that could keep data.
    changes
        .retain(|(before, _)| before.mode != (Mode::Replicated { replicas: 0 }) && !comparison.is_step(&before.name));
    if changes.is_empty() {
        return Ok(());
    }
    let nodes = client.list_nodes(None).await?.nodes;
    for (before, after) in changes {
        let name = &before.name;
        for path in lost_paths(&nodes, after).filter(|path| lost_paths(&nodes, before).all(|old| old != *path)) {
            let has_data =
                |mount: &&Mount| Path::new(path).starts_with(&mount.target) && comparison.known.has(mount, before);
            if let Some(outer) = before.mounts.iter().find(has_data) {
                let hidden = describe(&source_of(outer, before));
                findings.warn(format!(
                    "the image of {name} declares a volume at {path:?}, which hides what {hidden} has there"
                ));
            }
        }
        for path in lost_paths(&nodes, before) {
            // The user who mounts something there wants the data to stay. A volume that no service mounts may have been filled.
            let is_filled = |mount: &Mount| {
                let mut present = comparison.current.iter().map(|service| &service.spec);
                let was_mounted =
                    present.any(|spec| spec.mounts.iter().any(|old| source_of(old, spec) == source_of(mount, after)));
                !mount.source.starts_with('/') && comparison.known.has(mount, after) && !was_mounted
            };
            let is_new = |mount: &&Mount| before.mounts.iter().all(|old| old.target != mount.target);
            let mut mounts =
                after.mounts.iter().filter(|mount| Path::new(&mount.target).starts_with(path)).filter(is_new);
            if let Some(mount) = mounts.find(|mount| is_lasting(mount, after) && !is_filled(mount)) {
                refuse(name, mount, after, findings);
            } else if loses_image_volume(after, path) {
                findings.warn(format!(
                    "a new task of {name} starts without the data in {path:?}, where only its image declares a volume"
                ));
            }
        }
    }
    Ok(())
}

/// Reports a mount of the spec `after` that takes the place of files which the present task of a service has.
fn refuse(name: &str, mount: &Mount, after: &ServiceSpec, findings: &mut Findings) {
    let path = &mount.target;
    let source = source_of(mount, after);
    let first = "to keep the data, stop its clients and let the server save its memory, as with `redis-cli save`; then";
    let remedy = if local_mounts(after).any(|local| local == mount) {
        format!(
            "{first} run `goatctl cp {name}.1:{path} ./{source}` where ./{source} does not exist yet, and `goatctl volume import \
             {source} ./{source} --owner UID:GID --to NODE` with the user and the node of that task; if the volume {source} exists \
             already, use a new name there and in the file"
        )
    } else {
        format!("{first} get it with `goatctl cp {name}.1:{path} DIR`, put it there, and add --force")
    };
    let text = format!(
        "{path} of {name} changes to {}, and its files are deleted with the volume of its image",
        describe(&source)
    );
    findings.refuse(text, remedy);
}
