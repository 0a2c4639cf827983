//! A local GOAT cluster of real processes that can be started, broken and repaired, and the drills that do so.
//!
//! ```text
//! Cluster ── starts, kills, freezes ──► goat-manager m1.. , goat-worker w1..   (`cluster`)
//!    ├── NetworkProxy ── carries every connection to a member, and can cut or delay it   (`cluster::network_proxy`)
//!    ├── load balancer ── 127.0.0.1:7777 to the running replicas of echo   (`cluster::load_balancer`)
//!    └── control socket ◄── ControlClient ◄── `testcluster kill m1`, drills   (`cli::control`)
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
pub mod error;
pub mod observe;

pub use cli::control::ControlClient;
pub use client::Client;
pub use cluster::layout::Layout;
pub use cluster::{Cluster, Options};
pub use error::Error;
pub use observe::recorder::Recorder;
pub use observe::timeline::Timeline;
