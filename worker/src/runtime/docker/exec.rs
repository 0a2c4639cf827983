//! Runs commands in containers, and finds the address of a container.
//!
//! Docker has no call that stops a command. A command that exceeds its time limit is killed by its process id, if the
//! daemon runs on this machine and its processes are visible. Otherwise it ends with its container.

mod attach;
pub(super) mod data;
mod kill;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bollard::Docker;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::{ContainerInspectResponse, ExecConfig, ExecInspectResponse};
use futures::StreamExt;
use goat_core::model::{FailureReason, TaskId};
use goat_proto::v1::TaskUsage;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tracing::warn;

use super::DockerRuntime;
use super::container::inspect;
use super::daemon::daemon_info;
use super::daemon::error::{DockerError, into_exec_error};
use super::daemon::timeouts::{self, call_daemon, with_timeout};
use super::pauses::Pauses;
use crate::runtime::host::Host;
use crate::runtime::relay::{Relay, TaskAddress};
use crate::runtime::{Access, AttachedCommand, Error, ExecOutput, LogStream, UserCommand, VolumeData, mount_points};
use crate::task::TaskMeta;
use attach::attach;
use kill::kill_in_container;

/// Output beyond this size is read and discarded.
const MAX_OUTPUT_BYTES: usize = 4 << 10;
/// The daemon reports the end of a command shortly after the end of its output.
pub(super) const END_POLL: Duration = Duration::from_millis(20);
const PAUSE_POLL: Duration = Duration::from_millis(500);
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(5);

#[async_trait::async_trait]
impl Access for DockerRuntime {
    /// The container's own address, so that its ports need not be published. The host does not reach it if the daemon
    /// is rootless, or has another network namespace.
    async fn address_of(&self, meta: &TaskMeta) -> Result<TaskAddress, Error> {
        let client = self.client()?;
        let inspect = |name: String| {
            let client = &client;
            async move { with_timeout(timeouts::INSPECT, client.inspect_container(&name, None)).await }
        };
        let inspected = inspect::request_container(self, meta, inspect).await.map_err(into_exec_error)?;
        let pid = inspected.state.as_ref().and_then(|state| state.pid).and_then(|pid| u32::try_from(pid).ok());
        let no_address = || Error::failed(FailureReason::NoAddress, "its container has no address on any network");
        let ip = address(inspected).ok_or_else(no_address)?;
        let is_elsewhere =
            !ip.is_loopback() && Host::of_daemon(&self.socket).await.is_ok_and(|host| !host.is_own_namespace());
        let needs_relay = is_elsewhere || daemon_info::daemon_info(self).await?.is_rootless;
        let relay = pid.filter(|_| needs_relay).map(|pid| Relay { program: self.program.clone(), pid });
        Ok(TaskAddress { ip, relay })
    }

    async fn exec(&self, meta: &TaskMeta, argv: &[String], limit: Duration) -> Result<ExecOutput, Error> {
        let client = self.client()?;
        let config = ExecConfig {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(argv.to_vec()),
            ..ExecConfig::default()
        };
        let id = create_command(self, meta, config).await?;
        let mut output = Vec::new();
        match tokio::time::timeout(limit, run_attached(&client, &id, &mut output)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(into_exec_error(error)),
            Err(_) if self.has_paused(meta.task) => {
                wait_while_paused(&self.pauses, meta.task).await;
                kill_command(&client, &id).await?;
                // The task is not at fault.
                return Err(Error::Unreachable { problem: "a backup has paused the task".into() });
            }
            // The command may have ended but left a process that keeps its output open.
            Err(_) => return kill_timed_out(&client, &id, output).await,
        }
        let code = wait_for_exit_code(&client, &id).await?;
        Ok(ExecOutput { code: Some(code), output: text(&output) })
    }

    async fn attach(&self, meta: &TaskMeta, command: &UserCommand) -> Result<AttachedCommand, Error> {
        attach(self, meta, command).await
    }

