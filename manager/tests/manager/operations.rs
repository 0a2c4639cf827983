//! The typed operations and their released form, with a simulated worker that knows only the released one.

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use goat_proto::images::MAX_PACKED_BYTES;
use goat_proto::v1::exec_client::ExecClient;
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::monitoring_client::MonitoringClient;
use goat_proto::v1::node_operations_client::NodeOperationsClient;
use goat_proto::v1::outlook_client::OutlookClient;
use goat_proto::v1::task_operations_client::TaskOperationsClient;
use goat_proto::v1::webhooks_client::WebhooksClient;
use goat_proto::v1::{self, ExecInput, ExecOutput, ExecStart, Operation, manager_message};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use crate::cluster::{Cluster, free_address, request_id};
use crate::roles::{admin, audit, client, started};
use crate::sessions::{A, session};
use crate::worker::Session;

async fn connect(cluster: &Cluster, at: usize) -> Channel {
    Channel::from_shared(format!("http://{}", cluster.managers[at].address)).unwrap().connect().await.unwrap()
}

/// Reads the input of the next operation, and then sends `output` and `last`. Returns the start and the input.
async fn serve(worker: &mut Session, leader: Channel, output: &'static str, last: Output) -> (ExecStart, Vec<u8>) {
    worker.send_heartbeat(1).await;
    let wanted = loop {
        if let manager_message::Message::Exec(wanted) = worker.next().await.unwrap() {
            break wanted;
        }
    };
    let (outputs, queued) = mpsc::channel(4);
    let send = async |output| outputs.send(ExecOutput { output: Some(output) }).await.unwrap();
    send(Output::StreamId(wanted.stream_id)).await;
    let mut inputs = ExecClient::new(leader).attach_command(ReceiverStream::new(queued)).await.unwrap().into_inner();
    let mut received = Vec::new();
    while let Some(Input::Data(data)) = inputs.message().await.unwrap().unwrap().input {
        received.extend(data);
        send(Output::Taken(v1::InputTaken {})).await;
    }
    send(Output::Chunk(v1::LogChunk { data: output.into(), ..Default::default() })).await;
    send(last).await;
    // The client ends the stream when it has everything.
    while let Ok(Some(_)) = inputs.message().await {}
    (wanted.start.unwrap(), received)
}

async fn all<T>(response: impl Future<Output = Result<Response<Streaming<T>>, Status>>) -> Result<Vec<T>, Status> {
    response.await?.into_inner().try_collect().await
}

fn released_start(operation: Operation, task: &str, target: &str) -> ExecStart {
    ExecStart { operation: operation.into(), task: task.into(), target: target.into(), ..Default::default() }
}

