//! Tests of real connections between members, joining members and callers without a certificate.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use goat_tls::connect::Stream;
use goat_tls::credentials::CertificateRequest;
use goat_tls::{
    Authority, ConnectionLimit, Connector, Credentials, Incoming, JoinToken, Limits, Role, Subject, Transport, Validity,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_stream::StreamExt;
use tonic::transport::server::Connected;
use tower_service::Service;

const WITHIN: Duration = Duration::from_secs(5);
const UNAUTHENTICATED: ConnectionLimit = ConnectionLimit::closing_oldest(4, 4);
const LIMITS: Limits = Limits {
    handshake_timeout: Duration::from_secs(5),
    max_handshakes: 8,
    handshake_min_age: Duration::ZERO,
    managers: ConnectionLimit::refusing_new(8, 8),
    workers: ConnectionLimit::refusing_new(8, 8),
    clients: ConnectionLimit::refusing_new(8, 8),
    unauthenticated: UNAUTHENTICATED,
    plaintext: ConnectionLimit::refusing_new(8, 8),
};
const HOUR: Duration = Duration::from_secs(3_600);

fn authority() -> Authority {
    Authority::new("c1", SystemTime::now()).expect("an authority is created")
}

fn credentials_at(authority: &Authority, role: Role, now: SystemTime, lasting: Duration) -> Credentials {
    let request = CertificateRequest::new().expect("a key is generated");
    let subject = Subject { role, id: "7".into(), cluster: "c1".into() };
    let validity = Validity::for_duration(now, lasting);
    let certificate = authority.sign(request.as_bytes(), &subject, validity).expect("signed");
    request.into_credentials(&certificate, authority.certificate()).expect("valid")
}

fn credentials(authority: &Authority, role: Role) -> Credentials {
    credentials_at(authority, role, SystemTime::now(), HOUR)
}

fn transport(authority: &Authority, role: Role) -> Transport {
    Transport::new(credentials(authority, role)).expect("valid")
}

async fn listen(transport: Transport, limits: Limits) -> (SocketAddr, Incoming) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    (listener.local_addr().expect("it is bound"), Incoming::new(listener, transport, limits))
}

