//! Pins: idle containers that hold all that tasks need while a transfer has stopped them.
//!
//! `docker system prune` removes all containers that do not run, and then the volumes, networks and images that they had. Only a
//! running container protects those. A node need not have any image with `sleep`, so a pin runs the node's own program.
//!
//! | pin | for each | image |
//! | --- | --- | --- |
//! | of a volume | volume of the transfer, and other volume of its tasks in Docker's directory | an empty one |
//! | of a volume | staging volume, which `docker volume rm` of all dangling volumes would take | an empty one |
//! | of an image | image of those tasks, with a network that a user has made for them | that image |

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum, HealthConfig, HostConfig, Mount, MountType,
    RestartPolicy, RestartPolicyNameEnum, Volume,
};
use bollard::query_parameters as query;
use futures::TryStreamExt;
use goat_core::model::{NodeId, TransferId};

use super::container::{followers, labels};
use super::daemon::error::into_exec_error;
use super::daemon::timeouts::{self, with_timeout};
use super::daemon::{inspect_volume, list_containers};
use super::{DockerRuntime, local_networks, volumes};
use crate::runtime::Error;

/// The labels with the node, the transfer and the volume. Those of tasks would make a pin look like one.
const NODE: &str = "io.goat.pin.node";
const TRANSFER: &str = "io.goat.pin.transfer";
const VOLUME: &str = "io.goat.pin.volume";
/// The label of a pin whose image is that of a task, and stays.
const KEEPS_IMAGE: &str = "io.goat.pin.keeps-image";
/// The directories with `sleep` and its libraries, as far as the node has them. Docker cannot mount a volume that an image declares
/// below one of them, and many images have one in `/usr/src` or `/usr/share`.
const PROGRAM_DIRS: [&str; 6] = ["/usr/bin", "/usr/lib", "/usr/lib64", "/bin", "/lib", "/lib64"];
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

/// Pins a volume, and the needs of the tasks that mount it or share a namespace with those.
pub(super) async fn add(runtime: &DockerRuntime, volume: &str, transfer: TransferId) -> Result<(), Error> {
    add_volume(runtime, volume, transfer).await?;
    let is_of_image =
        |pin: &ContainerSummary| is_running_for(pin, volume, transfer) && label(pin, KEEPS_IMAGE).is_some();
    if list(runtime).await?.iter().any(is_of_image) {
        return Ok(());
    }
    let mut users = volumes::containers_with(runtime, volume, &["running", "paused"]).await?;
    users.retain(|user| transfer_of(user).is_none());
    let tasks = followers::with_companions(runtime, users).await?;
    let mut names = BTreeSet::new();
    for task in &tasks {
        let mounted = task.mounts.iter().flatten().filter_map(|mount| mount.name.as_ref());
        names.extend(mounted.filter(|name| *name != volume && !labels::is_anonymous(task.labels.as_ref(), name)));
    }
    for other in names {
        if inspect_volume(runtime, other).await?.is_some_and(|found| !is_on_device(&found)) {
            add_volume(runtime, other, transfer).await?;
        }
    }
    let mounted = (!has_device(runtime, volume).await?).then_some(volume);
    let mut needs = BTreeSet::new();
    for task in &tasks {
        let network = local_networks::of_container(runtime, task).await?;
        // A prune leaves an image the name by which a container has it. Docker lists the id if that name has moved.
        needs.extend(task.image.clone().map(|image| (image, network)));
    }
    for (number, (image, network)) in needs.into_iter().enumerate() {
        let mut body = body(image, mounted, labels(runtime, transfer, Some(volume), true));
        if network.is_some() {
            body.host_config.get_or_insert_default().network_mode = network;
        }
        start(runtime, &format!("goat-image-pin-{number}-{transfer}-{volume}"), body).await?;
    }
    Ok(())
}

/// The files of such a volume are not in Docker's directory, and its prunes leave them alone.
fn is_on_device(volume: &Volume) -> bool {
    volume.driver != "local" || volume.options.contains_key("device")
}

