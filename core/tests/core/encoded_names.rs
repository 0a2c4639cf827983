//! Pins the encoded form of commands, answers and rows, names and their order included.
//!
//! Managers of several versions replicate to each other and must compute the same rows, so a type or field can be
//! renamed in the code only if `#[serde(rename = "...")]` keeps its encoded name. `encoded_names.txt` holds the form
//! that earlier versions write. Lines may be added to it; a line that changes or disappears breaks the format.

mod access_samples;
mod answer_samples;
mod file_samples;
mod handover_samples;
mod job_samples;
mod later_samples;
mod route_samples;
mod samples;
mod transfer_samples;

use std::fmt::Write as _;

use goat_core::archive::SnapshotHeader;
use goat_core::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use goat_core::model::{
    Availability, Cause, Desired, Mode, NodeId, NodeState, RequestId, ServiceId, ServiceSpec, TaskId, TaskState,
    UpdateOrder, UpdatePolicy,
};
use goat_core::state::change::{NodeChange, TaskChange};
use goat_core::state::command::{Action, Answer, Command, FileChange, Outcome, Refusal, Step};
use serde::de::{DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};

/// A decoded value as text, with its fields in the order in which they were encoded.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor).map(Self)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_i64<E>(self, value: i64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_u64<E>(self, value: u64) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_str<E>(self, value: &str) -> Result<String, E> {
        Ok(format!("{value:?}"))
    }

    fn visit_unit<E>(self) -> Result<String, E> {
        Ok("nil".into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<String, A::Error> {
        let mut texts = Vec::new();
        while let Some(Text(text)) = items.next_element()? {
            texts.push(text);
        }
        Ok(format!("[{}]", texts.join(", ")))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<String, A::Error> {
        let mut texts = Vec::new();
        while let Some((Text(key), Text(value))) = entries.next_entry()? {
            texts.push(format!("{}: {value}", key.trim_matches('"')));
        }
        Ok(format!("{{{}}}", texts.join(", ")))
    }
}

fn text_of(bytes: &[u8]) -> String {
    rmp_serde::from_slice::<Text>(bytes).expect("encoded values are valid MessagePack").0
}

fn encoded<T: Serialize>(value: &T) -> String {
    text_of(&rmp_serde::to_vec_named(value).expect("the sample can be encoded"))
}

/// The encoded names of an enum's variants. Serde lists them when it meets an unknown one.
fn variants<T: DeserializeOwned>() -> String {
    let unknown = rmp_serde::to_vec_named("?").expect("a string can be encoded");
    let error = rmp_serde::from_slice::<T>(&unknown).err().expect("no variant is called `?`").to_string();
    let variants = error.split_once("expected ").expect("serde lists the variants").1.replace('`', "");
    // Only builds with debug assertions have this one.
    variants.replace(", Rehearse", "")
}

fn section<T>(out: &mut String, name: &str, items: impl IntoIterator<Item = T>, text: impl Fn(T) -> String) {
    writeln!(out, "\n[{name}]").expect("a string accepts any text");
    for item in items {
        writeln!(out, "{}", text(item)).expect("a string accepts any text");
    }
}

fn actual() -> String {
    let mut out = String::from("The encoded form of samples; see encoded_names.rs.\n");
    let enums = [
        ("action", variants::<Action>()),
        ("step", variants::<Step>()),
        ("answer", variants::<Answer>()),
        ("outcome", variants::<Outcome>()),
        ("refusal", variants::<Refusal>()),
        ("task state", variants::<TaskState>()),
        ("desired", variants::<Desired>()),
        ("cause", variants::<Cause>()),
        ("node state", variants::<NodeState>()),
        ("availability", variants::<Availability>()),
    ];
    section(&mut out, "variants", enums, |(name, variants)| format!("{name}: {variants}"));
    let command = |action| encoded(&Command { now_ms: 7, request: Some(RequestId::from_bits(1)), action });
    section(&mut out, "commands", all_actions(), command);
    section(&mut out, "commands with optional fields", samples::optional_actions(), command);
    section(&mut out, "spec with optional fields", [samples::optional_fields()], |spec| encoded(&spec));
    section(&mut out, "specs with modes", specs_with_modes(), |spec| encoded(&spec));
    section(&mut out, "spec with image options", [samples::image_options()], |spec| encoded(&spec));
    section(&mut out, "spec with container options", [samples::container_options()], |spec| encoded(&spec));
    section(&mut out, "answers", answer_samples::answers(), |answer| encoded(&Outcome::Done(answer)));
    section(&mut out, "refusals", answer_samples::refusals(), |refusal| encoded(&Outcome::Refused(refusal)));
    section(&mut out, "changes", [changes()], |text| text);
    section(&mut out, "snapshot header", [SnapshotHeader::default()], |head| encoded(&head));
    let row = |(key, value): (Vec<u8>, Vec<u8>)| {
        let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{key} format {} {}", value[0], text_of(&value[1..]))
    };
    section(&mut out, "rows", samples::rows(), row);
    section(&mut out, "rows of a service that was rolled back", samples::revision_rows(), row);
    section(&mut out, "commands for jobs", job_samples::actions(), command);
    section(&mut out, "rows of a job", job_samples::rows(), row);
    section(&mut out, "rows of a service with a secret", file_samples::rows(), row);
    section(&mut out, "rows of a service with a volume", later_samples::rows(), row);
    section(&mut out, "a service with a network", later_samples::specs_with_networks(), command);
    section(&mut out, "rows of a service with networks of the cluster", later_samples::network_rows(), row);
    section(&mut out, "commands for handovers", handover_samples::actions(), command);
    section(&mut out, "rows of a handover", handover_samples::rows(), row);
    section(&mut out, "commands for schedules", job_samples::schedule_actions(), command);
    section(&mut out, "runs with fixed nodes after a restore", job_samples::restored_runs(), row);
    section(&mut out, "commands for pushed images", later_samples::image_actions(), command);
    section(&mut out, "row of a pushed image", later_samples::image_rows(), row);
    section(&mut out, "commands for certificates", route_samples::actions(), command);
    section(&mut out, "rows of routes and certificates", route_samples::rows(), row);
    section(&mut out, "commands for transfers and notices", transfer_samples::actions(), command);
    section(&mut out, "rows of transfers and notices", transfer_samples::rows(SAFETY_FORMAT), row);
    section(&mut out, "commands for roles", access_samples::further_actions(), command);
    section(&mut out, "rows of roles and the audit log", access_samples::rows(), row);
    section(&mut out, "commands for lives", transfer_samples::life_actions(), command);
    section(&mut out, "rows of transfers with lives", transfer_samples::rows(LIVES_FORMAT), row);
    section(&mut out, "row of a move with successors", transfer_samples::held_rows(), row);
    out
}

/// Specs of a global service, and of one whose updates start first.
fn specs_with_modes() -> [ServiceSpec; 2] {
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, canary: 1, ..UpdatePolicy::default() };
    [ServiceSpec { mode: Mode::Global, ..ServiceSpec::default() }, ServiceSpec { update, ..ServiceSpec::default() }]
}

fn all_actions() -> Vec<Action> {
    let actions = samples::actions().into_iter().chain(job_samples::user_actions());
    actions.chain(file_samples::actions()).chain(later_samples::actions()).chain(access_samples::actions()).collect()
}

fn changes() -> String {
    let task = TaskChange {
        task: TaskId::from_bits(1),
        service: ServiceId::from_bits(2),
        slot: 3,
        node: Some(NodeId::from_bits(4)),
        from: Some(TaskState::Starting),
        to: Some(TaskState::Running),
        desired: Desired::Running,
        cause: Cause::User,
        detail: Some("detail".into()),
    };
    let node = NodeChange { node: NodeId::from_bits(4), from: Some(NodeState::Ready), to: None };
    format!("{}\n{}", encoded(&task), encoded(&node))
}

#[test]
fn encoded_names_do_not_change() {
    let (actual, expected) = (actual(), include_str!("encoded_names.txt"));
    let is_kept = |line: &&str| actual.lines().any(|other| other == *line);
    let lost: Vec<&str> = expected.lines().filter(|line| !is_kept(line)).collect();
    assert!(lost.is_empty(), "these encoded forms changed:\n{}\n\nall forms:\n{actual}", lost.join("\n"));
    assert_eq!(actual, expected, "new encoded forms are missing in encoded_names.txt");
}

#[test]
fn every_action_and_refusal_has_a_sample() {
    let count = |variants: String| variants.split(", ").count();
    let file_changes = count(variants::<FileChange>());
    assert_eq!(count(variants::<Action>()) - 1 + file_changes, all_actions().len(), "`ChangeFiles` has several");
    assert_eq!(count(variants::<Refusal>()), answer_samples::refusals().len());
    assert_eq!(count(variants::<Answer>()), answer_samples::answers().len());
}
