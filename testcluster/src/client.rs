//! A client of the managers' control API, for calls to any manager or to a specific one.
//!
//! Mutations carry a request id, so every call can be repeated until its outcome is known.

mod user_requests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::{MAX_MESSAGE_BYTES, v1};
use goat_system::backoff::Backoff;
use goat_tls::{Connector, Credentials, Role, Transport};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const BACKOFF: Backoff = Backoff::new(14, 270);
/// A connection to a paused or isolated manager is closed after the sum of these.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);

pub type Control = ControlClient<Channel>;

/// Returns a new request id: twelve random digits of core's alphabet.
pub fn request_id() -> String {
    const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
    let bits: u64 = rand::random();
    (0..12).map(|at| char::from(DIGITS[(bits >> (5 * at) & 31) as usize])).collect()
}

/// A client of all managers. Clones share connections.
#[derive(Debug, Clone)]
pub struct Client {
    controls: Arc<Vec<Control>>,
    identities: Arc<Vec<IdentityClient<Channel>>>,
    preferred: Arc<AtomicUsize>,
    /// Timeout of one attempt at one manager.
    attempt_timeout: Duration,
    /// Timeout of a call with all its attempts.
    timeout: Duration,
}

/// Whether a retry may succeed.
pub fn is_transient(status: &Status) -> bool {
    use std::error::Error as _;
    // A status with a source was created on this side, because the connection broke.
    status.source().is_some() || matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded)
}

/// Returns a connector to managers with a user's credentials.
pub fn connector(credentials: &Path) -> Result<Connector, Error> {
    let made = Credentials::load(credentials).and_then(|found| found.map(Transport::new).transpose());
    let transport = made.map_err(|error| Error::failed(error.to_string()))?;
    let transport = transport.ok_or_else(|| Error::failed(format!("{} is missing", credentials.display())))?;
    Ok(Connector::new(transport, Role::Manager, None, CONNECT_TIMEOUT))
}

/// Collects all pages of a list.
macro_rules! all_pages {
    ($client:ident, $request:ident, $call:ident, $rows:ident, $what:literal) => {{
        let (mut request, mut rows) = ($request, Vec::new());
        loop {
            let page = $client.call($what, request.clone(), Control::$call).await?;
            rows.extend(page.$rows);
            if page.next.is_empty() {
                return Ok(rows);
            }
            request.page = page.next;
        }
    }};
}

