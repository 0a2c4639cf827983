//! The client for requests to the managers.
//!
//! Every request is safe to repeat: reads by nature, mutations because they contain a request ID. If the result of a
//! request is unknown, the same request is sent to the next manager until one answers or the time is up.
//!
//! Lists may have any number of pages. The request timeout applies to each page.

pub(crate) mod address;
mod connect;
pub mod credentials;
pub(crate) mod expiry;
mod operations;
mod outlook;
mod retry;

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use address::{Address, Addresses};
use futures::Stream;
use goat_core::model::RequestId;
use goat_proto::MAX_MESSAGE_BYTES;
use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::exec_client::ExecClient;
use goat_proto::v1::{self, ExecInput, ExecOutput, ListTasksReply, ListTasksRequest, ReadOptions};
use goat_system::backoff::Backoff;
use goat_tls::Transport;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::exit::{Exit, Failure};
use connect::{Attempts, NEXT_MANAGER_AFTER, open_channel};
use credentials::load_credentials;

pub use goat_proto::v1::access_client::AccessClient;
pub use goat_proto::v1::files_client::FilesClient;
pub use goat_proto::v1::identity_client::IdentityClient;
pub use goat_proto::v1::images_client::ImagesClient;
pub use goat_proto::v1::networks_client::NetworksClient;
pub use goat_proto::v1::node_operations_client::NodeOperationsClient;
pub use goat_proto::v1::routes_client::RoutesClient;
pub use goat_proto::v1::stacks_client::StacksClient;
pub use goat_proto::v1::task_operations_client::TaskOperationsClient;
pub use goat_proto::v1::transfers_client::TransfersClient;
pub use goat_proto::v1::webhooks_client::WebhooksClient;
pub use operations::UPLOAD_PART_BYTES;
pub use retry::{is_connection_lost, retry_reason};

/// Timeout of the last read of a command that the user has interrupted.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a manager needs to describe the others while the machine of one is off. It waits 2.5 s for that one.
const SURVEY_TIME: Duration = Duration::from_secs(3);
const BACKOFF: Backoff = Backoff::new(80, 1_500);

pub type Control = ControlClient<Channel>;

/// The generated client of one gRPC service. A request names one of its methods, as in `Control::get_node`.
pub trait Stub {
    fn with_channel(channel: Channel) -> Self;
}

impl Stub for Control {
    fn with_channel(channel: Channel) -> Self {
        Self::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES)
    }
}

/// Implements [`Stub`] for services whose messages have tonic's default limits.
macro_rules! impl_stub {
    ($($stub:ident),*) => {$(
        impl Stub for $stub<Channel> {
            fn with_channel(channel: Channel) -> Self {
                Self::new(channel)
            }
        }
    )*};
}

impl_stub! {
    AccessClient, FilesClient, IdentityClient, ImagesClient, NetworksClient, NodeOperationsClient, RoutesClient,
    StacksClient, TaskOperationsClient, TransfersClient
}

/// Returns a new request ID for one mutation. Retries of the mutation must use the same ID.
pub fn new_request_id() -> String {
    RequestId::from_bits(rand::random()).to_string()
}

/// A client for a cluster. Any of its managers can serve any request.
#[derive(Debug)]
pub struct Client {
    addresses: Vec<Address>,
    transport: Transport,
    channels: RefCell<Vec<Option<Channel>>>,
    /// Index of the manager that answered last; it is tried first.
    preferred: Cell<usize>,
    /// Timeout of one request, including all retries.
    timeout: Duration,
    /// How long to retry if no connection to any manager could be made.
    unreachable_timeout: Cell<Duration>,
}

/// Why a request to one manager has failed.
enum AttemptError {
    /// The manager's answer; any other manager would give the same.
    Final(Status),
    /// Worth retrying with another manager.
    Retry { manager: usize, why: String, is_reached: bool, is_locked: bool },
}

/// Whether an error says that the manager is locked. Managers of earlier releases say so only in the text.
fn is_from_locked_manager(status: &Status) -> bool {
    status.metadata().contains_key(goat_proto::LOCKED) || status.message().starts_with("the manager is locked")
}

/// Requests all pages and collects their rows in the first reply.
macro_rules! all_pages {
    ($client:ident, $request:expr, $call:expr, $rows:ident) => {{
        let mut request = $request;
        let mut all = $client.unary(request.clone(), $call).await?;
        while !all.next.is_empty() {
            request.page = std::mem::take(&mut all.next);
            let more = $client.unary(request.clone(), $call).await?;
            all.$rows.extend(more.$rows);
            all.next = more.next;
        }
        all
    }};
}

