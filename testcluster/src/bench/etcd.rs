//! The baseline of writes: three members of etcd on the same disk, with the same kind of clients.
//!
//! Members use TLS between each other. Clients do not, which favours etcd: version 3.4.23 lacks TLS 1.3, the only one that
//! GOAT is built with.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::cluster::layout::Member;
use crate::cluster::programs;
use crate::{Error, Layout};

/// About the size of the command that GOAT's clients cause.
const VALUE_BYTES: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, prost::Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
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

async fn put(client: &mut Grpc<Channel>, key: usize) -> Result<(), Status> {
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let request = Request::new(PutRequest { key: key.to_string(), value: vec![7; VALUE_BYTES] });
    client
        .unary::<_, (), _>(request, PathAndQuery::from_static("/etcdserverpb.KV/Put"), ProstCodec::default())
        .await
        .map(drop)
}

/// Returns a client whose first write was accepted.
async fn connect(url: String) -> Result<Grpc<Channel>, Status> {
    let endpoint = Endpoint::from_shared(url).map_err(|error| Status::internal(error.to_string()))?;
    let (mut client, began) = (Grpc::new(endpoint.timeout(TIMEOUT).connect_lazy()), Instant::now());
    while let Err(status) = put(&mut client, 0).await {
        if began.elapsed() > TIMEOUT {
            return Err(status);
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(client)
}

/// Measures the accepted writes per second of clients that are spread over the members.
pub(super) async fn writes_per_second(layout: &Layout, clients: usize, how_long: Duration) -> Result<f64, Error> {
    let failed = |status: Status| Error::failed(format!("etcd: {}", status.message()));
    let members = layout.first_managers().map(|member| start(layout, member)).collect::<Result<Vec<_>, _>>()?;
    let urls: Vec<_> = layout.first_managers().map(|member| client_url(layout, member)).collect();
    let connected = try_join_all(urls.into_iter().cycle().take(clients).map(connect)).await.map_err(failed)?;
    let began = Instant::now();
    let mut writers = tokio::task::JoinSet::new();
    for (key, mut client) in connected.into_iter().enumerate() {
        writers.spawn(async move {
            let mut accepted = 0;
            while began.elapsed() < how_long {
                put(&mut client, key).await?;
                accepted += 1;
            }
            Ok(accepted)
        });
    }
    let accepted = writers.join_all().await.into_iter().sum::<Result<u32, Status>>().map_err(failed)?;
    let rate = f64::from(accepted) / began.elapsed().as_secs_f64();
    for (mut process, member) in members.into_iter().zip(layout.first_managers()) {
        process.kill().await.map_err(|error| Error::failed(format!("cannot stop etcd: {error}")))?;
        let dir = data_dir(layout, member);
        std::fs::remove_dir_all(&dir).map_err(Error::io("remove", &dir))?;
    }
    Ok(rate)
}
