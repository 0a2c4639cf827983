//! The worker agent: keeps a session with the leader and reconciles the tasks on this machine with its assignments.
//!
//! The agent makes no decisions about the cluster. Losing all managers only affects tasks with a lease.
//! `docs/worker.md` describes the whole design.
//!
//! ```text
//! agent          the life of the agent: starts everything below
//! session        the session with the leader: register, receive assignments, send reports and heartbeats
//! reconciler     starts, supervises and stops tasks according to the assignments and the lease
//! runtime        runs tasks as Docker containers or as processes
//! network        networks across nodes: bridges, tunnel, rules, DNS
//! health         health checks of tasks
//! task           a task's assignment, state, secrets and configs
//! lease          the lease, which tasks may run without a leader, and pings between workers
//! fence          the watchdog, a process that kills leased tasks when the lease expires
//! persistence    the data directory, the journal, unacknowledged reports
//! credentials    the worker's certificate
//! resources      inventory, disk pressure, garbage collection
//! config         options from file, environment and flags
//! observability  metrics, health endpoints, status for systemd
//! ```
#![forbid(unsafe_code)]

pub mod agent;
pub mod config;
pub mod credentials;
pub mod fence;
pub mod health;
pub mod lease;
pub mod network;
pub mod observability;
pub mod persistence;
pub mod reconciler;
pub mod resources;
pub mod runtime;
pub mod session;
pub mod task;
