//! The manager: the Raft group, the leader's loops, the control API.
//!
//! ```text
//! cli            the command line
//! config         options from file, environment, flags
//! cluster        creating a cluster, joining it, admitting members
//! server         `run`: the life of a manager, and the limits on its connections
//! raft           the Raft group: transport, membership, proposals, reads, the applied state
//! leader         loops that run only while this manager leads; `dispatcher`: workers' sessions, leases, assignments
//! api            the API for goatctl
//! docker_api     the Docker Engine API, translated to `api`
//! security       access control, certificate signing and renewal
//! backup         the state as a file, also at intervals
//! offline        operations on a data directory while no manager runs on it
//! observability  events, metrics, health, debug bundles
//! duty           background tasks that must not end
//! locks          the rule for read-write locks, and a check of it
//! inject         fault injection for tests
//! ```
#![forbid(unsafe_code)]

pub mod api;
pub mod autolock;
pub mod backup;
pub mod cli;
pub mod cluster;
pub mod config;
pub mod docker_api;
pub mod duty;
pub mod inject;
pub mod leader;
pub mod locks;
pub mod observability;
pub mod offline;
pub mod raft;
pub mod read_model;
pub mod security;
pub mod server;
