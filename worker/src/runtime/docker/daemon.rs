//! The Docker daemon itself: its API version, properties, errors, time limits, outages and restarts, and what it fails to report.

pub(super) mod api_version;
pub(super) mod daemon_info;
pub(super) mod error;
pub(super) mod oom_kills;
pub(super) mod outage;
pub(super) mod proc_scan;
pub(super) mod timeouts;
pub(super) mod unseen_restart;

use std::collections::HashMap;

use bollard::errors::Error::JsonDataError;
use bollard::models::{ContainerSummary, Volume};
use bollard::query_parameters as query;
use goat_system::clock;

use super::{DockerRuntime, pauses};
use crate::runtime::Error;
use timeouts::{call_daemon, call_if_exists};

/// The containers that have all these labels, the newest first.
pub(super) async fn list_containers(
    runtime: &DockerRuntime,
    labels: Vec<String>,
    with_ended: bool,
) -> Result<Vec<ContainerSummary>, Error> {
    let filters = HashMap::from([("label", labels)]);
    let options = query::ListContainersOptionsBuilder::default().all(with_ended).filters(&filters).build();
    let mut listed = call_daemon(timeouts::LIST, runtime.client()?.list_containers(Some(options))).await?;
    pauses::correct_states(&mut listed).await;
    Ok(listed)
}

/// Returns a volume if it exists. A driver may put anything into its `Status`, of which bollard reads only empty objects.
pub(super) async fn inspect_volume(runtime: &DockerRuntime, name: &str) -> Result<Option<Volume>, Error> {
    let client = runtime.client()?;
    let call = async {
        match client.inspect_volume(name).await {
            Err(JsonDataError { contents, .. }) => Ok(without_status(&contents)?),
            result => result,
        }
    };
    call_if_exists(timeouts::INSPECT, call).await
}

fn without_status(reply: &str) -> serde_json::Result<Volume> {
    let mut fields: serde_json::Map<_, _> = serde_json::from_str(reply)?;
    fields.remove("Status");
    serde_json::from_value(fields.into())
}

/// Limits the time at which a container ended to the agent's present time. Starts have the agent's time: if the daemon's
/// clock is ahead, a crash would look like a long run.
pub(super) fn clamp_end_ms(end_ms: u64) -> u64 {
    end_ms.min(clock::now_ms())
}

#[cfg(test)]
mod tests {
    use goat_core::model::NodeId;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn a_volume_is_found_whatever_status_its_driver_reports() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).expect("bound");
        let body = r#"{"Name":"data","Driver":"other","Mountpoint":"/m","Scope":"local","Labels":null,"Options":null,"Status":{"size":"10G"}}"#;
        let daemon = async {
            let mut stream = BufReader::new(listener.accept().await.expect("a client").0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.expect("readable"), 0);
            }
            let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(reply.as_bytes()).await.expect("sent");
        };
        let runtime = DockerRuntime::new(NodeId::from_bits(1), socket.to_str().expect("text"), dir.path());
        let (found, ()) = tokio::join!(inspect_volume(&runtime, "data"), daemon);
        assert_eq!(found.map(|volume| volume.map(|it| it.driver)), Ok(Some("other".into())));
    }
}
