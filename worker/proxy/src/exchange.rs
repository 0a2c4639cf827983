//! One request with its response. It ends with the response's body, or when the client goes away.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use http::Version;
use http::request::Parts;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

use crate::access_log::{Entry, MAX_FIELD_CHARS};
use crate::activity::Activity;
use crate::backend::{Backend, Sender};
use crate::headers::Peer;
use crate::router::Route;
use crate::shared::Shared;

/// The status in the log if the client has gone before the response, as in nginx.
const CLIENT_GONE: u16 = 499;

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub shared: Arc<Shared>,
    pub peer: Peer,
    pub activity: Arc<Activity>,
    pub _permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) struct Exchange {
    pub client: Arc<Client>,
    pub had_content_length: bool,
    pub is_http1: bool,
    pub route: Option<Arc<Route>>,
    /// The connection that carries the response.
    pub connection: Option<(Arc<Backend>, Sender)>,
    pub attempts: u32,
    pub status: u16,
    bytes: u64,
    began_at: Instant,
    /// `None` without an access log.
    entry: Option<Box<Entry>>,
}

impl Exchange {
    pub fn begin(client: Arc<Client>, head: &Parts, host: &str, is_logged: bool) -> Self {
        let entry = || Entry {
            time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            client: client.peer.address,
            method: format!("{:.MAX_FIELD_CHARS$}", head.method.as_str()),
            host: format!("{host:.MAX_FIELD_CHARS$}"),
            path: format!("{:.MAX_FIELD_CHARS$}", head.uri.path()),
            protocol: format!("{:?}", head.version),
            is_tls: client.peer.is_tls,
            status: 0,
            bytes: 0,
            duration_us: 0,
            service: String::new(),
            attempts: 0,
        };
        Self {
            entry: is_logged.then(|| Box::new(entry())),
            had_content_length: client.activity.begin_request(),
            is_http1: head.version != Version::HTTP_2,
            client,
            route: None,
            connection: None,
            attempts: 0,
            status: CLIENT_GONE,
            bytes: 0,
            began_at: Instant::now(),
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some((backend, sender)) = self.connection.take() {
            backend.release(sender);
        }
        self.client.activity.end_request(self.is_http1);
        let shared = &self.client.shared;
        let duration_us = self.began_at.elapsed().as_micros() as u64;
        let unrouted = self.route.is_none().then(|| shared.router().services.get("").cloned()).flatten();
        if let Some(meters) = self.route.as_ref().map(|route| &route.meters).or(unrouted.as_ref()) {
            meters.responses[usize::from(self.status / 100).clamp(1, 5) - 1].fetch_add(1, Ordering::Relaxed);
            meters.duration_us.fetch_add(duration_us, Ordering::Relaxed);
        }
        if let Some(mut entry) = self.entry.take()
            && let Some(log) = &shared.router().access_log
        {
            let service = self.route.as_ref().map(|route| route.service.clone()).unwrap_or_default();
            *entry = Entry {
                status: self.status,
                bytes: self.bytes,
                duration_us,
                service,
                attempts: self.attempts,
                ..*entry
            };
            log.write(entry);
        }
    }
}

#[derive(Debug)]
pub(crate) enum Content {
    Task(Incoming),
    /// Empty once it was sent.
    Own(Bytes),
}

/// The body of a response. Each frame is passed on when it arrives.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    pub content: Content,
    pub exchange: Exchange,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = match &mut self.content {
            Content::Task(body) => ready!(Pin::new(body).poll_frame(cx)),
            Content::Own(text) => (!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text)))),
        };
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        self.exchange.bytes += data.map_or(0, Bytes::len) as u64;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Task(body) => body.is_end_stream(),
            Content::Own(text) => text.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Task(body) => body.size_hint(),
            Content::Own(text) => SizeHint::with_exact(text.len() as u64),
        }
    }
}
