//! Answers on the socket of [`super::api_socket`] like the daemon of a Swarm's manager: managers get the requests about the
//! cluster, and this machine's daemon all others. For a viewer, managers get all.
//! Managers decide for each request whether this worker may make it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use goat_proto::v1::TunnelData;
use goat_proto::v1::docker_client::DockerClient;
use goat_system::linger;
use goat_system::task_set::TaskSet;
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use tokio_util::io::{ReaderStream, StreamReader};

use super::Source;

/// The first parts of the paths that managers answer.
const CLUSTER_PATHS: [&str; 9] =
    ["configs", "distribution", "info", "networks", "nodes", "secrets", "services", "swarm", "tasks"];
/// Events are the cluster's if their filters name one of these.
const CLUSTER_EVENTS: [&str; 4] = ["config", "node", "secret", "service"];
/// Further connections wait in the kernel.
const MAX_CONNECTIONS: usize = 256;
/// Each tunnel is a connection to a manager, which allows a worker 40.
pub(super) const MAX_TUNNELS: usize = 20;
const MAX_DATA_BYTES: usize = 32 << 10;
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after an error such as a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

type Sender = SendRequest<Incoming>;

fn is_for_cluster(uri: &Uri) -> bool {
    let is_version = |part: &&str| part.starts_with("v1.");
    let names = |kind: &&str| uri.query().is_some_and(|query| query.contains(&format!("%22{kind}%22")));
    match uri.path().split('/').skip(1).find(|part| !is_version(part)).unwrap_or_default() {
        "events" => CLUSTER_EVENTS.iter().any(names),
        first => CLUSTER_PATHS.contains(&first),
    }
}

pub(super) struct Proxy {
    source: Source,
    /// `None` for a viewer.
    daemon: Option<PathBuf>,
    tunnels: Arc<Semaphore>,
    tasks: TaskSet,
}

impl Proxy {
    pub fn new(source: Source, daemon: Option<PathBuf>, tunnels: Arc<Semaphore>, tasks: TaskSet) -> Self {
        Self { source, daemon, tunnels, tasks }
    }

    pub async fn serve(self: Arc<Self>, listener: UnixListener) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            };
            let (proxy, tunnel) = (self.clone(), Arc::new(Mutex::new(None)));
            let service = service_fn(move |request| proxy.clone().answer(request, tunnel.clone()).map(io::Result::Ok));
            let connection = linger::serve(stream, |stream| {
                let mut server = hyper::server::conn::http1::Builder::new();
                server.title_case_headers(true).serve_connection(TokioIo::new(stream), service).with_upgrades()
            });
            self.tasks.spawn("client", connection.map(move |()| drop(permit)));
        }
    }

    /// `tunnel` is the one that the client's last request has used.
    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        tunnel: Arc<Mutex<Option<Sender>>>,
    ) -> Response<Either<Incoming, Full<Bytes>>> {
        match self.forward(request, &mut *tunnel.lock().await).await {
            Ok(response) => response.map(Either::Left),
            Err(error) => {
                let body = serde_json::json!({ "message": error.to_string() }).to_string();
                let mut response = Response::new(Either::Right(body.into()));
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
                response
            }
        }
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        tunnel: &mut Option<Sender>,
    ) -> io::Result<Response<Incoming>> {
        let (client, is_ping) = (hyper::upgrade::on(&mut request), request.uri().path().ends_with("/_ping"));
        let response = if let Some(daemon) = self.daemon.as_ref().filter(|_| !is_for_cluster(request.uri())) {
            self.speak_http(UnixStream::connect(daemon).await?, ()).await?.send_request(request).await
        } else {
            let is_usable = match tunnel {
                Some(sender) => sender.ready().await.is_ok(),
                None => false,
            };
            let sender = match tunnel.take().filter(|_| is_usable) {
                Some(sender) => sender,
                None => self.open_tunnel().await?,
            };
            tunnel.insert(sender).send_request(request).await
        };
        let mut response = response.map_err(io::Error::other)?;
        if is_ping {
            response.headers_mut().insert("swarm", HeaderValue::from_static("active/manager"));
        }
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let server = hyper::upgrade::on(&mut response);
            self.tasks.spawn("raw stream", async move {
                if let Ok((client, server)) = tokio::try_join!(client, server) {
                    // Either side may disconnect at any time.
                    let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
                }
            });
        }
        Ok(response)
    }

    /// Holds `permit` until the connection ends.
    async fn speak_http<S>(&self, stream: S, permit: impl Send + 'static) -> io::Result<Sender>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        self.tasks.spawn("server", connection.with_upgrades().map(move |_| drop(permit)));
        Ok(sender)
    }

    /// Tries the manager of the session first.
    async fn open_tunnel(&self) -> io::Result<Sender> {
        let permit = timeout(TUNNEL_TIMEOUT, self.tunnels.clone().acquire_owned()).await.ok().and_then(Result::ok);
        let limit =
            || io::Error::other(format!("this node has {MAX_TUNNELS} connections to the cluster's API; close some"));
        let permit = permit.ok_or_else(limit)?;
        let current = self.source.session.borrow().as_ref().map(|session| session.manager.clone());
        let others = self.source.identity.managers().into_iter().filter(|other| Some(other) != current.as_ref());
        let (managers, mut problem) = (current.clone().into_iter().chain(others).collect::<Vec<_>>(), String::new());
        for manager in managers {
            let (writer, inputs) = tokio::io::duplex(MAX_DATA_BYTES);
            let inputs = ReaderStream::with_capacity(inputs, MAX_DATA_BYTES);
            let inputs = inputs.filter_map(|data| std::future::ready(data.ok().map(|data| TunnelData { data })));
            let open = async {
                let mut client = DockerClient::new(self.source.connector.open(&manager).await?);
                let opened = client.open_tunnel(stream::iter([TunnelData::default()]).chain(inputs)).await;
                opened.map_err(|status| status.message().to_owned())
            };
            match timeout(TUNNEL_TIMEOUT, open).await.unwrap_or_else(|_| Err(format!("{manager} does not answer"))) {
                Ok(outputs) => {
                    let outputs = outputs.into_inner().map_ok(|message| message.data).map_err(io::Error::other);
                    return self.speak_http(tokio::io::join(StreamReader::new(outputs), writer), permit).await;
                }
                Err(error) => problem = error,
            }
        }
        Err(io::Error::other(format!("the cluster's Docker API is not available: {problem}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_and_their_events_are_those_of_this_machine() {
        for (path, expected) in [
            ("/v1.41/services/web", true),
            ("/info", true),
            ("/v1.44/events?filters=%7B%22type%22%3A%7B%22service%22%3Atrue%7D%7D", true),
            ("/v1.44/events?filters=%7B%22type%22%3A%7B%22container%22%3Atrue%7D%7D", false),
            ("/v1.41/containers/services/json", false),
            ("/volumes", false),
            ("/", false),
        ] {
            assert_eq!(is_for_cluster(&Uri::from_static(path)), expected, "{path}");
        }
    }
}
