//! Clients without a certificate hold requests and connections open at the leader. Its memory must stay bounded, and
//! members must still be able to connect: a restarted agent, a restarted manager, and a new client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use goat_system::task_set::TaskSet;
use goat_tls::{Connector, JoinToken};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::codegen::{Service, http};
use tonic::transport::Endpoint;

use super::load_thread::LoadThread;
use super::{Memory, Period, incomplete_request};
use crate::Error;
use crate::client::Client;
use crate::cluster::layout::Layout;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;

const JOIN_METHOD: &str = "/goat.v1.Identity/JoinWorker";
/// Largest request to join.
const JOIN_BYTES: usize = 32 << 10;
/// Number of clients, each with its own source address and connection. Exceeds the limit of a manager.
const CLIENTS: u8 = 100;
/// Concurrent requests of each client. Exceeds the limit per connection.
const REQUESTS: usize = 64;
/// Connections of one further client. Exceeds the total limit of a manager.
const CONNECTIONS: usize = 8_200;
/// Concurrent handshakes of that client. Exceeds what a manager accepts from one address. With all connections at once,
/// the client itself would be too slow to complete a single handshake in time.
const HANDSHAKES: usize = 512;
/// Last byte of the first client's address in the cluster's subnet. The cluster's own addresses are lower.
const FIRST_ADDRESS: u8 = 120;
/// Time for the clients to send their requests.
const HELD_S: u64 = 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout until the first connection is accepted.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of connections is final if it has not increased for this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Holds the requests of [`CLIENTS`] clients without a certificate open at one manager, until the thread is stopped.
///
/// # Errors
/// If the cluster does not provide a join token.
pub async fn send_unauthenticated_requests(
    client: &Client,
    layout: &Layout,
    manager: &str,
) -> Result<LoadThread, Error> {
    let (at, token) = (layout.listen(layout.find(manager)?), join_token(client).await?);
    let connectors = (0..CLIENTS).map(|number| connector(&token, source_address(layout, number)));
    let connectors: Vec<_> = connectors.collect::<Result<_, _>>()?;
    LoadThread::start("strangers", move |tasks| send_incomplete_requests(tasks, &connectors, at))
}

/// Returns the source address of a client.
fn source_address(layout: &Layout, number: u8) -> IpAddr {
    IpAddr::from(Ipv4Addr::new(127, layout.subnet, 0, FIRST_ADDRESS + number))
}

async fn join_token(client: &Client) -> Result<JoinToken, Error> {
    let token = client.join_token("worker").await?;
    token.parse().map_err(|error| Error::failed(format!("the join token: {error}")))
}

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let layout = ctx.control().layout().clone();
    let leader = ctx.client().status().await?.leader;
    let at = layout.listen(layout.find(&leader)?);
    let load = send_unauthenticated_requests(ctx.client(), &layout, &leader).await?;
    let what = format!("{CLIENTS} unauthenticated clients with {REQUESTS} requests each");
    let (connected_ms, gap_ms) = check_under_attack(ctx, &leader, &what).await?;
    let mut measured = vec![("members connected, requests held", connected_ms), ("write gap", gap_ms)];
    load.stop().await;
    measured.push(("attack end to healthy", ctx.measure_recovery().await?));

    let connector = connector(&join_token(ctx.client()).await?, source_address(&layout, CLIENTS))?;
    let open = Arc::new(AtomicUsize::new(0));
    let counter = open.clone();
    let load = LoadThread::start("strangers", move |tasks| {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
        for _ in 0..CONNECTIONS {
            tasks.spawn("stranger", hold_connection(connector.clone(), at, handshakes.clone(), counter.clone()));
        }
    })?;
    let what = format!("{CONNECTIONS} connections of an unauthenticated client");
    let most = wait_for_connections(&open).await;
    ctx.timeline.record(format!("{what}: {most} were accepted"));
    if most == 0 {
        return Err(Error::failed("no connection was accepted, so the drill is inconclusive"));
    }
    let (connected_ms, gap_ms) = check_under_attack(ctx, &leader, &what).await?;
    measured.extend([("members connected, connections held", connected_ms), ("write gap", gap_ms)]);
    load.stop().await;
    measured.push(("attack end to healthy", ctx.measure_recovery().await?));
    Ok(measured)
}

/// Returns a connector without a certificate that uses the given source address.
fn connector(token: &JoinToken, source: IpAddr) -> Result<Connector, Error> {
    Connector::for_joining(token, Some(source), CONNECT_TIMEOUT).map_err(|error| Error::failed(error.to_string()))
}

