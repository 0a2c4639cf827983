//! A request with its parameters and its body, and the calls that it makes in the caller's name.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use goat_tls::Caller;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use serde::de::DeserializeOwned;
use tonic::Status;

use super::filters::Filters;
use super::{Backend, json, retry};
use crate::security::requester::RequestContext;

/// Fits the largest secret in base64.
const MAX_BODY_BYTES: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// A request that the caller may make.
#[derive(Debug)]
pub(super) struct Call {
    pub backend: Backend,
    caller: Caller,
    /// For the producer of a streamed body, which runs after the request's own future.
    pub context: RequestContext,
    /// The minor version of the API.
    pub version: u32,
    /// The name or id in the path.
    pub reference: String,
    query: HashMap<String, String>,
    pub headers: http::HeaderMap,
    pub body: Bytes,
    /// The connection, if the client has asked for it to become a raw stream.
    pub upgrade: Option<OnUpgrade>,
}

impl Call {
    /// Reads the body of a request.
    pub async fn read(
        backend: Backend,
        caller: Caller,
        (version, reference): (u32, String),
        request: http::Request<Incoming>,
    ) -> Result<Self, Status> {
        let (mut parts, body) = request.into_parts();
        let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()).into_owned().collect();
        let body = match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => {
                return Err(Status::out_of_range(format!("the body is over the limit of {MAX_BODY_BYTES} bytes")));
            }
            Ok(Err(error)) => return Err(Status::invalid_argument(format!("cannot read the body: {error}"))),
            Err(_) => return Err(Status::invalid_argument(format!("the body did not arrive within {BODY_TIMEOUT:?}"))),
        };
        let upgrade = parts.extensions.remove();
        let context = RequestContext::current()?;
        Ok(Self { backend, caller, context, version, reference, query, headers: parts.headers, body, upgrade })
    }

    /// The name in the caller's certificate; empty on the Unix socket.
    pub fn client(&self) -> &str {
        self.caller.subject.as_ref().map_or("", |subject| &subject.id)
    }

    /// Returns a parameter; empty if it is missing.
    pub fn text(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// Whether a parameter is set to anything but one of Docker's words for false.
    pub fn flag(&self, name: &str) -> bool {
        !["", "0", "no", "false", "none"].contains(&self.text(name).to_ascii_lowercase().as_str())
    }

    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<T, Status> {
        let text = self.text(name);
        text.parse().map_err(|_| Status::invalid_argument(format!("{name}: \"{text:.40}\" is not a valid number")))
    }

    /// Returns a parameter of the form `SECONDS[.FRACTION]` in Unix ns; `None` if it is missing or 0.
    pub fn time_ns(&self, name: &str) -> Result<Option<u64>, Status> {
        let text = self.text(name);
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let time = format!("{seconds}{fraction:0<9.9}").parse::<u64>();
        let invalid = |_| Status::invalid_argument(format!("{name}: \"{text:.40}\" is not a Unix time in seconds"));
        time.map(|time| (time > 0).then_some(time)).map_err(invalid)
    }

    /// Returns the parameter `filters`, which may contain only the `known` ones.
    pub fn filters(&self, known: &[&str]) -> Result<Filters, Status> {
        Filters::parse(self.text("filters"), known)
    }

    /// Parses the body of a request whose answer has no warnings. Unknown fields are refused, except the `ignored` ones.
    pub fn json<T: DeserializeOwned>(&self, ignored: &[&str]) -> Result<T, Status> {
        let (value, unknown) = json::parse(&self.body)?;
        match unknown.iter().find(|field| !ignored.contains(&field.as_str())) {
            Some(field) => Err(Status::invalid_argument(format!("{field}: GOAT does not know this field; remove it"))),
            None => Ok(value),
        }
    }

    /// Calls a method of this manager's gRPC services as the caller, again while no manager leads.
    pub async fn rpc<M: Clone, T, F>(&self, message: M, method: impl Fn(tonic::Request<M>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let attempt = || {
            let mut request = tonic::Request::new(message.clone());
            request.extensions_mut().insert(self.caller.clone());
            method(request)
        };
        self.context.clone().scope(retry(attempt)).await.map(tonic::Response::into_inner)
    }
}
