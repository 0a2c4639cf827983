//! Problems of workers that only requests reveal are warnings of every manager's status.

use goat_proto::v1::Hello;

use crate::cluster::{Cluster, wait_for};
use crate::reinstalled_worker::find_orphans;
use crate::sessions::{A, session_with_task};
use crate::worker::{self, hello};

/// Waits until each manager's status has a warning that starts with `start`, and returns one of them.
async fn wait_for_warning(cluster: &Cluster, start: &str) -> String {
    let mut found = String::new();
    for at in 0..cluster.managers.len() {
        let warning = async || cluster.status(at).await?.warnings.into_iter().find(|text| text.starts_with(start));
        found = wait_for(start, warning).await;
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn every_manager_warns_about_refused_copies_and_containers_without_an_agent() {
    let cluster = Cluster::start(60).await;
    let (old, leader, task) = session_with_task(&cluster, "keep").await;
    // Another worker has found the task's container on its machine.
    let none: [&str; 0] = [];
    assert_eq!(find_orphans(&cluster, (leader + 1) % 3, &[task.task_id.as_str()]).await, none);
    wait_for_warning(&cluster, "containers of worker w1 run without its agent").await;

    let manager = &cluster.managers[leader];
    let of = |instance: &str| Hello { instance_id: instance.into(), ..hello(A, "w1") };
    let (first, _) = worker::open(manager, of("first")).await.expect("no other agent is known");
    drop(old);
    first.send_heartbeats();
    worker::open(manager, of("copy")).await.err().expect("the first agent is alive");
    let warning = wait_for_warning(&cluster, "worker w1 has two agents").await;
    assert!(warning.contains("127.0.0.1") && warning.contains("empty its data directory"), "{warning}");
}
