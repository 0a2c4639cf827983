//! Names the data that an update leaves behind in volumes that only an image declares, before any task stops. Compose passes such
//! a volume on to the next container; GOAT and Swarm do not.

use goat_core::model::image::listed_reference;
use goat_core::model::volume::{is_scratch_path, loses_image_volume};
use goat_core::model::{Mode, ServiceSpec};
use goat_proto::v1::Node;

use super::findings::Findings;
use super::mounts::{Comparison, has_same_program};
use crate::client::Client;
use crate::cmd::changed_mounts::{mount_at, source_of};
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
    let is_step = |name: &String| comparison.current.iter().any(|other| other.spec.placement.after.contains(name));
    changes.retain(|(before, _)| before.mode != (Mode::Replicated { replicas: 0 }) && !is_step(&before.name));
    if changes.is_empty() {
        return Ok(());
    }
    let nodes = client.list_nodes(None).await?.nodes;
    for (before, after) in changes {
        let name = &before.name;
        for path in lost_paths(&nodes, before) {
            // The user who names the volume wants its data to stay.
            if let Some(mount) = mount_at(after, path).filter(|mount| comparison.known.lacks(mount, after)) {
                let volume = source_of(mount, after);
                findings.refuse(
                    format!("{path} of {name} changes from the volume of its image to the new, empty volume {volume}"),
                    format!(
                        "to keep the data, run `goatctl cp {name}.1:{path} ./{volume}` while nothing writes it, and `goatctl volume \
                         import {volume} ./{volume} --owner UID:GID --to NODE` with the user and the node of that task"
                    ),
                );
            } else if let Some(mount) = mount_at(after, path).filter(|mount| mount.source.starts_with('/')) {
                findings.refuse(
                    format!("{path} of {name} changes from the volume of its image to the path {}", mount.source),
                    format!("to keep the data, get it with `goatctl cp {name}.1:{path} DIR`, and put it into that path of the node"),
                );
            } else if loses_image_volume(after, path) {
                findings.warn(format!(
                    "a new task of {name} starts without the data in {path:?}, where only its image declares a volume"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the paths whose data ends with the tasks of a spec, if a node has reported its image.
fn lost_paths<'a>(nodes: &'a [Node], spec: &'a ServiceSpec) -> impl Iterator<Item = &'a String> {
    let reference = listed_reference(&spec.image_reference());
    let mut images = nodes.iter().flat_map(|node| &node.inventory).flat_map(|inventory| &inventory.images);
    let image = images.find(|image| image.reference == reference && !image.volumes.is_empty());
    image
        .into_iter()
        .flat_map(|image| &image.volumes)
        .filter(|path| loses_image_volume(spec, path) && !is_scratch_path(path))
}
