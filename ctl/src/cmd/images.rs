//! Pinning images: their tags are resolved to digests, so that all tasks of a service run the same image, also after the
//! tag has moved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use goat_core::model::ServiceSpec;
use goat_core::model::image::canonical_reference;
use goat_core::service_restore::CurrentService;
use goat_proto::convert::image_text;
use goat_proto::v1::{ResolveImageReply, ResolveImageRequest};
use tokio::time::Instant;
use tonic::{Code, Response};

use crate::cli::ResolveImages;
use crate::client::{Client, Control};
use crate::compose::Stack;
use crate::compose::plan::current_spec;
use crate::exit::{Failure, print_stderr};

/// Timeout of one image. The managers answer within 10 s, also if the registry does not.
const TIMEOUT: Duration = Duration::from_secs(12);
/// After a failure that took longer, the registries are considered unreachable, and no further image is resolved.
const MAX_FAILURE_TIME: Duration = Duration::from_secs(2);

/// Resolves the tags of images, each one once.
#[derive(Debug)]
pub struct ImageResolver<'a> {
    client: &'a Client,
    replies: BTreeMap<String, ResolveImageReply>,
    /// The images that keep the digest which their service has.
    kept: BTreeSet<String>,
    is_unreachable: bool,
}

impl<'a> ImageResolver<'a> {
    pub const fn new(client: &'a Client) -> Self {
        Self { client, replies: BTreeMap::new(), kept: BTreeSet::new(), is_unreachable: false }
    }

    /// Returns the digest that the tag of an image has now; `None` if it is unknown, or if the reference has a digest.
    pub async fn digest_of(&mut self, image: &str) -> Option<String> {
        if image.is_empty() || image.contains('@') {
            return None;
        }
        if !self.replies.contains_key(image) {
            let reply = if self.is_unreachable { Err("not tried".to_owned()) } else { self.resolve(image).await };
            let reply = reply.unwrap_or_else(|problem| ResolveImageReply { problem, ..Default::default() });
            self.replies.insert(image.to_owned(), reply);
        }
        Some(self.replies[image].digest.clone()).filter(|digest| !digest.is_empty())
    }

    /// Whether [`Self::digest_of`] has failed for the image.
    pub fn has_failed(&self, image: &str) -> bool {
        self.replies.get(image).is_some_and(|reply| !reply.problem.is_empty())
    }

    /// Returns the digest for a service that runs `current`, after [`Self::digest_of`] has found none for `image`. The same
    /// tag keeps its digest, unless it was built or loaded on a worker since.
    ///
    /// # Errors
    /// The service would get an image that does not exist.
    pub fn fall_back(&mut self, image: &str, current: &ServiceSpec) -> Result<Option<String>, Failure> {
        let Some(reply) = self.replies.get(image).filter(|reply| !reply.problem.is_empty()) else { return Ok(None) };
        if canonical_reference(image) == canonical_reference(&current.image) {
            let digest = current.image_digest.clone().filter(|_| !reply.is_local);
            self.kept.extend(digest.as_ref().map(|_| image.to_owned()));
            return Ok(digest);
        }
        if reply.is_missing {
            let message = format!("the image {image} for {} does not exist: {}", current.name, reply.problem);
            let hint = "nothing was changed; correct the tag or push the image. To skip this check, use --no-resolve-image, \
                        or `apply --resolve-image never`";
            return Err(Failure::failed(message).with_hint(hint));
        }
        Ok(None)
    }

    /// Returns an empty reply if the managers are of a version that resolves no images.
    async fn resolve(&mut self, image: &str) -> Result<ResolveImageReply, String> {
        let (started, request) = (Instant::now(), ResolveImageRequest { image: image.to_owned() });
        let timeout = self.client.timeout().min(TIMEOUT);
        let reply = self.client.unary_with_timeout(timeout, request, async |control: &mut Control, request| {
            match control.resolve_image(request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(ResolveImageReply::default())),
                reply => reply,
            }
        });
        let reply = reply.await.map_err(|failure| failure.message);
        let is_answered = reply.as_ref().is_ok_and(|reply| reply.problem.is_empty() || reply.is_missing);
        self.is_unreachable = !is_answered && started.elapsed() > MAX_FAILURE_TIME;
        reply
    }

    /// Prints which images were not resolved, and why.
    pub fn report(&self) {
        let mut groups: BTreeMap<(&str, bool), Vec<&str>> = BTreeMap::new();
        for (image, reply) in self.replies.iter().filter(|(_, reply)| !reply.problem.is_empty()) {
            groups.entry((&reply.problem, self.kept.contains(image))).or_default().push(image);
        }
        for ((problem, is_kept), images) in groups {
            let effect = match is_kept {
                true => "keeps the digest that it had, since its tag cannot be resolved",
                false => "is not pinned, so nodes may run different images",
            };
            print_stderr(&format!("note: {} {effect}: {problem}", images.join(", ")));
        }
    }
}

/// Sets the digests of a stack's images. A service whose image is the same as in the cluster keeps its digest, unless all
/// tags are resolved again.
pub async fn pin_stack(
    resolver: &mut ImageResolver<'_>,
    stack: &mut Stack,
    current: &[CurrentService],
    resolve: ResolveImages,
) -> Result<(), Failure> {
    // An image that is built has its digest.
    for spec in stack.services.iter_mut().map(|service| &mut service.spec).filter(|spec| spec.image_digest.is_none()) {
        let now = current_spec(current, &spec.name);
        // An exported file has the digest in the reference.
        if let Some(now) = now.filter(|now| now.image_digest.is_some() && image_text(now) == spec.image) {
            spec.image.clone_from(&now.image);
            spec.image_digest.clone_from(&now.image_digest);
            continue;
        }
        spec.image_digest = match (resolve, now.filter(|now| now.image == spec.image)) {
            (ResolveImages::Changed | ResolveImages::Never, Some(same)) => same.image_digest.clone(),
            (ResolveImages::Never, None) => None,
            _ => match (resolver.digest_of(&spec.image).await, now) {
                (None, Some(now)) => resolver.fall_back(&spec.image, now)?,
                (digest, _) => digest,
            },
        };
    }
    Ok(())
}

/// Says which unchanged tags name other images than those that run.
pub async fn note_moved_tags(client: &Client, stack: &Stack, current: &[CurrentService]) {
    let (mut resolver, mut moved) = (ImageResolver::new(client), BTreeSet::new());
    for spec in stack.services.iter().map(|service| &service.spec).filter(|spec| spec.image_digest.is_none()) {
        let now = current_spec(current, &spec.name).filter(|now| now.image == spec.image);
        if let Some(pinned) = now.and_then(|now| now.image_digest.as_ref())
            && resolver.digest_of(&spec.image).await.is_some_and(|digest| digest != *pinned)
        {
            moved.insert(spec.image.as_str());
        }
    }
    if !moved.is_empty() {
        let tags = Vec::from_iter(moved).join(", ");
        print_stderr(&format!(
            "note: the tag has moved to a newer image: {tags}; `apply --resolve-image always` deploys it"
        ));
    }
}
