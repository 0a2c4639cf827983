//! The replicated clock after a leader whose clock was ahead.

use std::time::Duration;

use goat_core::archive::{RowCounts, SnapshotHeader, Writer};
use goat_core::codec;
use goat_core::model::ClusterId;
use goat_core::state::command::{Action, Command};
use goat_core::state::{LogPosition, State};
use goat_proto::v1::ListServicesRequest;
use goat_system::clock::now_ms;

use crate::cluster::{Cluster, request_id, wait_for};
use crate::restore::{lose_all_managers, restore};

const LEAD: Duration = Duration::from_secs(2 * 3_600);

/// A snapshot of a cluster whose leader's clock was ahead.
fn snapshot(now_ms: u64) -> Vec<u8> {
    let (mut state, id) = (State::new(), ClusterId::from_bits(7));
    for (index, action) in (1..).zip([Action::InitCluster { id }, Action::SetFormat { format: codec::FORMAT }]) {
        state.apply(LogPosition { index, term: 1 }, &Command { now_ms, request: None, action }, &mut Vec::new());
    }
    let (rows, mut counts) = (state.rows(), RowCounts::default());
    rows.iter().for_each(|row| counts.add(&row.key, row.value.as_deref().unwrap_or_default()));
    let (cluster_id, rows_total) = (id.to_string(), counts.rows);
    let header = SnapshotHeader { cluster_id, index: 2, term: 1, rows: rows_total, ..SnapshotHeader::default() };
    let mut writer = Writer::begin(&header);
    rows.iter().for_each(|row| writer.row(&row.key, row.value.as_deref().expect("no row is deleted")));
    writer.end();
    writer.buffer
}

/// Creates a service; returns its time of creation by the replicated clock.
async fn create(cluster: &Cluster, number: usize) -> u64 {
    let name = format!("s{number}");
    cluster.create_anywhere(&name, &request_id(number)).await;
    let mut client = cluster.client(0).await;
    let listed = client.list_services(ListServicesRequest::default()).await.expect("the manager answers").into_inner();
    let is_new = |service: &goat_proto::v1::Service| service.spec.as_ref().is_some_and(|spec| spec.name == name);
    listed.services.into_iter().find(is_new).expect("the service was created").created_at_ms
}

/// Otherwise the deadline of a drain would have passed as soon as it is set, and a new task would count as monitored.
#[tokio::test(flavor = "multi_thread")]
async fn the_replicated_clock_advances_while_it_is_ahead_of_the_leaders_clock() {
    let mut cluster = Cluster::of(1, 95, &[]);
    lose_all_managers(&mut cluster);
    let file = cluster.managers[0].data_dir.with_file_name("saved");
    std::fs::write(&file, snapshot(now_ms() + LEAD.as_millis() as u64)).expect("the directory is writable");
    assert_eq!(restore(&cluster.managers[0], &file), (Some(0), String::new()));
    cluster.managers[0].start();
    let first_ms = create(&cluster, 1).await;
    assert!(first_ms > now_ms() + LEAD.as_millis() as u64 / 2, "the clock was set back");
    let mut number = 1;
    wait_for("the replicated clock has advanced by a second", async || {
        number += 1;
        (create(&cluster, number).await >= first_ms + 1_000).then_some(())
    })
    .await;
}
