//! Saves the state from any manager, and compares it with acknowledged writes.

use std::collections::BTreeSet;

use goat_core::archive::{Reader, SnapshotHeader};
use goat_core::state::State;

use crate::cluster::{Cluster, request_id};

async fn saved(cluster: &Cluster, at: usize) -> (SnapshotHeader, State) {
    let file = cluster.save_snapshot(at).await;
    let mut reader = Reader::begin(&file[..]).expect("the token is valid");
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row().expect("the row is intact") {
        rows.push(row);
    }
    (reader.header().clone(), State::from_rows(rows).expect("the rows form a state"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_from_any_manager_contains_all_acknowledged_writes() {
    let cluster = Cluster::start(25).await;
    let mut names = BTreeSet::new();
    for at in [0, 1, 2] {
        let name = format!("s{at}");
        let index = cluster.create_anywhere(&name, &request_id(at)).await.index;
        names.insert(name);
        let (head, state) = saved(&cluster, at).await;
        assert!(head.index >= index && head.services == names.len() as u64, "{head:?}");
        assert_eq!(head.created_by, cluster.managers[at].name);
        assert_eq!(state.cluster_id().map(|id| id.to_string()), Some(head.cluster_id));
        assert_eq!(state.services().map(|service| service.spec.name.clone()).collect::<BTreeSet<_>>(), names);
    }
}
