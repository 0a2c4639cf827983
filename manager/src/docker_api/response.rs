//! Responses in Docker's forms: JSON, errors, lists that are sent in parts, and multiplexed streams.

use std::time::{Duration, UNIX_EPOCH};

use bollard_stubs::models::ObjectVersion;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use goat_core::state::State;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use hyper::body::{Body, Frame};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::raft::Group;
use crate::security::requester::RequestContext;

pub(super) type Response = http::Response<UnsyncBoxBody<Bytes, Status>>;
pub(super) type Reply = Result<Response, Status>;

pub(super) const JSON: &str = "application/json";
pub(super) const NS_PER_MS: u64 = 1_000_000;
/// Rows that are examined, and rows that are described, while the state is locked once.
const MAX_ROWS_PER_LOCK: (usize, usize) = (1_000, 16);

pub(super) fn bytes(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = http::Response::new(Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(super) fn empty(status: StatusCode) -> Reply {
    Ok(bytes(status, "text/plain", ""))
}

pub(super) fn ok(body: &Value) -> Reply {
    Ok(bytes(StatusCode::OK, JSON, format!("{body}\n")))
}

pub(super) fn created(body: &Value) -> Reply {
    Ok(bytes(StatusCode::CREATED, JSON, format!("{body}\n")))
}

pub(super) fn error(status: &Status) -> Response {
    let code = match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::OutOfRange => StatusCode::PAYLOAD_TOO_LARGE,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    bytes(code, JSON, format!("{}\n", json!({ "message": format!("{:.2000}", status.message()) })))
}

/// The sender of a streamed body.
#[derive(Debug, Clone)]
pub(super) struct BodySender(mpsc::Sender<Bytes>);

impl BodySender {
    /// Waits until the client has read the earlier parts.
    pub async fn send(&self, part: impl Into<Bytes>) {
        // The producer is dropped together with the receiver.
        let _ = self.0.send(part.into()).await;
    }
}

/// Returns a response whose body `produce` sends. It is cancelled when the client disconnects. After an error, the connection
/// is closed without the end of the body, so that the client notices it.
pub(super) fn streamed<F>(content_type: &'static str, produce: impl FnOnce(BodySender) -> F) -> Reply
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, parts) = mpsc::channel(1);
    let failure = produce(BodySender(sender)).into_stream().filter_map(|end| std::future::ready(end.err().map(Err)));
    let frames = stream::select(ReceiverStream::new(parts).map(|part| Ok(Frame::data(part))), failure);
    Ok(bytes(StatusCode::OK, content_type, "").map(|_| StreamBody::new(frames).boxed_unsync()))
}

/// Returns the same response. If its body is a stream, that breaks off when the client loses a right.
pub(super) fn while_allowed(response: Response, context: &RequestContext) -> Response {
    response.map(|body| match body.size_hint().exact() {
        Some(_) => body,
        None => StreamBody::new(context.while_allowed(BodyStream::new(body))).boxed_unsync(),
    })
}

/// The items that one lock of the state adds to a list, and the key of the last examined row if more rows follow.
pub(super) type Page<K> = (Vec<Value>, Option<K>);

/// Describes the first rows. `describe` returns `None` for a row that the filters exclude.
pub(super) fn page<R: Copy, K>(
    rows: impl Iterator<Item = R>,
    key: impl Fn(R) -> K,
    mut describe: impl FnMut(R) -> Option<Value>,
) -> Page<K> {
    let mut items = Vec::new();
    for (examined, row) in (1..).zip(rows) {
        items.extend(describe(row));
        if examined >= MAX_ROWS_PER_LOCK.0 || items.len() >= MAX_ROWS_PER_LOCK.1 {
            return (items, Some(key(row)));
        }
    }
    (items, None)
}

/// Sends a list page by page, between two texts. `read` returns the page after a key. A row that exists throughout is sent
/// exactly once.
pub(super) fn list<K: Send + 'static>(
    group: Group,
    (start, end): (&'static str, &'static str),
    mut read: impl FnMut(&State, Option<K>) -> Page<K> + Send + 'static,
) -> Reply {
    streamed(JSON, |body| async move {
        let (mut text, mut separator, mut after) = (start.to_owned(), "", None);
        loop {
            let (items, next) = read(&group.view().read(), after);
            for item in items {
                text = text + std::mem::replace(&mut separator, ",") + &item.to_string();
            }
            if next.is_none() {
                body.send(text + end).await;
                return Ok(());
            }
            after = next;
            body.send(std::mem::take(&mut text)).await;
            tokio::task::yield_now().await;
        }
    })
}

/// The texts around a list that is the whole body.
pub(super) const ARRAY: (&str, &str) = ("[", "]\n");

/// Returns the range of keys after this one.
pub(super) fn after<K>(key: Option<K>) -> (std::ops::Bound<K>, std::ops::Bound<K>) {
    (key.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded), std::ops::Bound::Unbounded)
}

/// The streams within a multiplexed one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Channel {
    Stdout = 1,
    Stderr = 2,
    /// Clients end with this text as their error.
    Error = 3,
}

/// Returns output, with the header of its frame unless it comes from a terminal.
pub(super) fn frame(channel: Channel, is_tty: bool, data: &[u8]) -> Vec<u8> {
    if is_tty {
        return data.to_vec();
    }
    let length = u32::try_from(data.len()).expect("messages are far below 4 GiB");
    [&[channel as u8, 0, 0, 0], &length.to_be_bytes(), data].concat()
}

pub(super) const fn stream_type(version: u32, is_tty: bool) -> &'static str {
    if is_tty || version < 42 {
        "application/vnd.docker.raw-stream"
    } else {
        "application/vnd.docker.multiplexed-stream"
    }
}

/// Returns a time (Unix ms) in RFC 3339.
pub(super) fn time(at_ms: u64) -> String {
    // The end of the year 9999. Times from workers can be anything.
    const MAX_MS: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms.min(MAX_MS))).to_string()
}

pub(super) const fn version(index: u64) -> Option<ObjectVersion> {
    Some(ObjectVersion { index: Some(index) })
}

pub(super) fn value(object: &impl Serialize) -> Value {
    serde_json::to_value(object).expect("the keys of Docker's maps are texts")
}
