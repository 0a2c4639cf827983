//! A local GOAT cluster of real processes that can be started, broken and repaired, and the drills that do so.
//!
//! ```text
//! Cluster ── starts, kills, freezes ──► goat-manager m1.. , goat-worker w1..   (`cluster`)
//!    ├── NetworkProxy ── carries every connection to a member, and can cut or delay it   (`cluster::network_proxy`)
//!    ├── load balancer ── 127.0.0.1:7777 to the running replicas of echo   (`cluster::load_balancer`)
//!    └── control socket ◄── ControlClient ◄── `testcluster kill m1`, drills   (`cli::control`)
//! HollowWorkers ── thousands of sessions that only pretend to run tasks   (`hollow`)
//! Witness ── records when task instances ran, as reported by the runtimes   (`observe::witness`)
//! Recorder ── writes continuously and records what was acknowledged   (`observe::recorder`)
//! ```
//! The crate links none of the programs that it starts; it only uses their command lines and gRPC interfaces.
#![cfg(feature = "cluster")]
#![forbid(unsafe_code)]

pub mod bench;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod drill;
pub mod hollow;
pub mod observe;
pub mod patience;

use std::path::Path;

pub use cli::control::ControlClient;
pub use client::Client;
pub use cluster::layout::Layout;
pub use cluster::{Cluster, Options};
pub use observe::recorder::Recorder;
pub use observe::timeline::Timeline;

/// An error of a test cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Invalid arguments; nothing was changed. Exit code 2.
    #[error("{0}")]
    Usage(String),
    /// The operation failed. Exit code 1.
    #[error("{0}")]
    Failed(String),
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    /// The error with which a manager answered.
    #[error("{what}: {} ({:?})", .status.message(), .status.code())]
    Refused { what: &'static str, status: Box<tonic::Status> },
    #[error("docker: {what}: {source}")]
    Docker { what: &'static str, source: bollard::errors::Error },
}

impl Error {
    pub fn failed(text: impl Into<String>) -> Self {
        Self::Failed(text.into())
    }

    pub fn usage(text: impl Into<String>) -> Self {
        Self::Usage(text.into())
    }

    /// For `map_err`: adds the operation and the path.
    pub fn io(verb: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let what = format!("cannot {verb} {}", path.display());
        move |source| Self::Io { what, source }
    }

    /// For `map_err` of calls to Docker.
    pub fn docker(what: &'static str) -> impl FnOnce(bollard::errors::Error) -> Self {
        move |source| Self::Docker { what, source }
    }
}
