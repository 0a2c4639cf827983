//! A worker that was reinstalled with an empty data directory: it has a new identity, and its old containers still run.

use goat_proto::v1::{FindOrphansRequest, LabeledContainer};
use tonic::Code;

use crate::cluster::Cluster;
use crate::sessions::{A, session_with_task};
use crate::worker::{self, hello};

const NEW: &str = "bbbbbbbbbbbb";

/// Returns those of the tasks whose containers, left by the old identity, are orphans according to that manager.
pub async fn find_orphans(cluster: &Cluster, at: usize, tasks: &[&str]) -> Vec<String> {
    let container = |task: &&str| LabeledContainer {
        container_id: (*task).to_owned(),
        node_id: A.into(),
        task_id: (*task).to_owned(),
        unattended: true,
    };
    let request = FindOrphansRequest { containers: tasks.iter().map(container).collect() };
    let mut client = cluster.managers[at].dispatcher().await.expect("the manager runs");
    client.find_orphans(request).await.expect("the manager answers").into_inner().container_ids
}

/// No other worker responds here, so without the claim to its name the old node would never be marked down.
#[tokio::test(flavor = "multi_thread")]
async fn a_reinstalled_worker_gets_its_name_back_and_its_old_containers_become_orphans() {
    const UNKNOWN_TASK: &str = "cccccccccccc";
    let cluster = Cluster::start_with(59, &["--worker-heartbeat-ms", "200", "--lease-ttl-ms", "1600"]).await;
    let (mut old, leader, task) = session_with_task(&cluster, "keep").await;
    old.report(1, &task.task_id, "running").await;
    old.wait_for_ack(1).await;
    drop(old);
    let refused = worker::open(&cluster.managers[leader], hello(NEW, "w1")).await.err().expect("the name is taken");
    assert_eq!(refused.code(), Code::AlreadyExists);
    let follower = (leader + 1) % 3;
    let tasks = [task.task_id.as_str(), UNKNOWN_TASK];
    assert_eq!(find_orphans(&cluster, follower, &tasks).await, [UNKNOWN_TASK], "the old node may return");

    let mut new = worker::wait_for_welcome(&cluster.managers[leader], hello(NEW, "w1")).await;
    let nodes = cluster.nodes(leader).await.expect("the manager answers");
    let mut nodes: Vec<_> = nodes.iter().map(|node| (node.name.as_str(), node.state.as_str())).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, [(A, "down"), ("w1", "ready")]);

    let replacement = new.next_assignment(|next| next.service == "web").await;
    assert_eq!(find_orphans(&cluster, follower, &tasks).await, [UNKNOWN_TASK], "its slot does not run elsewhere yet");
    new.report(1, &replacement.task_id, "running").await;
    new.wait_for_ack(1).await;
    assert_eq!(find_orphans(&cluster, follower, &tasks).await, tasks);
}
