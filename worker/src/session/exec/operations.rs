//! Starts what a user has requested. Copying, measuring and removing a volume look like commands to the streams.
//! [`goat_proto::released`] reads their outputs.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryFutureExt};
use goat_core::model::Driver;
use goat_proto::operations::WorkerOperation;
use goat_proto::released::operation_of;
use goat_proto::v1::{ExecStart, TaskUsage};
use prost::Message;
use tokio::time::Instant;

use super::copies;
use crate::network::diagnostics::{self, trace};
use crate::runtime::{
    AttachedCommand, CommandControl, Error, LogChunk, LogStream, Runtime, TerminalSize, UserCommand, stores,
};
use crate::session::SessionDeps;
use crate::session::logs::find_task;
use crate::task::TaskMeta;

const INPUT_BUFFER_BYTES: usize = 64 << 10;
/// The time over which the use of CPUs is averaged.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

pub(super) async fn start(task_id: &str, start: ExecStart, deps: &SessionDeps) -> Result<AttachedCommand, String> {
    let operation = operation_of(&start).map_err(|_| "the worker is too old for this operation; upgrade it")?;
    let ExecStart { command: argv, env, user, workdir, terminal, .. } = start;
    let task = find_task(task_id, deps).await;
    let Some(operation) = operation else {
        let ((meta, runtime), terminal) = (task?, terminal.map(super::size));
        let command = UserCommand { argv, env, user, workdir, terminal };
        return runtime.attach(&meta, &command).await.map_err(|error| error.to_string());
    };
    let (input, archive) = tokio::io::duplex(INPUT_BUFFER_BYTES);
    let (networks, images) = (&deps.signals.networks, deps.signals.images.clone());
    let docker = deps.runtimes.get(Driver::Docker).cloned().ok_or("the worker has no Docker runtime");
    let of_store = |error: std::io::Error| Error::agent(error.to_string());
    let output = match operation {
        WorkerOperation::CopyFrom(request) => {
            let archive = copies::download(task?, &request.path, deps.node.identity.root().into()).await;
            archive.map_err(|error| error.to_string())?
        }
        WorkerOperation::CopyTo(request) => {
            let dir = deps.node.identity.root().into();
            let upload = copies::upload(archive, dir, task?, request.directory, deps.tasks.clone());
            output_of(upload.map_ok(|()| Vec::new()))
        }
        WorkerOperation::GetUsage(_) => output_of(measure(task?).map_ok(|usage| usage.encode_to_vec())),
        WorkerOperation::ListProcesses(request) => {
            let (meta, runtime) = task?;
            output_of(async move { runtime.list_processes(&meta, &request.ps_arguments).await })
        }
        WorkerOperation::CheckLogServer(_) => output_of(check_log_server(task?).map(Ok)),
        WorkerOperation::RemoveVolume(request) => output_of(remove_volume(docker?, request.volume, env)),
        WorkerOperation::FindVolumes(request) => {
            let found = docker?.find_volumes(&request.volumes).await.map_err(|error| error.to_string())?;
            once(found.join("\n").into_bytes())
        }
        WorkerOperation::ListBackups(request) => {
            let transfers = deps.signals.transfers.clone();
            output_of(async move { transfers.list_backups(env, &request.volume).await.map_err(Error::agent) })
        }
        WorkerOperation::MeasureVolumes(request) => {
            let transfers = deps.signals.transfers.clone();
            output_of(async move { transfers.measure_volumes(request.volumes).await.map_err(Error::agent) })
        }
        WorkerOperation::ExportVolume(request) => deps.signals.transfers.export_volume(&request.volume).await?,
        WorkerOperation::UploadVolume(request) => {
            let transfers = deps.signals.transfers.clone();
            output_of(async move {
                transfers.upload_volume(&request.transfer_id, archive).await.map(|()| Vec::new()).map_err(Error::agent)
            })
        }
        WorkerOperation::OfferImage(_) => output_of(async move { images.offer(archive).await.map_err(of_store) }),
        WorkerOperation::UploadChunks(_) => {
            output_of(async move { images.upload(archive).await.map(|()| Vec::new()).map_err(of_store) })
        }
        WorkerOperation::Trace(request) => {
            once(trace::from_task(networks, task?.0.task, &request.destination).await?.encode_to_vec())
        }
        WorkerOperation::TraceIngress(request) => {
            once(trace::from_outside(networks, &request.port).await?.encode_to_vec())
        }
        WorkerOperation::GetNetworkState(_) => once(diagnostics::describe(networks).await.into_bytes()),
    };
    Ok(AttachedCommand { input: Box::pin(input), output, control: Box::new(EndsWithOutput) })
}

/// The result of an operation, which runs while the output is read.
fn output_of(operation: impl Future<Output = Result<Vec<u8>, Error>> + Send + 'static) -> LogStream {
    operation.map_ok(|result| LogChunk { is_stderr: false, data: result.into() }).into_stream().boxed()
}

fn once(data: Vec<u8>) -> LogStream {
    futures::stream::iter([Ok(LogChunk { is_stderr: false, data: data.into() })]).boxed()
}

async fn remove_volume(runtime: Arc<dyn Runtime>, name: String, store_paths: Vec<String>) -> Result<Vec<u8>, Error> {
    if let Some(volumes) = runtime.volume_data()
        && let Some(loss) = stores::find_loss(volumes, &name, &store_paths, None).await?
    {
        return Err(Error::agent(loss));
    }
    runtime.remove_volume(&name).await.map(|()| Vec::new())
}

async fn check_log_server((meta, runtime): (TaskMeta, Arc<dyn Runtime>)) -> Vec<u8> {
    let problem = runtime.check_log_server(&meta).await.err().map(|error| error.to_string()).unwrap_or_default();
    goat_proto::v1::LogServerCheck { problem }.encode_to_vec()
}

async fn measure((meta, runtime): (TaskMeta, Arc<dyn Runtime>)) -> Result<TaskUsage, Error> {
    let (before, since) = (runtime.usage(&meta).await?, Instant::now());
    tokio::time::sleep(SAMPLE_TIME).await;
    let after = runtime.usage(&meta).await?;
    Ok(TaskUsage {
        cpu_millis: after.cpu_ns.saturating_sub(before.cpu_ns) / since.elapsed().as_micros() as u64,
        ..after
    })
}

/// An operation whose errors are in its output, and which is cancelled when the output is dropped.
struct EndsWithOutput;

#[async_trait::async_trait]
impl CommandControl for EndsWithOutput {
    async fn resize(&self, _: TerminalSize) {}

    async fn exit_code(&mut self) -> Result<i32, Error> {
        Ok(0)
    }

    async fn kill(&mut self) {}
}
