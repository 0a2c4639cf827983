//! Access control and secrets of a real manager.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::{
    GetJoinTokenRequest, Hello, IssueClientRequest, JoinWorkerRequest, ManagerMessage, WorkerMessage, worker_message,
};
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Connector, Credentials, JoinToken, Role, Transport};
use prost::Message;
use prost_types::FileDescriptorSet;
use tempfile::TempDir;
use tokio_stream::StreamExt as _;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use crate::cluster::{assert_exit, exit_and_stderr, free_address, request_id, wait_for};
use crate::worker::hello;

pub(crate) const CONNECT: Duration = Duration::from_secs(2);

/// A manager with certificates.
pub(crate) struct SecureManager {
    dir: TempDir,
    pub(crate) address: String,
    child: Child,
}

impl Drop for SecureManager {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl SecureManager {
    pub(crate) fn start(subnet: u8) -> Self {
        let dir = tempfile::tempdir().expect("the directory is writable");
        let address = free_address(&format!("127.85.{subnet}.1"));
        let data_dir = dir.path().join("m1").display().to_string();
        let outcome = exit_and_stderr(&["init", "--name", "m1", "--advertise", &address, "--data-dir", &data_dir]);
        assert_exit(outcome, 0, &[]);
        let log = std::fs::File::create(dir.path().join("log")).expect("the directory is writable");
        let child = Command::new(env!("CARGO_BIN_EXE_goat-manager"))
            .args(["run", "--listen", &address, "--data-dir", &data_dir, "--log-level", "debug"])
            .stderr(log)
            .spawn()
            .expect("the binary starts");
        Self { dir, address, child }
    }

    pub(crate) fn process(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn channel(&self, connector: &Connector) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).expect("the address is valid");
        connector.channel(&endpoint)
    }

    /// A connector with the credentials in this file of the test's directory.
    pub(crate) fn connector_of(&self, file: &str) -> Connector {
        let credentials = Credentials::load(&self.path(file)).expect("the credentials are readable");
        let transport = Transport::new(credentials.expect("the credentials exist")).expect("the credentials match");
        Connector::new(transport, Role::Manager, None, CONNECT)
    }

    pub(crate) fn channel_of(&self, file: &str) -> Channel {
        self.channel(&self.connector_of(file))
    }

    /// Saves the credentials with a certificate and its authorities in this file; returns a channel that uses them.
    pub(crate) fn save_credentials(
        &self,
        file: &str,
        own: CertificateRequest,
        certificate: &str,
        authorities: &str,
    ) -> Channel {
        let credentials = own.into_credentials(certificate, authorities).expect("the credentials match");
        credentials.save(&self.path(file)).expect("the directory is writable");
        self.channel_of(file)
    }

    /// Issues a client's certificate with the credentials in the file `issuer`; returns a channel that uses it.
    pub(crate) async fn issue(&self, issuer: &str, request: IssueClientRequest) -> Result<Channel, Status> {
        let own = CertificateRequest::new().expect("the request is created");
        let file = format!("{}.pem", request.name);
        let request = IssueClientRequest { certificate_request: own.as_bytes().to_vec().into(), ..request };
        let reply = IdentityClient::new(self.channel_of(issuer)).issue_client(request).await?.into_inner();
        Ok(self.save_credentials(&file, own, &reply.certificate, &reply.authorities))
    }

    pub(crate) async fn token(&self, role: &str, rotate: bool) -> String {
        let mut identity = IdentityClient::new(self.channel_of("m1/client.pem"));
        wait_for("the manager returns a token", async || {
            let request = GetJoinTokenRequest { request_id: request_id(7), role: role.into(), rotate };
            Some(identity.get_join_token(request).await.ok()?.into_inner().token)
        })
        .await
    }

    /// Lets a worker join, whose credentials are saved as `worker.pem`.
    pub(crate) async fn callers(&self) -> Callers {
        let token: JoinToken = self.token("worker", false).await.parse().expect("the token is valid");
        let joining = Connector::for_joining(&token, None, CONNECT).expect("the token is valid");
        let own = CertificateRequest::new().expect("the request is created");
        let certificate_request = own.as_bytes().to_vec().into();
        let request = JoinWorkerRequest { secret: token.secret().into(), node_id: request_id(1), certificate_request };
        let reply = IdentityClient::new(self.channel(&joining)).join_worker(request).await;
        let reply = reply.expect("the token allows a worker to join").into_inner();
        Callers {
            manager: self.channel_of("m1/identity.pem"),
            worker: self.save_credentials("worker.pem", own, &reply.certificate, &reply.authorities),
            client: self.channel_of("m1/client.pem"),
            nobody: self.channel(&joining),
        }
    }
}

