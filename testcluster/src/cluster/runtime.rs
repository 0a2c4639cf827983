//! Selects the runtime of a cluster's workers, and finds the Docker daemon.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::{Docker, query_parameters as query};

use super::layout::{Layout, Member, RuntimeKind};
use crate::Error;

const PING_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_API: (u32, u32) = (1, 41);
const CALL_TIMEOUT: Duration = Duration::from_mins(1);
/// The socket of the system's daemon.
const SYSTEM_SOCKET: &str = "/var/run/docker.sock";
const DOCKER_HOST: &str = "DOCKER_HOST";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum RuntimeArg {
    /// docker if a daemon responds, otherwise process
    #[default]
    Auto,
    Docker,
    /// Plain processes, without isolation
    Process,
}

impl RuntimeArg {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Docker => "docker",
            Self::Process => "process",
        }
    }
}

/// Returns the Unix socket of the Docker daemon that this user's docker client would use: the one in DOCKER_HOST;
/// otherwise the system's, or the user's own (rootless Docker) if only that one responds.
pub fn docker_socket() -> Result<PathBuf, Error> {
    let runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    socket_of(std::env::var(DOCKER_HOST).ok().as_deref(), runtime_dir.as_deref(), |socket| {
        UnixStream::connect(socket).is_ok()
    })
}

fn socket_of(
    host: Option<&str>,
    runtime_dir: Option<&Path>,
    answers: impl Fn(&Path) -> bool,
) -> Result<PathBuf, Error> {
    if let Some(host) = host.filter(|host| !host.is_empty()) {
        let path = Path::new(host.strip_prefix("unix://").unwrap_or(host));
        // Same rule as for the workers' option `docker_host`.
        return if path.is_absolute() {
            Ok(path.to_owned())
        } else {
            Err(Error::failed(format!(
                "{DOCKER_HOST}={host}: workers can only use Docker through a Unix socket; set it to unix:///PATH, unset it, \
                 or use --runtime process"
            )))
        };
    }
    let (system, own) = (PathBuf::from(SYSTEM_SOCKET), runtime_dir.map(|dir| dir.join("docker.sock")));
    // Connections are only tested if there are two candidates, since connecting to a hanging daemon may block.
    Ok(own.filter(|own| answers(own) && !answers(&system)).unwrap_or(system))
}

/// Returns a client for the daemon at [`docker_socket`]. It connects on first use.
pub fn docker() -> Result<Docker, Error> {
    docker_at(&docker_socket()?)
}

/// Returns a client for the daemon that the worker uses.
pub fn docker_of(layout: &Layout, worker: Member) -> Result<Docker, Error> {
    layout.docker_socket(worker).map_or_else(docker, |socket| docker_at(&socket))
}

/// The client names no version of the API, so that the daemon uses its newest one.
fn docker_at(socket: &Path) -> Result<Docker, Error> {
    let client = Docker::connect_with_host(&format!("unix://{}", socket.display()));
    Ok(client.map_err(Error::docker("connect"))?.with_timeout(CALL_TIMEOUT))
}

/// Removes a container with its volumes, also if it is running.
pub async fn remove_container(client: &Docker, id: &str) -> Result<(), bollard::errors::Error> {
    client.remove_container(id, Some(query::RemoveContainerOptionsBuilder::default().force(true).v(true).build())).await
}

/// Checks whether containers can run on this machine. The error is the reason why not.
pub async fn probe() -> Result<String, String> {
    let socket = docker_socket().map_err(|error| error.to_string())?;
    let client = docker_at(&socket).map_err(|error| error.to_string())?;
    let at = socket.display();
    let version = match tokio::time::timeout(PING_TIMEOUT, client.version()).await {
        Ok(Ok(version)) => version,
        Ok(Err(error)) => return Err(format!("the docker daemon at {at} does not respond ({error})")),
        Err(_) => {
            return Err(format!("the docker daemon at {at} does not respond within {} s", PING_TIMEOUT.as_secs()));
        }
    };
    let api = version.api_version.unwrap_or_default();
    let parsed = api.split_once('.').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    match parsed {
        Some(found) if found >= MIN_API => {
            Ok(format!("docker {} with API {api} at {at}", version.version.unwrap_or_default()))
        }
        _ => Err(format!(
            "the docker daemon at {at} has API {api}, but {}.{} or later is required",
            MIN_API.0, MIN_API.1
        )),
    }
}

/// Selects the runtime and returns it with the reason.
pub async fn choose(asked: RuntimeArg) -> Result<(RuntimeKind, String), Error> {
    match asked {
        RuntimeArg::Process => Ok((RuntimeKind::Process, "process, as requested".into())),
        RuntimeArg::Docker => match probe().await {
            Ok(why) => Ok((RuntimeKind::Docker, format!("docker, as requested: {why}"))),
            Err(why) => Err(Error::failed(format!("{why}; start docker, or use --runtime process"))),
        },
        RuntimeArg::Auto => Ok(match probe().await {
            Ok(why) => (RuntimeKind::Docker, format!("docker: {why}")),
            Err(why) => (RuntimeKind::Process, format!("process (without isolation): {why}")),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_selected_daemon_is_the_one_that_the_docker_client_uses() {
        let own = Path::new("/run/user/1000");
        let socket = |host, answering: &str| {
            socket_of(host, Some(own), |socket| socket == Path::new(answering)).map(|path| path.display().to_string())
        };
        assert_eq!(socket(None, SYSTEM_SOCKET).expect("found"), SYSTEM_SOCKET);
        assert_eq!(socket(None, "/run/user/1000/docker.sock").expect("found"), "/run/user/1000/docker.sock");
        assert_eq!(socket(None, "").expect("found"), SYSTEM_SOCKET);
        assert_eq!(socket(Some(""), SYSTEM_SOCKET).expect("found"), SYSTEM_SOCKET);
        assert_eq!(socket(Some("unix:///run/d.sock"), SYSTEM_SOCKET).expect("named"), "/run/d.sock");
        assert_eq!(socket(Some("/run/d.sock"), SYSTEM_SOCKET).expect("named"), "/run/d.sock");
        for host in ["tcp://10.0.0.1:2375", "ssh://host", "unix://relative"] {
            let error = socket(Some(host), SYSTEM_SOCKET).expect_err("not a socket").to_string();
            assert!(error.contains(host) && error.contains("--runtime process"), "{error}");
        }
    }
}
