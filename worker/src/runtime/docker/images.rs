//! Lists the present images and pulls missing ones.

pub(super) mod declared_volumes;
mod load;
pub(super) mod login;
pub(super) mod pulled_images;
pub(super) mod registry_credentials;
pub(super) mod untagged;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::models::CreateImageInfo;
use bollard::query_parameters as query;
use futures::future::{BoxFuture, Shared, WeakShared};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use goat_core::model::image::{ImageReference, canonical_reference};
use goat_core::model::pushed_image::parse_node_reference;
use goat_core::model::{FailureReason, ImageInfo, PullPolicy};
use goat_proto::images::Hash;
use goat_proto::v1::RegistryLogin;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use self::declared_volumes::DeclaredVolumes;
use super::super::Error;
use super::daemon::error::DockerError;
use super::daemon::timeouts::{self, call_daemon, with_timeout};
use crate::images::Images;
use pulled_images::PulledImages;
use registry_credentials::RegistryCredentials;

/// The daemon that pulls images, and the credentials that it needs for that.
#[derive(Debug, Clone)]
pub(super) struct ImageSource {
    pub client: Docker,
    pub credentials: RegistryCredentials,
    /// The cluster's login, which takes precedence.
    pub login: Option<RegistryLogin>,
    pub pushed: Images,
    /// Maximum time without progress.
    pub stall: Duration,
}

impl ImageSource {
    async fn credentials_for(&self, image: &str) -> Result<Option<DockerCredentials>, Error> {
        match self.login.clone() {
            Some(login) => Ok(Some(login::credentials(login))),
            None => self.credentials.for_image(image).await,
        }
    }
}

type Pull = BoxFuture<'static, Result<(), Error>>;

/// Pulls each image at most once at a time: tasks that need the same image share the result, also a failure.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    running: Mutex<HashMap<(String, PullPolicy), WeakShared<Pull>>>,
}

impl Pulls {
    /// Pulls the image if the policy requires it; when this returns successfully, it is present. The pull is aborted only if
    /// no task waits for it any more.
    pub(super) async fn pull(
        &self,
        source: &ImageSource,
        pulled_images: &Arc<PulledImages>,
        image: &str,
        policy: PullPolicy,
    ) -> Result<(), Error> {
        if let Some(digest) = parse_node_reference(image).and_then(Hash::parse) {
            let load = || load::load(source.clone(), pulled_images.clone(), image.to_owned(), digest).boxed();
            return self.join((image, PullPolicy::Missing), load).await;
        }
        if policy == PullPolicy::Never {
            let problem = format!("the node does not have the image {image}, and its pull policy is never");
            return Err(Error::failed(FailureReason::ImageMissing, problem));
        }
        let start = || fetch(source.clone(), pulled_images.clone(), image.to_owned(), policy).boxed();
        self.join((image, policy), start).await
    }

    fn join(&self, (image, policy): (&str, PullPolicy), start: impl FnOnce() -> Pull) -> Shared<Pull> {
        let mut running = self.running.lock();
        let is_running = |pull: &WeakShared<Pull>| pull.upgrade().is_some_and(|pull| pull.peek().is_none());
        running.retain(|_, pull| is_running(pull));
        let key = (image.to_owned(), policy);
        if let Some(pull) = running.get(&key).and_then(WeakShared::upgrade) {
            return pull;
        }
        let pull = start().shared();
        running.extend(pull.downgrade().map(|weak| (key, weak)));
        pull
    }
}

async fn fetch(
    source: ImageSource,
    pulled_images: Arc<PulledImages>,
    image: String,
    policy: PullPolicy,
) -> Result<(), Error> {
    let client = &source.client;
    let present =
        with_timeout(timeouts::INSPECT, client.inspect_image(&image, None::<query::InspectImageOptions>)).await.ok();
    if present.is_some() && policy != PullPolicy::Always {
        return Ok(());
    }
    pull(&source, &image).await?;
    // An image that was present before is not this worker's to remove.
    if let Ok(pulled) =
        with_timeout(timeouts::INSPECT, client.inspect_image(&image, None::<query::InspectImageOptions>)).await
        && present.is_none_or(|present| present.id != pulled.id)
    {
        let id = pulled.id.unwrap_or_default();
        pulled_images.add(&canonical_if_pinned(&image), id.clone()).await;
        add_tag(client, &pulled_images, &image, id).await;
    }
    Ok(())
}

