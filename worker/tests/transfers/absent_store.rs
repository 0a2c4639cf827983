//! A backup to a directory that has had backups, and that the node lacks.

use goat_proto::v1::transfer_order::Work;
use goat_proto::v1::{BackupOrder, BackupSettings, TransferOrder};

use crate::scenario::{ID, Kind, Scenario, error_of};

#[test]
fn a_backup_to_a_store_that_has_stayed_behind_names_the_remedies() {
    let node = Scenario::new(Kind::Restore, true).target;
    let mut environment = node.store_environment();
    environment.last_mut().expect("the store").push_str("/absent");
    let settings = Some(BackupSettings { method: "stop".into(), ..BackupSettings::default() });
    let order = TransferOrder {
        id: ID.to_string(),
        phase: "preparing".into(),
        volumes: vec!["db".into()],
        work: Some(Work::Backup(BackupOrder { environment, settings, ..BackupOrder::default() })),
        ..TransferOrder::default()
    };
    let error = error_of(&node, order);
    assert!(error.contains("mount it, or copy it") && error.contains("--forget"), "{error}");
}
