//! `/images/json`: the images that the nodes have reported, by their names. Managers know no ids and no ages of images.

use std::collections::BTreeMap;

use goat_core::model::image::reference_of_tasks;
use serde_json::{Value, json};

use super::request::Call;
use super::response::{self, Reply};

/// The list is meant for a dashboard.
const MAX_IMAGES: usize = 1_000;
const MAX_NODES: usize = 100;

/// Returns an id of Docker's form for the image with this name.
pub(super) fn id_of(reference: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, reference.as_bytes());
    format!("sha256:{}", data_encoding::HEXLOWER.encode(digest.as_ref()))
}

fn describe((reference, bytes): (String, u64)) -> Value {
    let (digests, tags): (Vec<_>, Vec<_>) = [&reference].into_iter().partition(|name| name.contains('@'));
    json!({
        "Id": id_of(&reference), "ParentId": "", "RepoTags": tags, "RepoDigests": digests, "Created": 0, "Size": bytes,
        "VirtualSize": bytes, "SharedSize": -1, "Containers": -1, "Labels": null,
    })
}

pub(super) async fn list(call: Call) -> Reply {
    call.filters(&[])?;
    let group = call.backend.group().await?;
    let images: BTreeMap<_, _> = {
        let state = group.view().read();
        let images = state.nodes().take(MAX_NODES).flat_map(|node| &node.inventory.images);
        let named = images.filter(|image| reference_of_tasks(&image.reference) == image.reference);
        named.map(|image| (image.reference.clone(), image.size_bytes)).collect()
    };
    response::ok(&images.into_iter().take(MAX_IMAGES).map(describe).collect())
}
