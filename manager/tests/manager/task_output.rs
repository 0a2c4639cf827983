//! Task output, streamed from the worker through any manager.

use std::time::Duration;

use goat_proto::v1::{LogChunk, PushLogsMessage, TaskLogsRequest, manager_message};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::{Cluster, wait_for};
use crate::sessions::{A, session_with_task};
use crate::worker::{hello, wait_for_welcome};

#[tokio::test(flavor = "multi_thread")]
async fn task_output_is_available_through_any_manager() {
    let cluster = Cluster::start(26).await;
    let (mut worker, leader, task) = session_with_task(&cluster, "keep").await;
    for at in 0..3 {
        let mut client = cluster.client(at).await;
        let request = TaskLogsRequest { reference: task.task_id.clone(), ..TaskLogsRequest::default() };
        let asked = tokio::spawn(async move { client.task_logs(request).await });
        let wanted = loop {
            if let manager_message::Message::Logs(wanted) = worker.next().await.expect("the session is open") {
                break wanted;
            }
        };
        let (pieces, stream) = mpsc::channel(4);
        for data in ["one ", "two"] {
            let chunk = LogChunk { data: data.into(), stream: "stdout".into(), ..Default::default() };
            let message =
                PushLogsMessage { stream_id: wanted.stream_id.clone(), chunk: Some(chunk), error: String::new() };
            pieces.send(message).await.expect("the channel is open");
        }
        drop(pieces);
        let mut pusher = cluster.managers[leader].dispatcher().await.expect("the manager runs");
        let pushed = tokio::spawn(async move { pusher.push_logs(ReceiverStream::new(stream)).await });
        let mut output = asked.await.expect("the task did not panic").expect("the manager answers").into_inner();
        let mut text = Vec::new();
        while let Some(chunk) = output.message().await.expect("the stream ends without an error") {
            text.extend_from_slice(&chunk.data);
        }
        assert_eq!(text, b"one two");
        pushed.await.expect("the task did not panic").expect("the stream was accepted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_for_a_worker_that_has_no_session_at_the_moment() {
    let cluster = Cluster::start(173).await;
    let (worker, leader, task) = session_with_task(&cluster, "keep").await;
    let mut client = cluster.client(leader).await;
    drop(worker);
    let has_ended = || cluster.managers[leader].log().contains("a worker's session ended").then_some(());
    wait_for("the session has ended", async || has_ended()).await;
    let request = TaskLogsRequest { reference: task.task_id, ..TaskLogsRequest::default() };
    let mut asked = tokio::spawn(async move { client.task_logs(request).await });
    // The node is down only after several seconds of silence.
    let early = tokio::time::timeout(Duration::from_millis(200), &mut asked).await;
    assert!(early.is_err(), "{early:?}");
    let mut worker = wait_for_welcome(&cluster.managers[leader], hello(A, "w1")).await;
    while !matches!(worker.next().await.expect("the session is open"), manager_message::Message::Logs(_)) {}
}
