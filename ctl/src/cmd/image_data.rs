//! The data in volumes that only an image declares, and the changes of mounts or images that would leave it behind.

use std::collections::BTreeSet;
use std::path::Path;

use goat_core::model::image::{listed_reference, reference_of_tasks};
use goat_core::model::transfer::TransferKind;
use goat_core::model::volume::{self, may_be_named};
use goat_core::model::{Mount, ServiceSpec};
use goat_proto::v1::{ListTasksRequest, ListTransfersRequest, Node};

use super::changed_mounts::{KnownData, describe, has_tasks, is_lasting, is_local_volume, mount_at, source_of};
use crate::client::{Client, TransfersClient};
use crate::exit::Failure;

/// Returns the paths whose data ends with the tasks of a spec, if a node has reported its image.
pub fn lost_paths<'a>(nodes: &'a [Node], spec: &'a ServiceSpec) -> impl Iterator<Item = &'a String> {
    declared_paths(nodes, spec).filter(|path| volume::loses_image_volume(spec, path) && !volume::is_scratch_path(path))
}

/// Like [`lost_paths`], with those that get a mount although the mounts below them were taken for all their data.
pub fn endangered_paths<'a>(nodes: &'a [Node], before: &'a ServiceSpec, after: &ServiceSpec) -> BTreeSet<&'a String> {
    let added = added_mounts(before, after);
    let is_added = |path: &&String| added.iter().any(|mount| Path::new(&mount.target) == Path::new(path));
    let covered =
        declared_paths(nodes, before).filter(|path| volume::keeps_data(before) && !volume::is_scratch_path(path));
    lost_paths(nodes, before).chain(covered.filter(is_added)).collect()
}

/// Returns the paths at which the image of a spec declares a volume, if a node has reported it.
pub fn declared_paths<'a>(nodes: &'a [Node], spec: &'a ServiceSpec) -> impl Iterator<Item = &'a String> {
    let reference = listed_reference(&spec.image_reference());
    let images = nodes.iter().flat_map(|node| &node.inventory).flat_map(|inventory| &inventory.images);
    let entries = images.filter(|image| reference_of_tasks(&image.reference) == reference);
    entries.flat_map(|image| &image.volumes).collect::<BTreeSet<_>>().into_iter()
}

/// A new mount that takes the place of files which a task has in the volume of its image.
pub struct ImageDataLoss {
    pub text: String,
    pub remedy: String,
}

/// Returns the loss at one of the [`endangered_paths`] of `before`. The user who mounts something there wants the data to stay.
pub async fn image_data_loss(
    client: &Client,
    before: &ServiceSpec,
    after: &ServiceSpec,
    path: &str,
) -> Result<Option<ImageDataLoss>, Failure> {
    for mount in added_mounts(before, after) {
        if Path::new(&mount.target).starts_with(path) && !is_carried_over(client, mount, before, after).await? {
            return Ok(Some(describe_loss(&before.name, mount, after)));
        }
    }
    Ok(None)
}

/// Finds a mount at the volume of the earlier image, around which the new one has its volume, as PostgreSQL 18 has after 17.
pub fn left_mount(nodes: &[Node], before: &ServiceSpec, after: &ServiceSpec) -> Option<ImageDataLoss> {
    let declares = |spec, target: &str| declared_paths(nodes, spec).any(|path| Path::new(path) == Path::new(target));
    let mut kept = after.mounts.iter().filter(|it| is_lasting(it, after) && mount_at(before, &it.target).is_some());
    kept.find_map(|mount| {
        let target = &mount.target;
        let is_around = |path: &&String| Path::new(target).starts_with(path) && mount_at(after, path).is_none();
        let outer = declared_paths(nodes, after).find(is_around)?;
        (declares(before, target) && !declares(after, target) && !declares(before, outer)).then(|| ImageDataLoss {
            text: format!(
                "the new image of {} has its volume at {outer:?} instead of {target:?}, so it may start empty next to {}, and lose \
                 what it writes with each task",
                after.name,
                describe(&source_of(mount, after))
            ),
            remedy: format!("keep the earlier image, or save a dump, mount a new volume at {outer:?}, and load the dump"),
        })
    })
}

