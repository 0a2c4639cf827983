//! Ids as newtypes: 60 random bits, written as 12 characters of Crockford's base 32.
//!
//! Ids are random rather than time-ordered because people type prefixes of them: ids created at the same moment must
//! not share their leading digits. The random bits come from the caller; this crate generates none.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const LEN: usize = 12;
const MASK: u64 = (1 << 60) - 1;

/// A text that is not a valid id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid id {text:?}: expected 12 characters of 0-9 and a-z without i, l, o and u")]
pub struct ParseIdError {
    text: String,
}

fn encode(value: u64) -> [u8; LEN] {
    let mut out = [0; LEN];
    for (i, digit) in out.iter_mut().enumerate() {
        *digit = DIGITS[(value >> (5 * (LEN - 1 - i)) & 31) as usize];
    }
    out
}

fn decode(text: &str) -> Result<u64, ParseIdError> {
    let error = || ParseIdError { text: text.chars().take(64).collect() };
    if text.len() != LEN {
        return Err(error());
    }
    text.bytes().try_fold(0, |value, byte| {
        let digit = DIGITS.iter().position(|d| *d == byte).ok_or_else(error)?;
        Ok(value << 5 | digit as u64)
    })
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(u64);

        impl $name {
            /// Creates an id from the low 60 bits of a number. For a new id the caller draws the number at random.
            pub const fn from_bits(bits: u64) -> Self {
                Self(bits & MASK)
            }

            /// Returns the range of ids whose text starts with `text`, or `None` if no id can start with it.
            pub fn with_prefix(text: &str) -> Option<std::ops::RangeInclusive<Self>> {
                let bound = |digit: &str| decode(&format!("{text}{}", digit.repeat(LEN.checked_sub(text.len())?))).ok();
                Some(Self(bound("0")?)..=Self(bound("z")?))
            }

            /// The 60 bits.
            pub const fn bits(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(std::str::from_utf8(&encode(self.0)).expect("the digits are ASCII"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                decode(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() { serializer.collect_str(self) } else { serializer.serialize_u64(self.0) }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
                } else {
                    u64::deserialize(deserializer).map(Self::from_bits)
                }
            }
        }
    };
}

id!(
    /// The id of a cluster, created when its first manager starts.
    ClusterId
);
id!(
    /// The id of a worker.
    NodeId
);
id!(
    /// The id of a service.
    ServiceId
);
id!(
    /// The id of a task: one attempt to run one slot on one node.
    TaskId
);
id!(
    /// The id of a move, a backup or a restore of volumes.
    TransferId
);
id!(
    /// The id of a volume's data, from its first empty start. Moves and restores continue a life.
    LifeId
);
id!(
    /// A client's id for one mutation. A retry with the same id gets the first answer and is not applied again.
    RequestId
);

impl LifeId {
    /// The life of the volumes and backups from before [`LIVES_FORMAT`](crate::codec::LIVES_FORMAT), and of volumes that GOAT has not
    /// created.
    pub const ADOPTED: Self = Self(0);

    /// Returns the id of a life that begins with a task or a transfer, whose random id is `seed`.
    pub fn beginning_with(seed: u64, volume: &str) -> Self {
        Self::from_bits(volume.bytes().fold(mix(seed), |value, byte| mix(value ^ u64::from(byte))))
    }
}

/// The version of a row: the log index of the command that wrote it, plus the offset that recoveries and restores have added.
/// Versions never decrease, whereas a restored cluster starts a new log, so a version must not be compared with a log index.
/// 0 is older than every row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(pub u64);

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One round of splitmix64 (Steele et al., "Fast Splittable Pseudorandom Number Generators", 2014).
pub const fn mix(value: u64) -> u64 {
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_can_be_parsed_from_its_text() {
        for bits in [0, 1, 31, 32, MASK, 0x0123_4567_89ab_cdef & MASK] {
            let id = TaskId::from_bits(bits);
            assert_eq!(id.to_string().len(), LEN);
            assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn ids_are_found_by_prefix() {
        let id: TaskId = "0123456789ab".parse().expect("an id");
        for text in ["", "0", "0123456", "0123456789ab"] {
            assert!(TaskId::with_prefix(text).expect("a beginning").contains(&id), "{text}");
        }
        for text in ["1", "0124", "0123456789ac"] {
            assert!(!TaskId::with_prefix(text).expect("a beginning").contains(&id), "{text}");
        }
        for text in ["i", "0123456789abc", "é"] {
            assert_eq!(TaskId::with_prefix(text), None, "{text}");
        }
    }

    #[test]
    fn an_invalid_id_is_refused() {
        for text in ["", "abc", "iiiiiiiiiiii", "ABCDEFGHJKMN", "0123456789abc", "ééééé "] {
            assert!(text.parse::<TaskId>().is_err(), "{text}");
        }
    }
}
