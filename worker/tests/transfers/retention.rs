//! The last phase of a backup, in a store that has not recorded the size of its first backup.

use std::fs;

use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{BackupOrder, BackupSettings, TransferOrder};
use serde_json::json;

use crate::node::Node;
use crate::scenario::{ID, error_of};

fn last_phase(node: &Node, keep_last: u32) -> TransferOrder {
    let settings = Some(BackupSettings { method: "stop".into(), keep_last, ..BackupSettings::default() });
    let backup = BackupOrder { environment: node.store_environment(), settings, ..BackupOrder::default() };
    TransferOrder {
        id: ID.to_string(),
        phase: "finishing".into(),
        volumes: vec!["db".into()],
        work: Some(Work::Backup(backup)),
        ..TransferOrder::default()
    }
}

/// Whether `--keep-last` deletes a first backup of 100 bytes after attempts of one transfer with these sizes.
fn is_deleted(first_id: &str, later_bytes: &[u64], keep_last: u32) -> bool {
    let node = Node::new();
    let store = node.dir.path();
    let time = "2020-01-01T00:00:00Z";
    let mut list = vec![json!({ "id": first_id, "time": time })];
    for (number, bytes) in later_bytes.iter().enumerate() {
        let tags = [format!("bytes={bytes}"), format!("transfer={ID}")];
        list.push(json!({ "id": number.to_string(), "time": time, "tags": tags }));
    }
    fs::write(store.join("list"), json!(list).to_string()).expect("written");
    fs::write(store.join("_data"), [0_u8; 100]).expect("written");
    assert_eq!(error_of(&node, last_phase(&node, keep_last)), "");
    fs::read_to_string(store.join("forgotten")).is_ok_and(|arguments| arguments.contains(first_id))
}

#[test]
fn a_good_backup_without_a_recorded_size_outlasts_many_small_ones() {
    assert!(!is_deleted("first", &[1; 4], 1));
    assert!(is_deleted("first", &[100; 4], 1));
}

#[test]
fn no_backup_is_deleted_while_a_size_cannot_be_read() {
    assert!(!is_deleted("unreadable", &[1], 1));
}

#[test]
fn a_backup_that_was_saved_twice_counts_once() {
    assert!(!is_deleted("first", &[100; 2], 2));
}

#[test]
fn a_backup_that_the_index_lacks_fails() {
    let node = Node::new();
    let tags = ["bytes=1".to_owned(), format!("transfer={ID}")];
    let list = json!([{ "id": "unindexed", "time": "2020-01-01T00:00:00Z", "tags": tags }]);
    fs::write(node.dir.path().join("list"), list.to_string()).expect("written");
    let error = error_of(&node, last_phase(&node, 1));
    assert!(error.contains("the store has lost a part of its index"), "{error}");
}

#[test]
fn a_restore_does_not_make_the_backups_before_it_known() {
    for (last_backup_at_ms, is_deleted) in [(10, false), (20, true)] {
        let node = Node::new();
        let time = "2020-01-01T00:00:00Z";
        let list = json!([
            { "id": "first", "time": time, "tags": ["bytes=1", "at=20"] },
            { "id": "new", "time": time, "tags": ["bytes=1", "at=40", format!("transfer={ID}")] },
        ]);
        fs::write(node.dir.path().join("list"), list.to_string()).expect("written");
        let mut order = last_phase(&node, 1);
        let Some(Work::Backup(backup)) = &mut order.work else { panic!("it is a backup") };
        backup.last_backup_at_ms = last_backup_at_ms;
        backup.known_until_ms = 30;
        backup.started_at_ms = 40;
        assert_eq!(error_of(&node, order), "");
        assert_eq!(node.dir.path().join("forgotten").exists(), is_deleted);
    }
}
