//! The client of the control socket.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::{ControlRequest, ControlResponse, Status, line_of};
use crate::Error;
use crate::client::Client;
use crate::cluster::layout::{self, Layout};
use crate::cluster::network_proxy::shape::Shape;
use crate::cluster::{Condition, JOIN_TIMEOUT, STOP_GRACE, directory};

/// Maximum waiting time before a request is executed: another membership change may have to complete first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Stopping a cluster removes all containers of all workers.
const DOWN_TIMEOUT: Duration = Duration::from_secs(180);

/// A client of a running cluster's supervisor.
#[derive(Debug, Clone)]
pub struct ControlClient {
    socket: PathBuf,
    layout: Layout,
}

impl ControlClient {
    /// Connects to the supervisor of the cluster in `dir`.
    pub async fn open(dir: &Path) -> Result<Self, Error> {
        let socket = layout::control_socket(dir);
        if dir.exists() {
            // The response is trusted: it contains the path of the credentials and text that a shell evaluates.
            directory::check_owner(dir)?;
        }
        Ok(Self { layout: status(&socket).await?.layout, socket })
    }

    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    pub fn client(&self) -> Result<Client, Error> {
        Client::new(&self.layout.addresses(), &self.layout.credentials())
    }

    pub async fn status(&self) -> Result<Status, Error> {
        status(&self.socket).await
    }

    /// Returns the exit status of a member that has exited by itself.
    pub async fn exit_status(&self, name: &str) -> Result<Option<String>, Error> {
        Ok(self.status().await?.members.into_iter().find_map(|member| match member.condition {
            Condition::Ended(how) if member.name == name => Some(how),
            _ => None,
        }))
    }

    /// Sends a request and waits until it is completed.
    pub async fn ask(&self, what: &ControlRequest) -> Result<(), Error> {
        ask(&self.socket, what).await.map(drop)
    }

    pub async fn kill(&self, name: &str, with_tasks: bool) -> Result<(), Error> {
        self.ask(&ControlRequest::Kill { name: name.to_owned(), with_tasks }).await
    }

    pub async fn stop(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Stop { name: name.to_owned() }).await
    }

    pub async fn start(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Start { name: name.to_owned(), binaries: None }).await
    }

    /// Starts a stopped member with the programs of another directory.
    pub async fn start_from(&self, binaries: &Path, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Start { name: name.to_owned(), binaries: Some(binaries.to_owned()) }).await
    }

    /// Starts a stopped worker at its second address.
    pub async fn start_moved(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::StartMoved { name: name.to_owned() }).await
    }

    /// Joins a stopped member with an empty data directory, and starts it.
    pub async fn join(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Join { name: name.to_owned() }).await
    }

    /// Recovers a stopped manager as the only member of a new Raft group, as after the permanent loss of all others.
    pub async fn recover(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Recover { name: name.to_owned() }).await
    }

    /// Restores the cluster from a snapshot file to a stopped manager, and starts it.
    pub async fn restore(&self, name: &str, file: &Path) -> Result<(), Error> {
        self.ask(&ControlRequest::Restore { name: name.to_owned(), file: file.to_owned() }).await
    }

    pub async fn freeze(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Freeze { name: name.to_owned() }).await
    }

    pub async fn thaw(&self, name: &str) -> Result<(), Error> {
        self.ask(&ControlRequest::Thaw { name: name.to_owned() }).await
    }

    /// Cuts the links from all `ones` to all `others`, and the reverse direction unless `one_way` is set. Returns the
    /// number of links.
    pub async fn cut(&self, ones: &[String], others: &[String], one_way: bool) -> Result<usize, Error> {
        for (from, to) in ones.iter().flat_map(|from| others.iter().map(move |to| (from, to))) {
            self.ask(&ControlRequest::Cut { from: from.clone(), to: to.clone(), one_way }).await?;
        }
        Ok(ones.len() * others.len())
    }

    /// Shapes both directions of the links between all `ones` and all `others`.
    pub async fn shape(&self, ones: &[String], others: &[String], shape: Shape) -> Result<(), Error> {
        for (from, to) in ones.iter().flat_map(|from| others.iter().map(move |to| (from, to))) {
            if from != to {
                self.ask(&ControlRequest::Shape { from: from.clone(), to: to.clone(), one_way: false, shape }).await?;
            }
        }
        Ok(())
    }

    /// Delays every fsync of the given members.
    /// With `has_slow_directories`, also delays the renaming and the deletion of files.
    pub async fn slow_disks(
        &self,
        members: &[String],
        delay: Duration,
        has_slow_directories: bool,
    ) -> Result<(), Error> {
        let delay_us = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        for name in members {
            self.ask(&ControlRequest::SlowDisk { name: name.clone(), delay_us, has_slow_directories }).await?;
        }
        Ok(())
    }

    /// Removes all cuts, link shapes and disk delays.
    pub async fn heal(&self) -> Result<(), Error> {
        self.ask(&ControlRequest::Heal).await
    }
}

async fn status(socket: &Path) -> Result<Status, Error> {
    match ask(socket, &ControlRequest::Status).await? {
        ControlResponse::Status(status) => Ok(*status),
        other => Err(Error::failed(format!("unexpected response from the supervisor: {other:?}"))),
    }
}

/// Returns the timeout of a request.
fn limit(what: &ControlRequest) -> Duration {
    RESPONSE_TIMEOUT
        + match what {
            ControlRequest::Stop { .. } => STOP_GRACE,
            ControlRequest::Join { .. } | ControlRequest::Recover { .. } | ControlRequest::Restore { .. } => {
                JOIN_TIMEOUT
            }
            ControlRequest::Down { .. } => DOWN_TIMEOUT,
            _ => Duration::ZERO,
        }
}

async fn ask(socket: &Path, what: &ControlRequest) -> Result<ControlResponse, Error> {
    let not_running = || {
        let dir = socket.parent().unwrap_or(Path::new("/"));
        let is_abandoned = directory::is_abandoned(dir);
        let dir = dir.display();
        Error::failed(if is_abandoned {
            format!(
                "the supervisor of the cluster in {dir} was killed; run `testcluster --dir {dir} down` to end its processes"
            )
        } else {
            format!("no cluster is running in {dir}; start one with `testcluster up`, or give its directory with --dir")
        })
    };
    let stream = UnixStream::connect(socket).await.map_err(|_| not_running())?;
    let exchange = async {
        let (reader, mut writer) = stream.into_split();
        writer.write_all(&line_of(what)).await?;
        let mut line = String::new();
        BufReader::new(reader).read_line(&mut line).await?;
        Ok::<_, std::io::Error>(line)
    };
    let limit = limit(what);
    let line = match tokio::time::timeout(limit, exchange).await {
        Ok(Ok(line)) if !line.is_empty() => line,
        Ok(_) => return Err(Error::failed("the supervisor exited before it answered")),
        Err(_) => {
            return Err(Error::failed(format!("the supervisor did not answer within {} s", limit.as_secs())));
        }
    };
    match serde_json::from_str(&line) {
        Ok(ControlResponse::Refused { problem, is_usage: true }) => Err(Error::Usage(problem)),
        Ok(ControlResponse::Refused { problem, .. }) => Err(Error::Failed(problem)),
        Ok(response) => Ok(response),
        Err(error) => Err(Error::failed(format!(
            "cannot parse the supervisor's response ({error}); it may be a different version"
        ))),
    }
}
