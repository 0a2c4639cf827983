//! Sizes at and beyond their limits: whatever users and workers send, the log can be replicated and workers receive
//! their tasks.

use goat_proto::v1::{
    Constraint, GetNodeRequest, Hello, ImageInfo, Inventory, ListTasksRequest, ScaleServiceRequest, ServiceSpec,
    worker_message,
};
use tonic::Code;

use crate::cluster::{Cluster, request_id, service_spec, wait_for};
use crate::sessions::{A, session};
use crate::worker::{self, hello};

/// The pending reason of each of the 500 tasks contains the constraint. In a single command this was 10 MB, which no
/// peer accepted, and no later entry was replicated.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_constraint_of_many_pending_tasks_does_not_stop_replication() {
    let cluster = Cluster::start(40).await;
    let (worker, leader) = session(&cluster, A, "w1").await;
    // The reason names the constraint only while the node is ready.
    worker.send_heartbeats();
    let constraint = Constraint::equality("x", true, "a".repeat(20_000));
    let constrained = ServiceSpec { constraints: vec![constraint], ..service_spec("poison", 500) };
    cluster.create_spec(leader, constrained, &request_id(1)).await.expect("a quorum is available");
    // The planner's commands are between these in the log.
    for number in 2..20 {
        let name = format!("after-{number}");
        cluster.create(leader, &name, &request_id(number)).await.expect("writes still succeed");
    }
    wait_for("each task says why it is pending", async || {
        let mut client = cluster.managers[leader].client().await.ok()?;
        let request = ListTasksRequest { service: "poison".into(), ..Default::default() };
        let tasks = client.list_tasks(request).await.ok()?.into_inner().tasks;
        assert!(tasks.iter().all(|task| task.error.len() <= 2_048), "a reason is short");
        (tasks.len() == 500 && tasks.iter().all(|task| task.error.contains("constraint x=="))).then_some(())
    })
    .await;
    cluster.create(leader, "last", &request_id(100)).await.expect("writes still succeed");
}

/// 200 tasks with a spec of 60 KB each are 12 MB, more than one message may have.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_receives_assignments_larger_than_one_message() {
    let cluster = Cluster::start(41).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    worker.send_heartbeats();
    let spec = ServiceSpec { env: [("A".to_owned(), "a".repeat(60_000))].into(), ..service_spec("big", 200) };
    cluster.create_spec(leader, spec, &request_id(1)).await.expect("a quorum is available");
    worker.receive_assignments(200).await;

    // A new session gets the full set: in several messages if the worker supports that, otherwise in a single one if it
    // fits.
    let chunked = Hello { chunked_assignments: true, ..hello(A, "w1") };
    let mut worker = worker::welcomed(&cluster.managers[leader], chunked).await.expect("the manager answers");
    worker.receive_assignments(200).await;
    let mut older = worker::welcomed(&cluster.managers[leader], hello(A, "w1")).await.expect("the manager answers");
    let refused = loop {
        match older.next().await {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert!(refused.message().contains("upgrade goat-worker"), "{refused}");
}

/// The refusal contains the resulting number of tasks and the capacity of the nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_exceeds_the_capacity_of_the_nodes_is_refused_with_figures() {
    let cluster = Cluster::start(44).await;
    let first = cluster
        .create_spec(0, service_spec("first", 100), &request_id(1))
        .await
        .expect("no capacity limit applies without workers");
    let (_worker, leader) = session(&cluster, A, "w1").await;
    let mut client = cluster.client(leader).await;
    // The worker has 8 CPUs and 8 GiB, which is enough memory for 512 tasks.
    let scale =
        |number, replicas| ScaleServiceRequest { request_id: request_id(number), reference: "first".into(), replicas };
    let refused = client.scale_service(scale(2, 100_000)).await.expect_err("far too many");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let expected = "replicas: 100000 would make 100000 tasks, more than the 512 that the only node of this cluster can hold; \
                    add workers, raise max_tasks on them, or ask for at most 512";
    assert_eq!(refused.message(), expected);
    let refused =
        cluster.create_spec(leader, service_spec("second", 413), &request_id(3)).await.expect_err("one too many");
    assert!(refused.message().contains("513 tasks") && refused.message().ends_with("at most 412"), "{refused}");
    cluster
        .create_spec(leader, service_spec("second", 412), &request_id(4))
        .await
        .expect("the size is within the limit");
    // A retry gets its cached response although the capacity is exhausted, and a change without additional tasks
    // succeeds.
    let again =
        cluster.create_spec(leader, service_spec("first", 100), &request_id(1)).await.expect("a retry succeeds");
    assert_eq!(again.id, first.id);
    client.scale_service(scale(5, 100)).await.expect("the number of replicas is unchanged");
}

/// An older worker reports all its images, and repeats them whenever its free disk space changes.
#[tokio::test(flavor = "multi_thread")]
async fn inventories_keep_the_largest_images_and_only_the_newest_is_written() {
    let cluster = Cluster::start(45).await;
    let (worker, leader) = session(&cluster, A, "w1").await;
    let image = |number| ImageInfo { reference: format!("image:{number}"), size_bytes: number, volumes: Vec::new() };
    let full = |disk_free_bytes, conditions| Inventory {
        images: (0..500).map(image).collect(),
        disk_free_bytes,
        conditions,
        ..hello(A, "w1").inventory.expect("the value is set")
    };
    let before = cluster.status(leader).await.expect("the manager answers");
    for number in 0..100 {
        worker.send(worker_message::Message::Inventory(full(number << 30, Vec::new()))).await;
    }
    worker.send(worker_message::Message::Inventory(full(7 << 30, vec!["disk-pressure".into()]))).await;
    let node = wait_for("the newest inventory is applied", async || {
        let request = GetNodeRequest { reference: "w1".into(), read: None };
        let mut client = cluster.managers[leader].client().await.ok()?;
        let inventory = client.get_node(request).await.ok()?.into_inner().inventory?;
        (inventory.conditions == ["disk-pressure"]).then_some(inventory)
    })
    .await;
    assert_eq!((node.images.len(), node.disk_free_bytes), (50, 7 << 30));
    assert!(node.images.iter().all(|image| image.size_bytes >= 450));
    let after = cluster.status(leader).await.expect("the manager answers");
    let written = after.read.expect("the read info is set").index - before.read.expect("the read info is set").index;
    assert!(written <= 5, "{written} entries for 101 inventories");
}
