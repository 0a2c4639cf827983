//! Keeps the fields of a spec that a client does not know. A client drops such fields when it decodes a spec, so the spec
//! that it sends back would erase them.
//!
//! A client declares the fields that it was compiled with in the metadata of its request. The manager copies all others from
//! the current spec. Both sides work from the `.proto` files, so a new field needs no entry here.
//!
//! ```text
//! goat-spec-fields: ServiceSpec:1-35,40 Mount:1-7 ...
//! ```

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field};
use tonic::Request;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::convert::Error;
use crate::v1;

/// Metadata key of a request with a spec: the fields that the client knows.
const SPEC_FIELDS: &str = "goat-spec-fields";
const ROOT: &str = "ServiceSpec";

/// The fields of clients of format 1. They declare nothing.
const FORMAT_1_FIELDS: &str = "ServiceSpec:1-19 Resources:1-3 Port:1-3 Mount:1-3 RestartPolicy:1-5 Constraint:1-3 \
    HealthCheck:1-7 HttpProbe:1-2 TcpProbe:1 CommandProbe:1";
/// The fields of clients of format 12, the last ones that declare nothing.
const FORMAT_12_FIELDS: &str = "ServiceSpec:1-35,40 Resources:1-3 Port:1-6 Mount:1-6 Tmpfs:1-2 VolumeOptions:1-4 \
    ContainerOptions:1-34 Ulimit:1-3 Device:1-3 NetworkAttachment:1-5 RestartPolicy:1-5 UpdatePolicy:1-7 Constraint:1-4 \
    HealthCheck:1-13 HttpProbe:1-2 TcpProbe:1 CommandProbe:1 GrpcProbe:1-2 ServiceFile:1-8 Job:1-2 Schedule:1-4";

/// The fields that identify an item of a list. Other items are identified by all fields that the client knows.
const KEYS: &[(&str, &[u32])] =
    &[("Mount", &[1, 2]), ("Port", &[1, 2]), ("ServiceFile", &[1, 3]), ("NetworkAttachment", &[1]), ("Ulimit", &[1])];
/// Messages whose absence selects their defaults. The absence of any other message removes it with all its fields.
const GROUPS: &[&str] = &["ContainerOptions", "Job", "Resources", "RestartPolicy", "UpdatePolicy"];

struct Field {
    number: u32,
    is_repeated: bool,
    /// The type, if it is a message other than the entry of a map.
    message: Option<&'static str>,
}

/// The spec and all messages in it.
const MESSAGES: &[(&str, &[Field])] = include!(concat!(env!("OUT_DIR"), "/spec_messages.rs"));

static OWN_DECLARATION: LazyLock<AsciiMetadataValue> =
    LazyLock::new(|| own_declaration().parse().expect("the names of messages are ASCII"));
// Parsed once: nearly every update has one of these.
static OWN: LazyLock<KnownFields> = LazyLock::new(|| own_declaration().parse().expect("it is generated"));
static FORMAT_1: LazyLock<KnownFields> = LazyLock::new(|| FORMAT_1_FIELDS.parse().expect("the constant is valid"));
static FORMAT_12: LazyLock<KnownFields> = LazyLock::new(|| FORMAT_12_FIELDS.parse().expect("the constant is valid"));

/// Declares in a request that its sender knows all fields of this version.
pub fn declare<T>(mut request: Request<T>) -> Request<T> {
    request.metadata_mut().insert(SPEC_FIELDS, OWN_DECLARATION.clone());
    request
}

fn own_declaration() -> String {
    let message = |(name, fields): &(&str, &[Field])| {
        let mut numbers: Vec<u32> = fields.iter().map(|field| field.number).collect();
        numbers.sort_unstable();
        let runs = numbers.chunk_by(|a, b| a + 1 == *b).map(|run| format!("{}-{}", run[0], run[run.len() - 1]));
        format!("{name}:{}", runs.collect::<Vec<_>>().join(","))
    };
    MESSAGES.iter().map(message).collect::<Vec<_>>().join(" ")
}

/// The numbers of the fields that a client knows, by message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownFields {
    numbers: BTreeMap<String, Vec<RangeInclusive<u32>>>,
    is_complete: bool,
}

impl FromStr for KnownFields {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        let message = |text: &str| {
            let (name, ranges) = text.split_once(':')?;
            Some((name.to_owned(), ranges.split_terminator(',').map(range).collect::<Option<_>>()?))
        };
        let messages = text.split_whitespace().map(message).collect::<Option<BTreeMap<_, _>>>();
        let invalid = || Error::new(SPEC_FIELDS, "expected the numbers of fields, as in ServiceSpec:1-35,40 Mount:1-7");
        messages.filter(|messages| messages.contains_key(ROOT)).map(Self::new).ok_or_else(invalid)
    }
}

impl KnownFields {
    fn new(numbers: BTreeMap<String, Vec<RangeInclusive<u32>>>) -> Self {
        let known = Self { numbers, is_complete: false };
        let is_complete =
            MESSAGES.iter().all(|(name, fields)| fields.iter().all(|field| known.knows(name, field.number)));
        Self { is_complete, ..known }
    }