    async fn kill_marked(&self, mark: String) -> bool {
        let killing = tokio::task::spawn_blocking(move || kill::kill_marked(&mark));
        // Reading the environment of a process that hangs can block.
        matches!(tokio::time::timeout(END_TIMEOUT, killing).await, Ok(Ok(true)))
    }

    async fn usage(&self, meta: &TaskMeta) -> Result<TaskUsage, Error> {
        data::usage(self, meta).await
    }

    async fn list_processes(&self, meta: &TaskMeta, arguments: &str) -> Result<Vec<u8>, Error> {
        data::list_processes(self, meta, arguments).await
    }

    async fn check_log_server(&self, meta: &TaskMeta) -> Result<(), Error> {
        super::container::log_server::check_running(self, meta).await
    }

    async fn copy_from(&self, meta: &TaskMeta, path: &str) -> Result<LogStream, Error> {
        data::copy_from(self, meta, path)
    }

    async fn copy_to(&self, meta: &TaskMeta, dir: &str, archive: DuplexStream) -> Result<(), Error> {
        data::copy_to(self, meta, dir, archive).await
    }

    async fn remove_volume(&self, name: &str) -> Result<(), Error> {
        if let Some(dir) = self.find_volume(name).await?.and_then(|volume| volume.dir) {
            mount_points::check_has_none(name, &dir).map_err(Error::agent)?;
        }
        // Docker refuses only for the containers that name the volume.
        let users = self.users_of(name).await?;
        if let Some(refusal) = users.iter().filter(|user| user.is_by_path).find_map(|user| user.refusal(name)) {
            return Err(Error::agent(refusal));
        }
        // The managers allow this only after the volume's transfer, whose pin may still be there.
        super::pins::remove(self, |pin| super::pins::volume_of(pin) == Some(name)).await?;
        super::volumes::remove_ended_users(self, name).await?;
        super::former_users::remove(self, name).await?;
        let removed = super::volumes::remove(self, name).await;
        self.volumes.is_outdated.notify_one();
        removed
    }

    async fn find_volumes(&self, names: &[String]) -> Result<Vec<String>, Error> {
        let volumes = super::volumes::list_volumes(self, Default::default()).await?;
        Ok(volumes.into_iter().map(|volume| volume.name).filter(|name| names.contains(name)).collect())
    }

    fn volume_data(&self) -> Option<&dyn VolumeData> {
        Some(self)
    }

    fn volume_reports(&self) -> Option<tokio::sync::watch::Receiver<Option<goat_proto::v1::VolumeReport>>> {
        Some(self.volumes.report.subscribe())
    }
}

fn address(inspected: ContainerInspectResponse) -> Option<IpAddr> {
    let networks = inspected.network_settings?.networks?;
    if networks.contains_key("host") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    let mut addresses: Vec<(String, IpAddr)> = networks
        .into_iter()
        .filter_map(|(network, endpoint)| {
            let texts = [endpoint.ip_address, endpoint.global_ipv6_address];
            Some((network, texts.into_iter().flatten().find_map(|text| text.parse().ok())?))
        })
        .collect();
    addresses.sort();
    addresses.into_iter().next().map(|(_, address)| address)
}

/// Creates a command in the task's container, and returns its id.
async fn create_command(runtime: &DockerRuntime, meta: &TaskMeta, config: ExecConfig) -> Result<Arc<str>, Error> {
    let client = &runtime.client()?;
    let create = |name: String| {
        let config = config.clone();
        async move { with_timeout(timeouts::INSPECT, client.create_exec(&name, config)).await }
    };
    let created = inspect::request_container(runtime, meta, create).await.map_err(into_exec_error)?;
    runtime.pauses.lock().admit(meta.task, &created.id)
}

/// Starts the command and reads its output to the end.
async fn run_attached(client: &Docker, id: &str, output: &mut Vec<u8>) -> Result<(), DockerError> {
    let options = StartExecOptions { detach: false, tty: false, output_capacity: None };
    let StartExecResults::Attached { output: mut stream, .. } = client.start_exec(id, Some(options)).await? else {
        return Ok(());
    };
    while let Some(chunk) = stream.next().await {
        let bytes = chunk?.into_bytes();
        let room = MAX_OUTPUT_BYTES - output.len();
        output.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }
    Ok(())
}

