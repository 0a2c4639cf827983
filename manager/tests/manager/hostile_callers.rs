//! Hostile callers: limits on the memory, connections and log entries of unauthenticated callers and of workers.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use goat_proto::v1::{Hello, TaskReport, manager_message};
use goat_tls::{Connector, JoinToken};
use h2::client::{ResponseFuture, SendRequest};
use tokio::sync::mpsc;
use tonic::Code;
use tonic::codegen::http;
use tower_service::Service;

use crate::cluster::{Cluster, request_id, wait_for};
use crate::security::{CONNECT, SecureManager, call, open_session};
use crate::sessions::{A, session, session_with_task};
use crate::worker::hello;

/// Connections of the test. A manager accepts fewer.
const CONNECTIONS: usize = 100;
/// Requests per connection; those over the manager's limit are not sent.
const REQUESTS: usize = 50;
/// Announced size of a request to join, whose last byte is never sent.
const ANNOUNCED_BYTES: usize = 32 << 10;
/// Limit for all unauthenticated callers together.
const MAX_HELD_BYTES: u64 = 64 << 20;

/// A connection with requests that are never completed.
pub(crate) struct Stalled {
    _requests: Vec<(ResponseFuture, h2::SendStream<Bytes>)>,
    _sender: SendRequest<Bytes>,
    connection: tokio::task::JoinHandle<Result<(), h2::Error>>,
}

