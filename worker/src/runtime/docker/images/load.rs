//! Loads a pushed image into Docker.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bollard::query_parameters as query;
use futures::TryStreamExt;
use goat_core::model::FailureReason;
use goat_core::model::image::ImageReference;
use goat_proto::images::Hash;

use super::ImageSource;
use super::pulled_images::PulledImages;
use crate::runtime::Error;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};

/// Docker's words in front of the id of an image without tags.
const LOADED: &str = "Loaded image ID: ";

fn unavailable(error: io::Error) -> Error {
    let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    Error::failed(if is_full { FailureReason::DiskFull } else { FailureReason::ImagePullFailed }, error.to_string())
}

/// Makes the image present under the reference `image`.
pub(super) async fn load(
    source: ImageSource,
    pulled_images: Arc<PulledImages>,
    image: String,
    digest: Hash,
) -> Result<(), Error> {
    if with_timeout(timeouts::INSPECT, source.client.inspect_image(&image, None::<query::InspectImageOptions>))
        .await
        .is_ok()
    {
        return Ok(());
    }
    let archive = source.pushed.archive(digest).await.map_err(unavailable)?;
    let options = query::ImportImageOptionsBuilder::default().quiet(true).build();
    let client = source.client.clone().with_timeout(timeouts::UNLIMITED);
    let messages: Vec<_> = client
        .import_image_stream(options, archive, None)
        .try_collect()
        .await
        .map_err(|error| DockerError::from(error).into_pull_error(&image))?;
    let id = messages.iter().rev().find_map(|message| message.stream.as_ref()?.trim().strip_prefix(LOADED));
    let id =
        id.ok_or_else(|| Error::failed(FailureReason::ImagePullFailed, "Docker has loaded no image from the archive"))?;
    let reference = ImageReference::split(&image);
    let options = query::TagImageOptionsBuilder::default().repo(reference.name).tag(reference.version()).build();
    let tagged = with_timeout(timeouts::INSPECT, source.client.tag_image(id, Some(options))).await;
    tagged.map_err(|error| error.into_pull_error(&image))?;
    pulled_images.add(&image, id.to_owned()).await;
    Ok(())
}
