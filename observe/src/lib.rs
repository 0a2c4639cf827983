//! Observability of a running program: health, metrics, logs and traces. This crate does not know managers or workers;
//! they provide the data.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`http`] | `/healthz`, `/readyz`, `/metrics` over plain HTTP |
//! | [`metric`] | declarations of metrics, and how their values are exported |
//! | [`process`] | metrics of this process |
//! | [`log_buffer`] | the most recent log lines, in memory |
//! | [`traces`] | traces of single requests, exported to a collector |
//!
//! There is no global state: each program passes in what it exports.
#![forbid(unsafe_code)]

pub mod http;
pub mod log_buffer;
pub mod metric;
#[cfg(target_os = "linux")]
pub mod process;
pub mod traces;

use std::io::IsTerminal;

use clap::ValueEnum;
use serde::Deserialize;
use tracing::Subscriber;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, fmt};

pub use http::{HttpEndpoints, Readiness};
pub use log_buffer::LogBuffer;
pub use metric::{Metric, MetricKind, MetricWriter};
pub use traces::{TraceOptions, TracingGuard};

/// An error in the options for logs or traces.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "log_level: {level:?} is neither a level (error, warn, info, debug, trace) nor a list of levels by target: {problem}"
    )]
    Level { level: String, problem: String },
    #[error("otlp_endpoint: invalid endpoint {endpoint:?}: {problem}; use the form http://HOST:4317")]
    Endpoint { endpoint: String, problem: String },
    #[error("a log subscriber is already installed in this process")]
    Taken,
}

/// Initializes logs and traces of the process. Must be called once, inside the async runtime.
///
/// # Errors
/// See [`Error`].
pub fn init(logs: Option<&LogOptions>, traces: Option<&TraceOptions>) -> Result<TracingGuard, Error> {
    let lines = logs.map(LogOptions::layer).transpose()?;
    let (spans, tracing) = traces::layer(traces)?;
    tracing_subscriber::registry().with(lines).with(spans).try_init().map_err(|_| Error::Taken)?;
    Ok(tracing)
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Options for log output.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// A level, or directives such as `goat_manager=debug`.
    pub level: String,
    /// Directives that apply unless `level` overrides them.
    pub default_directives: &'static str,
    pub format: LogFormat,
    /// Also stores the most recent lines, if set.
    pub buffer: Option<LogBuffer>,
}

impl LogOptions {
    pub(crate) fn layer<S>(&self) -> Result<Box<dyn Layer<S> + Send + Sync>, Error>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        let filter = EnvFilter::try_new(format!("{}{}", self.default_directives, self.level))
            .map_err(|error| Error::Level { level: self.level.clone(), problem: error.to_string() })?;
        let lines = fmt::layer().with_target(false).with_writer(std::io::stderr);
        let lines = match self.format {
            LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).with_current_span(false).with_span_list(false).boxed(),
        };
        let kept = self.buffer.as_ref().map(LogBuffer::layer);
        Ok(lines.and_then(kept).with_filter(filter).boxed())
    }
}