impl Client {
    /// Creates a client that connects on first use. `addresses` are HOST:PORT; `credentials` are a user's, as written
    /// by `goat-manager init`.
    pub fn new(addresses: &[String], credentials: &Path) -> Result<Self, Error> {
        let connector = connector(credentials)?;
        let controls = addresses.iter().map(|address| {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))
                .map_err(|error| Error::usage(format!("{address:?} is not a manager's address: {error}")))?
                .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
                .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
                .keep_alive_while_idle(true);
            let channel = connector.channel(&endpoint);
            let control = ControlClient::new(channel.clone())
                .max_decoding_message_size(MAX_MESSAGE_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES);
            Ok((control, IdentityClient::new(channel)))
        });
        let (controls, identities): (Vec<_>, Vec<_>) = controls.collect::<Result<_, Error>>()?;
        if controls.is_empty() {
            return Err(Error::usage("no manager address was given"));
        }
        Ok(Self {
            controls: Arc::new(controls),
            identities: Arc::new(identities),
            preferred: Arc::default(),
            attempt_timeout: Duration::from_secs(2),
            timeout: Duration::from_secs(15),
        })
    }

    /// Returns a client on the same connections with other timeouts: for one attempt, and for a call with all its
    /// attempts.
    #[must_use]
    pub fn with_limits(&self, attempt_timeout: Duration, timeout: Duration) -> Self {
        Self { attempt_timeout, timeout, preferred: Arc::default(), ..self.clone() }
    }

    pub fn managers(&self) -> usize {
        self.controls.len()
    }

    /// Makes one attempt at the manager with the given index, counted from 0. `call` is a method such as `Control::get_status`.
    pub async fn once<R, T, F>(&self, at: usize, request: R, call: F) -> Result<T, Status>
    where
        F: AsyncFnOnce(&mut Control, Request<R>) -> Result<Response<T>, Status>,
    {
        let control = &self.controls[at % self.controls.len()];
        let mut request = Request::new(request);
        request.set_timeout(self.attempt_timeout);
        match tokio::time::timeout(self.attempt_timeout, call(&mut control.clone(), request)).await {
            Ok(answer) => answer.map(Response::into_inner),
            Err(_) => {
                Err(Status::deadline_exceeded(format!("no answer within {} ms", self.attempt_timeout.as_millis())))
            }
        }
    }

    /// Tries one manager after the other until one answers.
    pub async fn call<R: Clone, T, F>(&self, what: &'static str, request: R, call: F) -> Result<T, Error>
    where
        F: AsyncFnOnce(&mut Control, Request<R>) -> Result<Response<T>, Status> + Copy,
    {
        let deadline = Instant::now() + self.timeout;
        let (mut backoff, mut failures) = (BACKOFF, 0);
        loop {
            let at = self.preferred.load(Ordering::Relaxed);
            match self.once(at, request.clone(), call).await {
                Ok(answer) => return Ok(answer),
                Err(status) if is_transient(&status) => {
                    if Instant::now() >= deadline {
                        let text = format!(
                            "no manager answered within {} s; last error: {}",
                            self.timeout.as_secs(),
                            status.message()
                        );
                        return Err(Error::Refused { what, status: Box::new(Status::new(status.code(), text)) });
                    }
                }
                Err(status) => {
                    return Err(Error::Refused { what, status: Box::new(status) });
                }
            }
            let _ = self.preferred.compare_exchange(
                at,
                (at + 1) % self.controls.len(),
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            failures += 1;
            if failures % self.controls.len() == 0 {
                backoff.wait().await;
            }
        }
    }

    /// Returns the status according to one manager's local state (a stale read).
    pub async fn status_of(&self, at: usize) -> Result<v1::Status, Status> {
        let request = v1::GetStatusRequest { read: Some(v1::ReadOptions { stale: true }) };
        self.once(at, request, Control::get_status).await
    }

    pub async fn status(&self) -> Result<v1::Status, Error> {
        let request = v1::GetStatusRequest::default();
        self.call("status", request, Control::get_status).await
    }

    /// Returns all current tasks, with `all` also those that have ended.
    pub async fn tasks(&self, all: bool) -> Result<Vec<v1::Task>, Error> {
        self.list_tasks(v1::ListTasksRequest { all, ..Default::default() }).await
    }

    pub async fn nodes(&self) -> Result<Vec<v1::Node>, Error> {
        self.list_nodes(v1::ListNodesRequest::default()).await
    }

    /// Returns all services that are not being removed.
    pub async fn services(&self) -> Result<Vec<v1::Service>, Error> {
        let services = self.list_services(v1::ListServicesRequest::default()).await?;
        Ok(services.into_iter().filter(|service| !service.removed).collect())
    }

    pub async fn peers(&self) -> Result<Vec<v1::Peer>, Error> {
        Ok(self.call("list peers", v1::ListPeersRequest {}, Control::list_peers).await?.peers)
    }

    pub async fn create_service(&self, spec: v1::ServiceSpec) -> Result<v1::ServiceReply, Error> {
        let request = v1::CreateServiceRequest { request_id: request_id(), spec: Some(spec) };
        self.call("create the service", request, Control::create_service).await
    }

    pub async fn remove_service(&self, reference: &str) -> Result<v1::ServiceReply, Error> {
        let request = v1::RemoveServiceRequest { request_id: request_id(), reference: reference.to_owned() };
        self.call("remove the service", request, Control::remove_service).await
    }

    pub async fn scale_service(&self, reference: &str, replicas: u32) -> Result<v1::ServiceReply, Error> {
        let request = v1::ScaleServiceRequest { request_id: request_id(), reference: reference.to_owned(), replicas };
        self.call("scale the service", request, Control::scale_service).await
    }

    /// Returns a task with its history, and while it is pending with the reason.
    pub async fn task(&self, reference: &str) -> Result<v1::TaskDetail, Error> {
        let request = v1::GetTaskRequest { reference: reference.to_owned(), ..Default::default() };
        self.call("get the task", request, Control::get_task).await
    }

    /// Returns the first chunk of a task's output, which its agent provides, or `None` if there is no output.
    pub async fn first_log(&self, request: v1::TaskLogsRequest) -> Result<Option<v1::LogChunk>, Error> {
        let call = self.call("read a task's output", request, async |control, request| {
            let mut chunks = control.task_logs(request).await?.into_inner();
            chunks.message().await.map(Response::new)
        });
        call.await
    }

    /// Freezes the cluster: for the given time, tasks keep running without managers, whatever their `on_disconnect`
    /// option is.
    pub async fn freeze(&self, length: Duration) -> Result<v1::FreezeReply, Error> {
        let request = v1::FreezeRequest { request_id: request_id(), for_ms: length.as_millis() as u64, stop: false };
        self.call("freeze the cluster", request, Control::freeze).await
    }

    /// Upgrades the cluster to the newest format that all managers can read.
    pub async fn upgrade_cluster(&self) -> Result<v1::UpgradeClusterReply, Error> {
        let request = v1::UpgradeClusterRequest { request_id: request_id() };
        self.call("upgrade the cluster", request, Control::upgrade_cluster).await
    }

    /// Changes the role of a manager; `standing` is voter, learner or removed.
    pub async fn set_manager(&self, name: &str, standing: &str) -> Result<v1::SetManagerReply, Error> {
        let request = v1::SetManagerRequest {
            request_id: request_id(),
            reference: name.to_owned(),
            standing: standing.to_owned(),
            force: false,
        };
        self.call("set manager", request, Control::set_manager).await
    }

    /// Transfers leadership. If `to` is empty, the most up-to-date manager becomes the leader.
    pub async fn transfer_leader(&self, to: &str) -> Result<v1::TransferLeaderReply, Error> {
        let request = v1::TransferLeaderRequest { to: to.to_owned() };
        let patient = self.with_limits(Duration::from_secs(5), self.timeout);
        patient.call("transfer leadership", request, Control::transfer_leader).await
    }

    pub async fn list_tasks(&self, request: v1::ListTasksRequest) -> Result<Vec<v1::Task>, Error> {
        all_pages!(self, request, list_tasks, tasks, "list tasks")
    }

    pub async fn list_nodes(&self, request: v1::ListNodesRequest) -> Result<Vec<v1::Node>, Error> {
        all_pages!(self, request, list_nodes, nodes, "list nodes")
    }

    /// Returns all services, including those that are being removed.
    pub async fn list_services(&self, request: v1::ListServicesRequest) -> Result<Vec<v1::Service>, Error> {
        all_pages!(self, request, list_services, services, "list services")
    }

    /// Returns a token with which a member of the given role can join.
    pub async fn join_token(&self, role: &str) -> Result<String, Error> {
        let request = v1::GetJoinTokenRequest { request_id: request_id(), role: role.to_owned(), rotate: false };
        let deadline = Instant::now() + self.timeout;
        let mut backoff = BACKOFF;
        for at in (0..self.identities.len()).cycle() {
            let mut identity = self.identities[at].clone();
            match tokio::time::timeout(self.attempt_timeout, identity.get_join_token(request.clone())).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner().token),
                Ok(Err(status)) if !is_transient(&status) || Instant::now() >= deadline => {
                    return Err(Error::Refused { what: "join token", status: Box::new(status) });
                }
                Err(_) if Instant::now() >= deadline => {
                    return Err(Error::failed("no manager returned a join token in time"));
                }
                _ => backoff.wait().await,
            }
        }
        Err(Error::failed("no manager address was given"))
    }
}
