//! Answers one request: from a task of its route, or by the proxy itself.
//!
//! | the attempt has failed | the request |
//! | --- | --- |
//! | before anything was sent | goes to another task, or waits for one |
//! | later, for GET, HEAD or OPTIONS without a body | the same, but it is sent at most [`MAX_SENDS`] times |
//! | later, for any other | gets 502 |

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, sleep};

use crate::backend::{Backend, SendError};
use crate::body::RequestBody;
use crate::exchange::{Client, Content, Exchange, ResponseBody};
use crate::headers::{self, Refusal};
use crate::router::Router;

/// Time for which a request waits for a task that accepts it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const WAIT_INTERVAL: Duration = Duration::from_millis(100);
/// A request that crashes its task must not crash all of them.
const MAX_SENDS: u32 = 3;
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// Answered for any host, since load balancers name none.
const HEALTH_PATH: &str = "/.well-known/goat/health";
const HTTPS_PORT: u16 = 443;

const NO_ROUTE: Refusal = (StatusCode::NOT_FOUND, "no route has this host and path\n");
const NO_TASK: Refusal = (StatusCode::SERVICE_UNAVAILABLE, "no task of the service is ready\n");
const REFUSED: Refusal = (StatusCode::BAD_GATEWAY, "no task of the service accepts connections on the route's port\n");
const UNANSWERED: Refusal = (StatusCode::BAD_GATEWAY, "the service has not answered\n");
const INCOMPLETE: Refusal = (StatusCode::BAD_REQUEST, "the body of the request is incomplete\n");

pub(crate) async fn handle(
    client: Arc<Client>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, Infallible> {
    let router = client.shared.router();
    let (head, body) = request.into_parts();
    let authority = headers::authority(&head);
    let host = authority.as_ref().ok().and_then(Option::as_ref).map_or(Cow::Borrowed(""), host_of);
    let mut exchange = Exchange::begin(client, &head, &host, router.access_log.is_some());
    let response = match (&authority, headers::check_framing(&head, exchange.had_content_length)) {
        (&Err(refusal), _) | (_, Err(refusal)) => Err(refusal),
        (Ok(authority), Ok(())) => match (own_answer(&mut exchange, &router, &head, &host), authority) {
            (Some(response), _) => Ok(response),
            (None, None) => Err(NO_ROUTE),
            (None, Some(authority)) => forward(&mut exchange, router, (head, body), authority, &host).await,
        },
    };
    let is_malformed = response.as_ref().is_err_and(|(status, _)| *status == StatusCode::BAD_REQUEST);
    let mut response = response.unwrap_or_else(|(status, text)| own_response(status, text));
    exchange.status = response.status().as_u16();
    let is_last = is_malformed || exchange.client.shared.draining.is_cancelled();
    if is_last && exchange.is_http1 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|content| ResponseBody { content, exchange }))
}

/// Returns the host as routes name it.
fn host_of(authority: &Authority) -> Cow<'_, str> {
    let host = authority.host().strip_suffix('.').unwrap_or(authority.host());
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) { host.to_ascii_lowercase().into() } else { host.into() }
}

