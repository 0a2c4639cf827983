//! Workers' sessions: hello, assignments, leases, and the consequences of silence.

use std::time::Duration;

use goat_proto::v1::{
    Assignment, Hello, Inventory, ListTasksRequest, RemoveServiceRequest, ServiceSpec, Task, TaskReport,
    WatchEventsRequest, manager_message,
};
use tonic::Code;

use crate::cluster::{Cluster, request_id, service_spec, wait_for};
use crate::worker::{self, Session, expect_welcome, hello};

pub const A: &str = "aaaaaaaaaaaa";
pub const B: &str = "bbbbbbbbbbbb";

/// Opens a session with the leader; returns it with the leader's position.
pub async fn session(cluster: &Cluster, node_id: &str, name: &str) -> (Session, usize) {
    session_through(cluster, 0, hello(node_id, name)).await
}

/// Like [`session`], with the leader that the manager `asked` knows.
async fn session_through(cluster: &Cluster, asked: usize, hello: Hello) -> (Session, usize) {
    wait_for("a leader welcomes the worker", async || {
        let leader = cluster.leader(asked).await?;
        Some((worker::try_welcome(&cluster.managers[leader], hello.clone()).await?, leader))
    })
    .await
}

/// Opens a worker's session with the leader; returns it with the leader's position and the worker's only task.
pub async fn session_with_task(cluster: &Cluster, on_disconnect: &str) -> (Session, usize, Assignment) {
    let (mut worker, leader) = session(cluster, A, "w1").await;
    cluster.create_spec(leader, web(1, on_disconnect), &request_id(1)).await.expect("a quorum is available");
    let task = worker.next_assignment(|_| true).await;
    (worker, leader, task)
}

/// The worker's hello after a reconnect, with the task still running.
fn running(task: &Assignment) -> Hello {
    let report =
        TaskReport { task_id: task.task_id.clone(), state: "running".into(), at_ms: 1, ..TaskReport::default() };
    Hello { tasks: vec![report], ..hello(A, "w1") }
}

fn web(replicas: u32, on_disconnect: &str) -> ServiceSpec {
    ServiceSpec { image: "web:1".into(), on_disconnect: on_disconnect.into(), ..service_spec("web", replicas) }
}

async fn tasks(cluster: &Cluster, at: usize) -> Vec<Task> {
    let mut client = cluster.client(at).await;
    let request = ListTasksRequest { all: true, ..ListTasksRequest::default() };
    client.list_tasks(request).await.expect("the manager answers").into_inner().tasks
}