/// Returns each [`ImageDataLoss`] of a change as a risk for [`accept`](super::changed_mounts::accept).
pub async fn image_data_risks(
    client: &Client,
    before: &ServiceSpec,
    after: &ServiceSpec,
) -> Result<Vec<String>, Failure> {
    let has_new_image = before.image_reference() != after.image_reference() && !after.mounts.is_empty();
    if !has_tasks(before) || before.job.is_some() || (added_mounts(before, after).is_empty() && !has_new_image) {
        return Ok(Vec::new());
    }
    let nodes = client.list_nodes(None).await?.nodes;
    let mut losses = Vec::from_iter(left_mount(&nodes, before, after));
    for path in endangered_paths(&nodes, before, after) {
        losses.extend(image_data_loss(client, before, after, path).await?);
    }
    Ok(losses.into_iter().map(|ImageDataLoss { text, remedy }| format!("{text}\n      {remedy}")).collect())
}

/// Returns the lasting mounts at targets that had no mount.
fn added_mounts<'a>(before: &ServiceSpec, after: &'a ServiceSpec) -> Vec<&'a Mount> {
    after.mounts.iter().filter(|mount| mount_at(before, &mount.target).is_none() && is_lasting(mount, after)).collect()
}

/// Whether the volume of a new mount can have the files of a present task.
async fn is_carried_over(
    client: &Client,
    mount: &Mount,
    before: &ServiceSpec,
    after: &ServiceSpec,
) -> Result<bool, Failure> {
    // Of a path, the cluster knows nothing. A volume that a service mounts has that service's data.
    let mut copies = KnownData::list(client).await?;
    copies.retain(|copy| !copy.is_spare && may_be_named(mount, after, &copy.name));
    if mount.source.starts_with('/') || copies.is_empty() || copies.iter().any(|copy| !copy.services.is_empty()) {
        return Ok(false);
    }

    // Without a task, no files are at stake.
    let request = ListTasksRequest { service: before.name.clone(), ..ListTasksRequest::default() };
    let tasks = client.find_tasks(request).await?.unwrap_or_default().tasks;
    let present = tasks.iter().filter(|task| task.state().is_none_or(|state| !state.is_terminal()));
    let Some(since_ms) = present.map(|task| task.created_at_ms).min() else { return Ok(true) };

    // A volume from before the task has its files only after an import or a restore, which does not change its age.
    copies.retain(|copy| copy.created_at_ms < since_ms);
    if copies.is_empty() {
        return Ok(true);
    }
    let mut imports = client.unary(ListTransfersRequest::default(), TransfersClient::list_transfers).await?.transfers;
    let kinds = [TransferKind::Import.as_str(), TransferKind::Restore.as_str()];
    imports.retain(|it| kinds.contains(&it.kind.as_str()) && it.phase == "done" && it.started_at_ms >= since_ms);
    Ok(copies.iter().all(|copy| imports.iter().any(|import| import.volumes.contains(&copy.name))))
}

fn describe_loss(name: &str, mount: &Mount, after: &ServiceSpec) -> ImageDataLoss {
    let path = &mount.target;
    let declared = source_of(mount, after);
    // The commands are those for the first replica.
    let source = declared.replace("{{.Task.Slot}}", "1");
    let others =
        if source == declared { "" } else { "; do the same for each other replica, with its number in place of 1" };
    let first = "to keep the data, stop its clients and let the server save its memory, as with `redis-cli save`; then";
    let remedy = if is_local_volume(mount, after) {
        format!(
            "{first} run `goatctl cp {name}.1:{path} ~/{source}` where ~/{source} does not exist yet, and `goatctl volume import \
             {source} ~/{source} --owner UID:GID --to NODE` as an admin, with the user and the node of that task; if the volume {source} exists \
             already, use a new name there and in the mount, or return to its own data with --force"
        )
    } else {
        format!("{first} get it with `goatctl cp {name}.1:{path} DIR`, put it there, and add --force")
    };
    let text = format!(
        "{path} of {name} changes to {}, and its files are deleted with the volume of its image",
        describe(&declared)
    );
    ImageDataLoss { text, remedy: remedy + others }
}