/// One caller of each role, and one that only has a join token.
pub(crate) struct Callers {
    pub(crate) manager: Channel,
    pub(crate) worker: Channel,
    pub(crate) client: Channel,
    pub(crate) nobody: Channel,
}

/// Opens a session for the worker of [`SecureManager::callers`], which sends only its hello.
pub(crate) async fn open_session(channel: Channel, hello: Hello) -> Result<Streaming<ManagerMessage>, Status> {
    let hello = WorkerMessage { message: Some(worker_message::Message::Hello(hello)) };
    let messages = tokio_stream::once(hello).chain(tokio_stream::pending());
    Ok(DispatcherClient::new(channel).session(messages).await?.into_inner())
}

/// Opens a session for that worker as `w1`, and reads the manager's first message.
pub(crate) async fn welcomed_session(channel: Channel) -> Streaming<ManagerMessage> {
    let mut session = open_session(channel, hello(&request_id(1), "w1")).await.expect("a worker may open a session");
    session.message().await.expect("the leader welcomes the worker").expect("the leader welcomes the worker");
    session
}

pub(crate) fn methods() -> Vec<String> {
    let set = FileDescriptorSet::decode(goat_proto::DESCRIPTORS).expect("the descriptors are valid");
    let services = set.file.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
    // Agents serve that one.
    services
        .filter(|(_, service)| !["ImageStore", "VolumeSource"].contains(&service.name()))
        .flat_map(|(package, service)| {
            service.method.iter().map(move |method| format!("/{package}.{}/{}", service.name(), method.name()))
        })
        .collect()
}

/// Sends an empty request; only the access check of the result matters.
pub(crate) async fn call(channel: Channel, method: &str) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unavailable(format!("{error:?}")))?;
    let path = PathAndQuery::try_from(method).expect("the path is valid");
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let asked = grpc.unary(Request::new(()), path, codec);
    // A session waits for its hello.
    match tokio::time::timeout(Duration::from_secs(8), asked).await {
        Ok(answer) => answer.map(drop),
        Err(_) => Err(Status::deadline_exceeded("it was let in, and waits")),
    }
}

