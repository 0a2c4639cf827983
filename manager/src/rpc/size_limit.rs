//! Gives each call of a gRPC service the size limit of its rule.

use std::task::{Context, Poll};

use goat_proto::rules;
use tonic::body::Body;
use tonic::server::NamedService;
use tower_service::Service;

/// A generated server, which by itself has one limit for all its methods.
#[derive(Debug, Clone)]
pub struct SizeLimited<S> {
    server: S,
    with_limit: fn(S, usize) -> S,
}

impl<S> SizeLimited<S> {
    /// `with_limit` is the server's `max_decoding_message_size`.
    pub const fn new(server: S, with_limit: fn(S, usize) -> S) -> Self {
        Self { server, with_limit }
    }
}

impl<S: NamedService> NamedService for SizeLimited<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>> + Clone> Service<http::Request<Body>> for SizeLimited<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    /// Generated servers are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let limit = rules::find(request.uri().path()).map_or(0, |rule| rule.max_request_bytes);
        (self.with_limit)(self.server.clone(), limit).call(request)
    }
}
