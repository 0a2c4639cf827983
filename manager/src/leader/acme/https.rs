//! The HTTP client for the authority, with limits on time and size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 256 << 10;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone)]
pub(super) struct HttpsClient {
    client: Client<HttpsConnector<HttpConnector>, BodyWrapper<Bytes>>,
    /// The delay that the last response with status 429 has demanded. The library does not report it.
    retry_after_ms: Arc<AtomicU64>,
}

impl HttpsClient {
    /// Trusts the system's authorities, and those in a PEM text. Blocks while it reads the system's.
    pub fn new(authorities: &str) -> Result<Self, rustls::Error> {
        let connector = crate::leader::web_client::connector(authorities)?.https_only().enable_http1().build();
        Ok(Self { client: Client::builder(TokioExecutor::new()).build(connector), retry_after_ms: Arc::default() })
    }

    pub fn retry_after_ms(&self) -> u64 {
        self.retry_after_ms.load(Ordering::Relaxed)
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
        let (head, body) = self.client.request(request).await?.into_parts();
        if head.status == StatusCode::TOO_MANY_REQUESTS {
            let seconds = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
            self.retry_after_ms.store(seconds.unwrap_or(0).saturating_mul(1_000), Ordering::Relaxed);
        }
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
        Ok(http::Response::from_parts(head, Full::new(body)).into())
    }
}

impl HttpClient for HttpsClient {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let response = self.clone().send(request);
        Box::pin(async {
            let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
            response.unwrap_or_else(|late| Err(late.into())).map_err(Error::Other)
        })
    }
}
