//! The released forms, as the programs of format 13 send and read them.

use bytes::Bytes;
use futures::channel::mpsc;
use futures::executor::block_on;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use goat_proto::EXEC_INPUT_WINDOW;
use goat_proto::operations::{Upload, WorkerOperation};
use goat_proto::outlook::WebhookCall;
use goat_proto::released::{Answer, MAX_INPUT_BYTES, collect, input_channel, operation_of};
use goat_proto::v1::{self, ExecOutput, ExecStart, WebhookRequest, exec_input, exec_output};
use tonic::{Code, Status};

fn start(operation: i32, task: &str, target: &str, command: &[&str]) -> ExecStart {
    let command = command.iter().map(|word| (*word).to_owned()).collect();
    ExecStart { operation, task: task.into(), target: target.into(), command, ..ExecStart::default() }
}

#[test]
fn each_operation_has_its_released_start() {
    let task = || "web.1".to_owned();
    let node = || "w1".to_owned();
    let text = || "x".to_owned();
    let store = v1::BackupStore { repository: "r".into(), password_secret: "p".into(), credentials_secret: "c".into() };
    let data = Bytes::new;
    let pairs: [(WorkerOperation, ExecStart); 12] = [
        (v1::CopyFromRequest { task: task(), path: text() }.into(), start(1, "web.1", "x", &[])),
        (v1::CopyToRequest { task: task(), directory: text(), data: data() }.into(), start(2, "web.1", "x", &[])),
        (v1::GetUsageRequest { task: task() }.into(), start(3, "web.1", "", &[])),
        (v1::RemoveVolumeRequest { node_id: node(), volume: text() }.into(), start(4, "w1", "x", &[])),
        (v1::ListProcessesRequest { task: task(), ps_arguments: text() }.into(), start(5, "web.1", "x", &[])),
        (v1::TraceRequest { task: task(), destination: text() }.into(), start(6, "web.1", "x", &[])),
        (v1::TraceIngressRequest { node: node(), port: text() }.into(), start(7, "w1", "x", &[])),
        (v1::GetNetworkStateRequest { node: node() }.into(), start(8, "w1", "", &[])),
        (v1::OfferImageRequest { node: node(), manifest: data() }.into(), start(9, "w1", "", &[])),
        (v1::UploadChunksRequest { node: node(), chunk: data() }.into(), start(10, "w1", "", &[])),
        (v1::FindVolumesRequest { node: node(), volumes: vec![text()] }.into(), start(11, "w1", "", &["x"])),
        (
            v1::ListBackupsRequest { node: node(), volume: text(), store: Some(store) }.into(),
            start(12, "w1", "x", &["r", "p", "c"]),
        ),
    ];
    for (operation, released) in pairs {
        assert_eq!(operation_of(&released).unwrap().as_ref(), Some(&operation));
        assert_eq!(ExecStart::from(operation), released);
    }
    assert_eq!(operation_of(&start(0, "web.1", "", &["sh"])).unwrap(), None);
    assert_eq!(operation_of(&start(99, "w1", "", &[])).unwrap_err().code(), Code::Unimplemented);
}

#[test]
fn a_chunk_follows_its_length() {
    assert_eq!(v1::UploadChunksRequest::with_data("abc".into()).take_input(), b"\0\0\0\x03abc"[..]);
    assert!(v1::UploadChunksRequest::default().take_input().is_empty());
}

