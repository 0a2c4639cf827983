//! Opens dashboards as a browser does: each is a `goatctl ui` of its own, with a live overview.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Error;
use crate::cli::dashboard;
use crate::cluster::Cluster;

/// The dashboards end when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Dashboards {
    processes: Vec<Child>,
    readers: JoinSet<std::io::Result<u64>>,
}

impl Dashboards {
    /// Opens one more. Returns the time from the use of its link until the overview has arrived with `wanted` in it.
    pub async fn open(&mut self, cluster: &Cluster, wanted: &str) -> Result<Duration, Error> {
        let name = format!("dashboard-{}", self.processes.len());
        self.processes.push(dashboard::start(cluster.layout(), cluster.binaries(), &name).await?);
        let link = dashboard::link(cluster.layout(), &name)?;
        let (address, token) = link.trim_start_matches("http://").split_once('/').unwrap_or_default();
        let failed = |source| Error::Io { what: format!("cannot read the dashboard at {address}"), source };

        let began = Instant::now();
        let redirect = read(address, &format!("/{token}"), "").await.map_err(failed)?;
        let header = |name| redirect.lines().find_map(|line| line.strip_prefix(name)?.split(';').next());
        let (root, cookie) =
            header("location: ").zip(header("set-cookie: ")).ok_or_else(|| Error::failed(&redirect))?;
        let patience = began + Duration::from_secs(30);
        while !read(address, root, cookie).await.map_err(failed)?.contains(wanted) {
            if Instant::now() > patience {
                return Err(Error::failed(format!("the overview lacks {wanted:?}")));
            }
        }
        let took = began.elapsed();
        let mut events = request(address, &format!("{root}live"), cookie).await.map_err(failed)?;
        self.readers.spawn(async move { tokio::io::copy(&mut events, &mut tokio::io::sink()).await });
        Ok(took)
    }

    /// Fails if a dashboard has stopped sending.
    pub fn check(&mut self) -> Result<(), Error> {
        self.readers
            .try_join_next()
            .map_or(Ok(()), |ended| Err(Error::failed(format!("a dashboard has ended: {ended:?}"))))
    }
}

async fn request(address: &str, target: &str, cookie: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    let head = format!("GET {target} HTTP/1.1\r\nHost: {address}\r\nCookie: {cookie}\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    Ok(stream)
}

async fn read(address: &str, target: &str, cookie: &str) -> std::io::Result<String> {
    let mut answer = String::new();
    request(address, target, cookie).await?.read_to_string(&mut answer).await?;
    Ok(answer)
}
