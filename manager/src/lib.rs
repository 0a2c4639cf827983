//! The manager: the Raft group, the leader's loops, the control API.
//!
//! A module uses only those below it.
//!
//! ```text
//! cli            the command line
//! server         `run`: the life of a manager
//! docker_api     the Docker Engine API, translated to `api`
//! offline        operations on a data directory while no manager runs on it
//! cluster        creating a cluster, joining it, admitting members
//! api            the API for goatctl, and the limits on connections
//! observability  events, metrics, health, debug bundles
//! leader         loops that run only while this manager leads; `dispatcher`: workers' sessions, leases, assignments
//! security       access control, certificate signing and renewal
//! backup         the state as a file, also at intervals
//! raft           the Raft group: transport, membership, proposals, reads, the applied state
//! read_model     the state as clients see it
//! rpc            quotas, stream ends and timeouts that the gRPC services share
//! autolock       the key that unlocks secrets
//! problems       problems that the replicated state does not contain
//! metric_names   the names of all metrics
//! config         options from file, environment, flags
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
pub mod metric_names;
pub mod observability;
pub mod offline;
pub mod problems;
pub mod raft;
pub mod read_model;
pub mod rpc;
pub mod security;
pub mod server;