/// Sends each caller the identity that the server sees.
async fn serve(transport: Transport) -> SocketAddr {
    let (address, mut incoming) = listen(transport, LIMITS).await;
    tokio::spawn(async move {
        while let Some(Ok(mut stream)) = incoming.next().await {
            let caller = stream.connect_info();
            let name = match (caller.subject, caller.expired) {
                (Some(subject), None) => subject.to_string(),
                (None, Some(expired)) => format!("expired {expired}"),
                _ => "unauthenticated".to_owned(),
            };
            let _ = stream.write_all(name.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    address
}

async fn connect(connector: &Connector, address: SocketAddr) -> Result<Stream, String> {
    let uri = format!("http://{address}").parse().expect("an address");
    Ok(connector.clone().call(uri).await.map_err(|error| error.to_string())?.into_inner())
}

async fn greet(connector: &Connector, address: SocketAddr) -> Result<String, String> {
    let mut answer = String::new();
    connect(connector, address).await?.read_to_string(&mut answer).await.map_err(|error| error.to_string())?;
    Ok(answer)
}

fn connector(transport: Transport, role: Role) -> Connector {
    Connector::new(transport, role, None, WITHIN)
}

/// Returns a connector to managers for a new member of this role.
fn member(authority: &Authority, role: Role) -> Connector {
    connector(transport(authority, role), Role::Manager)
}

#[tokio::test]
async fn members_identify_each_other() {
    let authority = authority();
    let manager = serve(transport(&authority, Role::Manager)).await;
    for role in Role::ALL {
        let answer = greet(&member(&authority, role), manager).await;
        assert_eq!(answer.expect("a member"), format!("{role} 7 of cluster c1"));
    }
}

#[tokio::test]
async fn a_worker_cannot_impersonate_a_manager() {
    let authority = authority();
    let worker = serve(transport(&authority, Role::Worker)).await;
    let error = greet(&member(&authority, Role::Client), worker).await.expect_err("refused");
    assert!(error.contains("not a manager's"), "{error}");
}

#[tokio::test]
async fn members_of_another_cluster_are_refused_by_both_sides() {
    let (authority, other) = (authority(), authority());
    let manager = serve(transport(&authority, Role::Manager)).await;
    let error = greet(&member(&other, Role::Manager), manager).await.expect_err("refused");
    assert!(error.contains("another cluster's authority"), "{error}");
    // A member that trusts both authorities, but whose certificate was signed by the wrong one.
    let both = format!("{}{}", authority.certificate(), other.certificate());
    let stranger = credentials(&other, Role::Manager).with_trust(&both).expect("valid");
    let stranger = Transport::new(stranger).expect("valid");
    let error = greet(&connector(stranger, Role::Manager), manager).await.expect_err("refused");
    assert!(error.contains("UnknownCA"), "{error}");
}

#[tokio::test]
async fn certificates_are_accepted_only_during_their_validity() {
    let authority = authority();
    let day = 24 * HOUR;
    let (past, future) = (SystemTime::now() - day, SystemTime::now() + day);
    for (now, what) in [(past, "has expired"), (future, "not valid yet")] {
        let old = Transport::new(credentials_at(&authority, Role::Manager, now, HOUR)).expect("valid");
        let manager = serve(old.clone()).await;
        let error = greet(&member(&authority, Role::Client), manager).await.expect_err("refused");
        assert!(error.contains(what), "{error}");

        let manager = serve(transport(&authority, Role::Manager)).await;
        greet(&connector(old, Role::Manager), manager).await.expect_err("refused");
    }
    // A new certificate is accepted although a clock is wrong by an hour.
    for now in [SystemTime::now() - HOUR, SystemTime::now() + HOUR] {
        let fresh = Transport::new(credentials_at(&authority, Role::Client, now, 90 * day)).expect("valid");
        let manager = serve(transport(&authority, Role::Manager)).await;
        greet(&connector(fresh, Role::Manager), manager).await.expect("accepted");
    }
}

#[tokio::test]
async fn of_all_members_with_expired_certificates_only_workers_are_accepted() {
    let (authority, other) = (self::authority(), self::authority());
    let manager = serve(transport(&authority, Role::Manager)).await;
    let both = format!("{}{}", authority.certificate(), other.certificate());
    let day = 24 * HOUR;
    for now in [SystemTime::now() - 500 * day, SystemTime::now() + 500 * day] {
        let shown = async |authority: &Authority, role| {
            let old = credentials_at(authority, role, now, 90 * day).with_trust(&both).expect("valid");
            greet(&connector(Transport::new(old).expect("valid"), Role::Manager), manager).await
        };
        assert_eq!(shown(&authority, Role::Worker).await.expect("accepted"), "expired worker 7 of cluster c1");
        for role in [Role::Manager, Role::Client] {
            shown(&authority, role).await.expect_err("only expired workers are accepted");
        }
        shown(&other, Role::Worker).await.expect_err("the certificate is of another authority");
    }
}

#[tokio::test]
async fn a_joining_member_trusts_only_the_authority_of_its_token() {
    let authority = authority();
    let manager = serve(transport(&authority, Role::Manager)).await;
    assert_eq!(greet(&joining_connector(&authority), manager).await.expect("the right authority"), "unauthenticated");
    let error = greet(&joining_connector(&self::authority()), manager).await.expect_err("refused");
    assert!(error.contains("join-token"), "{error}");
}

#[tokio::test]
async fn a_listener_uses_replaced_credentials() {
    let (old, new) = (authority(), authority());
    let server = transport(&old, Role::Manager);
    let manager = serve(server.clone()).await;
    let client = member(&new, Role::Client);
    greet(&client, manager).await.expect_err("another authority");
    server.replace(credentials(&new, Role::Manager)).expect("valid");
    greet(&client, manager).await.expect("the same authority");
}

#[tokio::test]
async fn an_unencrypted_peer_is_refused_with_an_explanation() {
    let authority = authority();
    let client = member(&authority, Role::Client);
    let plain = serve(Transport::plaintext()).await;
    let error = greet(&client, plain).await.expect_err("refused");
    assert!(error.contains("--plaintext"), "{error}");

    let manager = serve(transport(&authority, Role::Manager)).await;
    let mut stream = tokio::net::TcpStream::connect(manager).await.expect("it listens");
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\n").await.expect("sent");
    let mut answer = Vec::new();
    // The server sends an alert or nothing, but no identity.
    let _ = stream.read_to_end(&mut answer).await;
    assert!(!String::from_utf8_lossy(&answer).contains("unauthenticated"));
    greet(&client, manager).await.expect("accepted");
}

/// Sends two bytes on each connection and keeps it open.
async fn serve_open(transport: Transport, limits: Limits) -> SocketAddr {
    let (address, mut incoming) = listen(transport, limits).await;
    tokio::spawn(async move {
        while let Some(Ok(mut stream)) = incoming.next().await {
            tokio::spawn(async move {
                let _ = stream.write_all(b"in").await;
                // Until the client closes the connection or a limit is exceeded.
                let _ = stream.read_to_end(&mut Vec::new()).await;
            });
        }
    });
    address
}

/// Opens a connection and waits until the server has sent data.
async fn open(connector: &Connector, address: SocketAddr) -> Result<Stream, String> {
    let mut stream = connect(connector, address).await?;
    stream.read_exact(&mut [0; 2]).await.map_err(|error| error.to_string())?;
    Ok(stream)
}

fn joining_connector(authority: &Authority) -> Connector {
    let secret = goat_tls::token::new_secret().expect("a secret is generated");
    let token = JoinToken::new(Role::Worker, authority.digest(), secret);
    Connector::for_joining(&token, None, WITHIN).expect("the token is valid")
}

/// Waits until the server has closed the connection.
async fn wait_until_closed(stream: &mut Stream) {
    let ended = tokio::time::timeout(WITHIN, stream.read_to_end(&mut Vec::new())).await;
    drop(ended.expect("it is closed"));
}

#[tokio::test]
async fn silent_connections_do_not_block_other_callers() {
    let authority = authority();
    // The time limits are longer than the test, so silent connections must be closed to make room.
    let limits = Limits { max_handshakes: 2, handshake_timeout: HOUR, handshake_min_age: HOUR, ..LIMITS };
    let address = serve_open(transport(&authority, Role::Manager), limits).await;
    let mut silent = Vec::new();
    for _ in 0..4 {
        silent.push(tokio::net::TcpStream::connect(address).await.expect("it listens"));
    }
    let client = member(&authority, Role::Client);
    open(&client, address).await.expect("accepted");
}

#[tokio::test]
async fn a_silent_connection_is_closed_after_the_handshake_timeout() {
    let authority = authority();
    let limits = Limits { handshake_timeout: Duration::from_millis(100), ..LIMITS };
    let address = serve_open(transport(&authority, Role::Manager), limits).await;
    let mut silent = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let closed = tokio::time::timeout(WITHIN, silent.read_to_end(&mut Vec::new())).await;
    assert_eq!(closed.expect("it is closed").expect("without an error"), 0);
}

#[tokio::test]
async fn callers_without_a_certificate_do_not_use_up_connections_of_members() {
    let authority = authority();
    let address = serve_open(transport(&authority, Role::Manager), LIMITS).await;
    let connector_without_certificate = joining_connector(&authority);
    let mut open_connections = Vec::new();
    for _ in 0..2 * UNAUTHENTICATED.max_connections {
        open_connections.push(open(&connector_without_certificate, address).await.expect("accepted"));
    }
    for closed in &mut open_connections[..UNAUTHENTICATED.max_connections] {
        wait_until_closed(closed).await;
    }
    for role in Role::ALL {
        open(&member(&authority, role), address).await.expect("a member is accepted");
    }
}

#[tokio::test]
async fn a_connection_without_a_certificate_is_closed_after_its_lifetime() {
    let authority = authority();
    let unauthenticated = ConnectionLimit { lifetime: Some(Duration::from_millis(100)), ..UNAUTHENTICATED };
    let address = serve_open(transport(&authority, Role::Manager), Limits { unauthenticated, ..LIMITS }).await;
    wait_until_closed(&mut open(&joining_connector(&authority), address).await.expect("accepted")).await;
}

#[tokio::test]
async fn a_disabled_class_of_callers_is_refused() {
    let authority = authority();
    let limits = Limits { unauthenticated: ConnectionLimit::DISABLED, clients: ConnectionLimit::DISABLED, ..LIMITS };
    let address = serve_open(transport(&authority, Role::Worker), limits).await;
    let client = connector(transport(&authority, Role::Client), Role::Worker);
    open(&client, address).await.expect_err("clients are refused");
    let manager = connector(transport(&authority, Role::Manager), Role::Worker);
    open(&manager, address).await.expect("managers are accepted");
}

#[tokio::test]
async fn a_member_with_too_many_connections_loses_its_oldest_one() {
    let authority = authority();
    let limits = Limits { workers: ConnectionLimit::refusing_new(8, 2), ..LIMITS };
    let address = serve_open(transport(&authority, Role::Manager), limits).await;
    let worker = member(&authority, Role::Worker);
    let mut oldest = open(&worker, address).await.expect("accepted");
    let mut newer = [open(&worker, address).await.expect("accepted"), open(&worker, address).await.expect("accepted")];
    wait_until_closed(&mut oldest).await;
    let silence = tokio::time::timeout(Duration::from_millis(50), newer[0].read_u8()).await;
    assert!(silence.is_err(), "a newer connection was closed: {silence:?}");
}
