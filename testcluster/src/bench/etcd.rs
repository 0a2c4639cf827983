//! The baseline of writes and of failovers: three members of etcd on the same disk, with the same kind of clients.
//!
//! Members use TLS between each other. Clients do not, which favours etcd: version 3.4.23 lacks TLS 1.3, the only one that
//! GOAT is built with.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures::future::try_join_all;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::time::sleep;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::leader_change::{Change, SETTLE_TIME, WRITERS, WRITES_PER_S};
use super::write_load::{Caller, WriteLoad};
use crate::cluster::layout::Member;
use crate::cluster::programs;
use crate::patience::Patience;
use crate::{Error, Layout};

/// About the size of the command that GOAT's clients cause.
const VALUE_BYTES: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(30);
/// etcd drops a write that it has forwarded to a lost leader, and answers only after seconds. A client that tries the next
/// member this soon shows the time of the election.
const FAILOVER_ATTEMPT: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, prost::Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, prost::Message)]
struct StatusResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, prost::Message)]
struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    target_id: u64,
}

fn client_url(layout: &Layout, member: Member) -> String {
    format!("http://{}:2379", layout.member_ip(member))
}

fn data_dir(layout: &Layout, member: Member) -> PathBuf {
    layout.data_dir(member).join("etcd")
}

fn start(layout: &Layout, member: Member) -> Result<Child, Error> {
    let peer_url = |member| format!("https://{}:2380", layout.member_ip(member));
    let all: Vec<_> = layout.first_managers().map(|member| format!("{}={}", member.name(), peer_url(member))).collect();
    let (peer, client) = (peer_url(member), client_url(layout, member));
    Command::from(programs::command("etcd"))
        .args(["--name", &member.name(), "--initial-cluster", &all.join(","), "--peer-auto-tls"])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--data-dir"])
        .arg(data_dir(layout, member))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Error::failed(format!("cannot start etcd: {error}")))
}

fn failed(status: Status) -> Error {
    Error::failed(format!("etcd: {}", status.message()))
}

async fn call<R, T>(channel: &Channel, path: &'static str, request: R) -> Result<T, Status>
where
    R: prost::Message + 'static,
    T: prost::Message + Default + 'static,
{
    let mut client = Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let reply = client.unary(Request::new(request), PathAndQuery::from_static(path), ProstCodec::default()).await;
    reply.map(tonic::Response::into_inner)
}

async fn put(channel: &Channel, key: usize) -> Result<(), Status> {
    call(channel, "/etcdserverpb.KV/Put", PutRequest { key: key.to_string(), value: vec![7; VALUE_BYTES] }).await
}

/// Returns a connection on which a write was accepted.
async fn connect(url: String) -> Result<Channel, Error> {
    let endpoint = Endpoint::from_shared(url).map_err(|error| Error::failed(error.to_string()))?;
    let channel = endpoint.timeout(TIMEOUT).connect_lazy();
    Patience::new(TIMEOUT, POLL_INTERVAL).retry(async || put(&channel, 0).await).await.map_err(failed)?;
    Ok(channel)
}

/// Writes its own key, and changes to its next connection after a failure.
struct Writer {
    channels: Vec<Channel>,
    key: usize,
    attempt_timeout: Duration,
}

impl Caller for Writer {
    async fn call(&mut self, _: u32) -> Result<(), Status> {
        match tokio::time::timeout(self.attempt_timeout, put(&self.channels[0], self.key)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => {
                self.channels.rotate_left(1);
                Err(Status::unavailable("etcd has not accepted a write"))
            }
        }
    }
}

/// A running cluster.
pub(super) struct Etcd<'a> {
    layout: &'a Layout,
    members: Vec<(Member, Child)>,
}

