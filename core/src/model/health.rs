//! Health checks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::is_default;

/// A health check. The task is `starting` until a probe has passed, and `running` from then on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    pub probe: HealthProbe,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Failures within this time after the start do not count. The first successful probe ends the period.
    pub start_period_ms: u64,
    /// Number of consecutive failures after which the task is stopped and counts as failed.
    pub retries: u32,
    /// Time between probes until the first success. `None`: 50 ms at first, doubled up to 5 s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub start_interval_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: ProbeRequest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthProbe {
    /// Passes if a GET request returns a status from 200 to 399.
    Http { port: u16, path: String },
    /// Passes if a connection is accepted.
    Tcp { port: u16 },
    /// Passes if the command exits with 0 inside the container.
    Command { argv: Vec<String> },
    /// Passes if `grpc.health.v1.Health/Check` returns `SERVING`. An empty service means the whole server.
    Grpc { port: u16, service: String },
    /// The command of the image's `HEALTHCHECK`, if it has one.
    Image,
}

/// The details of an HTTP or gRPC probe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeRequest {
    /// Whether the probe uses TLS. The task's certificate is not verified.
    pub tls: bool,
    /// Empty selects `GET`.
    pub method: String,
    /// `Host` replaces the task's address, also as the name for TLS.
    pub headers: BTreeMap<String, String>,
}

impl ProbeRequest {
    /// Returns the HTTP method, which is GET by default.
    pub fn effective_method(&self) -> &str {
        if self.method.is_empty() { "GET" } else { &self.method }
    }
}

impl HealthCheck {
    /// Whether the first format lacks one of the options.
    pub(crate) fn has_later_options(&self) -> bool {
        self.start_interval_ms.is_some()
            || !is_default(&self.request)
            || matches!(self.probe, HealthProbe::Grpc { .. } | HealthProbe::Image)
    }
}