impl Client {
    pub fn new(addresses: Addresses, transport: Transport, timeout: Duration) -> Self {
        let addresses = addresses.0;
        Self {
            channels: RefCell::new(vec![None; addresses.len()]),
            addresses,
            transport,
            preferred: Cell::new(0),
            timeout,
            // Long enough for a manager that restarts, short enough for a mistyped address.
            unreachable_timeout: Cell::new(timeout / 4),
        }
    }

    /// Returns a client for the same managers, with its own connections and this timeout.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self::new(Addresses(self.addresses.clone()), self.transport.clone(), timeout)
    }

    /// Returns a client for each manager alone, in the order of their addresses.
    pub fn split(&self) -> Vec<Self> {
        let alone =
            |address: &Address| Self::new(Addresses(vec![address.clone()]), self.transport.clone(), self.timeout);
        self.addresses.iter().map(alone).collect()
    }

    /// Tries the manager with this position first.
    pub fn prefer(&self, position: usize) {
        self.preferred.set(position % self.addresses.len());
    }

    /// The end of the certificate (Unix ms); `None` without encryption.
    pub fn expires_at_ms(&self) -> Option<u64> {
        Some(self.transport.credentials()?.validity().1.saturating_mul(1_000))
    }

    pub fn has_expired(&self) -> bool {
        self.expires_at_ms().is_some_and(|at_ms| at_ms < goat_system::clock::now_ms())
    }

    /// From now on, retries for the full timeout if no manager can be reached, since the managers are known to exist.
    pub fn expect_interruptions(&self) {
        self.unreachable_timeout.set(self.timeout);
    }

    /// Timeout for reading the result of a change after Ctrl-C: the user does not want to wait for managers.
    pub fn final_read_timeout(&self) -> Duration {
        self.timeout.min(FINAL_READ_TIMEOUT)
    }

    /// Timeout of one request.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Address of the manager that answered last.
    pub fn answered_by(&self) -> &Address {
        &self.addresses[self.preferred.get()]
    }

    /// Sends a request until a manager answers.
    pub async fn unary<S: Stub, R: Clone, T>(
        &self,
        request: R,
        call: impl AsyncFn(&mut S, Request<R>) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        self.unary_with_timeout(self.timeout, request, call).await
    }

    /// Like [`Client::unary`], but returns `None` for errors with these codes, which are expected answers.
    pub async fn unary_unless<S: Stub, R: Clone, T>(
        &self,
        codes: &[Code],
        request: R,
        call: impl AsyncFn(&mut S, Request<R>) -> Result<Response<T>, Status>,
    ) -> Result<Option<T>, Failure> {
        let call = async |stub: &mut S, request: Request<R>| match call(stub, request).await {
            Err(status) if codes.contains(&status.code()) => Ok(Response::new(None)),
            reply => reply.map(|reply| reply.map(Some)),
        };
        self.unary(request, call).await
    }

    /// Like [`Client::unary`], with another timeout.
    pub async fn unary_with_timeout<S: Stub, R: Clone, T>(
        &self,
        within: Duration,
        request: R,
        call: impl AsyncFn(&mut S, Request<R>) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        self.try_managers(within, async |channel, left| {
            call(&mut S::with_channel(channel), build_request(request.clone(), Some(left))).await
        })
        .await
    }

    /// Loads the credentials again and uses new connections from now on.
    pub fn reconnect(&self, file: &Path) -> Result<(), Failure> {
        let replaced = load_credentials(file).map(|credentials| self.transport.replace(credentials))?;
        replaced.map_err(|error| Failure::failed(error.to_string()))?;
        self.channels.borrow_mut().fill(None);
        Ok(())
    }

    /// Sends a request until a manager starts to stream. The timeout does not apply to the stream itself.
    pub async fn stream<R: Clone, T, F>(&self, request: R, call: F) -> Result<Streaming<T>, Failure>
    where
        F: AsyncFn(&mut Control, Request<R>) -> Result<Response<Streaming<T>>, Status>,
    {
        self.try_managers(self.timeout, async |channel, _| {
            call(&mut Control::with_channel(channel), build_request(request.clone(), None)).await
        })
        .await
    }

    async fn try_managers<T, F>(&self, within: Duration, call: F) -> Result<T, Failure>
    where
        F: AsyncFn(Channel, Duration) -> Result<Response<T>, Status>,
    {
        let started = Instant::now();
        let deadline = started + within;
        // Limit each attempt, so that an unresponsive manager leaves time for the others.
        let least = if within >= NEXT_MANAGER_AFTER + SURVEY_TIME { SURVEY_TIME } else { NEXT_MANAGER_AFTER };
        let share = (within / self.addresses.len() as u32).max(least);
        let mut reasons: Vec<Option<String>> = vec![None; self.addresses.len()];
        let (mut attempts, mut backoff, mut is_any_reached) = (Attempts::new(), BACKOFF, false);
        let mut is_any_locked = false;
        loop {
            let first = self.preferred.get();
            for step in 0..self.addresses.len() {
                let at = (first + step) % self.addresses.len();
                let left = deadline.saturating_duration_since(Instant::now()).min(share);
                if left.is_zero() {
                    return Err(self.unreachable(started.elapsed(), &reasons, is_any_locked));
                }
                match self.try_manager(at, left, &mut attempts, &call).await {
                    Ok(reply) => return Ok(reply),
                    Err(AttemptError::Final(status)) => return Err(Failure::from_status(&status)),
                    Err(AttemptError::Retry { manager, why, is_reached, is_locked }) => {
                        is_any_locked |= is_locked;
                        is_any_reached |= is_reached;
                        // An attempt that the timeout has cut short is less informative than an earlier full one.
                        if left >= NEXT_MANAGER_AFTER || reasons[manager].is_none() {
                            reasons[manager] = Some(why);
                        }
                    }
                }
            }
            let until = if is_any_reached { deadline } else { deadline.min(started + self.unreachable_timeout.get()) };
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(self.unreachable(started.elapsed(), &reasons, is_any_locked));
            }
            sleep(backoff.next_delay().min(left)).await;
        }
    }

    /// Sends the request to the manager `at`, or to another one if an earlier attempt to connect to that one succeeds
    /// first.
    async fn try_manager<T, F>(
        &self,
        at: usize,
        left: Duration,
        attempts: &mut Attempts,
        call: &F,
    ) -> Result<T, AttemptError>
    where
        F: AsyncFn(Channel, Duration) -> Result<Response<T>, Status>,
    {
        let started = Instant::now();
        let (manager, connected) = self.connect(at, left, attempts).await;
        let channel =
            connected.map_err(|why| AttemptError::Retry { manager, why, is_reached: false, is_locked: false })?;
        let left = left.saturating_sub(started.elapsed());
        let outcome = timeout(left, call(channel, left)).await;
        let is_locked = matches!(&outcome, Ok(Err(status)) if is_from_locked_manager(status));
        let (why, is_reached) = match outcome {
            Ok(Ok(reply)) => {
                self.preferred.set(manager);
                return Ok(reply.into_inner());
            }
            Ok(Err(status)) => match retry_reason(&status) {
                Some(next) => next,
                None => return Err(AttemptError::Final(status)),
            },
            Err(_) => (format!("no answer within {}", format_seconds(left)), true),
        };
        // The connection may lead to a manager that no longer exists.
        if let Some(channel) = self.channels.borrow_mut().get_mut(manager) {
            *channel = None;
        }
        Err(AttemptError::Retry { manager, why, is_reached, is_locked })
    }

    async fn connect(&self, at: usize, left: Duration, attempts: &mut Attempts) -> (usize, Result<Channel, String>) {
        if let Some(channel) = self.channels.borrow()[at].clone() {
            return (at, Ok(channel));
        }
        attempts.start(at, |within| open_channel(self.addresses[at].uri(), self.transport.clone(), within));
        let (manager, connected) = attempts.next(at, left.min(NEXT_MANAGER_AFTER)).await;
        if let Ok(channel) = &connected {
            self.channels.borrow_mut()[manager] = Some(channel.clone());
        }
        (manager, connected)
    }

    fn unreachable(&self, after: Duration, reasons: &[Option<String>], is_any_locked: bool) -> Failure {
        let mut message = format!("no manager answered within {}", format_seconds(after));
        for (address, reason) in self.addresses.iter().zip(reasons) {
            let reason = reason.as_deref().unwrap_or("not connected before the timeout expired");
            let _ = write!(message, "\n  {address}: {reason}");
        }
        let hint = if is_any_locked {
            "`goatctl cluster unlock` unlocks the managers"
        } else {
            "check the addresses (-H or GOAT_ADDR) and whether a majority of the managers is running"
        };
        Failure::new(Exit::Unreachable, message).with_hint(hint)
    }

    /// Runs a command. Unlike other requests, this one is not repeated, since the command may have run.
    /// Uses the manager that has answered the last request.
    pub async fn exec(
        &self,
        inputs: impl Stream<Item = ExecInput> + Send + 'static,
    ) -> Result<Streaming<ExecOutput>, Failure> {
        let mut client = ExecClient::new(self.last_channel()?);
        let answer = self.within_timeout(client.run_command(inputs)).await?;
        answer.map(|outputs| outputs.into_inner()).map_err(|status| Failure::from_status(&status))
    }

    /// Returns the connection to the manager that has answered the last request.
    fn last_channel(&self) -> Result<Channel, Failure> {
        let channel = self.channels.borrow()[self.preferred.get()].clone();
        channel.ok_or_else(|| Failure::new(Exit::Unreachable, "the connection was lost"))
    }

    async fn within_timeout<T>(&self, call: impl Future<Output = T>) -> Result<T, Failure> {
        let late = |_| {
            Failure::new(Exit::TimedOut, format!("no answer within {}", format_seconds(self.timeout))).with_hint(
                "a manager or a node may have just failed; see `goatctl status` before you repeat the command",
            )
        };
        timeout(self.timeout, call).await.map_err(late)
    }

    pub async fn list_tasks(&self, request: ListTasksRequest) -> Result<ListTasksReply, Failure> {
        Ok(all_pages!(self, request, Control::list_tasks, tasks))
    }

    /// Like [`Client::list_tasks`], but returns `None` if the service does not exist.
    pub async fn find_tasks(&self, request: ListTasksRequest) -> Result<Option<ListTasksReply>, Failure> {
        match self.unary_unless(&[Code::NotFound], request.clone(), Control::list_tasks).await? {
            Some(first) if !first.next.is_empty() => self.list_tasks(request).await.map(Some),
            all => Ok(all),
        }
    }

    pub async fn list_services(&self, read: Option<ReadOptions>) -> Result<v1::ListServicesReply, Failure> {
        Ok(all_pages!(self, v1::ListServicesRequest { read, page: String::new() }, Control::list_services, services))
    }

    pub async fn list_nodes(&self, read: Option<ReadOptions>) -> Result<v1::ListNodesReply, Failure> {
        Ok(all_pages!(self, v1::ListNodesRequest { read, page: String::new() }, Control::list_nodes, nodes))
    }

    /// Returns `None` unless the reference names exactly one node.
    pub async fn find_node(&self, reference: &str) -> Result<Option<v1::Node>, Failure> {
        let request = v1::GetNodeRequest { read: None, reference: reference.to_owned() };
        self.unary_unless(&[Code::NotFound, Code::InvalidArgument], request, Control::get_node).await
    }

    pub async fn list_volumes(&self) -> Result<Vec<v1::Volume>, Failure> {
        Ok(all_pages!(self, v1::ListVolumesRequest::default(), Control::list_volumes, volumes).volumes)
    }

    /// Returns the volumes, and the records of the paths with data.
    pub async fn list_volumes_and_paths(&self) -> Result<Vec<v1::Volume>, Failure> {
        let request = v1::ListVolumesRequest { with_paths: true, page: String::new() };
        Ok(all_pages!(self, request, Control::list_volumes, volumes).volumes)
    }

    pub async fn list_routes(&self) -> Result<v1::ListRoutesReply, Failure> {
        Ok(all_pages!(self, v1::ListRoutesRequest::default(), RoutesClient::list_routes, hosts))
    }

    pub async fn list_certificates(&self) -> Result<v1::ListCertificatesReply, Failure> {
        Ok(all_pages!(self, v1::ListRoutesRequest::default(), RoutesClient::list_certificates, certificates))
    }

    pub async fn list_backup_settings(&self) -> Result<v1::ListBackupSettingsReply, Failure> {
        Ok(all_pages!(self, v1::ListBackupSettingsRequest::default(), TransfersClient::list_backup_settings, volumes))
    }

    pub async fn list_peers(&self) -> Result<Vec<v1::Peer>, Failure> {
        Ok(self.unary(v1::ListPeersRequest {}, Control::list_peers).await?.peers)
    }

    pub async fn get_status(&self) -> Result<v1::Status, Failure> {
        self.unary(v1::GetStatusRequest::default(), Control::get_status).await
    }
}

/// Builds a request with its timeout and the context of the current trace.
fn build_request<R>(body: R, within: Option<Duration>) -> Request<R> {
    let mut request = Request::new(body);
    if let Some(within) = within {
        request.set_timeout(within);
    }
    goat_observe::traces::inject(request.metadata_mut().as_mut());
    request
}

/// Formats a duration in tenths of a second.
fn format_seconds(duration: Duration) -> String {
    let text = format!("{:.1}", duration.as_secs_f64());
    format!("{} s", text.strip_suffix(".0").unwrap_or(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_shown_in_tenths_of_a_second() {
        assert_eq!(format_seconds(Duration::from_millis(2_540)), "2.5 s");
        assert_eq!(format_seconds(Duration::from_secs(10)), "10 s");
    }
}
