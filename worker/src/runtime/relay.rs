//! Connections to the ports of tasks. Containers of a rootless Docker daemon have a network that the host does not
//! reach: the network belongs to the daemon's user namespace. A connection to them goes through a relay, a short-lived
//! process that enters the container's network namespace. It has to be a process of its own, because only a process
//! with a single thread may enter a user namespace.
//!
//! ```text
//! agent <-- socket, its standard input --> goat-worker relay PID ADDRESS <-- TCP --> the task's port
//! ```
//! The relay first sends `CONNECTED`, or an error message and closes the socket.

use std::fs::File;
use std::io::{self, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sched::{CloneFlags, setns};
use tokio::io::AsyncReadExt;
use tokio::process::Child;
use tokio_util::either::Either;

use crate::runtime;

const CONNECTED: u8 = b'\n';

/// The address of a task's ports, and how this node reaches it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskAddress {
    pub ip: IpAddr,
    /// `None` if this process reaches the address itself.
    pub relay: Option<Relay>,
}

/// A way into another network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relay {
    /// The `goat-worker` program.
    pub program: PathBuf,
    /// A process in the network namespace.
    pub pid: u32,
}

/// A connection to a task. It has to be kept while its stream is used.
#[derive(Debug)]
pub struct TaskConnection {
    pub stream: Either<tokio::net::TcpStream, tokio::net::UnixStream>,
    /// The relay, which is killed when this is dropped.
    _relay: Option<Child>,
}

impl From<IpAddr> for TaskAddress {
    fn from(ip: IpAddr) -> Self {
        Self { ip, relay: None }
    }
}

impl From<tokio::net::TcpStream> for TaskConnection {
    fn from(stream: tokio::net::TcpStream) -> Self {
        Self { stream: Either::Left(stream), _relay: None }
    }
}

impl TaskAddress {
    /// Connects to a port of the task. The future may be dropped.
    pub async fn connect(&self, port: u16) -> io::Result<TaskConnection> {
        let address = SocketAddr::new(self.ip, port);
        match &self.relay {
            Some(relay) => relay.connect(address).await,
            None => Ok(tokio::net::TcpStream::connect(address).await?.into()),
        }
    }
}

impl Relay {
    async fn connect(&self, address: SocketAddr) -> io::Result<TaskConnection> {
        let (socket, relay_socket) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let mut stream = tokio::net::UnixStream::from_std(socket)?;
        let mut command = runtime::agent_command(&self.program);
        command.arg("relay").arg(self.pid.to_string()).arg(address.to_string());
        command.stdin(OwnedFd::from(relay_socket)).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        let child = command.spawn()?;
        // Closes this process's copy of the relay's socket, so that the end of the relay is noticed.
        drop(command);
        let first = stream.read_u8().await?;
        if first == CONNECTED {
            return Ok(TaskConnection { stream: Either::Right(stream), _relay: Some(child) });
        }
        let mut message = vec![first];
        stream.read_to_end(&mut message).await?;
        Err(io::Error::other(String::from_utf8_lossy(&message).into_owned()))
    }
}

/// Runs the relay: connects the standard input to an address in the network namespace of the process `pid`. Returns
/// when the task closes the connection, or if it cannot be opened.
pub fn run(pid: u32, address: SocketAddr) -> io::Result<()> {
    let mut agent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    if let Err(error) = enter_network(pid, address.ip()) {
        return write!(agent, "the container's network cannot be entered: {error}");
    }
    let mut task = match TcpStream::connect(address) {
        Ok(task) => task,
        Err(error) => return write!(agent, "{error}"),
    };
    agent.write_all(&[CONNECTED])?;
    let (mut from_agent, mut to_task) = (agent.try_clone()?, task.try_clone()?);
    task.set_nodelay(true)?;
    std::thread::spawn(move || {
        let _ = io::copy(&mut from_agent, &mut to_task);
        to_task.shutdown(Shutdown::Write)
    });
    io::copy(&mut task, &mut agent).map(drop)
}

/// Enters the network namespace of the process, which has to own the address.
fn enter_network(pid: u32, ip: IpAddr) -> io::Result<()> {
    // The user namespace first: it gives the right to enter the network namespace.
    for (kind, flag) in [("user", CloneFlags::CLONE_NEWUSER), ("net", CloneFlags::CLONE_NEWNET)] {
        let namespace = PathBuf::from(format!("/proc/{pid}/ns/{kind}"));
        // The kernel does not allow entering the current user namespace again.
        if namespace.read_link()? != Path::new("/proc/self/ns").join(kind).read_link()? {
            setns(File::open(namespace)?, flag)?;
        }
    }
    // If the daemon is in another pid namespace, this is the wrong process, and its network has other addresses.
    UdpSocket::bind((ip, 0)).map(drop)
}