    /// Returns the fields that the sender of a spec knows.
    ///
    /// # Errors
    /// The declaration is invalid.
    pub fn of_sender(metadata: &MetadataMap, spec: &v1::ServiceSpec) -> Result<Cow<'static, Self>, Error> {
        match metadata.get(SPEC_FIELDS) {
            Some(declaration) if *declaration == *OWN_DECLARATION => return Ok(Cow::Borrowed(&OWN)),
            Some(declaration) => return declaration.to_str().unwrap_or_default().parse().map(Cow::Owned),
            None => {}
        }
        // Managers fill in the driver and the strategy, and also later fields such as the mode. A spec with the former and
        // none of the latter went through a client that dropped them.
        let was_read = !spec.driver.is_empty() && !spec.strategy.is_empty();
        let is_oldest = was_read && FORMAT_1.covers(ROOT, &spec.encode_to_vec());
        Ok(Cow::Borrowed(if is_oldest { &FORMAT_1 } else { &FORMAT_12 }))
    }

    /// Whether the client knows all fields of this version.
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns `submitted` with the fields of `current` that the client does not know.
    pub fn keep_unknown(&self, current: &v1::ServiceSpec, submitted: &v1::ServiceSpec) -> v1::ServiceSpec {
        let merged = self.merge(ROOT, &current.encode_to_vec(), &submitted.encode_to_vec());
        let mut spec = v1::ServiceSpec::decode(&merged[..]).expect("the bytes consist of fields of encoded specs");
        // The digest of the previous image would make tasks run that one.
        if spec.image != current.image {
            spec.image_digest.clone_from(&submitted.image_digest);
        }
        spec
    }

    fn knows(&self, message: &str, number: u32) -> bool {
        self.numbers.get(message).is_some_and(|ranges| ranges.iter().any(|range| range.contains(&number)))
    }

    /// Whether an encoded message has only known fields.
    fn covers(&self, message: &str, bytes: &[u8]) -> bool {
        entries(bytes).iter().all(|entry| {
            let inner = fields_of(message).iter().find(|field| field.number == entry.number);
            self.knows(message, entry.number)
                && inner.and_then(|field| field.message).is_none_or(|inner| self.covers(inner, entry.content))
        })
    }

    fn merge(&self, message: &str, current: &[u8], submitted: &[u8]) -> Vec<u8> {
        let [current, submitted] = [current, submitted].map(entries);
        // Of the alternatives of a `oneof`, the last one counts, which must be the client's.
        let (mut kept, mut own) = (Vec::new(), Vec::new());
        for field in fields_of(message) {
            let [before, after] = [&current, &submitted]
                .map(|entries| entries.iter().filter(|entry| entry.number == field.number).collect::<Vec<_>>());
            match field.message {
                _ if after.is_empty() && !self.knows(message, field.number) => {
                    kept.extend(before.iter().flat_map(|entry| entry.bytes));
                }
                None => own.extend(after.iter().flat_map(|entry| entry.bytes)),
                Some(inner) => {
                    for content in self.merge_messages(inner, field.is_repeated, before, &after) {
                        encode_key(field.number, WireType::LengthDelimited, &mut own);
                        encode_varint(content.len() as u64, &mut own);
                        own.extend(content);
                    }
                }
            }
        }
        [kept, own].concat()
    }

    /// Returns the contents of a field whose type is `message`.
    fn merge_messages(
        &self,
        message: &str,
        is_repeated: bool,
        current: Vec<&Entry<'_>>,
        submitted: &[&Entry<'_>],
    ) -> Vec<Vec<u8>> {
        if submitted.is_empty() && GROUPS.contains(&message) {
            let unknown = current.iter().map(|entry| self.merge(message, entry.content, &[]));
            return unknown.filter(|content| !content.is_empty()).collect();
        }
        let key = |entry: &Entry<'_>| if is_repeated { self.key(message, entry.content) } else { Vec::new() };
        let mut by_key: BTreeMap<Vec<u8>, Vec<&[u8]>> = BTreeMap::new();
        for entry in current.into_iter().rev() {
            by_key.entry(key(entry)).or_default().push(entry.content);
        }
        let merge = |entry: &&Entry<'_>| {
            let before = by_key.get_mut(&key(entry)).and_then(Vec::pop);
            self.merge(message, before.unwrap_or_default(), entry.content)
        };
        submitted.iter().map(merge).collect()
    }

    fn key(&self, message: &str, bytes: &[u8]) -> Vec<u8> {
        let numbers = KEYS.iter().find(|(name, _)| *name == message).map(|(_, numbers)| numbers);
        let is_key = |number| numbers.map_or_else(|| self.knows(message, number), |numbers| numbers.contains(&number));
        entries(bytes).iter().filter(|entry| is_key(entry.number)).flat_map(|entry| entry.bytes).copied().collect()
    }
}

fn fields_of(message: &str) -> &'static [Field] {
    MESSAGES.iter().find(|(name, _)| *name == message).map_or(&[], |(_, fields)| fields)
}

/// One occurrence of a field in an encoded message.
struct Entry<'a> {
    number: u32,
    /// With the tag and the length.
    bytes: &'a [u8],
    /// Without them.
    content: &'a [u8],
}

/// Splits a message that prost has encoded.
fn entries(mut rest: &[u8]) -> Vec<Entry<'_>> {
    let mut next = || {
        let start = rest;
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let value = rest;
        skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        let mut content = &value[..value.len() - rest.len()];
        if wire_type == WireType::LengthDelimited {
            decode_varint(&mut content).ok()?;
        }
        Some(Entry { number, bytes: &start[..start.len() - rest.len()], content })
    };
    std::iter::from_fn(&mut next).collect()
}
