//! Task output, streamed from the worker through any manager.

use goat_proto::v1::{LogChunk, PushLogsMessage, TaskLogsRequest, manager_message};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::Cluster;
use crate::sessions::session_with_task;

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
