//! Images that users have pushed to the cluster. Workers store their bytes; the state only records which workers do.
//!
//! A spec refers to such an image with the digest `pushed:HEX`, and nodes know it as `goat.invalid/NAME:HEX`. No registry can
//! have that host, so a node never runs another image by mistake.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::image::{ImageReference, is_digest};
use super::{NodeId, ServiceSpec};

/// The number of nodes that keep an image, if the cluster has that many.
pub const COPIES: usize = 3;
/// Maximum number of holders that are recorded in addition to the keepers.
pub const MAX_HOLDERS: usize = 8;
pub const MAX_PUSHED_IMAGES: usize = 1_000;
/// Maximum number of images in the store of one node, which also has those that are about to be added or deleted.
pub const MAX_HELD_IMAGES: usize = 2 * MAX_PUSHED_IMAGES;
/// Maximum number of tags of one image.
pub const MAX_TAGS: usize = 16;
/// Time after its push for which an image without tags and services stays: the service that will use it is created later.
pub const UNUSED_FOR_MS: u64 = 3_600_000;

const PREFIX: &str = "pushed:";
/// The beginning of the references under which nodes store pushed images.
pub const NODE_HOST: &str = "goat.invalid/";

/// The row of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedImage {
    /// The SHA-256 of its manifest, in 64 hexadecimal digits.
    pub digest: String,
    /// The reference under which it was pushed last.
    pub name: String,
    /// References that resolve to this image, and keep it.
    pub tags: BTreeSet<String>,
    /// Its id in the Docker daemon from which it came.
    pub source_id: String,
    pub architecture: String,
    pub size_bytes: u64,
    pub pushed_at_ms: u64,
    /// The nodes that should have it.
    pub keepers: BTreeSet<NodeId>,
    /// The nodes that have reported it.
    pub holders: BTreeSet<NodeId>,
    /// The stacks of the deployer that pushed it first; empty for an administrator.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stacks: BTreeSet<String>,
}

/// A change of the table of images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageChange {
    /// Adds an image, or pushes it again. Its tags leave other images. Keepers and holders are ignored.
    Add {
        image: Box<PushedImage>,
    },
    /// Removes a tag or, for a digest, all tags. The image goes with its last tag, unless a revision has it.
    Remove {
        reference: String,
    },
    SetKeepers {
        digest: String,
        keepers: BTreeSet<NodeId>,
    },
    Report {
        node: NodeId,
        gained: Vec<String>,
        lost: Vec<String>,
    },
    /// Deletes an image if it is still unused.
    Collect {
        digest: String,
    },
}

/// Whether the text can be the digest of a pushed image.
pub fn is_hex_digest(text: &str) -> bool {
    is_digest(&format!("sha256:{text}"))
}

/// Returns the value of [`ServiceSpec::image_digest`] for an image.
pub fn spec_digest(digest: &str) -> String {
    format!("{PREFIX}{digest}")
}

/// Returns the digest in a value of [`ServiceSpec::image_digest`] that names a pushed image.
pub fn parse_spec_digest(text: &str) -> Option<&str> {
    text.strip_prefix(PREFIX).filter(|digest| is_hex_digest(digest))
}

/// Returns the reference under which nodes store an image.
pub fn node_reference(image: &str, digest: &str) -> String {
    let name = ImageReference::split(image).name;
    format!("{NODE_HOST}{}:{digest}", name.rsplit('/').next().unwrap_or(name))
}

/// Returns the digest in a [`node_reference`].
pub fn parse_node_reference(image: &str) -> Option<&str> {
    ImageReference::split(image).tag.filter(|digest| image.starts_with(NODE_HOST) && is_hex_digest(digest))
}

impl ServiceSpec {
    /// Returns the digest of the image, if that was pushed to the cluster.
    pub fn pushed_digest(&self) -> Option<&str> {
        parse_spec_digest(self.image_digest.as_deref()?)
    }
}