/// Opens a connection with as many incomplete requests as the manager allows.
pub(crate) async fn stall(
    connector: &Connector,
    address: &str,
    path: &str,
    requests: usize,
    bytes: usize,
) -> Option<Stalled> {
    let uri = format!("http://{address}").parse().expect("the address is valid");
    let stream = connector.clone().call(uri).await.ok()?.into_inner();
    let (sender, connection) = h2::client::handshake(stream).await.ok()?;
    let connection = tokio::spawn(connection);
    let mut stalled = Stalled { _requests: Vec::new(), _sender: sender.clone(), connection };
    let mut message = vec![0; 5 + bytes - 1];
    message[1..5].copy_from_slice(&u32::try_from(bytes).expect("the size is within the limit").to_be_bytes());
    let message = Bytes::from(message);
    for _ in 0..requests {
        let ready = tokio::time::timeout(Duration::from_millis(500), sender.clone().ready()).await;
        let Ok(Ok(mut sender)) = ready else { break };
        let request = http::Request::post(format!("http://{address}{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("the request is valid");
        let Ok((answer, mut body)) = sender.send_request(request, false) else { break };
        if body.send_data(message.clone(), false).is_err() {
            break;
        }
        stalled._requests.push((answer, body));
    }
    Some(stalled)
}

/// The memory of a process: `VmRSS`, or the maximum so far, `VmHWM`.
pub(crate) fn memory_bytes(process: u32, key: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("the manager runs");
    let line = status.lines().find(|line| line.starts_with(key)).expect("the key exists");
    let kib: u64 = line.split_whitespace().nth(1).and_then(|text| text.parse().ok()).expect("the value is a number");
    kib << 10
}

/// The connection of a joining machine is refused while all others are younger than their minimum age. It connects again.
async fn wait_until_a_joining_machine_is_served(server: &SecureManager, token: &JoinToken) {
    let joining = Connector::for_joining(token, None, CONNECT).expect("the token is valid");
    wait_for("a joining machine is served", async || {
        let answer = call(server.channel(&joining), "/goat.v1.Identity/JoinWorker").await;
        (answer.expect_err("an empty request").code() == tonic::Code::PermissionDenied).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_callers_hold_little_memory_and_do_not_block_members() {
    let server = SecureManager::start(7);
    let token: JoinToken = server.token("worker", false).await.parse().expect("the token is valid");
    let members = server.callers().await;
    let before = memory_bytes(server.process(), "VmRSS");
    let mut callers = Vec::new();
    for number in 0..CONNECTIONS {
        let source: IpAddr = format!("127.85.7.{}", 100 + number % 100).parse().expect("the address is valid");
        let connector = Connector::for_joining(&token, Some(source), CONNECT).expect("the token is valid");
        let path = "/goat.v1.Identity/JoinWorker";
        callers.extend(stall(&connector, &server.address, path, REQUESTS, ANNOUNCED_BYTES).await);
    }
    assert!(callers.len() >= 60, "most connections were accepted: {}", callers.len());
    // Connections that send nothing at all.
    let mut silent = Vec::new();
    for _ in 0..400 {
        silent.extend(tokio::net::TcpStream::connect(&server.address).await);
    }
    // Members are served normally, also on new connections.
    for (role, channel) in [("manager", &members.manager), ("worker", &members.worker), ("client", &members.client)] {
        let method = if role == "client" { "/goat.v1.Control/GetStatus" } else { "/goat.v1.Presence/Ping" };
        call(channel.clone(), method).await.unwrap_or_else(|status| panic!("{role}: {status}"));
    }
    for file in ["m1/identity.pem", "m1/client.pem", "worker.pem"] {
        let answer = call(server.channel_of(file), "/goat.v1.Identity/Renew").await;
        assert_eq!(answer.expect_err("the request is empty").code(), tonic::Code::InvalidArgument, "{file}");
    }
    wait_until_a_joining_machine_is_served(&server, &token).await;
    // Callers that do not complete their requests are disconnected.
    wait_for("all incomplete connections are closed", async || {
        callers.iter().all(|stalled| stalled.connection.is_finished()).then_some(())
    })
    .await;
    drop(silent);
    let held = memory_bytes(server.process(), "VmHWM").saturating_sub(before);
    assert!(held <= MAX_HELD_BYTES, "{CONNECTIONS} strangers held {} MiB", held >> 20);
}

/// A worker with a valid certificate that completes none of its requests.
#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_worker_holds_little_memory() {
    let server = SecureManager::start(8);
    let members = server.callers().await;
    let before = memory_bytes(server.process(), "VmRSS");
    let connector = server.connector_of("worker.pem");
    let mut stalled = Vec::new();
    for (method, announced) in [
        ("Session", 8 << 20),
        ("PushLogs", 8 << 20),
        ("PushLogs", 256 << 10),
        ("Session", 8 << 20),
        ("FindOrphans", 256 << 10),
        ("FindOrphans", 128 << 10),
    ] {
        for _ in 0..32 {
            let path = format!("/goat.v1.Dispatcher/{method}");
            stalled.extend(stall(&connector, &server.address, &path, REQUESTS, announced).await);
        }
    }
    // Incomplete sessions last until the timeout of their hello.
    wait_for("the incomplete requests have timed out", async || {
        let answer = call(server.channel_of("worker.pem"), "/goat.v1.Dispatcher/Session").await;
        answer.is_err_and(|status| status.code() == tonic::Code::InvalidArgument).then_some(())
    })
    .await;
    wait_for("the incomplete requests about orphans have timed out", async || {
        call(server.channel_of("worker.pem"), "/goat.v1.Dispatcher/FindOrphans").await.ok()
    })
    .await;
    call(members.client, "/goat.v1.Control/GetStatus").await.expect("others are served");
    let held = memory_bytes(server.process(), "VmHWM").saturating_sub(before);
    assert!(held <= MAX_HELD_BYTES, "one worker held {} MiB", held >> 20);
}

/// While the manager checks whether the first agent is alive, it keeps the hellos of the others in memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_can_have_two_sessions_that_are_not_registered() {
    let server = SecureManager::start(12);
    let worker = server.callers().await.worker;
    let of = |instance: &str| Hello { instance_id: instance.into(), ..hello(&request_id(1), "w1") };
    let _first = wait_for("the first agent is welcomed", async || {
        let mut session = open_session(worker.clone(), of("first")).await.ok()?;
        let answer = session.message().await.ok()??.message;
        matches!(answer, Some(manager_message::Message::Welcome(_))).then_some(session)
    })
    .await;
    let (refusals, mut received) = mpsc::channel(1);
    let refused = wait_for("a further session is refused", async || {
        let (opening, refusals) = (open_session(worker.clone(), of("copy")), refusals.clone());
        tokio::spawn(async move {
            if let Err(status) = opening.await {
                let _ = refusals.try_send(status);
            }
        });
        received.try_recv().ok()
    })
    .await;
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().starts_with("2 unregistered sessions are open"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_keeps_replacing_its_session_is_admitted_at_most_ten_times_per_second() {
    let cluster = Cluster::start(64).await;
    let (mut open, began) = (vec![session(&cluster, A, "w1").await], Instant::now());
    for _ in 0..10 {
        open.push(session(&cluster, A, "w1").await);
    }
    assert!(began.elapsed() >= Duration::from_secs(1), "ten sessions began within {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_with_very_many_elements_is_not_decoded() {
    let server = SecureManager::start(13);
    let worker = server.callers().await.worker;
    let tasks = vec![TaskReport::default(); 70_000];
    let refused = open_session(worker, Hello { tasks, ..hello(&request_id(1), "w1") }).await.err();
    let refused = refused.expect("the message has too many elements");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains("has more than 65536 elements"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_that_change_nothing_are_not_written_to_the_log() {
    const REPORTS: u64 = 200;
    let cluster = Cluster::start(60).await;
    let (mut worker, leader, task) = session_with_task(&cluster, "keep").await;
    worker.send_heartbeats();
    worker.report(1, &task.task_id, "running").await;
    worker.wait_for_ack(1).await;
    let before = cluster.create(leader, "before", &request_id(2)).await.expect("a quorum is available").index;
    for sequence in 2..2 + REPORTS {
        worker.report(sequence, &task.task_id, "running").await;
        worker.wait_for_ack(sequence).await;
    }
    let after = cluster.create(leader, "after", &request_id(3)).await.expect("a quorum is available").index;
    assert!(after - before < REPORTS / 2, "the log has grown by {} entries", after - before);
}
