//! Pins: idle containers that mount a volume while a transfer has stopped its tasks.
//!
//! `docker system prune --volumes` removes all containers that do not run, and then the volumes that they had. Only a running
//! container protects a volume. A node need not have any image with `sleep`, so a pin has an empty one and the node's own program.
//! `prune --all` would also take the images of the stopped tasks, so each of them gets a further pin. That pin also joins a network
//! that a user has made for the task, since any prune takes an unused one.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum, HealthConfig, HostConfig, Mount, MountType,
};
use bollard::query_parameters as query;
use futures::TryStreamExt;
use goat_core::model::{NodeId, TransferId};

use super::daemon::error::into_exec_error;
use super::daemon::list_containers;
use super::daemon::timeouts::{self, with_timeout};
use super::{DockerRuntime, local_networks, volumes};
use crate::runtime::Error;

/// The labels with the node, the transfer and the volume. Those of tasks would make a pin look like one.
const NODE: &str = "io.goat.pin.node";
const TRANSFER: &str = "io.goat.pin.transfer";
const VOLUME: &str = "io.goat.pin.volume";
/// The label of a pin whose image is that of a task, and stays.
const KEEPS_IMAGE: &str = "io.goat.pin.keeps-image";
/// The directories with `sleep` and its libraries, as far as the node has them.
const PROGRAM_DIRS: [&str; 4] = ["/usr", "/bin", "/lib", "/lib64"];
/// A week, after which a pin ends even if its agent never returns.
const LIFETIME_SECONDS: &str = "604800";
/// A tar archive without files.
static EMPTY_ARCHIVE: [u8; 1_024] = [0; 1_024];
/// The user `nobody`.
const USER: &str = "65534:65534";

fn label<'a>(container: &'a ContainerSummary, key: &str) -> Option<&'a str> {
    container.labels.as_ref()?.get(key).map(String::as_str)
}

/// `None` if the container is no pin.
pub(super) fn transfer_of(container: &ContainerSummary) -> Option<TransferId> {
    label(container, TRANSFER)?.parse().ok()
}

/// `None` if the container is no pin.
pub(super) fn node_of(container: &ContainerSummary) -> Option<NodeId> {
    label(container, NODE)?.parse().ok()
}

pub(super) fn volume_of(container: &ContainerSummary) -> Option<&str> {
    label(container, VOLUME)
}

pub(super) async fn list(runtime: &DockerRuntime) -> Result<Vec<ContainerSummary>, Error> {
    list_containers(runtime, vec![format!("{NODE}={}", runtime.node)], true).await
}

pub(super) async fn add(runtime: &DockerRuntime, volume: &str, transfer: TransferId) -> Result<(), Error> {
    let is_same = |pin: &ContainerSummary| transfer_of(pin) == Some(transfer) && volume_of(pin) == Some(volume);
    if list(runtime).await?.iter().any(|pin| is_same(pin) && pin.state == Some(ContainerSummaryStateEnum::RUNNING)) {
        return Ok(());
    }
    remove(runtime, is_same).await?;
    let client = runtime.client()?;
    let options = query::CreateImageOptionsBuilder::default().from_src("-").build();
    let import = client.create_image(Some(options), Some(bollard::body_full(EMPTY_ARCHIVE[..].into())), None);
    let messages: Vec<_> = with_timeout(timeouts::START, import.try_collect()).await.map_err(into_exec_error)?;
    let image =
        messages.into_iter().rev().find_map(|message| message.status.filter(|text| text.starts_with("sha256:")));
    let image = image.ok_or_else(|| Error::agent("Docker has not named the imported image"))?;
    let labels = [(NODE, runtime.node.to_string()), (TRANSFER, transfer.to_string()), (VOLUME, volume.to_owned())];
    let mut labels: HashMap<String, String> = labels.map(|(key, value)| (key.to_owned(), value)).into();
    let name = format!("goat-pin-{transfer}-{volume}");
    start(runtime, &name, body(image, Some(volume), labels.clone())).await?;

    labels.insert(KEEPS_IMAGE.into(), String::new());
    let users = volumes::containers_with(runtime, volume, &["running", "paused"]).await?;
    let mut needs = BTreeSet::new();
    for user in users.iter().filter(|user| transfer_of(user).is_none()) {
        let network = local_networks::of_container(runtime, user).await?;
        needs.extend(user.image_id.clone().map(|image| (image, network)));
    }
    for (number, (image, network)) in needs.into_iter().enumerate() {
        let mut body = body(image, Some(volume), labels.clone());
        if network.is_some() {
            body.host_config.get_or_insert_default().network_mode = network;
        }
        start(runtime, &format!("goat-image-pin-{number}-{transfer}-{volume}"), body).await?;
    }
    Ok(())
}

