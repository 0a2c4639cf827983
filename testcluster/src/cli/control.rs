//! The control protocol of the supervisor over a Unix socket. Each request and each response is one line of JSON.
//!
//! Resolves the names of members in commands: a member's own name, or its current role.

mod client;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_system::task_set::TaskSet;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::cluster::layout::{Layout, Part};
use crate::cluster::network_proxy::shape::Shape;
use crate::cluster::{Cluster, MemberStatus};

pub use client::ControlClient;

const MAX_LINE_BYTES: u64 = 64 << 10;

/// A request to the supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
pub enum ControlRequest {
    Status,
    Kill {
        name: String,
        with_tasks: bool,
    },
    Stop {
        name: String,
    },
    /// `binaries` is the directory of its program, if it differs from that of the other members.
    Start {
        name: String,
        #[serde(default)]
        binaries: Option<PathBuf>,
    },
    /// Starts a worker at its second address.
    StartMoved {
        name: String,
    },
    /// Recovers a stopped manager as the only member of a new Raft group.
    Recover {
        name: String,
    },
    /// Restores the cluster from a snapshot file to one manager, whose data directory is deleted first.
    Restore {
        name: String,
        file: PathBuf,
    },
    /// Joins the cluster with an empty data directory.
    Join {
        name: String,
    },
    Freeze {
        name: String,
    },
    Thaw {
        name: String,
    },
    Cut {
        from: String,
        to: String,
        one_way: bool,
    },
    Delay {
        from: String,
        to: String,
        one_way: bool,
        delay_ms: u64,
    },
    Shape {
        from: String,
        to: String,
        one_way: bool,
        shape: Shape,
    },
    SlowDisk {
        name: String,
        delay_us: u64,
        #[serde(default)]
        has_slow_directories: bool,
    },
    Heal,
    /// Stops the cluster. The response is sent when all members have exited.
    Down {
        keep: bool,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    pub layout: Layout,
    pub members: Vec<MemberStatus>,
    /// Links that are cut or shaped.
    pub links: Vec<String>,
    /// Members with slow disks.
    #[serde(default)]
    pub disks: Vec<String>,
    /// Process id of the supervisor.
    pub pid: u32,
    /// Whether `up` has completed the startup.
    pub is_ready: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ControlResponse {
    Done,
    Status(Box<Status>),
    Refused { problem: String, is_usage: bool },
}

/// Serves the socket until `tasks` are stopped. Cancels `down` once the cluster was stopped on request.
pub fn serve(cluster: Arc<Cluster>, tasks: &TaskSet, down: &CancellationToken) -> Result<(), Error> {
    let path = cluster.layout().control_socket();
    let listener = UnixListener::bind(&path).map_err(Error::io("listen on", &path))?;
    let (connections, down) = (tasks.clone(), down.clone());
    tasks.spawn("control", async move {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let (cluster, down) = (cluster.clone(), down.clone());
            connections.spawn("connection", async move {
                // The client may have disconnected.
                let _ = serve_connection(&cluster, stream, &down).await;
            });
        }
    });
    Ok(())
}

async fn serve_connection(cluster: &Cluster, stream: UnixStream, down: &CancellationToken) -> std::io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    loop {
        let mut line = String::new();
        if (&mut reader).take(MAX_LINE_BYTES).read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let response = match serde_json::from_str(&line) {
            Ok(ControlRequest::Down { keep }) => {
                let result = cluster.down(keep).await;
                let response = to_response(result);
                writer.write_all(&line_of(&response)).await?;
                down.cancel();
                return Ok(());
            }
            Ok(request) => perform(cluster, request).await,
            Err(error) => ControlResponse::Refused { problem: format!("invalid request: {error}"), is_usage: true },
        };
        writer.write_all(&line_of(&response)).await?;
    }
}

fn line_of(response: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(response).expect("control messages are serializable");
    line.push(b'\n');
    line
}

fn to_response(result: Result<(), Error>) -> ControlResponse {
    match result {
        Ok(()) => ControlResponse::Done,
        Err(error) => {
            ControlResponse::Refused { problem: error.to_string(), is_usage: matches!(error, Error::Usage(_)) }
        }
    }
}

async fn perform(cluster: &Cluster, request: ControlRequest) -> ControlResponse {
    to_response(match request {
        ControlRequest::Status => {
            let status = Status {
                layout: cluster.layout().clone(),
                members: cluster.status().await,
                links: cluster.links().describe(),
                disks: cluster.slow_disks(),
                pid: std::process::id(),
                is_ready: cluster.is_ready(),
            };
            return ControlResponse::Status(Box::new(status));
        }
        ControlRequest::Kill { name, with_tasks } => cluster.kill(&name, with_tasks).await,
        ControlRequest::Stop { name } => cluster.stop(&name).await,
        ControlRequest::Start { name, binaries: None } => cluster.start(&name).await,
        ControlRequest::Start { name, binaries: Some(binaries) } => cluster.start_from(&binaries, &name).await,
        ControlRequest::StartMoved { name } => cluster.start_moved(&name).await,
        ControlRequest::Recover { name } => cluster.recover(&name).await,
        ControlRequest::Restore { name, file } => cluster.restore(&name, &file).await,
        ControlRequest::Join { name } => cluster.join(&name).await,
        ControlRequest::Freeze { name } => cluster.freeze(&name).await,
        ControlRequest::Thaw { name } => cluster.thaw(&name).await,
        ControlRequest::Cut { from, to, one_way } => cluster.cut(&from, &to, one_way),
        ControlRequest::Delay { from, to, one_way, delay_ms } => {
            cluster.delay(&from, &to, one_way, Duration::from_millis(delay_ms))
        }
        ControlRequest::Shape { from, to, one_way, shape } => cluster.shape(&from, &to, one_way, shape),
        ControlRequest::SlowDisk { name, delay_us, has_slow_directories } => {
            cluster.slow_disk(&name, Duration::from_micros(delay_us), has_slow_directories)
        }
        ControlRequest::Heal => cluster.heal(),
        ControlRequest::Down { .. } => unreachable!("handled by the caller"),
    })
}

impl ControlClient {
    /// Returns the member that `leader`, `follower`, `worker` or `random` currently refers to. Any other name must be a
    /// member's own.
    pub async fn resolve(&self, name: &str) -> Result<String, Error> {
        let running = async || -> Result<Vec<String>, Error> {
            let members = self.status().await?.members.into_iter();
            Ok(members.filter(|member| member.pid.is_some()).map(|member| member.name).collect())
        };
        let leader = async || -> Result<String, Error> {
            let leader = self.client()?.status().await?.leader;
            if leader.is_empty() {
                Err(Error::failed("there is no leader at present; try again in a second"))
            } else {
                Ok(leader)
            }
        };
        let first = |mut names: Vec<String>, what: &str| {
            names.sort();
            names.into_iter().next().ok_or_else(|| Error::failed(format!("no {what} is running")))
        };
        match name {
            "leader" => leader().await,
            "follower" => {
                let leader = leader().await?;
                let names = running().await?.into_iter().filter(|name| name.starts_with('m') && *name != leader);
                first(names.collect(), "follower")
            }
            "worker" => first(running().await?.into_iter().filter(|name| name.starts_with('w')).collect(), "worker"),
            "random" => {
                let running = running().await?;
                let none = || Error::failed("no member is running");
                running.get(rand::random_range(0..running.len().max(1))).cloned().ok_or_else(none)
            }
            name => self.layout().part(name).map(Part::name),
        }
    }
}