/// Sends join requests without their last byte, on connections without a certificate.
fn send_incomplete_requests(attackers: &TaskSet, connectors: &[Connector], at: SocketAddr) {
    let endpoint = Endpoint::from_shared(format!("http://{at}")).expect("the address is valid");
    let message = incomplete_request::message(JOIN_BYTES, JOIN_BYTES - 1);
    for connector in connectors {
        let channel = connector.channel(&endpoint);
        for _ in 0..REQUESTS {
            attackers
                .spawn("attacker", incomplete_request::send_repeatedly(channel.clone(), JOIN_METHOD, message.clone()));
        }
    }
}

/// Opens a connection without a certificate and answers pings, so that the server keeps it open. Reconnects whenever it
/// is closed.
async fn hold_connection(mut connector: Connector, at: SocketAddr, handshakes: Arc<Semaphore>, open: Arc<AtomicUsize>) {
    let uri: http::Uri = format!("http://{at}").parse().expect("the address is valid");
    loop {
        let handshake = handshakes.acquire().await.expect("the semaphore is never closed");
        let connected = connector.call(uri.clone()).await;
        drop(handshake);
        if let Ok(stream) = connected {
            open.fetch_add(1, Ordering::Relaxed);
            // The reason of the end does not matter.
            let _ = answer_pings(stream.into_inner()).await;
            open.fetch_sub(1, Ordering::Relaxed);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Starts HTTP/2 and only answers pings. Returns when the server closes the connection.
async fn answer_pings(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const HEAD_BYTES: usize = 9;
    const PING: u8 = 6;
    const ACK: u8 = 1;
    stream.write_all(PREFACE).await?;
    loop {
        let mut head = [0; HEAD_BYTES];
        stream.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = Vec::new();
        (&mut stream).take(u64::from(length)).read_to_end(&mut payload).await?;
        if head[3] == PING && head[4] & ACK == 0 {
            head[4] |= ACK;
            stream.write_all(&[&head[..], &payload].concat()).await?;
        }
    }
}

/// Waits until all connections are open or no more are accepted. Returns their number.
async fn wait_for_connections(open: &AtomicUsize) -> usize {
    let (mut most, mut since) = (0, Instant::now());
    while most < CONNECTIONS && since.elapsed() < if most == 0 { FIRST_CONNECTION_TIMEOUT } else { SETTLE_TIME } {
        let now = open.load(Ordering::Relaxed);
        if now > most {
            (most, since) = (now, Instant::now());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    most
}

/// Checks memory, liveness, and whether members can connect during the attack. Returns the time that the members
/// needed, and the longest time without an accepted write, in ms.
async fn check_under_attack(ctx: &mut DrillContext, leader: &str, what: &str) -> Result<(f64, f64), Error> {
    let memory = Memory::begin(ctx).await?;
    let period = Period::begin(ctx, what).await?;
    ctx.timeline.record(what);
    tokio::time::sleep(ctx.failure_duration(HELD_S)).await;
    memory.check(ctx, what);
    let gap_ms = period.end(ctx).await?;
    let began = Instant::now();
    match tokio::time::timeout(MEMBERS_TIMEOUT, connect_members(ctx, leader)).await {
        Ok(Ok(())) => {
            ctx.timeline.record(format!("{what}: members connected within {} ms", began.elapsed().as_millis()))
        }
        Ok(Err(error)) => ctx.violations.push(format!("{what}: members cannot connect: {error}")),
        Err(_) => {
            let seconds = MEMBERS_TIMEOUT.as_secs();
            ctx.violations.push(format!("{what}: members cannot connect within {seconds} s"));
        }
    }
    memory.check(ctx, what);
    Ok((began.elapsed().as_secs_f64() * 1e3, gap_ms))
}

/// Connects a new client, a restarted agent and a restarted manager to the leader.
async fn connect_members(ctx: &DrillContext, leader: &str) -> Result<(), Error> {
    let layout = ctx.control().layout();
    let leader_address = layout.advertised(layout.find(leader)?).to_string();
    let client = Client::new(&[leader_address], &layout.credentials())?;
    client.status().await?;
    ctx.timeline.record("a new client has connected");
    let worker = ctx.pick_worker()?;
    ctx.control().kill(&worker, false).await?;
    ctx.control().start(&worker).await?;
    let follower = ctx.follower(leader)?;
    ctx.control().stop(&follower).await?;
    ctx.control().start(&follower).await?;
    ctx.wait_until_healthy().await?;
    ctx.timeline.record(format!("{worker} and {follower} have restarted and are ready"));
    Ok(())
}