/// Docker knows an image that was pulled by its digest under that digest only.
fn canonical_if_pinned(image: &str) -> String {
    if image.contains('@') { canonical_reference(image) } else { image.to_owned() }
}

/// Gives an image that was pulled by its digest the tag of its reference, so that it is found while the registry is down.
/// A tag that this worker has not set stays where it is.
async fn add_tag(client: &Docker, pulled_images: &PulledImages, image: &str, id: String) {
    let ImageReference { name, tag: Some(tag), digest: Some(_) } = ImageReference::split(image) else { return };
    let tagged = format!("{name}:{tag}");
    match with_timeout(timeouts::INSPECT, client.inspect_image(&tagged, None::<query::InspectImageOptions>)).await {
        Ok(other) if other.id.is_some() && other.id == pulled_images.id_of(&tagged) => {}
        Err(error) if error.is_not_found() => {}
        _ => return,
    }
    let options = query::TagImageOptionsBuilder::default().repo(name).tag(tag).build();
    match with_timeout(timeouts::INSPECT, client.tag_image(&id, Some(options))).await {
        Ok(()) => pulled_images.add(&tagged, id).await,
        Err(error) => warn!(image, error = %error.into_unreachable(), "a pulled image could not be tagged"),
    }
}

/// Returns the digest that the tag of an image has in its registry.
pub(super) async fn resolve(source: &ImageSource, image: &str) -> Result<String, Error> {
    let client = &source.client;
    let local = with_timeout(timeouts::INSPECT, client.inspect_image(image, None::<query::InspectImageOptions>)).await;
    // An image that was pushed to another registry has a digest there.
    let repository = ImageReference::split(image).short_name();
    let has_digest = |digest: &String| digest.split('@').next() == Some(repository);
    if local.as_ref().is_ok_and(|local| !local.repo_digests.iter().flatten().any(has_digest)) {
        return Err(Error::local_image());
    }
    let credentials = source.credentials_for(image).await?;
    // The containerd image store makes up a digest for every image, from its id. Only a registry knows whether it has that.
    let made_up = local.as_ref().ok().and_then(|local| {
        let of_id = format!("{repository}@{}", local.id.as_ref()?);
        local.repo_digests.as_ref()?.contains(&of_id).then_some(of_id)
    });
    if let Some(of_id) = made_up {
        let found = with_timeout(timeouts::REGISTRY, client.inspect_registry_image(&of_id, credentials.clone())).await;
        match found.map_err(|error| error.into_pull_error(image)) {
            Err(Error::Failed { reason: FailureReason::ImageNotFound, .. }) => return Err(Error::local_image()),
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    let registry = with_timeout(timeouts::REGISTRY, client.inspect_registry_image(image, credentials));
    match registry.await.map_err(|error| error.into_pull_error(image)) {
        Ok(found) => found
            .descriptor
            .digest
            .ok_or_else(|| Error::failed(FailureReason::ImagePullFailed, "the registry returned no digest")),
        // Tasks can still run the image of this node, so it does not count as missing.
        Err(Error::Failed { reason: FailureReason::ImageNotFound, problem }) if local.is_ok() => {
            Err(Error::failed(FailureReason::ImagePullFailed, problem))
        }
        Err(error) => Err(error),
    }
}

async fn pull(source: &ImageSource, image: &str) -> Result<(), Error> {
    let reference = ImageReference::split(image);
    // Without a tag or digest, the daemon would pull every tag.
    let options =
        query::CreateImageOptionsBuilder::default().from_image(reference.name).tag(reference.version()).build();
    let credentials = source.credentials_for(image).await?;
    wait_for_pull(source.client.create_image(Some(options), None, credentials).boxed(), image, source.stall).await
}

/// Waits for the end of a pull. There is no limit while it makes progress. The containerd image store repeats its last
/// message about each layer, which is none.
async fn wait_for_pull(
    mut messages: BoxStream<'_, Result<CreateImageInfo, bollard::errors::Error>>,
    image: &str,
    stall: Duration,
) -> Result<(), Error> {
    let (mut layers, mut deadline) = (HashMap::new(), Instant::now() + stall);
    while let Some(message) = timeout_at(deadline, messages.next()).await.map_err(|_| stalled(stall))? {
        let message = message.map_err(|error| DockerError::from(error).into_pull_error(image))?;
        let progress = (message.status, message.progress_detail.and_then(|detail| detail.current));
        if layers.insert(message.id, progress.clone()) != Some(progress) {
            deadline = Instant::now() + stall;
        }
    }
    Ok(())
}

fn stalled(stall: Duration) -> Error {
    let problem = format!("the pull was given up: no progress for {} s (pull_stall_after)", stall.as_secs());
    Error::failed(FailureReason::RegistryUnreachable, problem)
}

/// The present images, by each reference that a service may use: tags and digests.
pub(super) async fn list(client: &Docker, declared: &DeclaredVolumes) -> Result<Vec<ImageInfo>, Error> {
    let options = None::<query::ListImagesOptions>;
    let listed = call_daemon(timeouts::LIST, client.list_images(options)).await?;
    let named = listed.iter().filter(|image| !image.repo_tags.is_empty() || !image.repo_digests.is_empty());
    let volumes = declared.of_images(client, named.map(|image| image.id.clone()).collect()).await;
    let mut images: Vec<ImageInfo> = listed
        .into_iter()
        .flat_map(|image| {
            let size_bytes = image.size.max(0) as u64;
            let references = image.repo_tags.into_iter().chain(image.repo_digests);
            let named = references.filter(|reference| !reference.contains("<none>"));
            let volumes = volumes.get(&image.id).cloned().unwrap_or_default();
            named.map(|reference| ImageInfo { reference, size_bytes, volumes: volumes.clone() }).collect::<Vec<_>>()
        })
        .collect();
    images.sort_by(|a, b| a.reference.cmp(&b.reference));
    Ok(images)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pull_may_take_any_time_while_it_makes_progress() {
        let pull_with_pauses = |pause: Duration, count: i64, bytes_per_message: i64| {
            let progress = futures::stream::iter(0..count).then(move |number| async move {
                tokio::time::sleep(pause).await;
                let detail = bollard::models::ProgressDetail { current: Some(number * bytes_per_message), total: None };
                let id = Some(format!("layer {}", number % 2));
                Ok(CreateImageInfo { id, progress_detail: Some(detail), ..CreateImageInfo::default() })
            });
            wait_for_pull(progress.boxed(), "a:1", timeouts::PULL_STALL)
        };
        let short_pause = timeouts::PULL_STALL - Duration::from_secs(1);
        assert_eq!(pull_with_pauses(short_pause, 1_000, 1).await, Ok(()), "33 hours");
        let given_up = Err(stalled(timeouts::PULL_STALL));
        assert_eq!(pull_with_pauses(timeouts::PULL_STALL * 2, 1, 1).await, given_up);
        assert_eq!(pull_with_pauses(Duration::from_millis(100), 10_000, 0).await, given_up, "repeated messages");
    }

    #[tokio::test]
    async fn concurrent_pulls_of_an_image_share_one_result() {
        let pulls = Pulls::default();
        let (answer, answered) = tokio::sync::oneshot::channel::<()>();
        let failure = Error::failed(FailureReason::PullDenied, "no");
        let expected = failure.clone();
        let image = ("a:1", PullPolicy::Missing);
        let first = pulls.join(image, || answered.map(|_| Err(expected)).boxed());
        let second = pulls.join(image, || unreachable!("a pull is in progress"));
        answer.send(()).expect("awaited");
        assert_eq!(futures::join!(first, second), (Err(failure.clone()), Err(failure)));
        assert_eq!(
            pulls.join(image, || futures::future::ready(Ok(())).boxed()).await,
            Ok(()),
            "the next pull is a new one"
        );
    }

    #[tokio::test]
    async fn an_abandoned_pull_is_aborted() {
        let pulls = Pulls::default();
        let (ended, has_ended) = tokio::sync::oneshot::channel::<()>();
        let pull = pulls.join(("a:1", PullPolicy::Missing), || {
            async move {
                let _ended = ended;
                futures::future::pending().await
            }
            .boxed()
        });
        assert_eq!(pull.clone().now_or_never(), None);
        drop(pull);
        assert!(has_ended.await.is_err(), "dropped with the pull");
    }
}
