//! Encoding of replicated values: one format-version byte, then MessagePack with named fields.
//!
//! Because fields are named, a newer build can add fields with defaults and still read older values. If an older build
//! could not read a value, or would lose data when rewriting it, the value has a higher version byte: each value is
//! written in the oldest format that can hold it. The format in use is part of the state. A command
//! (`Action::SetFormat`) raises it once every manager can read the new one; until then nothing newer is proposed.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The format of the first release, commit 16b8116.
pub const FIRST_FORMAT: u8 = 1;
/// The format of the second release, commit 6d4cfd95. It adds revisions, global services, jobs, secrets, volumes, networks
/// and most options of services, and commands are applied in bounded pieces. All managers apply a command by the format
/// in use, so an entry that was written before the format was raised keeps its original effect.
pub const SECOND_RELEASE_FORMAT: u8 = 12;
/// From this format on, successors are prepared before a task stops, workers report volumes, tasks without a possible rival
/// are not fenced, and runs of jobs have fixed nodes.
pub const SAFETY_FORMAT: u8 = 13;
/// From this format on, volumes have lives, transfers stop tasks through held successors, and a mount may have a subpath.
pub const LIVES_FORMAT: u8 = 14;
/// The newest format that this build writes and reads.
pub const FORMAT: u8 = LIVES_FORMAT;
/// The format of a later version, for [`act_as_next_version`].
pub const NEXT_FORMAT: u8 = FORMAT + 1;

static ACTS_AS_NEXT_VERSION: AtomicBool = AtomicBool::new(false);

/// Makes this process behave like a later version, for the drill of an upgrade. Must precede all use of the state.
#[cfg(debug_assertions)]
pub fn act_as_next_version() {
    ACTS_AS_NEXT_VERSION.store(true, Ordering::Relaxed);
}

/// Returns [`FORMAT`], unless the process acts as a later version.
pub fn newest_format() -> u8 {
    if cfg!(debug_assertions) && ACTS_AS_NEXT_VERSION.load(Ordering::Relaxed) { NEXT_FORMAT } else { FORMAT }
}

/// Formats that no released build has put in use, and whose rules this build does not have. The second release writes them
/// as version bytes of values, where they mean [`SECOND_RELEASE_FORMAT`].
pub const UNRELEASED_FORMATS: Range<u8> = FIRST_FORMAT + 1..SECOND_RELEASE_FORMAT;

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
    #[error(
        "the data uses format {found}, which was never released and which this build cannot apply; open it with the \
         goat-manager of commit 6d4cfd95, and run `goatctl cluster upgrade` until that manager uses format \
         {SECOND_RELEASE_FORMAT}"
    )]
    Unreleased { found: u8 },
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

/// Rejects the format in use if it is one of [`UNRELEASED_FORMATS`].
pub fn check_released(found: u8) -> Result<(), Error> {
    if UNRELEASED_FORMATS.contains(&found) { Err(Error::Unreleased { found }) } else { Ok(()) }
}

/// Like [`decode`], but also rejects a value that itself requires a newer or an unreleased format.
pub fn decode_checked<T: DeserializeOwned + Versioned>(what: &'static str, bytes: &[u8]) -> Result<T, Error> {
    let value: T = decode(what, bytes)?;
    match value.format() {
        found if found > newest_format() => Err(Error::Newer { what, found }),
        found => check_released(found).map(|()| value),
    }
}

/// Decodes what [`encode`] wrote. `what` names the value in errors.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, Error> {
    match bytes.split_first() {
        None => Err(Error::Empty { what }),
        Some((&found, _)) if found > newest_format() => Err(Error::Newer { what, found }),
        Some((_, body)) => rmp_serde::from_slice(body).map_err(|source| Error::Decode { what, source }),
    }
}