/// Returns the output of an operation without input, as a released goatctl requests it.
async fn run_released(channel: Channel, start: ExecStart) -> Result<Vec<u8>, Status> {
    // The end of the request tells the worker that the client has everything.
    let (inputs, queued) = mpsc::channel(2);
    for input in [Input::Start(start), Input::End(v1::EndOfInput {})] {
        inputs.try_send(ExecInput { input: Some(input) }).unwrap();
    }
    let mut outputs = ExecClient::new(channel).run_command(ReceiverStream::new(queued)).await?.into_inner();
    let mut data = Vec::new();
    while let Some(Output::Chunk(chunk)) = outputs.message().await?.and_then(|message| message.output) {
        data.extend(chunk.data);
    }
    Ok(data)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_forms_reach_a_released_worker_through_any_manager() {
    let cluster = Cluster::start(48).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    let leader = connect(&cluster, leader).await;
    let released =
        ExecStart { command: vec!["a".into(), "b".into()], ..released_start(Operation::FindVolumes, "w1", "") };
    for at in 0..3 {
        let channel = connect(&cluster, at).await;
        let mut typed = NodeOperationsClient::new(channel.clone());
        let request = v1::FindVolumesRequest { node: "w1".into(), volumes: released.command.clone() };
        let served = serve(&mut worker, leader.clone(), "a\nb", Output::ExitCode(0));
        let (names, (start, _)) = tokio::join!(all(typed.find_volumes(request.clone())), served);
        assert_eq!(names.unwrap(), [v1::VolumeNames { volumes: released.command.clone() }]);
        assert_eq!(start, released);

        let served = serve(&mut worker, leader.clone(), "a\nb", Output::ExitCode(0));
        let (text, (start, _)) = tokio::join!(run_released(channel, released.clone()), served);
        assert_eq!(text.unwrap(), b"a\nb");
        assert_eq!(start, released);

        let served = serve(&mut worker, leader.clone(), "a", Output::Error("no Docker".into()));
        let failed = tokio::join!(all(typed.find_volumes(request)), served).0.unwrap_err();
        assert_eq!((failed.code(), failed.message()), (Code::Unknown, "no Docker"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_of_the_largest_size_reach_a_released_worker_after_their_lengths() {
    let cluster = Cluster::start(49).await;
    let (mut worker, leader) = session(&cluster, A, "w1").await;
    let mut typed = NodeOperationsClient::new(connect(&cluster, (leader + 1) % 3).await);
    // Together they are larger than the window of the input.
    let chunks = [1, 2, 3].map(|byte| Bytes::from(vec![byte; MAX_PACKED_BYTES]));
    let requests = chunks.clone().map(|chunk| v1::UploadChunksRequest { node: "w1".into(), chunk });
    let served = serve(&mut worker, connect(&cluster, leader).await, "", Output::ExitCode(0));
    let (done, (start, input)) = tokio::join!(all(typed.upload_chunks(stream::iter(requests))), served);
    assert_eq!(done.unwrap().len(), 1);
    assert_eq!(start, released_start(Operation::UploadChunks, "w1", ""));
    let length = (MAX_PACKED_BYTES as u32).to_be_bytes();
    assert!(input == chunks.map(|chunk| [&length[..], &chunk[..]].concat()).concat(), "the chunks differ");

    // The other methods of the service keep the smaller limit.
    let part = v1::OfferImageRequest { node: "w1".into(), manifest: vec![0; MAX_PACKED_BYTES].into() };
    assert_eq!(all(typed.offer_image(stream::iter([part]))).await.unwrap_err().code(), Code::OutOfRange);
}

#[tokio::test(flavor = "multi_thread")]
async fn both_forms_of_an_operation_are_denied_and_recorded_alike() {
    let server = started(34).await;
    let viewer = client(&server, "viewer", 0).await;
    let (mut of_tasks, mut of_nodes) =
        (TaskOperationsClient::new(viewer.clone()), NodeOperationsClient::new(viewer.clone()));
    // The stream of an upload stays open until its answer.
    let upload = v1::CopyToRequest { task: "web.1".into(), directory: "/tmp".into(), data: Bytes::new() };
    let upload = stream::iter([upload]).chain(stream::pending());
    let removal = v1::RemoveVolumeRequest { node_id: A.into(), volume: "data".into() };
    let state = v1::GetNetworkStateRequest { node: "w1".into() };
    let pairs = [
        (of_tasks.copy_to(upload).await.unwrap_err(), released_start(Operation::CopyTo, "web.1", "/tmp")),
        (of_nodes.remove_volume(removal).await.unwrap_err(), released_start(Operation::RemoveVolume, A, "data")),
        (of_nodes.get_network_state(state).await.unwrap_err(), released_start(Operation::NetworkState, "w1", "")),
    ];
    for (typed, start) in pairs {
        let released = run_released(viewer.clone(), start).await.unwrap_err();
        assert_eq!((typed.code(), typed.message()), (Code::PermissionDenied, released.message()));
    }
    let entries = audit(admin(&server), "the-viewer").await.unwrap();
    let named = Vec::from_iter(entries.iter().map(|it| format!("{} {}: {}", it.action, it.target, it.outcome)));
    assert_eq!(named, ["cp to web.1: denied", "volume rm data: denied", "network state w1: denied"].repeat(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_released_service_outlook_answers_as_the_services_that_replace_it() {
    let server = started(35).await;
    let mut released = OutlookClient::new(admin(&server));
    let mut webhooks = WebhooksClient::new(admin(&server));
    let origin = format!("http://{}", free_address("127.85.35.2"));
    let change = |number, url| v1::WebhookRequest { request_id: request_id(number), url, ..Default::default() };

    released.change_webhook(change(1, Some(format!("{origin}/hook")))).await.unwrap();
    assert_eq!(webhooks.get_webhook(v1::GetWebhookRequest {}).await.unwrap().into_inner().origin, origin);
    assert_eq!(released.change_webhook(change(2, None)).await.unwrap().into_inner().origin, origin);
    webhooks.remove_webhook(v1::RemoveWebhookRequest { request_id: request_id(3) }).await.unwrap();
    assert_eq!(released.change_webhook(change(4, None)).await.unwrap().into_inner().origin, "");

    let unknown = v1::WhatIfRequest { machines: vec!["m9".into()], ..Default::default() };
    assert_eq!(released.what_if(unknown).await.unwrap_err().code(), Code::NotFound);
    let typed = MonitoringClient::new(admin(&server)).watch_manager(v1::WatchManagerRequest {}).await;
    for watch in [typed, released.watch_manager(v1::WatchManagerRequest {}).await] {
        assert_eq!(watch.unwrap().into_inner().message().await.unwrap().unwrap().name, "m1");
    }
}
