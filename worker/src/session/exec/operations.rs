//! Starts what a user has requested. Copying, measuring and removing a volume look like commands to the streams.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryFutureExt};
use goat_core::model::Driver;
use goat_proto::v1::{ExecStart, Operation, TaskUsage};
use prost::Message;
use tokio::time::Instant;

use crate::network::diagnostics::{self, trace};
use crate::runtime::{AttachedCommand, CommandControl, Error, LogChunk, LogStream, Runtime, TerminalSize, UserCommand};
use crate::session::SessionDeps;
use crate::session::logs::find_task;
use crate::task::TaskMeta;

const INPUT_BUFFER_BYTES: usize = 64 << 10;
/// The time over which the use of CPUs is averaged.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

pub(super) async fn start(task_id: &str, start: ExecStart, deps: &SessionDeps) -> Result<AttachedCommand, String> {
    let ExecStart { command: argv, env, user, workdir, terminal, operation, target, .. } = start;
    let ((input, archive), task) = (tokio::io::duplex(INPUT_BUFFER_BYTES), find_task(task_id, deps).await);
    let (networks, images) = (&deps.signals.networks, deps.signals.images.clone());
    let docker = deps.runtimes.get(Driver::Docker).cloned().ok_or("the worker has no Docker runtime");
    let of_store = |error: std::io::Error| Error::agent(error.to_string());
    let output =
        match Operation::try_from(operation).map_err(|_| "the worker is too old for this operation; upgrade it")? {
            Operation::Command => {
                let ((meta, runtime), terminal) = (task?, terminal.map(super::size));
                return runtime
                    .attach(&meta, &UserCommand { argv, env, user, workdir, terminal })
                    .await
                    .map_err(|error| error.to_string());
            }
            Operation::CopyFrom => {
                let (meta, runtime) = task?;
                runtime.copy_from(&meta, &target).await.map_err(|error| error.to_string())?
            }
            Operation::CopyTo => {
                let (meta, runtime) = task?;
                output_of(async move { runtime.copy_to(&meta, &target, archive).await.map(|()| Vec::new()) })
            }
            Operation::Usage => output_of(measure(task?).map_ok(|usage| usage.encode_to_vec())),
            Operation::ListProcesses => {
                let (meta, runtime) = task?;
                output_of(async move { runtime.list_processes(&meta, &target).await })
            }
            Operation::RemoveVolume => {
                let runtime = docker?;
                output_of(async move { runtime.remove_volume(&target).await.map(|()| Vec::new()) })
            }
            Operation::FindVolumes => {
                once(docker?.find_volumes(&argv).await.map_err(|error| error.to_string())?.join("\n").into_bytes())
            }
            Operation::ListBackups => {
                let transfers = deps.signals.transfers.clone();
                output_of(async move { transfers.list_backups(env, &target).await.map_err(Error::agent) })
            }
            Operation::OfferImage => output_of(async move { images.offer(archive).await.map_err(of_store) }),
            Operation::UploadChunks => {
                output_of(async move { images.upload(archive).await.map(|()| Vec::new()).map_err(of_store) })
            }
            Operation::Trace => once(trace::from_task(networks, task?.0.task, &target).await?.encode_to_vec()),
            Operation::TraceIngress => once(trace::from_outside(networks, &target).await?.encode_to_vec()),
            Operation::NetworkState => once(diagnostics::describe(networks).await.into_bytes()),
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
