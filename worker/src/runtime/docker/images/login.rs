//! Passes a login of a registry to the daemon, and lets it check one. bollard lacks the latter call.

use bollard::auth::DockerCredentials;
use bytes::Bytes;
use goat_core::model::FailureReason;
use goat_proto::v1::RegistryLogin;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::super::daemon::error::DockerError;
use super::super::daemon::timeouts;
use crate::runtime::Error;

const MAX_REPLY_BYTES: usize = 64 << 10;

pub(super) fn credentials(RegistryLogin { username, password }: RegistryLogin) -> DockerCredentials {
    match username.is_empty() {
        true => DockerCredentials { identitytoken: Some(password), ..Default::default() },
        false => DockerCredentials { username: Some(username), password: Some(password), ..Default::default() },
    }
}

/// Fails with [`FailureReason::PullDenied`] if the registry refuses the login.
pub(crate) async fn check(socket: &str, registry: &str, login: RegistryLogin) -> Result<(), Error> {
    let body = DockerCredentials { serveraddress: Some(registry.to_owned()), ..credentials(login) };
    let reply = tokio::time::timeout(timeouts::REGISTRY, post(socket, &body)).await;
    let reply = reply.map_err(|_| DockerError::timed_out(timeouts::REGISTRY).into_unreachable())?;
    let (status, reply) = reply.map_err(|error| Error::Unreachable { problem: error.to_string() })?;
    if status.is_success() {
        return Ok(());
    }
    let message = reply["message"].as_str().unwrap_or(status.as_str());
    // For basic authentication, the daemon reports the registry's status only in its message.
    let is_denied = status == StatusCode::UNAUTHORIZED || message.contains("401 Unauthorized");
    Err(Error::failed(if is_denied { FailureReason::PullDenied } else { FailureReason::ImagePullFailed }, message))
}

async fn post(
    socket: &str,
    body: &DockerCredentials,
) -> Result<(StatusCode, Value), Box<dyn std::error::Error + Send + Sync>> {
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::post("/auth").header(HOST, "docker").header(CONTENT_TYPE, "application/json");
    let request = request.body(Full::new(Bytes::from(serde_json::to_vec(body)?)))?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let bytes = Limited::new(body, MAX_REPLY_BYTES).collect().await?.to_bytes();
        Ok((head.status, serde_json::from_slice(&bytes).unwrap_or_default()))
    };
    // The connection ends when the sender is dropped; the exchange reports its errors.
    tokio::join!(exchange, connection).0
}
