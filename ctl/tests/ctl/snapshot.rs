//! `goatctl operator snapshot`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use goat_core::archive::{RowCounts, SnapshotHeader, Writer};
use goat_core::model::{ClusterId, Mode, ServiceId, ServiceSpec};
use goat_core::state::command::{Action, Command};
use goat_core::state::{LogPosition, State};
use goat_proto::v1::{self, SnapshotPiece};
use tempfile::TempDir;

use crate::manager::Manager;
use crate::run::goatctl;

pub fn cluster_id() -> String {
    ClusterId::from_bits(7).to_string()
}

/// A snapshot with these services: number, name and replicas. Each has an environment variable of this size, unless it is 0.
pub fn file_with(services: &[(u64, &str, u32)], bytes: usize) -> Vec<u8> {
    file_of(&[state_with(services, bytes)])
}

fn state_with(services: &[(u64, &str, u32)], bytes: usize) -> State {
    let mut state = State::new();
    let service = |(number, name, replicas): &(u64, &str, u32)| {
        let mode = Mode::Replicated { replicas: *replicas };
        let env = if bytes > 0 { [("A".to_owned(), "a".repeat(bytes))].into() } else { Default::default() };
        let spec =
            ServiceSpec { name: (*name).to_owned(), image: "echo:1".into(), mode, env, ..ServiceSpec::default() };
        // Apply the defaults of the wire format.
        let spec = ServiceSpec::try_from(v1::ServiceSpec::from(&spec)).expect("the spec is valid");
        Action::create_service(ServiceId::from_bits(*number), spec)
    };
    let init = Action::InitCluster { id: ClusterId::from_bits(7) };
    for (index, action) in (1..).zip(std::iter::once(init).chain(services.iter().map(service))) {
        state.apply(LogPosition { index, term: 1 }, &Command { now_ms: 1, request: None, action }, &mut Vec::new());
    }
    state
}

/// A snapshot with the rows of all these states.
fn file_of(states: &[State]) -> Vec<u8> {
    let rows = states.iter().flat_map(State::rows).map(|row| (row.key, row.value.expect("no row is deleted here")));
    let rows = BTreeMap::from_iter(rows);
    let mut counts = RowCounts::default();
    rows.iter().for_each(|(key, value)| counts.add(key, value));
    let head =
        SnapshotHeader { cluster_id: cluster_id(), index: 1, term: 1, rows: counts.rows, ..SnapshotHeader::default() };
    let mut writer = Writer::begin(&head);
    for (key, value) in rows {
        writer.row(&key, &value);
    }
    writer.end();
    writer.buffer
}

fn manager_with(snapshot: &[u8]) -> Manager {
    let manager = Manager::start();
    let piece = |data: &[u8]| SnapshotPiece { data: data.to_vec().into(), rows_done: 1, rows: 1 };
    manager.state().pieces = snapshot.chunks(7).map(piece).collect();
    manager
}

fn names(dir: &Path) -> Vec<OsString> {
    fs::read_dir(dir).expect("the directory exists").map(|entry| entry.expect("it is readable").file_name()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_private_and_never_overwrite_a_file() {
    let dir = TempDir::new().expect("create a temporary directory");
    let bytes = file_with(&[], 0);
    let manager = manager_with(&bytes);
    let path = dir.path().join("state.goat");
    let save = format!("operator snapshot save {}", path.display());
    manager.goatctl(&save).await.assert_success();
    assert_eq!(fs::read(&path).expect("the file was saved"), bytes);
    assert_eq!(fs::metadata(&path).expect("the file was saved").permissions().mode() & 0o777, 0o600);
    manager.goatctl(&save).await.assert_failure(1, "already exists").assert_stderr_has("choose another name");
    assert_eq!(names(dir.path()), ["state.goat"]);
    let ended = goatctl("127.0.0.1:1", &format!("operator snapshot inspect {} -o json", path.display())).await;
    assert_eq!((&ended.json()["cluster_id"], &ended.json()["index"]), (&cluster_id().into(), &1.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_snapshot_leaves_no_file() {
    let dir = TempDir::new().expect("create a temporary directory");
    let bytes = file_with(&[], 0);
    let save = format!("operator snapshot save {}", dir.path().join("state.goat").display());
    let broken = manager_with(&bytes);
    broken.state().breaks_stream = true;
    broken.goatctl(&save).await.assert_failure(5, "the connection was lost during the transfer");
    manager_with(&bytes[..bytes.len() - 3]).goatctl(&save).await.assert_failure(1, "the snapshot is truncated");
    assert!(names(dir.path()).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_cannot_be_restored_is_saved_with_a_warning() {
    for (second_name, is_refused) in [("db", false), ("web", true)] {
        let dir = TempDir::new().expect("create a temporary directory");
        let bytes = file_of(&[state_with(&[(1, "web", 1)], 0), state_with(&[(2, second_name, 1)], 0)]);
        let path = dir.path().join("state.goat");
        let ended = manager_with(&bytes).goatctl(&format!("operator snapshot save {}", path.display())).await;
        assert_eq!(ended.assert_success().stderr.contains("a restore would refuse this one"), is_refused, "{ended:?}");
        assert_eq!(fs::read(&path).expect("the file was saved"), bytes);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn inspecting_an_invalid_snapshot_explains_the_problem() {
    let dir = TempDir::new().expect("create a temporary directory");
    let bytes = file_with(&[], 0);
    let path = dir.path().join("state.goat");
    let flipped = |at: usize| {
        let mut bytes = bytes.clone();
        bytes[at] ^= 1;
        bytes
    };
    let mut newer = [&bytes[..8], &9_u32.to_le_bytes()[..], &bytes[12..bytes.len() - 4]].concat();
    let mut checksum = flate2::Crc::new();
    checksum.update(&newer);
    newer.extend(checksum.sum().to_le_bytes());
    let cases = [
        (bytes[..bytes.len() / 2].to_vec(), "the snapshot is truncated"),
        (flipped(bytes.len() - 20), "the snapshot is damaged"),
        (b"name = \"web\"".to_vec(), "not a GOAT snapshot"),
        (newer, "use a newer version"),
    ];
    for (bytes, why) in cases {
        fs::write(&path, bytes).expect("write the file");
        goatctl("127.0.0.1:1", &format!("operator snapshot inspect {}", path.display())).await.assert_failure(1, why);
    }
}