/// Pins the images of tasks that will come to this node.
pub(super) async fn add_images(runtime: &DockerRuntime, images: &[&str], transfer: TransferId) -> Result<(), Error> {
    remove(runtime, |pin| transfer_of(pin) == Some(transfer) && volume_of(pin).is_none()).await?;
    let labels = [(NODE, runtime.node.to_string()), (TRANSFER, transfer.to_string()), (KEEPS_IMAGE, String::new())];
    let labels: HashMap<String, String> = labels.map(|(key, value)| (key.to_owned(), value)).into();
    for (number, image) in images.iter().enumerate() {
        start(runtime, &format!("goat-image-pin-{number}-{transfer}"), body((*image).to_owned(), None, labels.clone()))
            .await?;
    }
    Ok(())
}

async fn start(runtime: &DockerRuntime, name: &str, body: ContainerCreateBody) -> Result<(), Error> {
    let client = runtime.client()?;
    let options = query::CreateContainerOptionsBuilder::default().name(name).build();
    let created =
        with_timeout(timeouts::START, client.create_container(Some(options), body)).await.map_err(into_exec_error)?;
    let start = client.start_container(&created.id, None::<query::StartContainerOptions>);
    with_timeout(timeouts::START, start).await.map_err(into_exec_error)
}

fn body(image: String, volume: Option<&str>, labels: HashMap<String, String>) -> ContainerCreateBody {
    let mount = |typ, source: &str, target: &str| Mount {
        typ: Some(typ),
        source: Some(source.into()),
        target: Some(target.into()),
        read_only: Some(true),
        ..Mount::default()
    };
    let programs =
        PROGRAM_DIRS.into_iter().filter(|dir| Path::new(dir).exists()).map(|dir| mount(MountType::BIND, dir, dir));
    ContainerCreateBody {
        image: Some(image),
        entrypoint: Some(vec!["sleep".into(), LIFETIME_SECONDS.into()]),
        env: Some(vec!["PATH=/usr/bin:/bin".into()]),
        user: Some(USER.into()),
        working_dir: Some("/".into()),
        healthcheck: Some(HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() }),
        labels: Some(labels),
        host_config: Some(HostConfig {
            mounts: Some(programs.chain(volume.map(|name| mount(MountType::VOLUME, name, "/volume"))).collect()),
            network_mode: Some("none".into()),
            cap_drop: Some(vec!["ALL".into()]),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}

/// Removes some of this node's pins, with their empty images.
pub(super) async fn remove(runtime: &DockerRuntime, is_over: impl Fn(&ContainerSummary) -> bool) -> Result<(), Error> {
    for pin in list(runtime).await?.into_iter().filter(is_over) {
        runtime.remove_by_name(pin.id.as_deref().unwrap_or_default()).await?;
        if label(&pin, KEEPS_IMAGE).is_some() {
            continue;
        }
        let client = runtime.client()?;
        let image = pin.image_id.unwrap_or_default();
        // An image that stays is empty and has no name, so that any prune takes it.
        let _ =
            with_timeout(timeouts::REMOVE, client.remove_image(&image, None::<query::RemoveImageOptions>, None)).await;
    }
    Ok(())
}
