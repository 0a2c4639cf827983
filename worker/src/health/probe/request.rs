//! The requests of HTTP and gRPC probes.

use std::net::SocketAddr;
use std::pin::pin;

use bytes::Bytes;
use goat_core::model::ProbeRequest;
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::Request;
use hyper::client::conn::{http1, http2};
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, TE, USER_AGENT};
use hyper::http::request::Builder;
use hyper::http::uri::Authority;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::either::Either;

use super::ProbeFailure;
use crate::runtime::relay::TaskAddress;

/// `HealthCheckResponse.status` in gRPC's health checking protocol.
const SERVING: i32 = 1;
/// A gRPC message begins with a flag for compression and with its length.
const GRPC_PREFIX_BYTES: usize = 5;
const MAX_RESPONSE_BYTES: usize = 4 << 10;

pub(super) const fn scheme(options: &ProbeRequest) -> &'static str {
    if options.tls { "https" } else { "http" }
}

/// Redirects count as passed and are not followed.
pub(super) async fn http(
    address: &TaskAddress,
    port: u16,
    path: &str,
    options: &ProbeRequest,
) -> Result<(), ProbeFailure> {
    let (request, host) = begin(SocketAddr::new(address.ip, port), options)?;
    let request =
        request.method(options.effective_method()).uri(path).header(HOST, host.as_str()).header(CONNECTION, "close");
    let request = request.body(Empty::<Bytes>::new()).map_err(failed)?;
    let opened = address.connect(port).await?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(secure(opened.stream, options.tls, &host, "http/1.1").await?)).await?;
    let status = drive(connection, sender.send_request(request)).await?.status();
    if status.is_success() || status.is_redirection() { Ok(()) } else { Err(failed(format!("status {status}"))) }
}

/// Request and response have one field each, so they are encoded like protobuf's wrappers of a text and of a number.
pub(super) async fn grpc(
    address: &TaskAddress,
    port: u16,
    service: &str,
    options: &ProbeRequest,
) -> Result<(), ProbeFailure> {
    let (request, host) = begin(SocketAddr::new(address.ip, port), options)?;
    let message = service.to_owned().encode_to_vec();
    let body = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let request = request.method("POST").uri(format!("{}://{host}/grpc.health.v1.Health/Check", scheme(options)));
    let request = request
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .body(Full::new(body))
        .map_err(failed)?;
    let opened = address.connect(port).await?;
    let stream = TokioIo::new(secure(opened.stream, options.tls, &host, "h2").await?);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    let answer = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(failed)?;
        let status = tonic::Status::from_header_map(body.trailers().unwrap_or(&head.headers));
        match (status.map_or(tonic::Code::Unknown, |status| status.code()), body.to_bytes().get(GRPC_PREFIX_BYTES..)) {
            (tonic::Code::Ok, Some(message)) if i32::decode(message) == Ok(SERVING) => Ok(()),
            (tonic::Code::Ok, _) => Err(failed("not serving")),
            (code, _) => Err(failed(format!("status {code:?}"))),
        }
    };
    drive(connection, answer).await
}

/// Returns a request with the configured headers, and its host.
fn begin(target: SocketAddr, options: &ProbeRequest) -> Result<(Builder, Authority), ProbeFailure> {
    let (mut request, mut host) = (Request::builder(), target.to_string());
    for (name, value) in &options.headers {
        match HOST == name.as_str() {
            true => host.clone_from(value),
            false => request = request.header(name, value),
        }
    }
    if !options.headers.keys().any(|name| USER_AGENT == name.as_str()) {
        request = request.header(USER_AGENT, concat!("goat-worker/", env!("CARGO_PKG_VERSION")));
    }
    Ok((request, host.parse().map_err(failed)?))
}

async fn secure<S: AsyncRead + AsyncWrite + Unpin + Send>(
    stream: S,
    is_tls: bool,
    host: &Authority,
    protocol: &str,
) -> Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<S>, ProbeFailure> {
    if !is_tls {
        return Ok(Either::Left(stream));
    }
    Ok(Either::Right(goat_tls::unverified::connect(stream, host.host().trim_matches(['[', ']']), protocol).await?))
}

/// Waits for an answer while its connection makes progress.
async fn drive<T>(connection: impl Future, answer: impl Future<Output = T>) -> T {
    let mut answer = pin!(answer);
    tokio::select! {
        biased;
        answer = &mut answer => answer,
        // The connection has ended; the response may have been received before that.
        _ = connection => answer.await,
    }
}

fn failed(problem: impl ToString) -> ProbeFailure {
    ProbeFailure::Task(problem.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_grpc_probe_passes_only_if_the_named_service_is_serving() {
        for (service, passes) in [("up", true), ("down", false)] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let at = listener.local_addr().expect("bound");
            let answer = hyper::service::service_fn(|request: Request<hyper::body::Incoming>| async move {
                assert_eq!(request.uri(), "http://shop/grpc.health.v1.Health/Check");
                let is_up =
                    request.into_body().collect().await.expect("a body").to_bytes() == b"\0\0\0\0\x04\x0a\x02up"[..];
                let body = Full::new(Bytes::from(vec![0, 0, 0, 0, 2, 8, if is_up { 1 } else { 2 }]));
                hyper::Response::builder().header("grpc-status", "0").body(body)
            });
            let serve = async {
                let stream = TokioIo::new(listener.accept().await.expect("a connection").0);
                hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, answer).await
            };
            let options = ProbeRequest { headers: [("Host".into(), "shop".into())].into(), ..ProbeRequest::default() };
            assert_eq!(drive(serve, grpc(&at.ip().into(), at.port(), service, &options)).await.is_ok(), passes);
        }
    }
}
