//! Encoding of replicated values: one format-version byte, then MessagePack with named fields.
//!
//! Because fields are named, a newer build can add fields with defaults and still read older values. If an older build
//! could not read a value, or would lose data when rewriting it, the value has a higher version byte: each value is
//! written in the oldest format that can hold it. The format in use is part of the state. A command
//! (`Action::SetFormat`) raises it once every manager can read the new one; until then nothing newer is proposed.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The format of the first version.
pub const FIRST_FORMAT: u8 = 1;
/// From this format on, commands are applied in bounded pieces, placements are checked again when they are applied, and
/// retries and revocations do not depend on a count or a clock. All managers apply a command by the format in use, so
/// an entry that was written before the format was raised keeps its original effect.
pub const BOUNDED_FORMAT: u8 = 2;
/// From this format on, the revisions of services are recorded, an update that fails is paused or rolled back, and a
/// node's condition excludes only the tasks that it affects.
pub const REVISIONS_FORMAT: u8 = 3;
/// From this format on, a change of several services records its author, and a slot keeps its earlier spec while the
/// update that would replace it is paused.
pub const STACKS_FORMAT: u8 = 4;
/// From this format on, nodes are numbered and services can run on all of them, and an update can start new tasks first or
/// wait after its first tasks.
pub const MODES_FORMAT: u8 = 5;
/// From this format on, services can be jobs.
pub const JOBS_FORMAT: u8 = 6;
/// From this format on, a service can pin the image that its tag stands for and set when nodes pull it, tasks can be
/// spread over the values of a label, and nodes can be paused.
pub const IMAGES_FORMAT: u8 = 7;
/// From this format on, services have settings for their containers, and mounts in memory or with options of a volume.
pub const CONTAINERS_FORMAT: u8 = 8;
/// From this format on, the cluster has settings, runs of a job can overlap, single slots can be restarted, tasks stay
/// with their volumes, and containers and health checks have further options.
pub const SETTINGS_FORMAT: u8 = 9;
/// From this format on, leases grow with the number of nodes, and followers forward commands in batches.
pub const SCALE_FORMAT: u8 = 10;
/// From this format on, the key of secrets can be rotated and locked, containers can join a network of their node, and
/// placement has affinities and further operators.
pub const KEY_RING_FORMAT: u8 = 11;
/// From this format on, the cluster has networks across nodes, and services have ingress ports.
pub const NETWORKS_FORMAT: u8 = 12;
/// The newest format that this build writes and reads. The feature `next-format` makes the build behave like a later
/// version.
pub const FORMAT: u8 = if cfg!(feature = "next-format") { NEXT_FORMAT } else { NETWORKS_FORMAT };
/// A format that only builds with the feature `next-format` can read.
pub const NEXT_FORMAT: u8 = NETWORKS_FORMAT + 1;

/// Fits most tasks and nodes. Applying a command encodes one or more of them.
const TYPICAL_BYTES: usize = 512;

/// Leaves out a field with its default value. Fields that were added later are left out this way, so that managers of all
/// versions write the same bytes as long as nobody uses the fields.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A replicated value.
pub trait Versioned {
    /// Returns the oldest format that can hold this value.
    fn format(&self) -> u8 {
        FIRST_FORMAT
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{what}: no data, expected a format version")]
    Empty { what: &'static str },
    #[error("{what}: format {found} is newer than {FORMAT}, the newest this build reads; upgrade this manager")]
    Newer { what: &'static str, found: u8 },
    #[error("{what}: invalid encoding")]
    Decode { what: &'static str, source: rmp_serde::decode::Error },
}

/// Encodes a value in the oldest format that can hold it.
pub fn encode<T: Serialize + Versioned>(value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(TYPICAL_BYTES);
    out.push(value.format());
    rmp_serde::encode::write_named(&mut out, value).expect("derived serializers and writes to a Vec do not fail");
    out
}

/// Like [`decode`], but also rejects a value that itself requires a newer format than its first byte states.
pub fn decode_checked<T: DeserializeOwned + Versioned>(what: &'static str, bytes: &[u8]) -> Result<T, Error> {
    let value: T = decode(what, bytes)?;
    match value.format() {
        found if found > FORMAT => Err(Error::Newer { what, found }),
        _ => Ok(value),
    }
}

/// Decodes what [`encode`] wrote. `what` names the value in errors.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, Error> {
    match bytes.split_first() {
        None => Err(Error::Empty { what }),
        Some((&found, _)) if found > FORMAT => Err(Error::Newer { what, found }),
        Some((_, body)) => rmp_serde::from_slice(body).map_err(|source| Error::Decode { what, source }),
    }
}
