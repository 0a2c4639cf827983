//! The data of containers for users: their output, their files and their use of resources.

use bollard::container::LogOutput;
use bollard::models::ContainerStatsResponse;
use bollard::query_parameters as query;
use bytes::BytesMut;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use goat_core::model::FailureReason;
use goat_proto::v1::TaskUsage;
use tokio::io::DuplexStream;
use tokio_util::io::ReaderStream;

use crate::runtime::docker::container::inspect;
use crate::runtime::docker::daemon::error::{DockerError, into_exec_error};
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::{DockerRuntime, log_chunk};
use crate::runtime::{Error, LogChunk, LogOptions, LogStream};
use crate::task::TaskMeta;

/// A longer line of a terminal is passed on in parts.
const MAX_LINE_BYTES: usize = 64 << 10;

pub(crate) fn copy_from(runtime: &DockerRuntime, meta: &TaskMeta, path: &str) -> Result<LogStream, Error> {
    let options = query::DownloadFromContainerOptionsBuilder::default().path(path).build();
    let archive = runtime.client()?.download_from_container(&inspect::container_of(runtime, meta), Some(options));
    Ok(archive
        .map_ok(|data| LogChunk { is_stderr: false, data })
        .map_err(|error| into_exec_error(error.into()))
        .boxed())
}

pub(crate) async fn copy_to(
    runtime: &DockerRuntime,
    meta: &TaskMeta,
    dir: &str,
    archive: DuplexStream,
) -> Result<(), Error> {
    let options = query::UploadToContainerOptionsBuilder::default().path(dir).no_overwrite_dir_non_dir("true").build();
    let (client, container) =
        (runtime.client()?.with_timeout(timeouts::UNLIMITED), inspect::container_of(runtime, meta));
    // Docker would write, and a backup that has paused the task would save files of before and after that.
    let inspected = with_timeout(timeouts::INSPECT, client.inspect_container(&container, None)).await;
    if inspected.map_err(into_exec_error)?.state.is_some_and(|state| state.paused == Some(true)) {
        return Err(Error::agent("the task is paused, as during a backup; repeat the copy when it continues"));
    }
    let upload =
        client.upload_to_container(&container, Some(options), bollard::body_try_stream(ReaderStream::new(archive)));
    runtime.outage.unless_down(timeouts::PATIENCE, upload).await?.map_err(|error| into_exec_error(error.into()))
}

pub(crate) async fn list_processes(
    runtime: &DockerRuntime,
    meta: &TaskMeta,
    arguments: &str,
) -> Result<Vec<u8>, Error> {
    let options = (!arguments.is_empty()).then(|| query::TopOptionsBuilder::default().ps_args(arguments).build());
    let (client, container) = (runtime.client()?, inspect::container_of(runtime, meta));
    let list = with_timeout(timeouts::INSPECT, client.top_processes(&container, options)).await;
    Ok(serde_json::to_vec(&list.map_err(into_exec_error)?).expect("lists of texts are valid JSON"))
}

pub(crate) async fn usage(runtime: &DockerRuntime, meta: &TaskMeta) -> Result<TaskUsage, Error> {
    let options = query::StatsOptionsBuilder::default().stream(false).one_shot(true).build();
    let mut samples = runtime.client()?.stats(&inspect::container_of(runtime, meta), Some(options)).boxed();
    let sample = with_timeout(timeouts::INSPECT, samples.try_next()).await.map_err(into_exec_error)?;
    sample.map(usage_of).ok_or(Error::ContainerMissing)
}

fn usage_of(sample: ContainerStatsResponse) -> TaskUsage {
    let memory = sample.memory_stats.unwrap_or_default();
    // The names in cgroups v1 and v2.
    let cached =
        ["total_inactive_file", "inactive_file"].iter().find_map(|name| memory.stats.as_ref()?.get(*name).copied());
    let disks = sample.blkio_stats.and_then(|stats| stats.io_service_bytes_recursive).unwrap_or_default();
    let disk_bytes = |operation: &str| {
        let entries =
            disks.iter().filter(|entry| entry.op.as_ref().is_some_and(|op| op.eq_ignore_ascii_case(operation)));
        entries.filter_map(|entry| entry.value).sum()
    };
    let networks = sample.networks.unwrap_or_default();
    TaskUsage {
        cpu_ns: sample.cpu_stats.and_then(|stats| stats.cpu_usage?.total_usage).unwrap_or(0),
        cpu_millis: 0,
        memory_bytes: memory.usage.unwrap_or(0).saturating_sub(cached.unwrap_or(0)),
        read_bytes: disk_bytes("read"),
        written_bytes: disk_bytes("write"),
        received_bytes: networks.values().filter_map(|network| network.rx_bytes).sum(),
        sent_bytes: networks.values().filter_map(|network| network.tx_bytes).sum(),
        threads: sample.pids_stats.and_then(|stats| stats.current).unwrap_or(0),
    }
}

pub(crate) async fn logs(runtime: &DockerRuntime, meta: &TaskMeta, options: LogOptions) -> Result<LogStream, Error> {
    let tail = options.tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string());
    let query = query::LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .follow(options.follow)
        .timestamps(options.timestamps)
        .tail(&tail)
        .since((options.since_ms / 1_000).try_into().unwrap_or(0))
        .build();
    let client = runtime.client()?;
    let Some(observed) = inspect::find_container(runtime, meta).await? else {
        let problem = "the task's container was removed, and its output with it: by hand, or by the worker because \
                           the disk was almost full";
        return Err(Error::failed(FailureReason::ContainerRemoved, problem));
    };
    let name = observed.container_id;
    let stream = client.logs(&name, Some(query)).map_err(|error| DockerError::from(error).into_unreachable());
    Ok(records(stream.boxed()))
}

/// Returns one record at a time. The output of a terminal has no frames, so its records are its lines.
fn records(output: BoxStream<'static, Result<LogOutput, Error>>) -> LogStream {
    let line = |data: BytesMut| Ok(LogChunk { is_stderr: false, data: data.freeze() });
    let records = stream::unfold((output.fuse(), BytesMut::new()), move |(mut output, mut held)| async move {
        let record = loop {
            let end = held.iter().position(|byte| *byte == b'\n').map(|at| at + 1);
            if let Some(end) = end.or((held.len() >= MAX_LINE_BYTES).then_some(held.len())) {
                break line(held.split_to(end));
            }
            match output.next().await {
                Some(Ok(LogOutput::Console { message })) => held.extend_from_slice(&message),
                Some(framed) => break framed.map(log_chunk),
                None if held.is_empty() => return None,
                None => break line(held.split()),
            }
        };
        Some((record, (output, held)))
    });
    records.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_records_of_a_terminal_are_its_lines_however_they_arrive() {
        let long = "x".repeat(MAX_LINE_BYTES);
        let parts = ["1 a\r\n2 b\r\n3", " c\r", "\n", &long, "4 d"].map(str::to_owned);
        let output = stream::iter(parts).map(|part| Ok(LogOutput::Console { message: part.into() }));
        let found: Vec<_> = records(output.boxed()).map_ok(|record| record.data).try_collect().await.expect("readable");
        assert_eq!(found, ["1 a\r\n", "2 b\r\n", "3 c\r\n", &long, "4 d"]);
    }
}
