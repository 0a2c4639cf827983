//! The table of [pushed images](crate::model::pushed_image).

use std::collections::BTreeSet;

use super::State;
use super::apply::{Apply, ApplyResult};
use super::command::{Action, Answer, Refusal};
use super::keys::Key;
use crate::model::image::{is_digest, listed_reference};
use crate::model::pushed_image::{MAX_HOLDERS, MAX_PUSHED_IMAGES, MAX_TAGS, UNUSED_FOR_MS, is_hex_digest};
use crate::model::validate::check_reference;
use crate::model::{ImageChange, NodeId, PushedImage, ServiceSpec};

const MAX_ARCHITECTURE_BYTES: usize = 32;
/// The shortest beginning of a digest that identifies an image.
const MIN_PREFIX_CHARS: usize = 6;

impl State {
    /// Returns the pushed images, ordered by digest.
    pub fn pushed_images(&self) -> impl ExactSizeIterator<Item = &PushedImage> {
        self.images.values()
    }

    pub fn pushed_image(&self, digest: &str) -> Option<&PushedImage> {
        self.images.get(digest)
    }

    /// Returns the pushed image that has this tag.
    pub fn tagged_image(&self, reference: &str) -> Option<&PushedImage> {
        let tag = listed_reference(reference);
        self.images.values().find(|image| image.tags.contains(&tag))
    }

    /// Returns the current specs of all services, and the earlier ones that revisions and tasks refer to.
    pub fn all_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services.values().map(|service| &*service.spec).chain(self.old_specs.values().map(|spec| &**spec))
    }

    /// Returns the digests of the images that nothing keeps at this time (Unix ms).
    pub fn unused_images(&self, now_ms: u64) -> Vec<&str> {
        let is_old = |image: &&PushedImage| now_ms.saturating_sub(image.pushed_at_ms) >= UNUSED_FOR_MS;
        let untagged = self.images.values().filter(|image| image.tags.is_empty()).filter(is_old);
        let mut unused: BTreeSet<&str> = untagged.map(|image| image.digest.as_str()).collect();
        if !unused.is_empty() {
            for digest in self.all_specs().filter_map(ServiceSpec::pushed_digest) {
                unused.remove(digest);
            }
        }
        unused.into_iter().collect()
    }
}

impl PushedImage {
    /// Whether a report of this node would add it to the holders.
    pub fn has_room_for(&self, node: NodeId) -> bool {
        !self.holders.contains(&node) && (self.keepers.contains(&node) || self.holders.len() < MAX_HOLDERS)
    }
}

pub(super) fn change_images(apply: &mut Apply<'_>, change: &ImageChange) -> ApplyResult {
    match change {
        ImageChange::Add { image } => add(apply, image)?,
        ImageChange::Remove { reference } => remove(apply, reference)?,
        ImageChange::SetKeepers { digest, keepers } => {
            let state = &*apply.state;
            if let Some(mut image) = state.pushed_image(digest).cloned() {
                image.keepers.clone_from(keepers);
                image.holders.retain(|node| !state.is_node_gone(*node));
                put(apply, image);
            }
        }
        ImageChange::Report { node, gained, lost } => report(apply, *node, gained, lost)?,
        ImageChange::Collect { digest } => {
            if apply.state.unused_images(apply.now_ms).contains(&digest.as_str()) {
                delete(apply, digest);
            }
        }
    }
    Ok(Answer::Nothing)
}

fn put(apply: &mut Apply<'_>, image: PushedImage) {
    apply.write(Key::Image(&image.digest), &image);
    apply.state.images.insert(image.digest.clone(), image);
    apply.changes.images = true;
}

fn delete(apply: &mut Apply<'_>, digest: &str) {
    apply.delete(Key::Image(digest));
    apply.state.images.remove(digest);
    apply.changes.images = true;
}

fn validate(image: &PushedImage) -> Result<(), Refusal> {
    let invalid = |field: &str, problem: String| Refusal::Invalid { field: field.into(), problem };
    for name in image.tags.iter().chain([&image.name]) {
        let checked = check_reference(name).and(if name.contains('@') { Err("it has a digest") } else { Ok(()) });
        checked.map_err(|why| invalid("name", format!("\"{name:.120}\" is not of the form NAME[:TAG]: {why}")))?;
    }
    if !is_hex_digest(&image.digest) || !is_digest(&image.source_id) {
        return Err(invalid(
            "digest",
            "expected 64 hexadecimal digits, and sha256: in front of those of source_id".into(),
        ));
    }
    if image.architecture.len() > MAX_ARCHITECTURE_BYTES {
        return Err(invalid("architecture", format!("is longer than {MAX_ARCHITECTURE_BYTES} bytes")));
    }
    Ok(())
}

