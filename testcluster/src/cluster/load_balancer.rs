//! A load balancer for the replicas of echo: distributes connections round-robin and tries the next replica if one
//! refuses.
//!
//! It reads the replicas from any manager with stale reads, and keeps the last known list if no manager answers. It
//! therefore works as long as one replica is running, whatever the state of the managers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_proto::v1;
use goat_system::task_set::TaskSet;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::echo;
use crate::Error;
use crate::client::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum time that a connection waits for a replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Further connections are closed immediately.
const MAX_CONNECTIONS: usize = 512;
const NO_REPLICA_RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain\r\nconnection: close\r\n\
                        content-length: 35\r\n\r\nno replica of echo can be reached.\n";

/// The replicas that are known to be running.
#[derive(Debug, Default)]
struct Replicas {
    addresses: Mutex<Vec<SocketAddr>>,
    next_replica: AtomicUsize,
    connections: AtomicUsize,
}

/// Listens at `at` and serves until `tasks` are stopped.
pub async fn open(at: SocketAddr, client: Client, tasks: &TaskSet) -> Result<(), Error> {
    let listener = TcpListener::bind(at).await.map_err(|source| Error::Io {
        what: format!(
            "cannot listen on {at} for echo; stop the program that uses this address, or choose another --port"
        ),
        source,
    })?;
    let replicas = Arc::new(Replicas::default());
    let known = replicas.clone();
    let client = client.with_limits(Duration::from_millis(500), Duration::from_secs(1));
    tasks.spawn("load balancer", async move {
        loop {
            if let Ok(addresses) = running_replicas(&client, echo::SERVICE).await {
                *known.addresses.lock().expect("no panic holds it") = addresses;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    let connections = tasks.clone();
    tasks.spawn("load balancer", async move {
        loop {
            match listener.accept().await {
                Ok((inbound, _)) if replicas.connections.load(Ordering::Relaxed) < MAX_CONNECTIONS => {
                    let replicas = replicas.clone();
                    connections.spawn("connection", async move {
                        replicas.connections.fetch_add(1, Ordering::Relaxed);
                        replicas.serve(inbound).await;
                        replicas.connections.fetch_sub(1, Ordering::Relaxed);
                    });
                }
                Ok(_) => {}
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    });
    Ok(())
}

/// Returns the addresses of the tasks that run and are not being stopped.
pub async fn running_replicas(client: &Client, service: &str) -> Result<Vec<SocketAddr>, Error> {
    let read = Some(v1::ReadOptions { stale: true });
    let tasks = v1::ListTasksRequest { read, service: service.into(), ..Default::default() };
    let nodes = v1::ListNodesRequest { read, ..Default::default() };
    let (tasks, nodes) = tokio::try_join!(client.list_tasks(tasks), client.list_nodes(nodes))?;
    let addresses: HashMap<_, _> = nodes.into_iter().map(|node| (node.id, node.address)).collect();
    let running = tasks.iter().filter(|task| task.state == "running" && task.desired == "running");
    Ok(running
        .filter_map(|task| Some(SocketAddr::new(addresses.get(&task.node_id)?.parse().ok()?, echo::PORT)))
        .collect())
}

impl Replicas {
    async fn serve(&self, mut inbound: TcpStream) {
        match tokio::time::timeout(REPLICA_TIMEOUT, self.connect_to_replica()).await {
            // Both ends handle errors themselves.
            Ok(mut outbound) => drop(copy_bidirectional(&mut inbound, &mut outbound).await),
            Err(_) => {
                let _ = inbound.write_all(NO_REPLICA_RESPONSE).await;
                let _ = inbound.shutdown().await;
            }
        }
    }

    /// Connects to the next replica that accepts. Retries until one does, since a new replica may not be listening or
    /// known yet.
    async fn connect_to_replica(&self) -> TcpStream {
        loop {
            let addresses = self.addresses.lock().expect("no panic holds it").clone();
            let first = self.next_replica.fetch_add(1, Ordering::Relaxed);
            for at in 0..addresses.len() {
                let address = addresses[(first + at) % addresses.len()];
                if let Ok(Ok(outbound)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                    return outbound;
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
