//! The connection attempts of one request.
//!
//! An encrypted connection takes two round trips. If a manager is not connected after a second, the request tries the
//! next one, but the first attempt continues. So a slow link delays a request by its round trips only, and a manager
//! that does not respond delays it by a second.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures::{StreamExt, stream};
use goat_proto::v1::TunnelData;
use goat_proto::v1::docker_client::DockerClient;
use goat_tls::{Connector, Role, Transport};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint, Uri};

use super::retry::root_cause;
use super::{Client, format_seconds};
use crate::exit::Failure;

/// Time after which the next manager is tried as well.
pub const NEXT_MANAGER_AFTER: Duration = Duration::from_secs(1);
/// Timeout of the first attempts. Later ones may take longer: twice the time since the request began.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A manager that disappears during a stream is detected after the sum of these two.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

type Connecting = Pin<Box<dyn Future<Output = Result<Channel, String>>>>;

struct Attempt {
    manager: usize,
    started: Instant,
    connecting: Connecting,
}

/// The attempts of one request that have not ended.
pub struct Attempts {
    request_started: Instant,
    pending: Vec<Attempt>,
}

impl Attempts {
    pub fn new() -> Self {
        Self { request_started: Instant::now(), pending: Vec::new() }
    }

    /// Starts to connect to a manager, unless an attempt is in progress. `connect` receives the attempt's timeout.
    pub fn start<F>(&mut self, manager: usize, connect: impl FnOnce(Duration) -> F)
    where
        F: Future<Output = Result<Channel, String>> + 'static,
    {
        if self.pending.iter().all(|attempt| attempt.manager != manager) {
            // A lost packet is sent again after ever longer pauses, so a new attempt notices sooner that a link is back.
            let within = (self.request_started.elapsed() * 2).max(MIN_TIMEOUT);
            let connecting = Box::pin(connect(within));
            self.pending.push(Attempt { manager, started: Instant::now(), connecting });
        }
    }

    /// Waits until any attempt ends, and returns its manager and its result. After `within`, returns an error for
    /// `manager`, whose attempt continues.
    pub async fn next(&mut self, manager: usize, within: Duration) -> (usize, Result<Channel, String>) {
        let ended = poll_fn(|context| {
            for at in 0..self.pending.len() {
                if let Poll::Ready(result) = self.pending[at].connecting.as_mut().poll(context) {
                    return Poll::Ready((self.pending.swap_remove(at).manager, result));
                }
            }
            Poll::Pending
        });
        if let Ok(ended) = timeout(within, ended).await {
            return ended;
        }
        let attempt = self.pending.iter().find(|attempt| attempt.manager == manager);
        let waited = attempt.map_or(within, |attempt| attempt.started.elapsed());
        (manager, Err(format!("no connection within {}", format_seconds(waited))))
    }
}

/// Connects to a manager.
pub async fn open_channel(address: Uri, transport: Transport, within: Duration) -> Result<Channel, String> {
    let endpoint =
        Endpoint::from(address).http2_keep_alive_interval(KEEP_ALIVE_INTERVAL).keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    let connector = Connector::new(transport, Role::Manager, None, within);
    let silent = || format!("no connection within {}", format_seconds(within));
    // The endpoint's own timeout does not include the DNS lookup.
    match timeout(within, endpoint.connect_with_connector(connector)).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(root_cause(&error).unwrap_or_else(silent)),
        Err(_) => Err(silent()),
    }
}

impl Client {
    /// Opens a tunnel to the Docker API of a manager. Each one has its own connection, so that a client that does not read
    /// stops no other.
    pub async fn open_tunnel(&self) -> Result<(mpsc::Sender<TunnelData>, Streaming<TunnelData>), Failure> {
        let opened = self.try_managers(self.timeout, async |channel, _| {
            let (sender, queued) = mpsc::channel(1);
            let inputs = stream::iter([TunnelData::default()]).chain(ReceiverStream::new(queued));
            Ok(DockerClient::new(channel).open_tunnel(inputs).await?.map(|outputs| (sender, outputs)))
        });
        let opened = opened.await;
        self.channels.borrow_mut().fill(None);
        opened
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::SocketAddr;
    use std::sync::{Arc, Mutex};

    use goat_tls::Network;
    use goat_tls::network::{BackendListener, BoxFuture, NetworkBackend, RawStream};
    use tokio::io::DuplexStream;
    use tonic::Response;

    use super::super::Client;
    use super::*;

    /// A network on which the manager at port `n` is connected after `n` ms, or never if `n` is 1.
    #[derive(Debug, Default)]
    struct SlowNetwork {
        /// The managers' ends of the connections, which must stay open.
        ends: Mutex<Vec<DuplexStream>>,
    }

    impl NetworkBackend for SlowNetwork {
        fn connect(&self, address: SocketAddr) -> BoxFuture<'_, Box<dyn RawStream>> {
            let delay = if address.port() == 1 { Duration::MAX } else { Duration::from_millis(address.port().into()) };
            Box::pin(async move {
                let _ = timeout(delay, pending::<()>()).await;
                let (near, far) = tokio::io::duplex(1 << 16);
                self.ends.lock().expect("no test panics with the lock").push(far);
                Ok(Box::new(near) as Box<dyn RawStream>)
            })
        }

        fn listen(&self, _: SocketAddr) -> std::io::Result<Box<dyn BackendListener>> {
            Err(std::io::ErrorKind::Unsupported.into())
        }
    }

    /// Sends a request to these managers. Returns the time until the answer and the manager that gave it.
    async fn answer_of(managers: &str) -> (Duration, String) {
        let network = Network::with_backend(Arc::new(SlowNetwork::default()));
        let addresses = managers.parse().expect("the addresses are valid");
        let client = Client::new(addresses, Transport::plaintext().with_network(network), Duration::from_secs(10));
        let started = Instant::now();
        let answer = client.try_managers(Duration::from_secs(10), async |_, _| Ok(Response::new(()))).await;
        answer.unwrap_or_else(|failure| panic!("{managers}: {failure:?}"));
        (started.elapsed(), client.answered_by().to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_link_delays_a_request_by_its_round_trips_only() {
        for managers in ["10.0.0.1:1600", "10.0.0.1:1600,10.0.0.2:1600,10.0.0.3:1600"] {
            let (took, manager) = answer_of(managers).await;
            assert_eq!((took.as_millis() / 100, manager.as_str()), (16, "10.0.0.1:1600"), "{managers}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_manager_gets_the_time_to_wait_for_one_whose_machine_is_off() {
        for (managers, seconds) in [(3, 4), (5, 10), (7, 10)] {
            let network = Network::with_backend(Arc::new(SlowNetwork::default()));
            let addresses = Vec::from_iter((1..=managers).map(|number| format!("10.0.0.{number}:{number}"))).join(",");
            let within = Duration::from_secs(seconds);
            let transport = Transport::plaintext().with_network(network);
            let client = Client::new(addresses.parse().expect("they are valid"), transport, within);
            let survey = async |_, _| {
                let _ = timeout(Duration::from_millis(2_600), pending::<()>()).await;
                Ok(Response::new(()))
            };
            assert_eq!(client.try_managers(within, survey).await, Ok(()), "{managers} managers");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_manager_that_does_not_respond_delays_a_request_by_a_second() {
        let (took, manager) = answer_of("10.0.0.1:1,10.0.0.2:2").await;
        assert_eq!((took.as_millis() / 100, manager.as_str()), (10, "10.0.0.2:2"));
    }
}
