//! Data directories that the programs of earlier commits wrote (`tests/scenarios/upgrades/fixtures`): today's `apply`
//! computes the rows that they computed, and a format that was never released is refused.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use goat_core::codec;
use goat_core::state::{LogPosition, RowHash, State, command};
use goat_manager::raft::machine::{Machine, View};
use goat_raft_store::{EntryId, OfflineStore, RowChanges, StateMachine};
use tempfile::TempDir;

use crate::cluster::exit_and_stderr;

/// The fixtures that today's programs open, with their formats.
const RELEASED: &[(&str, u8)] = &[("format-1", 1), ("format-1-then-12", 12), ("format-12", 12), ("format-13", 13)];

fn unpack(fixture: &str) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../tests/scenarios/upgrades/fixtures/{fixture}.tar.gz"));
    let status = Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(&dir).status();
    assert!(status.expect("tar is installed").success());
    dir
}

/// The rows of a data directory and the commands of its log.
#[derive(PartialEq)]
struct Contents {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    commands: Vec<(EntryId, Vec<u8>)>,
    applied_index: u64,
}

fn read(dir: &Path) -> Contents {
    let store = OfflineStore::open(dir).expect("no manager runs");
    let rows = store.rows().map(|row| row.expect("a readable row"));
    let rows = rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
    let mut commands = Vec::new();
    let visited = store.visit_log(&mut |id, command| commands.extend(command.map(|bytes| (id, bytes.to_vec()))));
    visited.expect("a readable log");
    let applied_index = store.meta().expect("readable records").applied.expect("the manager has run").index;
    Contents { rows, commands, applied_index }
}

fn hash(key: &[u8], value: &[u8]) -> u64 {
    let mut hash = RowHash::default();
    hash.add(key, value);
    hash.finish()
}

/// A manager that joins, or that runs next to a released one, applies the same log.
#[test]
fn the_log_of_a_release_leads_to_the_rows_that_the_release_wrote() {
    for &(fixture, format) in RELEASED {
        let stored = read(&unpack(fixture).path().join("m1"));
        let mut state = State::new();
        for (id, bytes) in stored.commands.iter().filter(|(id, _)| id.index <= stored.applied_index) {
            let command = codec::decode("command", bytes).expect("a known command");
            state.apply(LogPosition { index: id.index, term: id.term }, &command, &mut Vec::new());
            codec::check_released(state.format()).expect("a release skips the formats in between");
        }
        assert_eq!(state.format(), format, "{fixture}");
        let rows = state.rows();
        assert!(rows.iter().map(|row| &row.key).eq(stored.rows.keys()), "{fixture}: other keys");
        for (row, (key, old)) in rows.iter().zip(&stored.rows) {
            let new = row.value.as_deref().expect("no row is deleted");
            let (old_text, new_text) = (old.escape_ascii(), new.escape_ascii());
            assert_eq!(hash(key, new), hash(key, old), "{fixture}: row {key:02x?}\nold {old_text}\nnew {new_text}");
        }
    }
}

#[test]
fn data_of_an_unreleased_format_is_refused_unchanged_with_the_remedy() {
    let dir = unpack("format-11");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, backup, restored) = (path("m1"), path("backup"), path("restored"));
    let (before, address) = (read(data.as_ref()), "127.91.8.1:7700");
    for arguments in [
        &["run", "--data-dir", &data, "--listen", address][..],
        &["recover", "--force-new-cluster", "--yes", "--data-dir", &data],
        &["init", "--from-snapshot", &backup, "--data-dir", &restored, "--name", "m3", "--advertise", address],
    ] {
        let (code, error) = exit_and_stderr(arguments);
        assert_eq!(code, Some(1), "{arguments:?}: {error}");
        assert!(error.contains("format 11,") && error.contains("commit 6d4cfd95"), "{arguments:?}: {error}");
        assert!(read(data.as_ref()) == before, "{arguments:?} has changed the directory");
    }
}

/// The entries after it would have another effect here than on the managers that have applied them.
#[test]
#[should_panic(expected = "format 7, which was never released")]
fn a_follower_stops_at_the_entry_that_begins_an_unreleased_format() {
    let raise = command::Command { now_ms: 0, request: None, action: command::Action::SetFormat { format: 7 } };
    Machine::new(View::new()).apply(EntryId { term: 1, index: 1 }, &codec::encode(&raise), &mut RowChanges::default());
}
