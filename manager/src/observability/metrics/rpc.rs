//! Counts and times every call, by method and code. This layer encloses the gate, so that refused calls are counted as
//! well.

use std::fmt;
use std::task::{Context, Poll};
use std::time::Instant;

use futures::FutureExt;
use futures::future::BoxFuture;
use goat_observe::MetricWriter;
use goat_observe::metric::{Labels, MetricSource, duration_histogram};
use goat_proto::rules;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use tonic::Code;
use tonic::body::Body;
use tower_layer::Layer;
use tower_service::Service;

use crate::metric_names;

const PACKAGE: &str = "/goat.v1.";
/// Stands for all unknown methods, since callers can invent any number of names.
const UNKNOWN: &str = "unknown";

type MethodAndCode = (Labels<1>, [(&'static str, String); 1]);

/// The metrics of all methods. Clones share them.
#[derive(Debug, Clone)]
pub struct RpcMetrics {
    calls: Family<MethodAndCode, Counter>,
    durations: Family<Labels<1>, Histogram>,
}

impl Default for RpcMetrics {
    fn default() -> Self {
        Self { calls: Family::default(), durations: Family::new_with_constructor(duration_histogram) }
    }
}

impl RpcMetrics {
    fn record(&self, method: &'static str, code: Code, since: Instant) {
        let method = metric_names::RPC_SECONDS.label([method]);
        self.calls.get_or_create(&(method, [("code", format!("{code:?}"))])).inc();
        self.durations.get_or_create(&method).observe(since.elapsed().as_secs_f64());
    }
}

impl MetricSource for RpcMetrics {
    fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        writer.encode(&metric_names::RPCS, &self.calls)?;
        writer.encode(&metric_names::RPC_SECONDS, &self.durations)
    }
}

fn method_name(path: &str) -> &'static str {
    rules::find(path).and_then(|rule| rule.path.strip_prefix(PACKAGE)).unwrap_or(UNKNOWN)
}

impl<S> Layer<S> for RpcMetrics {
    type Service = RpcMetricsService<S>;

    fn layer(&self, inner: S) -> RpcMetricsService<S> {
        RpcMetricsService { inner, rpcs: self.clone() }
    }
}

/// The service that [`RpcMetrics`] creates.
#[derive(Debug, Clone)]
pub struct RpcMetricsService<S> {
    inner: S,
    rpcs: RpcMetrics,
}

impl<S, B> Service<http::Request<B>> for RpcMetricsService<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let (rpcs, method, since) = (self.rpcs.clone(), method_name(request.uri().path()), Instant::now());
        let answer = self.inner.call(request);
        answer.inspect(move |answer| rpcs.record(method, code_of(answer.as_ref().ok()), since)).boxed()
    }
}

/// Errors of unary calls are in the response's header; a stream that starts successfully has no code there.
fn code_of(response: Option<&http::Response<Body>>) -> Code {
    match response {
        Some(response) => match response.headers().get("grpc-status") {
            Some(code) => Code::from_bytes(code.as_bytes()),
            None => Code::Ok,
        },
        None => Code::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_methods_share_one_name() {
        assert_eq!(method_name("/goat.v1.Control/GetStatus"), "Control/GetStatus");
        for path in ["/goat.v1.Control/DropEverything", "/", "unknown"] {
            assert_eq!(method_name(path), UNKNOWN);
        }
    }
}
