//! Health checks that connect to a task's port, on a daemon whose network the worker does not reach directly.

use std::net::{IpAddr, Ipv4Addr};

use goat_proto::v1;
use goat_proto::v1::health_check::Probe;
use goat_worker::runtime::relay::{Relay, TaskAddress};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::daemon::{self, IMAGE, Options};
use crate::proxy::{DOCKER_20_10, Proxy};
use crate::worker::{Job, Settings, Worker};

const PORT: u32 = 8080;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_checks_reach_the_ports_of_tasks_on_a_rootless_daemon() {
    let Some(daemon) = daemon::with_image(Options { has_bridge: true, ..Options::default() }).await else { return };
    let proxy = Proxy::start(&daemon, DOCKER_20_10);
    let mut worker =
        Worker::start_with(&daemon, Settings { socket: Some(proxy.socket()), ..Settings::patient() }).await;
    let job = |probe| {
        let health = v1::HealthCheck {
            probe: Some(probe),
            interval_ms: Some(1_000),
            retries: Some(2),
            ..v1::HealthCheck::default()
        };
        let server = ["httpd", "-f", "-p", &PORT.to_string(), "-h", "/"];
        Job { health: Some(health), ..Job::new(IMAGE, &server) }
    };
    let http = |path: &str| Probe::Http(v1::HttpProbe { port: PORT, path: path.into() });
    for probe in [http("/ballast"), Probe::Tcp(v1::TcpProbe { port: PORT })] {
        worker.running(job(probe)).await;
    }
    assert_eq!(worker.fails(job(http("/missing"))).await, "never-ready");
    assert_eq!(worker.fails(job(Probe::Tcp(v1::TcpProbe { port: PORT + 1 }))).await, "never-ready");
}

#[tokio::test]
async fn a_relay_passes_data_on_or_reports_why_it_cannot_connect() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let port = listener.local_addr().expect("bound").port();
    // Its own network, so that the test needs no privileges.
    let relay = Relay { program: env!("CARGO_BIN_EXE_goat-worker").into(), pid: std::process::id() };
    let at = |ip: Ipv4Addr| TaskAddress { ip: IpAddr::V4(ip), relay: Some(relay.clone()) };
    let address = at(Ipv4Addr::LOCALHOST);
    let (opened, accepted) = tokio::join!(address.connect(port), listener.accept());
    // `opened` keeps the relay alive.
    let opened = opened.expect("connected");
    let (mut near, mut far) = (opened.stream, accepted.expect("accepted").0);
    let mut received = [0; 4];
    near.write_all(b"ping").await.expect("sent");
    far.read_exact(&mut received).await.expect("received");
    assert_eq!(&received, b"ping");
    far.write_all(b"pong").await.expect("sent");
    near.read_exact(&mut received).await.expect("received");
    assert_eq!(&received, b"pong");

    // A process that another test is starting may have a copy of the socket.
    let socket = std::os::fd::OwnedFd::from(listener.into_std().expect("it is open"));
    std::net::TcpStream::from(socket).shutdown(std::net::Shutdown::Both).expect("it listens");
    let refused = address.connect(port).await.expect_err("nothing listens").to_string();
    assert!(refused.contains("refused"), "{refused}");
    let foreign = at(Ipv4Addr::new(192, 0, 2, 1)).connect(port).await.expect_err("an address elsewhere").to_string();
    assert!(foreign.contains("network cannot be entered"), "{foreign}");
}
