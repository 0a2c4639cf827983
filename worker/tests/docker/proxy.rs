//! A proxy in front of a real Docker daemon that behaves like another release: it reports other API versions, and
//! rejects unsupported ones with Docker's error messages (moby, `daemon/server/middleware/version.go`). It also reports
//! that the daemon is rootless: like such a daemon, those of the tests have a network namespace of their own. On request, it
//! hides what the daemon knows about OOM kills.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::Docker;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;

use crate::daemon::Daemon;

const MAX_HEAD_BYTES: usize = 64 << 10;
/// The API version of the real daemon.
const REAL_API: &str = "1.41";

/// The API versions that a Docker release supports.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    pub name: &'static str,
    pub newest: (u32, u32),
    pub oldest: (u32, u32),
}

pub const DOCKER_20_10: Release = Release { name: "20.10.24", newest: (1, 41), oldest: (1, 12) };
pub const DOCKER_29: Release = Release { name: "29.0.1", newest: (1, 52), oldest: (1, 44) };

#[derive(Debug)]
struct ProxyState {
    release: Release,
    paths: Vec<String>,
    hides_oom_kills: bool,
}

pub struct Proxy {
    socket: PathBuf,
    state: Arc<Mutex<ProxyState>>,
    connections: Arc<Mutex<Vec<JoinHandle<()>>>>,
    task: JoinHandle<()>,
}

impl Proxy {
    /// Listens at the path of a rootless daemon's socket, and forwards requests to the daemon.
    pub fn start(daemon: &Daemon, release: Release) -> Self {
        let socket = daemon.dir.path().join("run/user/1000/docker.sock");
        std::fs::create_dir_all(socket.parent().expect("a path with a directory")).expect("made");
        let listener = UnixListener::bind(&socket).expect("the socket is free");
        let state = Arc::new(Mutex::new(ProxyState { release, paths: Vec::new(), hides_oom_kills: false }));
        let connections = Arc::new(Mutex::new(Vec::new()));
        let shared = state.clone();
        let open = connections.clone();
        let real = PathBuf::from(daemon.socket());
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (state, real) = (shared.clone(), real.clone());
                open.lock().push(tokio::spawn(async move {
                    // The worker may disconnect at any time.
                    let _ = serve(client, &real, &state).await;
                }));
            }
        });
        Self { socket, state, connections, task }
    }

    pub fn socket(&self) -> String {
        self.socket.display().to_string()
    }

    /// Simulates an upgrade of the daemon: all connections are closed.
    pub fn become_release(&self, release: Release) {
        self.state.lock().release = release;
        self.forget_paths();
        self.connections.lock().drain(..).for_each(|connection| connection.abort());
    }

    /// Simulates a containerd that misses all OOM kills: no event `oom` is sent, and `OOMKilled` is false.
    pub fn hide_oom_kills(&self) {
        self.state.lock().hides_oom_kills = true;
    }

    pub fn forget_paths(&self) {
        self.state.lock().paths.clear();
    }

    /// The requested paths since the start, the last change of release, or the last reset.
    pub fn paths(&self) -> Vec<String> {
        self.state.lock().paths.clone()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Handles one request; bollard opens a connection for each.
async fn serve(mut client: UnixStream, real: &Path, state: &Mutex<ProxyState>) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break at;
        }
        if bytes.len() > MAX_HEAD_BYTES || client.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
    };
    let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
    let (line, headers) = head.split_once("\r\n").unwrap_or((&head, ""));
    let mut words = line.split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let (release, hides_oom_kills) = {
        let mut state = state.lock();
        state.paths.push(path.to_owned());
        (state.release, state.hides_oom_kills)
    };
    let (version, bare) = split_version(path);
    if let Some(message) = version.and_then(|version| version_error(version, release)) {
        return answer(&mut client, "400 Bad Request", &serde_json::json!({ "message": message })).await;
    }
    if bare == "/version" {
        let (newest, oldest) = (version_text(release.newest), version_text(release.oldest));
        let version = serde_json::json!({ "Version": release.name, "ApiVersion": newest, "MinAPIVersion": oldest });
        return answer(&mut client, "200 OK", &version).await;
    }
    let docker = || Docker::connect_with_host(&format!("unix://{}", real.display()));
    if bare == "/info" {
        let mut info = docker().expect("a client").info().await.map_err(std::io::Error::other)?;
        info.security_options.get_or_insert_default().push("name=rootless".into());
        return answer(&mut client, "200 OK", &serde_json::json!(info)).await;
    }
    if hides_oom_kills
        && let Some(id) = inspected_container(bare)
        && let Ok(mut container) = docker().expect("a client").inspect_container(id, None).await
    {
        container.state.get_or_insert_default().oom_killed = Some(false);
        return answer(&mut client, "200 OK", &serde_json::json!(container)).await;
    }
    // The filter of the event stream then names an event that never happens.
    let bare = if hides_oom_kills { bare.replace("%22oom%22", "%22none%22") } else { bare.to_owned() };
    let mut daemon = UnixStream::connect(real).await?;
    daemon.write_all(format!("{method} /v{REAL_API}{bare} HTTP/1.1\r\n{headers}").as_bytes()).await?;
    daemon.write_all(&bytes[end..]).await?;
    tokio::io::copy_bidirectional(&mut client, &mut daemon).await.map(drop)
}

/// Returns the container that a request for this path inspects.
fn inspected_container(path: &str) -> Option<&str> {
    path.split('?').next()?.strip_prefix("/containers/")?.strip_suffix("/json")
}

fn version_text((major, minor): (u32, u32)) -> String {
    format!("{major}.{minor}")
}

/// Docker's error message for an unsupported version.
fn version_error(version: (u32, u32), Release { newest, oldest, .. }: Release) -> Option<String> {
    if version < oldest {
        let (version, oldest) = (version_text(version), version_text(oldest));
        return Some(format!(
            "client version {version} is too old. Minimum supported API version is {oldest}, please upgrade your \
             client to a newer version"
        ));
    }
    (version > newest).then(|| {
        let (version, newest) = (version_text(version), version_text(newest));
        format!("client version {version} is too new. Maximum supported API version is {newest}")
    })
}

async fn answer(client: &mut UnixStream, status: &str, body: &serde_json::Value) -> std::io::Result<()> {
    let body = body.to_string();
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    client.write_all(format!("{head}{body}").as_bytes()).await
}

/// Splits a path into its version and the rest.
fn split_version(path: &str) -> (Option<(u32, u32)>, &str) {
    let version = path.strip_prefix("/v").and_then(|rest| rest.split_once('/')).and_then(|(version, rest)| {
        let (major, minor) = version.split_once('.')?;
        Some(((major.parse().ok()?, minor.parse().ok()?), &path[path.len() - rest.len() - 1..]))
    });
    version.map_or((None, path), |(version, bare)| (Some(version), bare))
}