async fn inspect(client: &Docker, id: &str) -> Result<ExecInspectResponse, Error> {
    call_daemon(timeouts::INSPECT, client.inspect_exec(id)).await
}

fn exit_code_of(inspected: &ExecInspectResponse) -> Option<i32> {
    let code = inspected.exit_code.filter(|_| inspected.running != Some(true))?;
    Some(i32::try_from(code).unwrap_or(-1))
}

pub(super) async fn wait_for_exit_code(client: &Docker, id: &str) -> Result<i32, Error> {
    let looking = async {
        loop {
            if let Some(code) = exit_code_of(&inspect(client, id).await?) {
                return Ok(code);
            }
            tokio::time::sleep(END_POLL).await;
        }
    };
    let late = || Error::Unreachable { problem: "the daemon does not report how the command ended".into() };
    tokio::time::timeout(END_TIMEOUT, looking).await.unwrap_or_else(|_| Err(late()))
}

async fn kill_timed_out(client: &Docker, id: &str, output: Vec<u8>) -> Result<ExecOutput, Error> {
    let code = kill_command(client, id).await?;
    Ok(ExecOutput { code, output: text(&output) })
}

/// Must precede the end of a command. Frozen processes cannot [unwind](kill), so they would all be killed at once.
async fn wait_while_paused(pauses: &Mutex<Pauses>, task: TaskId) {
    while pauses.lock().contains(task) {
        tokio::time::sleep(PAUSE_POLL).await;
    }
}

/// Kills a command, unless it has ended: then returns its exit code.
pub(super) async fn kill_command(client: &Docker, id: &str) -> Result<Option<i32>, Error> {
    let inspected = inspect(client, id).await?;
    if let Some(code) = exit_code_of(&inspected) {
        return Ok(Some(code));
    }
    let pid = inspected.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
    let (Some(pid), Some(container)) = (pid, &inspected.container_id) else {
        // The command has not been started, which is the daemon's fault.
        return Err(Error::Unreachable { problem: "the daemon does not start the command".into() });
    };
    let own = container.clone();
    if !tokio::task::spawn_blocking(move || kill_in_container(&own, pid)).await.unwrap_or(false) {
        warn!(container_id = container, pid, "a command in a container has to end and cannot be killed from here");
    }
    Ok(None)
}

fn text(output: &[u8]) -> String {
    String::from_utf8_lossy(output).into_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bollard::models::{EndpointSettings, NetworkSettings};

    use super::*;

    #[test]
    fn the_address_is_that_of_the_first_network_with_one() {
        let found = |networks: &[(&str, &str)]| {
            let endpoint = |text: &str| EndpointSettings { ip_address: Some(text.into()), ..Default::default() };
            let networks: HashMap<_, _> =
                networks.iter().map(|(name, text)| ((*name).to_owned(), endpoint(text))).collect();
            let settings = NetworkSettings { networks: Some(networks), ..Default::default() };
            address(ContainerInspectResponse { network_settings: Some(settings), ..Default::default() })
        };
        assert_eq!(found(&[("bridge", "172.17.0.2")]), Some([172, 17, 0, 2].into()));
        assert_eq!(found(&[("b", "10.0.0.2"), ("a", "")]), Some([10, 0, 0, 2].into()));
        assert_eq!(found(&[("none", "")]), None);
    }

    #[test]
    fn a_command_has_ended_if_it_has_an_exit_code_and_is_not_running() {
        let seen = |running, exit_code| {
            exit_code_of(&ExecInspectResponse { running: Some(running), exit_code, ..ExecInspectResponse::default() })
        };
        assert_eq!([seen(true, None), seen(true, Some(0)), seen(false, None)], [None; 3]);
        assert_eq!(seen(false, Some(3)), Some(3));
    }

    #[test]
    fn only_a_containers_own_processes_are_killed() {
        assert!(!kill_in_container("", std::process::id() as i32));
        assert!(!kill_in_container(&"0".repeat(64), std::process::id() as i32));
    }
}
