//! `goatctl operator snapshot`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use goat_core::archive::{RowCounts, SnapshotHeader, Writer};
use goat_core::model::{ClusterId, Mode, ServiceId, ServiceSpec};
use goat_core::state::command::{Action, Command};
use goat_core::state::{LogPosition, State};
use goat_proto::v1::{self, SnapshotPiece};
use tempfile::TempDir;

use crate::cluster::FakeCluster;
use crate::manager::Manager;
use crate::run::goatctl;

pub fn cluster_id() -> String {
    ClusterId::from_bits(7).to_string()
}

/// A snapshot of a new cluster.
fn file() -> Vec<u8> {
    file_with(&[])
}

/// A snapshot with these services: number, name and replicas.
pub fn file_with(services: &[(u64, &str, u32)]) -> Vec<u8> {
    file_with_large(services, 0)
}

/// A snapshot with services that each have an environment variable of this size.
pub fn file_with_large(services: &[(u64, &str, u32)], bytes: usize) -> Vec<u8> {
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
    let rows = state.rows();
    let mut counts = RowCounts::default();
    rows.iter().for_each(|row| counts.add(&row.key, row.value.as_deref().unwrap_or_default()));
    let head =
        SnapshotHeader { cluster_id: cluster_id(), index: 1, term: 1, rows: counts.rows, ..SnapshotHeader::default() };
    let mut writer = Writer::begin(&head);
    for row in rows {
        writer.row(&row.key, &row.value.expect("no row is deleted here"));
    }
    writer.end();
    writer.buffer
}

fn cluster(bytes: &[u8]) -> Arc<FakeCluster> {
    let cluster = FakeCluster::new();
    let piece = |data: &[u8]| SnapshotPiece { data: data.to_vec().into(), rows_done: 1, rows: 1 };
    cluster.change(|state| state.pieces = bytes.chunks(7).map(piece).collect());
    cluster
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .expect("the file exists")
        .map(|entry| entry.expect("the file exists").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_private_and_never_overwrite_a_file() {
    let (dir, bytes) = (TempDir::new().expect("create a temporary directory"), file());
    let manager = Manager::start(&cluster(&bytes));
    let path = dir.path().join("state.goat");
    let save = format!("operator snapshot save {}", path.display());
    let ended = goatctl(&manager.address, &save).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(fs::read(&path).expect("the file was saved"), bytes);
    assert_eq!(fs::metadata(&path).expect("the file was saved").permissions().mode() & 0o777, 0o600);
    let ended = goatctl(&manager.address, &save).await;
    assert_eq!(ended.code, 1);
    assert!(ended.stderr.contains("already exists") && ended.stderr.contains("choose another name"), "{ended:?}");
    assert_eq!(names(dir.path()), ["state.goat"]);
    let ended = goatctl("127.0.0.1:1", &format!("operator snapshot inspect {} -o json", path.display())).await;
    assert_eq!((&ended.json()["cluster_id"], &ended.json()["index"]), (&cluster_id().into(), &1.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_snapshot_leaves_no_file() {
    let (dir, bytes) = (TempDir::new().expect("create a temporary directory"), file());
    let save = format!("operator snapshot save {}", dir.path().join("state.goat").display());
    let broken = cluster(&bytes);
    broken.change(|state| state.breaks_stream = true);
    let ended = goatctl(&Manager::start(&broken).address, &save).await;
    assert_eq!(ended.code, 5);
    assert!(ended.stderr.contains("the connection was lost during the transfer"), "{ended:?}");
    let ended = goatctl(&Manager::start(&cluster(&bytes[..bytes.len() - 3])).address, &save).await;
    assert_eq!(ended.code, 1);
    assert!(ended.stderr.contains("the snapshot is truncated"), "{ended:?}");
    assert!(names(dir.path()).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn inspecting_an_invalid_snapshot_explains_the_problem() {
    let (dir, bytes) = (TempDir::new().expect("create a temporary directory"), file());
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
        let ended = goatctl("127.0.0.1:1", &format!("operator snapshot inspect {}", path.display())).await;
        assert_eq!(ended.code, 1, "{ended:?}");
        assert!(ended.stderr.contains(why), "{why}: {ended:?}");
    }
}
