//! Requests to echo from inside a network namespace, each on a new connection and without a retry. A name is looked up for
//! each request, through the first server in the container's resolv.conf.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, Question, RCODE, TYPE};
use socket2::{Domain, Socket, Type};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::Error;

/// TCP repeats a lost SYN after a second, so a request that takes longer counts as failed.
const TIMEOUT: Duration = Duration::from_millis(950);
const DNS_PORT: u16 = 53;
/// Requests per second of one thread.
const THREAD_RATE: u32 = 125;
/// Above all ports on which the drills listen.
const CLIENT_PORTS: RangeInclusive<u16> = 10_000..=u16::MAX;

/// The origin and the destination of requests.
#[derive(Debug, Clone)]
pub struct Route {
    pub namespace: PathBuf,
    /// A name or an address.
    pub host: String,
    pub port: u16,
}

/// How a client chooses its ports.
#[derive(Debug)]
enum ClientPorts {
    /// The kernel chooses, and repeats ports within seconds under load.
    Any,
    /// One after the other. Contains the number of ports used.
    Sequential(AtomicUsize),
}

impl ClientPorts {
    fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let Self::Sequential(used) = self else { return TcpStream::connect_timeout(&to, TIMEOUT) };
        let offset = used.fetch_add(1, Ordering::Relaxed) % CLIENT_PORTS.len();
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, CLIENT_PORTS.start() + offset as u16)).into())?;
        socket.connect_timeout(&to.into(), TIMEOUT)?;
        Ok(socket.into())
    }
}

/// One request.
#[derive(Debug, Clone)]
pub struct Request {
    pub began: Instant,
    /// The answer to `/whoami`.
    pub answer: Result<serde_json::Value, String>,
}