/// A pin that starts with its machine could mount such a volume before its disk is there. Docker would give that mount to tasks.
async fn has_device(runtime: &DockerRuntime, volume: &str) -> Result<bool, Error> {
    let found = inspect_volume(runtime, volume).await?;
    Ok(found.is_some_and(|found| is_on_device(&found)))
}

fn is_for(pin: &ContainerSummary, volume: &str, transfer: TransferId) -> bool {
    transfer_of(pin) == Some(transfer) && volume_of(pin) == Some(volume)
}

fn is_running_for(pin: &ContainerSummary, volume: &str, transfer: TransferId) -> bool {
    is_for(pin, volume, transfer) && pin.state == Some(ContainerSummaryStateEnum::RUNNING)
}

pub(super) async fn add_volume(runtime: &DockerRuntime, volume: &str, transfer: TransferId) -> Result<(), Error> {
    if list(runtime).await?.iter().any(|pin| is_running_for(pin, volume, transfer)) {
        return Ok(());
    }
    remove(runtime, |pin| is_for(pin, volume, transfer)).await?;
    let client = runtime.client()?;
    let options = query::CreateImageOptionsBuilder::default().from_src("-").build();
    let import = client.create_image(Some(options), Some(bollard::body_full(EMPTY_ARCHIVE[..].into())), None);
    let messages: Vec<_> = with_timeout(timeouts::START, import.try_collect()).await.map_err(into_exec_error)?;
    let image =
        messages.into_iter().rev().find_map(|message| message.status.filter(|text| text.starts_with("sha256:")));
    let image = image.ok_or_else(|| Error::agent("Docker has not named the imported image"))?;
    let mut body = body(image, Some(volume), labels(runtime, transfer, Some(volume), false));
    if has_device(runtime, volume).await? {
        body.host_config.get_or_insert_default().restart_policy = None;
    }
    start(runtime, &format!("goat-pin-{transfer}-{volume}"), body).await
}

fn labels(
    runtime: &DockerRuntime,
    transfer: TransferId,
    volume: Option<&str>,
    keeps_image: bool,
) -> HashMap<String, String> {
    let mut labels = HashMap::from([(NODE.into(), runtime.node.to_string()), (TRANSFER.into(), transfer.to_string())]);
    labels.extend(volume.map(|name| (VOLUME.into(), name.into())));
    labels.extend(keeps_image.then(|| (KEEPS_IMAGE.into(), String::new())));
    labels
}

/// Pins the images of tasks that will come to this node.
pub(super) async fn add_images(runtime: &DockerRuntime, images: &[&str], transfer: TransferId) -> Result<(), Error> {
    remove(runtime, |pin| transfer_of(pin) == Some(transfer) && volume_of(pin).is_none()).await?;
    for (number, image) in images.iter().enumerate() {
        let body = body((*image).to_owned(), None, labels(runtime, transfer, None, true));
        start(runtime, &format!("goat-image-pin-{number}-{transfer}"), body).await?;
    }
    Ok(())
}

async fn start(runtime: &DockerRuntime, name: &str, body: ContainerCreateBody) -> Result<(), Error> {
    let client = runtime.client()?;
    let options = query::CreateContainerOptionsBuilder::default().name(name).build();
    let created =
        with_timeout(timeouts::START, client.create_container(Some(options), body)).await.map_err(into_exec_error)?;
    let start = client.start_container(&created.id, None::<query::StartContainerOptions>);
    with_timeout(timeouts::START, start).await.map(drop).map_err(into_exec_error)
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
        // As the first process, `sleep` ignores SIGTERM, and Docker would wait for it whenever it stops.
        stop_signal: Some("SIGKILL".into()),
        healthcheck: Some(HealthConfig { test: Some(vec!["NONE".into()]), ..HealthConfig::default() }),
        labels: Some(labels),
        host_config: Some(HostConfig {
            mounts: Some(programs.chain(volume.map(|name| mount(MountType::VOLUME, name, "/volume"))).collect()),
            network_mode: Some("none".into()),
            cap_drop: Some(vec!["ALL".into()]),
            // A restart of Docker kills the pin, whereas it ends with 0 after its lifetime.
            restart_policy: Some(RestartPolicy {
                name: Some(RestartPolicyNameEnum::ON_FAILURE),
                maximum_retry_count: None,
            }),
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