fn is_denied_by_role(answer: &Result<(), Status>) -> bool {
    answer.as_ref().is_err_and(|status| match status.code() {
        Code::Unauthenticated => true,
        Code::PermissionDenied => status.message().starts_with("a certificate for a "),
        _ => false,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_role_may_call_what_it_needs_and_nothing_else() {
    let server = SecureManager::start(1);
    let mut cells = 0;
    let Callers { manager, worker, client, nobody } = server.callers().await;
    for (role, channel) in [("manager", manager), ("worker", worker), ("client", client), ("nobody", nobody)] {
        for method in methods() {
            let answer = call(channel.clone(), &method).await;
            let code = answer.as_ref().err().map_or(Code::Ok, Status::code);
            assert_ne!(code, Code::Unavailable, "{role} {method}: {answer:?}");
            let may = match method.split(['.', '/']).nth(3) {
                Some("Raft") => role == "manager",
                Some("Dispatcher") => role == "manager" || role == "worker",
                Some("Presence") => role == "manager" || (role == "worker" && method.ends_with("/Ping")),
                Some("Exec") if method.ends_with("/AttachCommand") => role == "manager" || role == "worker",
                Some("Files") if method.contains("/GetTask") => role == "manager" || role == "worker",
                Some("Images") if method.ends_with("/FindImage") => role == "manager" || role == "worker",
                Some("Identity") if method.contains("/Join") => true,
                Some("Identity") if method.ends_with("/Renew") => role != "nobody",
                Some(
                    "Identity" | "Control" | "Files" | "Networks" | "Exec" | "Docker" | "Images" | "Routes" | "Stacks"
                    | "Transfers" | "Outlook" | "Access" | "Predictions" | "Webhooks" | "Monitoring" | "TaskOperations"
                    | "NodeOperations",
                ) => role == "manager" || role == "client",
                other => panic!("a service that is not in this test: {other:?}"),
            };
            assert_eq!(is_denied_by_role(&answer), !may, "{role} {method}: {answer:?}");
            cells += 1;
        }
    }
    assert_eq!(cells, 4 * methods().len());
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_without_a_certificate_of_the_cluster_cannot_connect() {
    let (server, other) = (SecureManager::start(2), SecureManager::start(3));
    let token = server.token("worker", false).await;
    other.token("worker", false).await;
    // A client of another cluster.
    let stranger = other.connector_of("m1/client.pem");
    let refused = call(server.channel(&stranger), "/goat.v1.Control/GetStatus").await.expect_err("another cluster");
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
    // A caller without TLS.
    let plain = Connector::new(Transport::plaintext(), Role::Manager, None, CONNECT);
    call(server.channel(&plain), "/goat.v1.Control/GetStatus").await.expect_err("the server requires TLS");
    // A caller with a token of this cluster that is connected to another one.
    let joining =
        Connector::for_joining(&token.parse().expect("the token is valid"), None, CONNECT).expect("the token is valid");
    let refused = call(other.channel(&joining), "/goat.v1.Identity/JoinWorker").await.expect_err("another authority");
    let text = goat_tls::connect::root_cause("it", &refused);
    assert!(text.contains(goat_tls::connect::WRONG_AUTHORITY), "{text}");
    // The manager still serves its own clients.
    call(server.channel_of("m1/client.pem"), "/goat.v1.Control/GetStatus").await.expect("the manager still answers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_token_is_valid_for_one_role_until_it_is_replaced() {
    let server = SecureManager::start(4);
    let (worker, manager) = (server.token("worker", false).await, server.token("manager", false).await);
    let join = |token: &str| {
        let dir = server.path("new").display().to_string();
        let words = ["join", "--token", token, "--name", "m2", "--advertise", "127.85.4.2:1", "--data-dir", &dir];
        exit_and_stderr(&[&words[..], &[server.address.as_str()]].concat())
    };
    for (token, why) in [
        (worker.clone(), "this join token is for a worker"),
        (manager[..manager.len() - 5].to_owned(), "its secret is truncated"),
        (manager.replace(&manager[manager.len() - 26..], &"a".repeat(26)), "is not valid for a manager"),
        (manager.replace(&manager[14..66], &"a".repeat(52)), "its certificate authority is not the one"),
    ] {
        let (code, text) = join(&token);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(why), "{text}");
        assert!(!text.contains(&manager[manager.len() - 26..]), "the error contains the secret: {text}");
    }
    let newer = server.token("manager", true).await;
    assert_ne!(newer, manager);
    let (_, text) = join(&manager);
    assert!(text.contains("it was replaced by a newer one") && text.contains("goatctl cluster join-token"), "{text}");
    assert_exit(join(&newer), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_readable_only_by_the_owner_and_never_logged() {
    let server = SecureManager::start(5);
    let token = server.token("manager", false).await;
    let mode = |name: &str| std::fs::metadata(server.path(name)).expect("the path exists").permissions().mode() & 0o777;
    assert_eq!(["m1", "m1/identity.pem", "m1/client.pem"].map(mode), [0o700, 0o600, 0o600]);
    let log = std::fs::read_to_string(server.path("log")).expect("the log file exists");
    let key = std::fs::read_to_string(server.path("m1/identity.pem")).expect("the path exists");
    let key_line = key.lines().nth(1).expect("the file has a second line");
    assert!(!log.contains(&token[token.len() - 26..]) && !log.contains(key_line) && !log.contains("PRIVATE"), "{log}");
}

#[test]
fn a_manager_without_valid_credentials_does_not_start() {
    let dir = tempfile::tempdir().expect("the directory is writable");
    let data_dir = dir.path().join("m1");
    let text_dir = data_dir.display().to_string();
    let outcome = exit_and_stderr(&["init", "--name", "m1", "--advertise", "127.85.6.1:1", "--data-dir", &text_dir]);
    assert_exit(outcome, 0, &[]);
    let run = |more: &[&str]| {
        exit_and_stderr(&[&["run", "--data-dir", &text_dir, "--listen", "127.85.6.1:0"], more].concat())
    };
    assert_exit(run(&["--plaintext"]), 1, &["the cluster is encrypted: leave out --plaintext"]);
    let file = data_dir.join("identity.pem");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).expect("the test owns the process");
    assert_exit(run(&[]), 1, &["is readable by other users (mode 644)"]);
    std::fs::remove_file(&file).expect("the test owns the process");
    assert_exit(run(&[]), 1, &["identity.pem is missing", "goatctl manager rm"]);
    let outcome = exit_and_stderr(&["run", "--plaintext", "--data-dir", &text_dir, "--listen", "0.0.0.0:0"]);
    assert_exit(outcome, 2, &["without encryption only loopback is allowed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn guessing_a_join_secret_is_slow() {
    let server = SecureManager::start(10);
    let token: JoinToken = server.token("worker", false).await.parse().expect("the token is valid");
    let joining = Connector::for_joining(&token, None, CONNECT).expect("the token is valid");
    let mut answers = Vec::new();
    for guess in 0..20_u64 {
        let request = JoinWorkerRequest { secret: format!("{guess:026}"), ..Default::default() };
        let refused = IdentityClient::new(server.channel(&joining)).join_worker(request).await;
        answers.push(refused.expect_err("the secret is wrong").code());
    }
    assert_eq!(answers[0], Code::PermissionDenied);
    assert_eq!(*answers.last().expect("there are replies"), Code::Unavailable, "{answers:?}");
    let log = std::fs::read_to_string(server.path("log")).expect("the log file exists");
    assert!(log.contains("received invalid join tokens"), "{log}");
}