fn own_response(status: StatusCode, text: impl Into<Bytes>) -> Response<Content> {
    let mut response = Response::new(Content::Own(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

/// Returns the response to a health check or a challenge, or the redirect to HTTPS.
fn own_answer(exchange: &mut Exchange, router: &Router, head: &Parts, host: &str) -> Option<Response<Content>> {
    let path = head.uri.path();
    let peer = &exchange.client.peer;
    if path == HEALTH_PATH {
        return Some(own_response(StatusCode::OK, "ok\n"));
    }
    if let Some(answer) =
        path.strip_prefix(CHALLENGE_PATH).and_then(|token| router.sites.get(host)?.challenges.get(token))
    {
        return Some(own_response(StatusCode::OK, answer.clone()));
    }
    if peer.is_tls || (router.trusts(peer.address) && headers::was_https(&head.headers)) {
        return None;
    }
    exchange.route = Some(router.find(host, path).filter(|route| route.requires_https)?.clone());
    let port = Some(router.table.https_port).filter(|port| *port != HTTPS_PORT).map(|port| format!(":{port}"));
    let target = head.uri.path_and_query().map(|target| target.as_str()).filter(|target| target.starts_with('/'));
    let location = format!("https://{host}{}{}", port.unwrap_or_default(), target.unwrap_or("/"));
    let mut response = own_response(StatusCode::PERMANENT_REDIRECT, "");
    response.headers_mut().extend(HeaderValue::try_from(location).map(|location| (LOCATION, location)));
    Some(response)
}

async fn forward(
    exchange: &mut Exchange,
    router: Arc<Router>,
    (mut head, body): (Parts, Incoming),
    authority: &Authority,
    host: &str,
) -> Result<Response<Content>, Refusal> {
    let upgrade = headers::is_websocket(&head).then(|| head.extensions.remove::<OnUpgrade>()).flatten();
    let peer = &exchange.client.peer;
    let has_body = !body.is_end_stream();
    let is_grpc = headers::is_grpc(&head);
    headers::prepare_request(&mut head, authority, peer, router.trusts(peer.address), has_body);
    let is_safe = !has_body && [Method::GET, Method::HEAD, Method::OPTIONS].contains(&head.method);
    let copy = is_safe.then(|| head.clone());
    // A response may last for hours, and must not keep a table.
    drop(router);
    let request = Request::from_parts(head, RequestBody::new(body, is_grpc));
    let (mut response, backend) = send(exchange, host, request, copy).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = exchange.client.clone();
        let to_task = hyper::upgrade::on(&mut response);
        let tunnel = tunnel(client, upgrade.ok_or(UNANSWERED)?, to_task, backend);
        exchange.client.shared.connections.spawn(tunnel);
    }
    let (mut head, body) = response.into_parts();
    headers::prepare_response(&mut head);
    Ok(Response::from_parts(head, Content::Task(body)))
}

/// `copy`: the head, if the request may be sent again.
async fn send(
    exchange: &mut Exchange,
    host: &str,
    mut request: Request<RequestBody>,
    copy: Option<Parts>,
) -> Result<(Response<Incoming>, Arc<Backend>), Refusal> {
    let mut tried = Vec::new();
    let mut sends = 0;
    let mut deadline = None;
    loop {
        let route = exchange.client.shared.router().find(host, request.uri().path()).cloned().ok_or(NO_ROUTE)?;
        match exchange.route.insert(route).choose(&tried).cloned() {
            Some(backend) => {
                exchange.attempts += 1;
                request = match (backend.send(request).await, &copy) {
                    (Ok((response, sender)), _) => {
                        exchange.connection = sender.map(|sender| (backend.clone(), sender));
                        return Ok((response, backend));
                    }
                    (Err(SendError::IncompleteBody), _) => return Err(INCOMPLETE),
                    (Err(SendError::Unsent(request)), _) => *request,
                    (Err(SendError::Unanswered), Some(head)) if sends + 1 < MAX_SENDS => {
                        sends += 1;
                        Request::from_parts(head.clone(), RequestBody::default())
                    }
                    (Err(SendError::Unanswered), _) => return Err(UNANSWERED),
                };
                exchange.client.shared.meters.failed_attempts.fetch_add(1, Ordering::Relaxed);
                tried.push(backend.target.task);
            }
            None => {
                tried.clear();
                sleep(WAIT_INTERVAL).await;
            }
        }
        if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + WAIT_TIMEOUT) {
            return Err(if exchange.attempts == 0 { NO_TASK } else { REFUSED });
        }
    }
}

/// Connects a WebSocket. `_client` keeps the connection's permit.
async fn tunnel(_client: Arc<Client>, to_client: OnUpgrade, to_task: OnUpgrade, backend: Arc<Backend>) {
    let Ok((to_client, to_task)) = tokio::try_join!(to_client, to_task) else { return };
    let mut to_client = TokioIo::new(to_client);
    let mut to_task = TokioIo::new(to_task);
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut to_client, &mut to_task) => {}
        () = backend.wait_until_gone() => {}
    }
}
