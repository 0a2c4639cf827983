//! Encoded commands, outcomes and rows, and saved snapshots.

use goat_core::archive::Row;
use goat_core::model::{NodeId, TaskId, Version};
use goat_core::state::command::{Answer, Command, Outcome, Refusal};
use goat_core::state::{LogPosition, State};
use goat_core::{archive, codec};

use super::samples;

pub(super) fn commands() -> Vec<Vec<u8>> {
    samples::commands().iter().map(codec::encode).collect()
}

/// A decoded command must be equal after encoding and decoding it again, and both must have the same effect.
pub(super) fn command(bytes: &[u8]) {
    let Ok(command) = codec::decode::<Command>("command", bytes) else { return };
    let again: Command = codec::decode("command", &codec::encode(&command)).expect("an encoded command can be decoded");
    // Equality holds because commands contain no NaN.
    assert_eq!(again, command);
    let mut state = sample_state();
    let mut other = sample_state();
    for _ in 0..2 {
        let at = LogPosition { index: state.applied_index() + 1, term: 1 };
        let outcome = state.apply(at, &command, &mut Vec::new());
        assert_eq!(outcome, other.apply(at, &again, &mut Vec::new()));
    }
    assert_eq!(state.hash(), other.hash());
}

/// Returns a state with some objects of each kind.
pub(super) fn sample_state() -> State {
    let mut state = State::new();
    for (index, command) in (1..).zip(samples::commands().iter().take(8)) {
        state.apply(LogPosition { index, term: 1 }, command, &mut Vec::new());
    }
    state
}

pub(super) fn outcomes() -> Vec<Vec<u8>> {
    let stale = Outcome::Refused(Refusal::Stale { seen: Version(1), found: Version(2) });
    let invalid = Refusal::Invalid { field: "name".into(), problem: "must not be empty".into() };
    let done = Outcome::Done(Answer::Node { id: NodeId::from_bits(1), version: Version(3) });
    [done, stale, Outcome::Refused(invalid)].iter().map(codec::encode).collect()
}

pub(super) fn outcome(bytes: &[u8]) {
    if let Ok(Outcome::Refused(refusal)) = codec::decode::<Outcome>("outcome", bytes) {
        let _ = refusal.to_string();
    }
}

pub(super) fn ids() -> Vec<Vec<u8>> {
    vec![TaskId::from_bits(7).to_string().into_bytes(), b"0123456789ab".to_vec()]
}

pub(super) fn id(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(id) = text.parse::<TaskId>() {
        assert_eq!(id.to_string(), text);
    }
}

/// Encodes rows: length of the key, length of the value (two bytes each), key, value.
pub(super) fn row_samples() -> Vec<Vec<u8>> {
    let length = |part: &[u8]| (part.len() as u16).to_le_bytes();
    let encode = |(key, value): Row| [&length(&key)[..], &length(&value), &key, &value].concat();
    let rows: Vec<Vec<u8>> = samples::rows_of(&sample_state()).map(encode).collect();
    let all = rows.concat();
    rows.into_iter().chain([all]).collect()
}

fn split(mut bytes: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    while bytes.len() >= 4 {
        let key = usize::from(u16::from_le_bytes([bytes[0], bytes[1]]));
        let value = usize::from(u16::from_le_bytes([bytes[2], bytes[3]]));
        bytes = &bytes[4..];
        let key = key.min(bytes.len());
        let value = value.min(bytes.len() - key);
        rows.push((bytes[..key].to_vec(), bytes[key..key + value].to_vec()));
        bytes = &bytes[key + value..];
    }
    rows
}

/// A valid set of rows must give the same state after writing and reading it again, and commands must be applicable to
/// that state. So a manager can start from rows that another manager wrote.
pub(super) fn rows(bytes: &[u8]) {
    let Ok(mut state) = State::from_rows(split(bytes)) else { return };
    let again = State::from_rows(samples::rows_of(&state)).expect("rows written by a state are valid");
    assert_eq!(again.hash(), state.hash());
    for command in samples::commands() {
        let at = LogPosition { index: state.applied_index().saturating_add(1), term: 1 };
        state.apply(at, &command, &mut Vec::new());
    }
}

pub(super) fn archives() -> Vec<Vec<u8>> {
    let head = archive::SnapshotHeader { cluster_id: "0123456789ab".into(), ..archive::SnapshotHeader::default() };
    let rows = sample_state().rows();
    let full = archive::SnapshotHeader { rows: rows.len() as u64, ..head.clone() };
    let mut writer = archive::Writer::begin(&full);
    for row in &rows {
        writer.row(&row.key, row.value.as_deref().unwrap_or_default());
    }
    writer.end();
    let mut empty = archive::Writer::begin(&head);
    empty.end();
    vec![writer.buffer, empty.buffer]
}

pub(super) fn archive(bytes: &[u8]) {
    let Ok(mut reader) = archive::Reader::begin(bytes) else { return };
    let mut rows = Vec::new();
    while let Ok(Some(row)) = reader.next_row() {
        rows.push(row);
    }
    let _ = State::from_rows(rows);
}