/// Calls a function on a new thread in a network namespace.
fn in_namespace<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<io::Result<T>> {
    let path = path.to_owned();
    let enter = move || {
        setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    };
    spawn_blocking(move || std::thread::spawn(enter).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

async fn join<T>(thread: JoinHandle<io::Result<T>>) -> Result<T, Error> {
    let result = thread.await.map_err(io::Error::other).and_then(|result| result);
    result.map_err(|source| Error::Io { what: "cannot send requests from a network namespace".into(), source })
}

/// `namespace` is `/proc/PID/ns/net` of a container's process.
fn first_server(namespace: &Path) -> io::Result<Ipv4Addr> {
    let process = namespace.ancestors().nth(2).unwrap_or(namespace);
    let text = std::fs::read_to_string(process.join("root/etc/resolv.conf"))?;
    let first = text.lines().find_map(|line| line.strip_prefix("nameserver ")?.parse().ok());
    first.ok_or_else(|| io::Error::other("the container has no DNS server"))
}

/// Returns the code of the reply, and the data of its records.
fn query(route: &Route, kind: TYPE) -> io::Result<(RCODE, Vec<RData<'static>>)> {
    let mut query = Packet::new_query(rand::random());
    query.questions.push(Question::new(Name::new_unchecked(&route.host), kind.into(), CLASS::IN.into(), false));
    let (socket, mut buffer) = (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?, [0; 1_500]);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(&query.build_bytes_vec().map_err(io::Error::other)?, (first_server(&route.namespace)?, DNS_PORT))?;
    let length = socket.recv(&mut buffer)?;
    let reply = Packet::parse(&buffer[..length]).map_err(io::Error::other)?;
    Ok((reply.rcode(), reply.answers.into_iter().map(|record| record.rdata.into_owned()).collect()))
}

fn look_up(route: &Route) -> io::Result<Vec<Ipv4Addr>> {
    let records = query(route, TYPE::A)?.1.into_iter();
    Ok(records.filter_map(|data| if let RData::A(a) = data { Some(a.address.into()) } else { None }).collect())
}

impl Route {
    fn request(&self, ports: &ClientPorts) -> io::Result<serde_json::Value> {
        let address: IpAddr = match self.host.parse() {
            Ok(address) => address,
            Err(_) => {
                look_up(self)?.into_iter().next().ok_or_else(|| io::Error::other("the name has no address"))?.into()
            }
        };
        let mut stream = ports.connect(SocketAddr::from((address, self.port)))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET /whoami HTTP/1.1\r\nconnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
    }

    fn timed_request(&self, ports: &ClientPorts) -> Request {
        Request { began: Instant::now(), answer: self.request(ports).map_err(|error| error.to_string()) }
    }

    /// Sends requests one after the other.
    pub async fn send(&self, count: usize) -> Result<Vec<Request>, Error> {
        let route = self.clone();
        join(in_namespace(&self.namespace, move || {
            (0..count).map(|_| route.timed_request(&ClientPorts::Any)).collect()
        }))
        .await
    }

    /// Sends one empty datagram to an address.
    pub async fn send_datagram(&self) -> Result<(), Error> {
        let to = (self.host.clone(), self.port);
        let sent =
            join(in_namespace(&self.namespace, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?.send_to(&[], to)))
                .await?;
        sent.map(drop).map_err(|source| Error::Io { what: format!("cannot send to {}", self.host), source })
    }

    /// Returns the code of the reply to a query for the host, and the data of its records.
    pub async fn records(&self, kind: TYPE) -> Result<(RCODE, Vec<RData<'static>>), Error> {
        let route = self.clone();
        let reply = join(in_namespace(&self.namespace, move || query(&route, kind))).await?;
        reply.map_err(|source| Error::Io { what: format!("cannot look up {}", self.host), source })
    }

    /// Returns the addresses of the host; none if the lookup fails.
    pub async fn addresses(&self) -> Result<Vec<Ipv4Addr>, Error> {
        let route = self.clone();
        join(in_namespace(&self.namespace, move || look_up(&route).unwrap_or_default())).await
    }
}

/// Requests at a steady rate, until the value is finished or dropped.
#[derive(Debug)]
pub struct Traffic {
    pub route: Route,
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<io::Result<Vec<Request>>>>,
}

impl Traffic {
    pub fn start(route: Route, per_second: u32) -> Self {
        Self::start_from(route, per_second, Arc::new(ClientPorts::Any))
    }

    /// For IPv4. Repeats a port as late as possible: when a container ends, Docker deletes the kernel's records of its
    /// flows by address and port, and with them those of new connections from the same ports (docs/gaps.md).
    pub fn start_with_new_ports(route: Route, per_second: u32) -> Self {
        Self::start_from(route, per_second, Arc::new(ClientPorts::Sequential(AtomicUsize::new(0))))
    }

    fn start_from(route: Route, per_second: u32, ports: Arc<ClientPorts>) -> Self {
        let (is_stopped, count) = (Arc::new(AtomicBool::new(false)), per_second.div_ceil(THREAD_RATE));
        let interval = Duration::from_secs(count.into()) / per_second;
        let thread = |number| {
            let (own, is_stopped, ports) = (route.clone(), is_stopped.clone(), ports.clone());
            in_namespace(&route.namespace, move || {
                let (mut requests, mut due) = (Vec::new(), Instant::now() + interval * number / count);
                while !is_stopped.load(Ordering::Relaxed) {
                    std::thread::sleep(due.saturating_duration_since(Instant::now()));
                    requests.push(own.timed_request(&ports));
                    // A thread that is late catches up, but not on a whole outage.
                    due = (due + interval).max(Instant::now() - interval * 10);
                }
                requests
            })
        };
        Self { threads: (0..count).map(thread).collect(), route, is_stopped }
    }

    pub async fn finish(&mut self) -> Result<Vec<Request>, Error> {
        self.is_stopped.store(true, Ordering::Relaxed);
        Ok(futures::future::try_join_all(self.threads.drain(..).map(join)).await?.concat())
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