impl<'a> Etcd<'a> {
    /// Starts a new cluster and returns what `measure` finds; `None` if etcd is not installed.
    pub(super) async fn measure<T>(
        layout: &'a Layout,
        measure: impl AsyncFnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        if !programs::is_there("etcd") {
            eprintln!("no baseline: install etcd-server");
            return Ok(None);
        }
        let members = layout.first_managers().map(|member| Ok((member, start(layout, member)?)));
        let mut etcd = Self { layout, members: members.collect::<Result<_, Error>>()? };
        let measured = measure(&mut etcd).await;
        for (member, mut process) in etcd.members {
            process.kill().await.map_err(|error| Error::failed(format!("cannot stop etcd: {error}")))?;
            let dir = data_dir(layout, member);
            std::fs::remove_dir_all(&dir).map_err(Error::io("remove", &dir))?;
        }
        measured.map(Some)
    }

    /// Opens connections that are spread over the members, in their order.
    async fn connect(&self, count: usize) -> Result<Vec<Channel>, Error> {
        let urls = self.members.iter().map(|(member, _)| client_url(self.layout, *member));
        try_join_all(urls.cycle().take(count).map(connect).collect::<Vec<_>>()).await
    }

    /// Observes clients that each write once per `interval`. Fails if a write does.
    pub(super) async fn under_load<T>(
        &self,
        clients: usize,
        interval: Duration,
        observe: impl AsyncFnOnce(&WriteLoad) -> T,
    ) -> Result<T, Error> {
        let channels = self.connect(clients).await?.into_iter().enumerate();
        let writers = channels.map(|(key, channel)| Writer { channels: vec![channel], key, attempt_timeout: TIMEOUT });
        let load = WriteLoad::of(writers.collect(), interval);
        let observed = observe(&load).await;
        match load.stop_clients().await {
            0 => Ok(observed),
            count => Err(Error::failed(format!("{count} writes to etcd failed although no fault was injected"))),
        }
    }

    /// Returns the longest time without an accepted write, once all members take part again.
    pub(super) async fn change_leader(&mut self, change: Change) -> Result<Duration, Error> {
        let channels = self.connect(self.members.len()).await?;
        let writer = |key| {
            let channels = channels.iter().cycle().skip(key).take(channels.len()).cloned().collect();
            Writer { channels, key, attempt_timeout: FAILOVER_ATTEMPT }
        };
        let interval = Duration::from_secs_f64(WRITERS as f64 / WRITES_PER_S);
        let load = WriteLoad::of((0..WRITERS).map(writer).collect(), interval);
        sleep(SETTLE_TIME).await;
        let status = |channel| call::<(), StatusResponse>(channel, "/etcdserverpb.Maintenance/Status", ());
        let statuses = try_join_all(channels.iter().map(status)).await.map_err(failed)?;
        let leader = statuses.iter().position(|status| status.leader == status.header.member_id);
        let leader = leader.ok_or_else(|| Error::failed("etcd has no leader"))?;
        let (member, process) = &mut self.members[leader];
        load.counters.take_gap();
        match change {
            Change::Kill => signal(process, Signal::SIGKILL)?,
            Change::Freeze => signal(process, Signal::SIGSTOP)?,
            Change::Transfer => {
                let request = MoveLeaderRequest { target_id: statuses[(leader + 1) % statuses.len()].header.member_id };
                let moved = call::<_, ()>(&channels[leader], "/etcdserverpb.Maintenance/MoveLeader", request);
                moved.await.map_err(failed)?;
            }
        }
        // One write of each client may still be the old leader's.
        let enough = load.counters.accepted() + 2 * WRITERS as u64;
        let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
        while load.counters.accepted() < enough {
            patience.pause(format!("etcd has accepted no write for {} s", TIMEOUT.as_secs())).await?;
        }
        let gap = load.counters.take_gap();
        load.stop_clients().await;
        match change {
            Change::Kill => {
                process.wait().await.map_err(|error| Error::failed(format!("cannot wait for etcd: {error}")))?;
                *process = start(self.layout, *member)?;
            }
            Change::Freeze => signal(process, Signal::SIGCONT)?,
            Change::Transfer => {}
        }
        Ok(gap)
    }
}

fn signal(process: &Child, signal: Signal) -> Result<(), Error> {
    let id = process.id().ok_or_else(|| Error::failed("a member of etcd has ended"))?;
    kill(Pid::from_raw(id.cast_signed()), signal).map_err(|error| Error::failed(format!("cannot signal etcd: {error}")))
}
