//! Answers the requests of other nodes (`peers`). Like the tunnel, it accepts only their addresses and does not encrypt.
//! It connects them only to the targets of ingress ports and routes, which any client can reach.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use goat_core::model::network::PEER_PORT;
use goat_core::model::{Port, Protocol, TaskId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{CONNECTED, Request, proxy};
use crate::network::plan::liveness::EndpointState;
use crate::network::{AUDIT_INTERVAL, Networks, OwnNode, peers};

/// One for each node of the largest network, and as many of their proxies. Further ones are closed.
const MAX_CONNECTIONS: usize = 8_192;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until it is dropped.
pub(crate) async fn serve(networks: &Networks, own: &OwnNode) {
    let listener = loop {
        match peers::listen(networks, own, own.address, PEER_PORT) {
            Some(listener) => break listener,
            None => sleep(AUDIT_INTERVAL).await,
        }
    };
    let (report, mut connections) = (watch::Sender::new(Vec::new()), FuturesUnordered::new());
    let mut views = networks.view.subscribe();
    loop {
        let view = views.borrow_and_update().clone();
        let now = peers::encode_report(&view.tasks_of(own.id, Some(EndpointState::Withdrawn)));
        report.send_if_modified(|known| std::mem::replace(known, now) != *known);
        let slices = view.all().flat_map(|local| local.slices.values());
        let nodes: BTreeSet<IpAddr> = slices.map(|slice| slice.tunnel_address.into()).collect();
        loop {
            tokio::select! {
                _ = views.changed() => break,
                Some(_) = connections.next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) if nodes.contains(&from.ip()) && connections.len() < MAX_CONNECTIONS => {
                        connections.push(answer(networks, own, stream, report.subscribe()).boxed());
                    }
                    Ok(_) => {}
                    Err(_) => sleep(crate::network::ERROR_PAUSE).await,
                },
            }
        }
    }
}

async fn answer(
    networks: &Networks,
    own: &OwnNode,
    mut stream: TcpStream,
    report: watch::Receiver<Vec<u8>>,
) -> io::Result<()> {
    peers::configure(&stream)?;
    let request = timeout(REQUEST_TIMEOUT, Request::read(&mut stream)).await??;
    match request.target {
        _ if request.node != own.id => Ok(()),
        None => send_reports(stream, report).await,
        Some((task, port)) if is_published(networks, task, port) => {
            let mut connection = proxy::connect_local(networks, own, task, port).await?;
            stream.write_u8(CONNECTED).await?;
            copy_bidirectional(&mut stream, &mut connection.stream).await.map(drop)
        }
        Some(_) => Ok(()),
    }
}

/// Whether a port of a local task is the target of an ingress port or of a route.
fn is_published(networks: &Networks, task: TaskId, target: u16) -> bool {
    let view = networks.view();
    let is_target = |port: &Port| (port.container_port, port.protocol) == (target, Protocol::Tcp);
    let mut endpoints = view.ingress().into_iter().flat_map(|ingress| ingress.local_endpoints());
    let found = endpoints.find(|(_, endpoint)| endpoint.task == task);
    found.is_some_and(|(_, endpoint)| endpoint.ports.iter().any(is_target) || networks.routes.lead_to(endpoint, target))
}

async fn send_reports(mut stream: TcpStream, mut report: watch::Receiver<Vec<u8>>) -> io::Result<()> {
    loop {
        let bytes = report.borrow_and_update().clone();
        stream.write_all(&bytes).await?;
        tokio::select! {
            changed = report.changed() => changed.map_err(io::Error::other)?,
            // The other node sends nothing more, so this is the end of its connection.
            _ = stream.read_u8() => return Ok(()),
        }
    }
}
