//! The proxy's counters, and its report to the agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The version of the table in use.
    pub version: u64,
    /// Each with its remedy.
    pub problems: Vec<String>,
    pub connections: usize,
    pub meters: Arc<Meters>,
    /// By name. The empty name counts requests without a route.
    pub services: BTreeMap<String, Arc<ServiceMeters>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Meters {
    /// Attempts that a task did not accept or answer.
    pub failed_attempts: AtomicU64,
    pub failed_handshakes: AtomicU64,
    pub dropped_log_lines: AtomicU64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceMeters {
    /// For 1xx to 5xx.
    pub responses: [AtomicU64; 5],
    pub duration_us: AtomicU64,
}
