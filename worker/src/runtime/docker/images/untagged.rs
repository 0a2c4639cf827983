//! The images of running tasks that have lost their reference. `docker image prune -a` leaves a used image only one of its names.
//! The guards of the volumes that such an image declares would otherwise not find it.

use bollard::models::{ContainerSummary, ContainerSummaryStateEnum};
use goat_core::model::ImageInfo;
use goat_core::model::image::{listed_reference, reference_of_tasks, untagged_reference};

use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::labels;
use crate::runtime::docker::daemon::list_containers;
use crate::runtime::docker::daemon::timeouts::{self, call_if_exists};

/// Adds those that declare a volume to the listed images.
pub(in crate::runtime::docker) async fn add(runtime: &DockerRuntime, images: &mut Vec<ImageInfo>) -> Result<(), Error> {
    let running = list_containers(runtime, vec![labels::node_filter(runtime.node)], false).await?;
    for container in running.into_iter().filter(may_have_lost_reference) {
        let (client, id) = (runtime.client()?, container.id.unwrap_or_default());
        let inspected = call_if_exists(timeouts::INSPECT, client.inspect_container(&id, None)).await?;
        let Some(config) = inspected.and_then(|inspected| inspected.config) else { continue };
        let of_service = config.labels.and_then(|mut own| own.remove(labels::IMAGE));
        let listed = listed_reference(&of_service.or(config.image).unwrap_or_default());
        // The configuration of a container has the volumes of its image.
        let mut volumes = super::declared_volumes::as_mounted(&config.volumes.unwrap_or_default());
        // The reference may lead to another image now, or another task may have added this one.
        let entries = || images.iter().filter(|image| reference_of_tasks(&image.reference) == listed);
        volumes.retain(|path| entries().all(|image| !image.volumes.contains(path)));
        if !volumes.is_empty() {
            images.push(ImageInfo { reference: untagged_reference(&listed), size_bytes: 0, volumes });
        }
    }
    images.sort_by(|a, b| a.reference.cmp(&b.reference));
    Ok(())
}

/// Docker lists a container with the id of its image once the reference leads elsewhere. Docker 20.10 can deadlock over the
/// inspection of a paused one.
fn may_have_lost_reference(container: &ContainerSummary) -> bool {
    let [image, id] = [&container.image, &container.image_id]
        .map(|it| it.as_deref().unwrap_or_default().trim_start_matches("sha256:"));
    // A service may also name the image by the beginning of its id.
    id.starts_with(image) && container.state == Some(ContainerSummaryStateEnum::RUNNING)
}
