//! Finds the volumes without data that are mounted inside a volume of the image. The spec alone suggests that such a mount has
//! all data, but the program may write next to it, as PostgreSQL 18 does with the mount of 17.

use std::path::Path;

use goat_core::model::volume::{is_scratch_path, lasting_mounts, may_be_named};
use goat_core::model::{Mount, ServiceSpec};
use goat_proto::v1::Node;

use super::changed_mounts::{declared_paths, has_tasks, mount_at};
use super::volume_sizes;
use crate::client::Client;
use crate::exit::print_stderr;

/// Prints the [`warnings`]. The change that follows reports failures of the managers.
pub async fn warn(client: &Client, spec: &ServiceSpec) {
    if data_mounts(spec).next().is_some()
        && let Ok(reply) = client.list_nodes(None).await
    {
        for warning in warnings(client, &reply.nodes, spec).await {
            print_stderr(&format!("warning: {warning}"));
        }
    }
}

/// Returns the warnings for a service whose tasks will be replaced. A volume that cannot be measured causes none.
pub async fn warnings(client: &Client, nodes: &[Node], spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for path in declared_paths(nodes, spec).filter(|path| mount_at(spec, path).is_none() && !is_scratch_path(path)) {
        let inner = Vec::from_iter(data_mounts(spec).filter(|mount| Path::new(&mount.target).starts_with(path)));
        if inner.is_empty() {
            continue;
        }
        let mut copies = client.list_volumes().await.unwrap_or_default();
        copies.retain(|copy| !copy.is_spare && inner.iter().any(|mount| may_be_named(mount, spec, &copy.name)));
        let sizes = volume_sizes::measure(client, &copies).await;
        if let Some(first) = copies.first()
            && copies.iter().all(|copy| sizes.bytes_of(copy) == Some(0))
        {
            warnings.push(format!(
                "the volume {} has no data, and a new task of {} starts without the files around it in {path:?}, where only \
                 its image declares a volume; if the data is there, mount a named volume at exactly that path",
                first.name, spec.name
            ));
        }
    }
    warnings
}

/// Returns the mounts in which the present tasks of a service are meant to keep data.
fn data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    lasting_mounts(spec).filter(move |mount| !mount.read_only && has_tasks(spec) && spec.job.is_none())
}
