//! `goat-manager recover`: one manager continues alone and ignores the lost ones.

use std::fs;

use crate::cluster::{Cluster, assert_exit, exit_and_stderr, request_id, wait_for};

const FORCED: &str = "--force-new-cluster";

fn recover(cluster: &Cluster, at: usize, more: &[&str]) -> (Option<i32>, String) {
    let dir = cluster.managers[at].data_dir.display().to_string();
    exit_and_stderr(&[&["recover", FORCED, "--data-dir", &dir], more].concat())
}

/// Runs a dry run, an invalid recovery, the recovery itself, and its repetition.
fn assert_recovers(cluster: &Cluster, at: usize) {
    assert_eq!(recover(cluster, at, &[]).0, Some(0));
    assert_eq!(recover(cluster, at, &["--yes", "--advertise", "nowhere"]).0, Some(1));
    let parent = cluster.managers[at].data_dir.parent().expect("the value is set");
    assert_eq!(fs::read_dir(parent).expect("the path exists").count(), 6, "a dry run copies nothing");
    for round in 0..2 {
        let (code, text) = recover(cluster, at, &["--yes"]);
        assert_eq!(code, Some(0), "round {round}: {text}");
    }
}

/// The numbers and roles of the managers.
pub async fn peers(cluster: &Cluster, at: usize) -> Option<Vec<(u64, String)>> {
    Some(cluster.peers(at).await?.into_iter().map(|peer| (peer.id, peer.role)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_manager_keeps_its_data_and_accepts_new_managers() {
    let mut cluster = Cluster::start_with(23, &["--snapshot-entries", "100"]).await;
    let expected: Vec<_> = (0..130).map(|number| format!("s{number:0>3}")).collect();
    for (number, name) in expected.iter().enumerate() {
        cluster.create_anywhere(name, &request_id(number)).await;
    }
    wait_for("the last write is applied on m3", async || (cluster.names(2).await.ok()? == expected).then_some(()))
        .await;
    assert_exit(recover(&cluster, 2, &["--yes"]), 1, &["is in use by another process"]);
    cluster.kill_all();
    assert_recovers(&cluster, 2);
    cluster.managers[2].start();
    let names = wait_for("the single manager leads", async || cluster.names(2).await.ok()).await;
    assert_eq!(names, expected);
    assert_eq!(peers(&cluster, 2).await, Some(vec![(3, "leader".into())]));

    let asked = cluster.managers[2].address.clone();
    for lost in [0, 1] {
        cluster.managers[lost].join_again(&asked);
    }
    cluster.wait_until_all_vote().await;
    cluster.create_anywhere("with-three", &request_id(500)).await;
    let numbers = peers(&cluster, 0).await.expect("the manager is a member");
    // Numbers that the lost managers may have assigned are not assigned again.
    assert_eq!(numbers.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [3, 103, 104]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_managers_that_return_after_a_recovery_are_ignored() {
    let mut cluster = Cluster::start(24).await;
    cluster.create_anywhere("before", &request_id(1)).await;
    wait_for("the write is applied on m3", async || (cluster.names(2).await.ok()?.len() == 1).then_some(())).await;
    cluster.managers[2].kill();
    // Acknowledged, but not received by the third manager: such a write may be lost.
    cluster.create_anywhere("unseen", &request_id(2)).await;
    cluster.managers[0].kill();
    cluster.managers[1].kill();
    assert_eq!(recover(&cluster, 2, &["--yes"]).0, Some(0));

    // The other two managers are a majority of the old group and elect a leader, whose messages the third one must
    // refuse.
    cluster.managers[0].start();
    cluster.managers[1].start();
    wait_for("the old group has a leader", async || (cluster.names(0).await.ok()?.len() == 2).then_some(())).await;
    cluster.managers[2].start();
    wait_for("the single manager leads", async || cluster.names(2).await.ok()).await;
    cluster.create(2, "after", &request_id(3)).await.expect("the single manager accepts writes");
    for number in 10..60 {
        cluster.create(2, &format!("more-{number}"), &request_id(number)).await.expect("writes still succeed");
    }
    let is_there = |names: &[String], name: &str| names.iter().any(|there| there == name);
    let names = cluster.names(2).await.expect("the single manager accepts writes");
    assert!(is_there(&names, "after") && !is_there(&names, "unseen"), "{names:?}");
    assert_eq!(peers(&cluster, 2).await, Some(vec![(3, "leader".into())]));
    assert!(!cluster.names(0).await.expect("the old group still has a majority").contains(&"after".into()));
    // A restart changes nothing, even while the old managers run.
    cluster.managers[2].kill();
    cluster.managers[2].start();
    let names = wait_for("the single manager leads", async || cluster.names(2).await.ok()).await;
    assert!(names.contains(&"more-59".into()), "{names:?}");
    cluster.managers[0].kill();
    cluster.managers[0].start();
    assert_exit(cluster.managers[0].wait_for_exit(), 3, &["was removed from cluster"]);
}
