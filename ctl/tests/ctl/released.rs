//! A manager of format 13, which knows only the released forms `Exec/RunCommand` and `Outlook`.

use std::sync::Arc;

use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::exec_server::{Exec, ExecServer};
use goat_proto::v1::outlook_server::{Outlook, OutlookServer};
use goat_proto::v1::*;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status as Refusal, Streaming};

use crate::control::ReplyStream;
use crate::manager::Manager;

type Reply<T> = Result<Response<T>, Refusal>;

/// The requests that have arrived. Clones share them.
#[derive(Debug, Clone, Default)]
struct Released {
    starts: Arc<Mutex<Vec<ExecStart>>>,
    /// The input of the last operation.
    input: Arc<Mutex<Vec<u8>>>,
    webhooks: Arc<Mutex<Vec<WebhookRequest>>>,
}

impl Released {
    fn start() -> (Self, Manager) {
        let released = Self::default();
        let routes = Routes::new(ExecServer::new(released.clone())).add_service(OutlookServer::new(released.clone()));
        let manager = Manager::start_with(routes).with_service("web", 1);
        (released, manager)
    }

    async fn operate(self, mut inputs: Streaming<ExecInput>, outputs: mpsc::Sender<Result<ExecOutput, Refusal>>) {
        let send = async |output| outputs.send(Ok(ExecOutput { output: Some(output) })).await.unwrap();
        let mut data = Vec::new();
        self.input.lock().clear();
        loop {
            match inputs.message().await.unwrap().unwrap().input.unwrap() {
                Input::Start(start) => {
                    if start.operation() == Operation::Usage {
                        data = TaskUsage { threads: 4_711, ..Default::default() }.encode_to_vec();
                    }
                    self.starts.lock().push(start);
                }
                Input::Data(part) => {
                    self.input.lock().extend(part);
                    send(Output::Taken(InputTaken {})).await;
                }
                Input::End(_) | Input::Size(_) => break,
            }
        }
        send(Output::Chunk(LogChunk { data: data.into(), ..Default::default() })).await;
        send(Output::ExitCode(0)).await;
    }
}

#[tonic::async_trait]
impl Exec for Released {
    type RunCommandStream = ReplyStream<ExecOutput>;
    type AttachCommandStream = ReplyStream<ExecInput>;

    async fn run_command(&self, request: Request<Streaming<ExecInput>>) -> Reply<Self::RunCommandStream> {
        let (outputs, queued) = mpsc::channel(1);
        tokio::spawn(self.clone().operate(request.into_inner(), outputs));
        Ok(Response::new(Box::pin(ReceiverStream::new(queued))))
    }

    async fn attach_command(&self, _: Request<Streaming<ExecOutput>>) -> Reply<Self::AttachCommandStream> {
        Err(Refusal::permission_denied("only for workers"))
    }
}

#[tonic::async_trait]
impl Outlook for Released {
    type WatchManagerStream = ReplyStream<ManagerProgress>;

    async fn watch_manager(&self, _: Request<WatchManagerRequest>) -> Reply<Self::WatchManagerStream> {
        Err(Refusal::permission_denied("only for the dashboard"))
    }

    async fn what_if(&self, request: Request<WhatIfRequest>) -> Reply<WhatIfReply> {
        let loss =
            LossPrediction { name: request.into_inner().machines.concat(), keeps_quorum: true, ..Default::default() };
        Ok(Response::new(WhatIfReply { losses: vec![loss], ..Default::default() }))
    }

    async fn change_webhook(&self, request: Request<WebhookRequest>) -> Reply<WebhookStatus> {
        self.webhooks.lock().push(request.into_inner());
        Ok(Response::new(WebhookStatus::default()))
    }
}

#[tokio::test]
async fn an_older_manager_gets_an_operation_in_the_released_form() {
    let (released, manager) = Released::start();
    manager.goatctl("stats").await.assert_success().assert_stdout_has("4711");
    assert_eq!(released.starts.lock()[0].operation(), Operation::Usage);
}

#[tokio::test]
async fn an_older_manager_gets_the_whole_input_of_an_upload() {
    let (released, manager) = Released::start();
    // Larger than the window of the input.
    let content: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &content).unwrap();
    let task = manager.state().tasks[0].id.clone();
    manager.goatctl(&format!("cp {} {task}:/srv", file.path().display())).await.assert_success();

    let start = released.starts.lock().pop().unwrap();
    assert_eq!((start.operation(), start.task, start.target), (Operation::CopyTo, task, "/srv".to_owned()));
    let input = released.input.lock().clone();
    let mut archive = tar::Archive::new(&input[..]);
    let mut received = Vec::new();
    std::io::copy(&mut archive.entries().unwrap().next().unwrap().unwrap(), &mut received).unwrap();
    assert!(received == content, "the file differs");
}

#[tokio::test]
async fn an_older_manager_gets_the_calls_of_outlook() {
    let (released, manager) = Released::start();
    manager.goatctl("-o json what-if w7").await.assert_success().assert_stdout_has("w7");
    for command in ["", " set http://127.0.0.1:1/a", " test", " rm"] {
        manager.goatctl(&format!("cluster webhook{command}")).await.assert_success();
    }
    let sent = Vec::from_iter(released.webhooks.lock().iter().map(|it| (it.url.clone(), it.sends_test)));
    let url = |text: &str| Some(text.to_owned());
    assert_eq!(sent, [(None, false), (url("http://127.0.0.1:1/a"), false), (None, true), (url(""), false)]);
}
