//! Warns of mounts inside a volume of the image. The spec alone suggests that such a mount has all data, but the program may
//! write next to it, as PostgreSQL 18 does with the mount of 17, and WordPress with one for its plugins.

use std::path::Path;

use goat_core::model::text::list;
use goat_core::model::volume::{holds_data, is_scratch_path, keeps_data, may_be_named};
use goat_core::model::{Mount, ServiceSpec};
use goat_proto::v1::Node;

use super::changed_mounts::{has_tasks, mount_at};
use super::image_data::declared_paths;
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

/// Returns the warnings for a service whose tasks will be replaced.
pub async fn warnings(client: &Client, nodes: &[Node], spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for (path, inner) in inner_mounts(nodes, spec) {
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
        } else {
            warnings.push(describe_rest(spec, path, &inner));
        }
    }
    warnings
}

/// Returns the warnings for a service that has just started, whose volumes may still be empty.
pub fn first_warnings(nodes: &[Node], spec: &ServiceSpec) -> Vec<String> {
    inner_mounts(nodes, spec).map(|(path, inner)| describe_rest(spec, path, &inner)).collect()
}

fn describe_rest(spec: &ServiceSpec, path: &str, inner: &[&Mount]) -> String {
    format!(
        "a new task of {} keeps only {} of the files in {path:?}, where its image declares a volume; if others matter, mount a \
         named volume at exactly that path",
        spec.name,
        list(inner.iter().map(|mount| format!("{:?}", mount.target)))
    )
}

/// Returns each path at which only the image declares a volume, and that has mounts with data below it.
fn inner_mounts<'a>(nodes: &'a [Node], spec: &'a ServiceSpec) -> impl Iterator<Item = (&'a String, Vec<&'a Mount>)> {
    let paths = declared_paths(nodes, spec).filter(|path| mount_at(spec, path).is_none() && !is_scratch_path(path));
    let below = |path| Vec::from_iter(data_mounts(spec).filter(|mount| Path::new(&mount.target).starts_with(path)));
    paths.map(move |path| (path, below(path))).filter(|(_, inner)| !inner.is_empty())
}

/// Returns the mounts in which the present tasks of a service are meant to keep data.
fn data_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.mounts.iter().filter(move |mount| holds_data(mount) && has_tasks(spec) && keeps_data(spec))
}
