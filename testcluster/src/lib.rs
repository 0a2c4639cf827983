//! A local GOAT cluster of real processes that can be started, broken and repaired, and the drills that do so.
//!
//! ```text
//! Cluster ── starts, kills, freezes ──► goat-manager m1.. , goat-worker w1..   (`cluster`, `process`, `pid_file`)
//!    ├── NetworkProxy ── carries every connection to a member, and can cut or delay it   (`network_proxy`)
//!    ├── load balancer ── 127.0.0.1:7777 to the running replicas of echo   (`load_balancer`)
//!    └── control socket ◄── ControlClient ◄── `testcluster kill m1`, drills   (`control`)
//! Witness ── records when task instances ran, as reported by the runtimes   (`witness`)
//! Recorder ── writes continuously and records what was acknowledged   (`recorder`)
//! ```
//! The crate links none of the programs that it starts; it only uses their command lines and gRPC interfaces.
#![cfg(feature = "cluster")]
#![forbid(unsafe_code)]

pub mod bench;
pub mod client;
pub mod cluster;
pub mod control;
pub mod daemons;
pub mod directory;
pub mod disk_images;
pub mod drill;
pub mod echo;
pub mod error;
mod goatctl;
pub mod launch;
pub mod layout;
pub mod leftovers;
pub mod liveness;
pub mod load_balancer;
pub mod metrics;
pub mod names;
pub mod network_proxy;
pub mod options;
pub mod pid_file;
pub mod process;
pub mod programs;
pub mod proxied_connection;
pub mod recorder;
pub mod registry;
pub mod runtime;
pub mod shape;
pub mod slow_disk;
pub mod stall_detector;
pub mod subnet;
pub mod supervisor;
pub mod timeline;
pub mod tracer;
pub mod up;
pub mod view;
pub mod volumes;
pub mod witness;
mod writer;

pub use client::Client;
pub use cluster::{Cluster, Options};
pub use control::ControlClient;
pub use error::Error;
pub use layout::Layout;
pub use recorder::Recorder;
pub use timeline::Timeline;
