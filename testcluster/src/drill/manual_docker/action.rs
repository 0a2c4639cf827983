//! The changes that users can make to containers with the docker CLI.

use std::time::Duration;

use bollard::exec::StartExecOptions;
use bollard::models::{
    ContainerConfig, ContainerCreateBody, ContainerState, ContainerUpdateBody, ExecConfig, RestartPolicy,
    RestartPolicyNameEnum,
};
use bollard::{Docker, query_parameters as query};
use goat_system::clock::now_ms;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::POLL_INTERVAL;

const PAUSE_TIME: Duration = Duration::from_secs(2);
/// Time limit for Docker to act on the end of a container's first process.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

/// A container that was started from an image of another container.
#[derive(Debug)]
pub struct ContainerCopy {
    pub container: String,
    pub image: String,
}

/// A change that a user can make with the docker CLI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManualAction {
    Restart,
    RestartGently,
    Start,
    Stop,
    Kill,
    Pause,
    Remove,
    Rename,
    UpdateRestart,
    /// Runs a command in the container that terminates its first process.
    Exec,
    /// Runs another container from an image of the container, with the same labels.
    Copy,
}

impl ManualAction {
    pub const ALL: [Self; 11] = [
        Self::Restart,
        Self::RestartGently,
        Self::Start,
        Self::Stop,
        Self::Kill,
        Self::Pause,
        Self::Remove,
        Self::Rename,
        Self::UpdateRestart,
        Self::Exec,
        Self::Copy,
    ];

    /// The equivalent command of the docker CLI.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Restart => "docker restart -t 0",
            Self::RestartGently => "docker restart -t 5",
            Self::Start => "docker start",
            Self::Stop => "docker stop",
            Self::Kill => "docker kill",
            Self::Pause => "docker pause",
            Self::Remove => "docker rm -f",
            Self::Rename => "docker rename",
            Self::UpdateRestart => "docker update --restart always",
            Self::Exec => "docker exec that terminates PID 1",
            Self::Copy => "docker commit and docker run",
        }
    }

    /// Whether the action is meant for containers that have exited.
    pub const fn is_for_exited(self) -> bool {
        matches!(self, Self::Start)
    }
}

/// Performs an action on a container. `nth` makes new names unique.
///
/// # Errors
/// If Docker refuses, or the container was removed in the meantime.
pub async fn perform(
    client: &Docker,
    action: ManualAction,
    id: &str,
    nth: usize,
    copies: &mut Vec<ContainerCopy>,
) -> Result<(), bollard::errors::Error> {
    let restart = |seconds| query::RestartContainerOptionsBuilder::default().t(seconds).build();
    match action {
        ManualAction::Restart => client.restart_container(id, Some(restart(0))).await,
        ManualAction::RestartGently => client.restart_container(id, Some(restart(5))).await,
        ManualAction::Start => client.start_container(id, None::<query::StartContainerOptions>).await.map(drop),
        ManualAction::Stop => client.stop_container(id, None::<query::StopContainerOptions>).await.map(drop),
        ManualAction::Kill => client.kill_container(id, None::<query::KillContainerOptions>).await,
        ManualAction::Pause => {
            client.pause_container(id).await?;
            tokio::time::sleep(PAUSE_TIME).await;
            client.unpause_container(id).await
        }
        ManualAction::Remove => {
            let options = query::RemoveContainerOptionsBuilder::default().force(true).build();
            client.remove_container(id, Some(options)).await
        }
        ManualAction::Rename => {
            let name = format!("goat-drill-mine-{nth}-{}", now_ms());
            client.rename_container(id, query::RenameContainerOptionsBuilder::default().name(&name).build()).await
        }
        ManualAction::UpdateRestart => update_restart(client, id).await,
        ManualAction::Exec => terminate_first_process(client, id).await,
        ManualAction::Copy => {
            copies.push(copy(client, id).await?);
            Ok(())
        }
    }
}

/// Sets Docker's restart policy of the container, and kills its first process. Ends when Docker has applied that policy, or has left
/// the container stopped, which a busy daemon does seconds later.
async fn update_restart(client: &Docker, id: &str) -> Result<(), bollard::errors::Error> {
    let pid = client.inspect_container(id, None).await?.state.and_then(|state| state.pid).unwrap_or(0);
    let always = RestartPolicy { name: Some(RestartPolicyNameEnum::ALWAYS), maximum_retry_count: None };
    let body = ContainerUpdateBody { restart_policy: Some(always), ..ContainerUpdateBody::default() };
    client.update_container(id, body).await?;
    if let Some(pid) = i32::try_from(pid).ok().filter(|pid| *pid > 1) {
        // The process may have exited in the meantime.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        let deadline = Instant::now() + RESTART_TIMEOUT;
        let is_pending = |state: ContainerState| state.pid == Some(pid.into()) || state.restarting == Some(true);
        while Instant::now() < deadline && client.inspect_container(id, None).await?.state.is_some_and(is_pending) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Uses the echo program of the container, since its image contains no other.
async fn terminate_first_process(client: &Docker, id: &str) -> Result<(), bollard::errors::Error> {
    let command = ["/echo", "--terminate", "1"].map(str::to_owned).to_vec();
    let config = ExecConfig { cmd: Some(command), ..ExecConfig::default() };
    let exec = client.create_exec(id, config).await?.id;
    let options = StartExecOptions { detach: true, ..StartExecOptions::default() };
    client.start_exec(&exec, Some(options)).await.map(drop)
}

/// Creates an image of the container and runs it.
async fn copy(client: &Docker, id: &str) -> Result<ContainerCopy, bollard::errors::Error> {
    let options = query::CommitContainerOptionsBuilder::default().container(id).build();
    let image = client.commit_container(options, ContainerConfig::default()).await?.id;
    let body = ContainerCreateBody { image: Some(image.clone()), ..ContainerCreateBody::default() };
    let container = client.create_container(None::<query::CreateContainerOptions>, body).await?.id;
    client.start_container(&container, None::<query::StartContainerOptions>).await?;
    Ok(ContainerCopy { container, image })
}

pub async fn remove_copies(client: &Docker, copies: &[ContainerCopy]) {
    for ContainerCopy { container, image } in copies {
        let options = query::RemoveContainerOptionsBuilder::default().force(true).build();
        // They may already have been removed.
        let _ = client.remove_container(container, Some(options)).await;
        let _ = client.remove_image(image, None::<query::RemoveImageOptions>, None).await;
    }
}
