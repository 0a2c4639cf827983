//! Backups of a volume whose record goes back, as with an older image of the disk.

use std::fs;
use std::path::PathBuf;

use goat_core::model::backup::empty_start_text;
use goat_core::model::{ClusterId, LifeId, NodeId};
use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{BackupOrder, BackupSettings, TransferOrder};
use serde_json::json;

use crate::crash::Crash;
use crate::node::Node;
use crate::scenario::{ID, Kind, Phase, Scenario, error_of};

fn fill(scenario: &Scenario) {
    scenario.phase.set(Phase::Preparing);
    assert_eq!(scenario.run(Crash::Never).result, Some(Ok(())));
}

fn record_path(node: &Node) -> PathBuf {
    node.dir.path().join("volumes/db/goat-copy.json")
}

fn run_phase(node: &Node, phase: &str) -> String {
    run_order(node, phase, LifeId::ADOPTED, false)
}

fn run_order(node: &Node, phase: &str, life: LifeId, is_confirmed: bool) -> String {
    let settings = Some(BackupSettings { method: "stop".into(), ..BackupSettings::default() });
    let backup = BackupOrder {
        environment: node.store_environment(),
        settings,
        is_confirmed,
        expected_lives: vec![life.to_string()],
        ..BackupOrder::default()
    };
    let order = TransferOrder {
        id: ID.to_string(),
        phase: phase.into(),
        volumes: vec!["db".into()],
        lives: [("db".into(), life.to_string())].into(),
        work: Some(Work::Backup(backup)),
        ..TransferOrder::default()
    };
    error_of(node, order)
}

/// Makes a backup, which becomes the only one in the store.
fn back_up(node: &Node) {
    assert_eq!(run_phase(node, "preparing"), "");
    assert_eq!(run_phase(node, "copying"), "");
    let tags = fs::read_to_string(node.dir.path().join("tags")).expect("read");
    let tags: Vec<&str> = tags.trim().split(',').collect();
    let list = json!([{ "id": "last", "time": "2020-01-01T00:00:00Z", "tags": tags }]);
    fs::write(node.dir.path().join("list"), list.to_string()).expect("written");
}

#[test]
fn a_disk_from_before_the_last_backup_is_not_saved_until_it_is_restored() {
    for is_filled_after_image in [false, true] {
        let scenario = Scenario::new(Kind::Restore, true);
        let node = &scenario.target;
        fill(&scenario);
        let image = fs::read(record_path(node)).expect("read");
        if is_filled_after_image {
            fill(&scenario);
        }
        back_up(node);
        fs::write(record_path(node), image).expect("written");
        for _ in 0..2 {
            assert_eq!(run_phase(node, "preparing"), empty_start_text("db"));
        }
        fill(&scenario);
        back_up(node);
    }
}

#[test]
fn a_load_that_only_the_node_remembers_stops_backups_until_a_restore_or_a_confirmation() {
    for is_restored in [false, true] {
        let scenario = Scenario::new(Kind::Restore, true);
        let node = &scenario.target;
        back_up(node);
        fs::write(record_path(node).with_file_name("goat-incomplete"), "").expect("written");
        for _ in 0..2 {
            assert_eq!(run_phase(node, "preparing"), empty_start_text("db"));
        }
        if is_restored {
            fill(&scenario);
        } else {
            // The managers and the node agree on the life.
            node.runtime.volumes.lock().get_mut("db").expect("it exists").life = Some(LifeId::ADOPTED);
            assert_eq!(run_order(node, "preparing", LifeId::ADOPTED, true), "");
        }
        back_up(node);
    }
}

#[test]
fn neither_a_lost_attempt_nor_an_unusable_record_stops_backups() {
    let node = Scenario::new(Kind::Restore, true).target;
    back_up(&node);
    assert_eq!(run_phase(&node, "copying"), "");
    back_up(&node);
    fs::write(record_path(&node), "damaged").expect("written");
    back_up(&node);
    fs::remove_file(record_path(&node)).expect("removed");
    // Even root cannot replace a directory by a file.
    fs::create_dir(record_path(&node)).expect("created");
    back_up(&node);
    fs::remove_dir(record_path(&node)).expect("removed");
    back_up(&node);
}

#[test]
fn a_volume_that_starts_empty_after_the_preparation_is_not_saved() {
    let node = Scenario::new(Kind::Restore, true).target;
    assert_eq!(run_phase(&node, "preparing"), "");
    node.runtime.volumes.lock().get_mut("db").expect("it exists").life = Some(LifeId::from_bits(77));
    assert_eq!(run_phase(&node, "copying"), empty_start_text("db"));
    assert!(!node.dir.path().join("tags").exists());
}

#[test]
fn a_filled_copy_without_a_task_is_older_than_the_later_use_of_another() {
    let scenario = Scenario::new(Kind::Restore, true);
    let node = &scenario.target;
    let cluster = ClusterId::from_bits(1);
    node.identity.join(cluster).expect("it is in no cluster");
    fill(&scenario);
    for (token, error) in [(10, String::new()), (11, empty_start_text("db"))] {
        let tags = [format!("cluster={cluster}"), format!("node={}", NodeId::from_bits(9)), format!("use={token}")];
        let list = json!([{ "id": "other", "time": "2020-01-01T00:00:00Z", "tags": tags }]);
        fs::write(node.dir.path().join("list"), list.to_string()).expect("written");
        assert_eq!(run_phase(node, "preparing"), error);
    }
}

#[test]
fn a_confirmed_backup_ends_a_disagreement_about_the_life() {
    let node = Scenario::new(Kind::Restore, true).target;
    *node.runtime.records_lives.lock() = true;
    let life = || node.runtime.volumes.lock()["db"].life;
    let unknown = LifeId::from_bits(77);
    node.runtime.volumes.lock().get_mut("db").expect("it exists").life = Some(unknown);
    assert_eq!(run_phase(&node, "preparing"), "");
    assert_eq!(run_phase(&node, "copying"), empty_start_text("db"));
    assert_eq!(life(), Some(unknown), "nobody has confirmed the data");
    assert_eq!(run_order(&node, "preparing", unknown, true), "");
    assert_eq!(life(), Some(unknown), "these managers agree");

    // No leader answers the node's report here, so the order has the life that the backup begins from the start.
    let begun = LifeId::beginning_with(ID.bits(), "db");
    assert_eq!(run_order(&node, "preparing", begun, true), "");
    assert_eq!(life(), Some(begun));
    assert_eq!(run_order(&node, "copying", begun, true), "");
}

#[test]
fn a_new_cluster_does_not_save_the_copy_that_a_move_of_the_former_one_has_left() {
    let scenario = Scenario::new(Kind::Restore, true);
    let node = &scenario.target;
    let former = ClusterId::from_bits(1);
    node.identity.join(ClusterId::from_bits(2)).expect("it is in no cluster");
    let first_use = json!({ "version": 1, "cluster": former, "node": NodeId::from_bits(8), "fencing_token": 10 });
    fs::write(record_path(node).with_file_name("goat-first-use.json"), first_use.to_string()).expect("written");
    let tags = [format!("cluster={former}"), format!("node={}", NodeId::from_bits(9)), "use=11".into()];
    let list = json!([{ "id": "other", "time": "2020-01-01T00:00:00Z", "tags": tags }]);
    fs::write(node.dir.path().join("list"), list.to_string()).expect("written");
    assert_eq!(run_phase(node, "preparing"), empty_start_text("db"));
}
