//! The manager: the Raft group, the leader's loops, the control API.
//!
//! ```text
//! bootstrap     `init`: creates a cluster of one manager
//! join          `join`: what a manager does before it is a member
//! server        `run`: the life of a manager
//! config        options from file, environment, flags
//! raft          the Raft group: transport, membership, proposals, reads
//! machine       the applied state and its change sets
//! directory     the facts that Raft's message path needs of the state, without its lock
//! leader        loops that run only while this manager leads
//! dispatcher    workers' sessions, leases, assignments
//! control       the API for goatctl
//! identity      the API for joining, certificates and join tokens
//! ping_service  pings, and indirect probes of workers
//! security      access control, certificate signing and renewal
//! connections   limits on connections and their memory
//! quota         limits on what each caller holds
//! offline       operations on a data directory while no manager runs on it
//! backup        the state as a file, also at intervals
//! events        the event log for users
//! metrics       metrics and their names
//! trace_links   links traced requests to the tasks that they led to
//! worker_problems  problems of workers that `goatctl status` shows
//! http          health and metrics pages
//! notify        status for systemd
//! debug         this manager's part of a debug bundle
//! man           sections of the man page that clap does not generate
//! duty          background tasks that must not end
//! panics        ends the process after a panic, and delays the next planner
//! taskset       spawns, cancels and joins background tasks
//! streams       streams that distinguish a complete end from an interruption
//! locks         the rule for read-write locks, and a check of it
//! inject        fault injection for tests
//! clock         clocks and random numbers
//! ```
#![forbid(unsafe_code)]

pub mod api;
pub mod backup;
pub mod cli;
pub mod cluster;
pub mod config;
pub mod duty;
pub mod inject;
pub mod leader;
pub mod locks;
pub mod observability;
pub mod offline;
pub mod raft;
pub mod security;
pub mod server;