fn add(apply: &mut Apply<'_>, new: &PushedImage) -> Result<(), Refusal> {
    validate(new)?;
    let before = apply.state.pushed_image(&new.digest).cloned();
    if before.is_none() && apply.state.images.len() >= MAX_PUSHED_IMAGES {
        let what = format!("there can be {MAX_PUSHED_IMAGES} pushed images; remove some with `goatctl image rm`");
        return Err(Refusal::Impossible { what });
    }
    let PushedImage { mut tags, keepers, holders, stacks, .. } = before.unwrap_or_default();
    tags.extend(new.tags.iter().map(|tag| listed_reference(tag)));
    if tags.len() > MAX_TAGS {
        let what = format!("an image can have {MAX_TAGS} tags; remove some with `goatctl image rm`");
        return Err(Refusal::Impossible { what });
    }
    let others =
        apply.state.pushed_images().filter(|other| other.digest != new.digest && !other.tags.is_disjoint(&tags));
    for other in others.cloned().collect::<Vec<_>>() {
        // A client may just have resolved the tag to the earlier image.
        put(apply, PushedImage { tags: &other.tags - &tags, pushed_at_ms: apply.now_ms, ..other });
    }
    let (name, pushed_at_ms) = (listed_reference(&new.name), apply.now_ms);
    put(apply, PushedImage { name, tags, keepers, holders, stacks, pushed_at_ms, ..new.clone() });
    Ok(())
}

/// Returns the digest of the row that an action would create.
pub(super) fn added_digest<'a>(state: &State, action: &'a Action) -> Option<&'a str> {
    let Action::ChangeImages(ImageChange::Add { image }) = action else { return None };
    state.pushed_image(&image.digest).is_none().then_some(&image.digest)
}

pub(super) fn set_stacks(apply: &mut Apply<'_>, digest: &str, stacks: BTreeSet<String>) {
    if let Some(image) = apply.state.pushed_image(digest).cloned() {
        put(apply, PushedImage { stacks, ..image });
    }
}

fn remove(apply: &mut Apply<'_>, reference: &str) -> Result<(), Refusal> {
    let state = &*apply.state;
    let is_prefix = |image: &&PushedImage| reference.len() >= MIN_PREFIX_CHARS && image.digest.starts_with(reference);
    let image = match (state.tagged_image(reference), &state.pushed_images().filter(is_prefix).collect::<Vec<_>>()[..])
    {
        (Some(image), _) => PushedImage { tags: &image.tags - &[listed_reference(reference)].into(), ..image.clone() },
        (None, [image]) => PushedImage { tags: BTreeSet::new(), ..(*image).clone() },
        _ => {
            let what = format!("no single pushed image has the tag or digest {reference:.120}; see `goatctl image ls`");
            return Err(Refusal::Impossible { what });
        }
    };
    let uses_it = |spec: &ServiceSpec| spec.pushed_digest() == Some(&image.digest);
    let user = state.services().find(|service| !service.removed && uses_it(&service.spec));
    if let Some(service) = user.filter(|_| image.tags.is_empty()) {
        let what = format!("service {} runs the image {reference}; update or remove it first", service.spec.name);
        return Err(Refusal::Impossible { what });
    }
    if image.tags.is_empty() && !state.all_specs().any(uses_it) {
        delete(apply, &image.digest);
    } else {
        put(apply, image);
    }
    Ok(())
}

fn report(apply: &mut Apply<'_>, node: NodeId, gained: &[String], lost: &[String]) -> Result<(), Refusal> {
    apply.node(node)?;
    for digest in gained {
        if let Some(mut image) = apply.state.pushed_image(digest).filter(|image| image.has_room_for(node)).cloned() {
            image.holders.insert(node);
            put(apply, image);
        }
    }
    for digest in lost {
        if let Some(mut image) = apply.state.pushed_image(digest).cloned()
            && image.holders.remove(&node)
        {
            put(apply, image);
        }
    }
    Ok(())
}

/// Refuses a spec whose pushed image does not exist.
pub(super) fn check_admission(state: &State, spec: &ServiceSpec) -> Result<(), Refusal> {
    if spec.pushed_digest().is_none_or(|digest| state.images.contains_key(digest)) {
        return Ok(());
    }
    let problem = format!("the cluster does not have this version of {0}; run `goatctl image push {0}`", spec.image);
    Err(Refusal::Invalid { field: "image".into(), problem })
}