pub async fn node_state(cluster: &Cluster, at: usize, name: &str) -> String {
    let nodes = cluster.nodes(at).await.expect("the manager answers");
    nodes.into_iter().find(|node| node.name == name).expect("the node has registered").state
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_receives_its_tasks_and_every_manager_returns_its_reports() {
    let cluster = Cluster::start(20).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    worker.send_heartbeats();
    cluster.create_spec(leader, web(1, "keep"), &request_id(1)).await.expect("a quorum is available");
    let task = worker.next_assignment(|task| task.service == "web").await;
    assert_eq!((task.slot, task.attempt, task.desired.as_str()), (1, 1, "running"));
    assert!(task.fencing_token > 0);
    assert_eq!(task.spec.expect("the assignment has a spec").on_disconnect, "keep");

    worker.report(1, &task.task_id, "running").await;
    worker.wait_for_ack(1).await;
    for at in 0..3 {
        let tasks = tasks(&cluster, at).await;
        assert_eq!((tasks.len(), tasks[0].state.as_str(), tasks[0].node.as_str()), (1, "running", "w1"));
    }
    worker.report(2, &task.task_id, "failed").await;
    let next = worker.next_assignment(|next| next.attempt == 2).await;
    assert_eq!((next.slot, next.desired.as_str()), (1, "running"), "the first restart comes at once");
    assert!(next.fencing_token > task.fencing_token);

    // A later change of the same task is sent as well.
    let request = RemoveServiceRequest { request_id: request_id(2), reference: "web".into() };
    let mut client = cluster.client(leader).await;
    client.remove_service(request).await.expect("a quorum is available");
    let last = worker.next_assignment(|received| received.task_id == next.task_id).await;
    assert_ne!(last.desired, "running");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_redirects_workers_and_foreign_workers_are_refused() {
    let cluster = Cluster::start(21).await;
    let (_worker, leader) = session(&cluster, A, "w1").await;
    let follower = (leader + 1) % 3;
    match worker::open(&cluster.managers[follower], hello(B, "w2")).await.expect("the manager answers").1 {
        manager_message::Message::Redirect(redirect) => {
            assert_eq!(redirect.leader_address, cluster.managers[leader].address);
            assert_eq!(redirect.managers.len(), 3);
        }
        other => panic!("no redirect: {other:?}"),
    }
    let refused =
        async |hello| worker::open(&cluster.managers[leader], hello).await.err().expect("the request is refused");
    let mut foreign = hello(B, "w2");
    foreign.cluster_id = "0123456789ab".into();
    assert_eq!(refused(foreign).await.code(), Code::FailedPrecondition);
    assert_eq!(refused(hello(B, "w1")).await.code(), Code::AlreadyExists, "the name is taken");
    assert_eq!(refused(hello("nonsense", "w2")).await.code(), Code::InvalidArgument);
    let mut newer = hello(B, "w2");
    newer.term = 1_000;
    assert_eq!(refused(newer).await.code(), Code::Unavailable, "it has followed a newer leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_session_replaces_the_older_one_and_gets_the_full_set() {
    let cluster = Cluster::start(22).await;
    let (mut older, leader, task) = session_with_task(&cluster, "keep").await;

    let (mut newer, answer) =
        worker::open(&cluster.managers[leader], running(&task)).await.expect("the manager answers");
    let welcome = expect_welcome(answer);
    assert!(!welcome.cluster_id.is_empty() && welcome.lease_ttl_ms > 0);
    let received: Vec<String> = newer.next_full_set().await.into_iter().map(|task| task.task_id).collect();
    assert_eq!(received, [task.task_id]);
    assert_eq!(tasks(&cluster, leader).await[0].state, "running", "the hello reported the state");
    while !matches!(older.next().await, Ok(manager_message::Message::Redirect(_)) | Err(_)) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_worker_is_marked_down_after_its_lease_and_its_leased_task_is_moved() {
    let cluster = Cluster::start_with(23, &["--worker-heartbeat-ms", "200", "--lease-ttl-ms", "1600"]).await;
    let (mut silent, leader, task) = session_with_task(&cluster, "stop").await;
    silent.send_heartbeat(1).await;
    assert_eq!(silent.next_grant().await.heartbeat_sequence, 1);
    let granted = std::time::Instant::now();
    silent.report(1, &task.task_id, "running").await;
    wait_for("the status warns that no worker responds", async || {
        let warnings = cluster.status(leader).await?.warnings;
        warnings.iter().any(|warning| warning.starts_with("no worker is responding")).then_some(())
    })
    .await;
    let (mut other, _) = session(&cluster, B, "w2").await;
    other.send_heartbeats();

    let moved = other.next_assignment(|moved| moved.service == "web").await;
    assert_eq!((moved.slot, moved.attempt), (1, 2));
    assert!(granted.elapsed() >= Duration::from_millis(1_600), "the task must not move before the lease has expired");
    assert_eq!(node_state(&cluster, leader, "w1").await, "down");
    let lost = tasks(&cluster, leader)
        .await
        .into_iter()
        .find(|old| old.id == task.task_id)
        .expect("the lost task is remembered");
    assert_eq!((lost.state.as_str(), lost.reason.as_str()), ("lost", "node-lost"));

    let mut back = worker::welcomed(&cluster.managers[leader], hello(A, "w1")).await.expect("the manager answers");
    let assigned: Vec<_> = back.next_full_set().await.into_iter().map(|lost| (lost.task_id, lost.desired)).collect();
    assert_eq!(assigned, [(task.task_id, "stopped".to_owned())], "the worker keeps the output of a lost task");
    assert_eq!(node_state(&cluster, leader, "w1").await, "ready");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_takes_over_the_workers_without_losing_a_task() {
    let mut cluster = Cluster::start(24).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    cluster.create_spec(leader, web(2, ""), &request_id(1)).await.expect("a quorum is available");
    let task = worker.next_assignment(|task| task.slot == 2).await;
    cluster.managers[leader].kill();
    let (mut again, leader) = session_through(&cluster, (leader + 1) % 3, hello(A, "w1")).await;
    assert!(again.term > worker.term);
    let received = again.next_assignment(|received| received.slot == 2).await;
    assert_eq!((received.task_id, received.attempt), (task.task_id, 1));
    assert_eq!(tasks(&cluster, leader).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_manager_streams_events() {
    let cluster = Cluster::start(25).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    let follower = (leader + 1) % 3;
    let mut client = cluster.client(follower).await;
    let request = WatchEventsRequest { follow: true, service: "web".into(), ..WatchEventsRequest::default() };
    let mut events = client.watch_events(request).await.expect("the manager answers").into_inner();
    cluster.create_spec(leader, web(1, "keep"), &request_id(1)).await.expect("a quorum is available");
    let task = worker.next_assignment(|_| true).await;
    worker.report(1, &task.task_id, "running").await;
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last: &String| !last.ends_with("running")) {
        let event = events.message().await.expect("the stream is open").expect("the stream continues");
        seen.push(format!("{} {} {} {}", event.kind, event.name, event.node, event.to));
    }
    assert_eq!(seen, ["service web  created", "task web.1 w1 assigned", "task web.1 w1 running"]);

    let past = WatchEventsRequest { tail: Some(1), service: "web".into(), ..WatchEventsRequest::default() };
    let mut past = client.watch_events(past).await.expect("the manager answers").into_inner();
    assert_eq!(past.message().await.expect("the stream is open").expect("an event exists").to, "running");
    assert_eq!(past.message().await.expect("the stream ends without an error"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_still_runs_on_a_returning_worker_is_readopted() {
    let cluster = Cluster::start_with(27, &["--worker-heartbeat-ms", "200", "--lease-ttl-ms", "1600"]).await;
    let (silent, leader, task) = session_with_task(&cluster, "keep").await;
    silent.report(1, &task.task_id, "running").await;
    // Another worker that responds, without which no worker is marked down, and that has no free resources.
    let full = Hello { inventory: Some(Inventory::default()), ..hello(B, "w2") };
    let full = worker::welcomed(&cluster.managers[leader], full).await.expect("the manager answers");
    full.send_heartbeats();
    let replaced = async || {
        let tasks = tasks(&cluster, leader).await;
        tasks.into_iter().find(|task| task.attempt == 2).filter(|task| !task.error.is_empty())
    };
    let waiting = wait_for("a replacement waits for room", replaced).await;
    assert_eq!((waiting.state.as_str(), waiting.cause.as_str()), ("pending", "node-lost"));

    let mut back = worker::welcomed(&cluster.managers[leader], running(&task)).await.expect("the manager answers");
    let received = back.next_assignment(|_| true).await;
    assert_eq!((&received.task_id, received.desired.as_str(), received.attempt), (&task.task_id, "running", 3));
    let states: Vec<String> = tasks(&cluster, leader).await.into_iter().map(|task| task.state).collect();
    assert_eq!(states.iter().filter(|state| *state == "running").count(), 1, "{states:?}");
    assert!(states.iter().all(|state| state == "running" || state == "stopped"), "{states:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn implausible_reports_are_ignored_and_logged_once_per_worker() {
    let cluster = Cluster::start(28).await;
    let (mut honest, leader, task) = session_with_task(&cluster, "keep").await;
    honest.report(1, &task.task_id, "running").await;
    honest.wait_for_ack(1).await;
    let before = tasks(&cluster, leader).await;

    let (mut liar, _) = session(&cluster, B, "w2").await;
    for (sequence, task_id) in [(1, task.task_id.as_str()), (2, "0123456789ab"), (3, task.task_id.as_str())] {
        liar.report(sequence, task_id, "failed").await;
        liar.wait_for_ack(sequence).await;
    }
    honest.report(2, &task.task_id, "starting").await;
    honest.wait_for_ack(2).await;
    assert_eq!(tasks(&cluster, leader).await, before);
    let log = cluster.managers[leader].log();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("ignored implausible reports")).collect();
    assert_eq!(warnings.len(), 2, "one warning per worker: {warnings:#?}");
    assert!(warnings[0].contains("wrong_node=1") && warnings[1].contains("backwards=1"), "{warnings:#?}");
}