fn answers<T: Answer>(parts: &[&'static str]) -> Result<Vec<T>, Status> {
    let parts: Vec<_> = parts.iter().map(|part| Ok(Bytes::from(*part))).collect();
    block_on(T::read(stream::iter(parts).boxed()).try_collect())
}

#[test]
fn the_texts_of_a_worker_become_messages() {
    assert_eq!(answers::<v1::VolumeNames>(&["a\nb", "c"]).unwrap()[0].volumes, ["a", "bc"]);
    assert_eq!(answers::<v1::VolumeNames>(&[""]).unwrap(), [v1::VolumeNames::default()]);
    let list = answers::<v1::ProcessList>(&[r#"{"Titles": ["PID"], "Processes": [["7"]]}"#]).unwrap().remove(0);
    assert_eq!((list.titles[0].as_str(), list.processes[0].values[0].as_str()), ("PID", "7"));
    assert_eq!(answers::<v1::ProcessList>(&["{"]).unwrap_err().code(), Code::Internal);
    assert_eq!(answers::<v1::OperationDone>(&[]).unwrap().len(), 1);
}

fn from_worker(output: exec_output::Output) -> Result<ExecOutput, Status> {
    Ok(ExecOutput { output: Some(output) })
}

#[test]
fn input_waits_for_its_window_and_ends_when_the_output_is_dropped() {
    let ((sender, sent), (worker, outputs)) = (input_channel(), mpsc::unbounded());
    let input = stream::iter([Ok(Bytes::from(vec![7; (EXEC_INPUT_WINDOW + 1) * MAX_INPUT_BYTES]))]);
    let mut output = sender.exchange(input, outputs);
    let mut sent = sent.boxed();
    let mut progress = || {
        assert!(output.next().now_or_never().is_none(), "the worker has sent no output");
        Vec::from_iter(std::iter::from_fn(|| sent.next().now_or_never()??.input))
    };
    assert_eq!(progress().len(), EXEC_INPUT_WINDOW);
    for _ in 0..2 {
        worker.unbounded_send(from_worker(exec_output::Output::Taken(v1::InputTaken {}))).unwrap();
    }
    assert!(matches!(progress()[..], [exec_input::Input::Data(_), exec_input::Input::End(_)]));
    assert_eq!(sent.next().now_or_never(), None, "the end of the request would cancel the operation");
    drop(output);
    assert_eq!(sent.next().now_or_never(), Some(None));
}

#[test]
fn an_output_without_an_exit_code_is_an_error() {
    let end_after = |last: Option<exec_output::Output>| {
        let chunk = exec_output::Output::Chunk(v1::LogChunk { data: "a".into(), ..Default::default() });
        let outputs = stream::iter([Some(chunk), last].into_iter().flatten().map(from_worker));
        let output = input_channel().0.exchange(stream::empty(), outputs);
        block_on(collect(output, 1)).map_err(|status| status.code())
    };
    assert_eq!(end_after(Some(exec_output::Output::ExitCode(0))), Ok(b"a".to_vec()));
    assert_eq!(end_after(Some(exec_output::Output::Error("no".into()))), Err(Code::Unknown));
    assert_eq!(end_after(None), Err(Code::Unavailable));
    let more = exec_output::Output::Chunk(v1::LogChunk { data: "b".into(), ..Default::default() });
    assert_eq!(end_after(Some(more)), Err(Code::OutOfRange));
}

#[test]
fn each_call_of_the_webhook_has_its_released_request() {
    let request_id = || "1".to_owned();
    let set = v1::SetWebhookRequest { request_id: request_id(), url: "u".into(), authorities: "a".into() };
    let remove = v1::RemoveWebhookRequest { request_id: request_id() };
    let test = v1::TestWebhookRequest { request_id: request_id() };
    let pairs: [(WebhookRequest, WebhookCall, Option<&str>, bool); 4] = [
        (v1::GetWebhookRequest {}.into(), WebhookCall::Get(v1::GetWebhookRequest {}), None, false),
        (set.clone().into(), WebhookCall::Set(set), Some("u"), false),
        (remove.clone().into(), WebhookCall::Remove(remove), Some(""), false),
        (test.clone().into(), WebhookCall::Test(test), None, true),
    ];
    for (released, call, url, sends_test) in pairs {
        assert_eq!((released.url.as_deref(), released.sends_test), (url, sends_test));
        assert_eq!(WebhookCall::from(released), call);
    }
}
