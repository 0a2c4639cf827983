//! The data of containers for users: their output, their files and their use of resources.

use bollard::models::ContainerStatsResponse;
use bollard::query_parameters as query;
use futures::{StreamExt, TryStreamExt};
use goat_core::model::FailureReason;
use goat_proto::v1::TaskUsage;
use tokio::io::DuplexStream;
use tokio_util::io::ReaderStream;

use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::inspect;
use crate::runtime::docker::daemon::error::{DockerError, into_exec_error};
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::{Error, LogChunk, LogOptions, LogStream};
use crate::task::TaskMeta;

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
    Ok(stream.map_ok(crate::runtime::docker::log_chunk).boxed())
}
