//! The worker agent: keeps a session with the leader and reconciles the tasks on this machine with its assignments.
//!
//! The agent makes no decisions about the cluster. Losing all managers only affects tasks with a lease.
//! `docs/worker.md` describes its behaviour.
//!
//! A module uses only those below it.
//!
//! ```text
//! agent              the life of the agent: starts everything below
//! check              examines the machine
//! observability      metrics, health endpoints, status for systemd
//! session            the session with the leader: register, receive assignments, send reports and heartbeats
//! reconciler         starts, supervises and stops tasks according to the assignments and the lease
//! transfers          moves, backups and restores of volumes
//! network            networks across nodes: bridges, tunnel, rules, DNS; routes
//! task_files         a task's secrets and configs, and the socket with the cluster's Docker API
//! health             health checks of tasks
//! fence              the watchdog, a process that kills leased tasks when the lease expires
//! resources          inventory, disk pressure, garbage collection
//! runtime            runs tasks as Docker containers or as processes
//! images             pushed images: their store, and copies between nodes
//! lease              the lease, which tasks may run without a leader, and pings between workers
//! credentials        the worker's certificate
//! config             options from file, environment and flags
//! persistence        the data directory, the journal, unacknowledged reports
//! task               a task's assignment and state
//! redis_directory    the files that Redis keeps in its directory
//! manager_connector  connections to managers
//! meters             counters for the metrics
//! metric_names       the names of all metrics
//! ```
#![forbid(unsafe_code)]

pub mod agent;
pub mod check;
pub mod config;
pub mod credentials;
pub mod fence;
pub mod health;
pub mod images;
pub mod lease;
pub mod manager_connector;
pub mod meters;
pub mod metric_names;
pub mod network;
pub mod observability;
pub mod persistence;
pub mod reconciler;
mod redis_directory;
pub mod resources;
pub mod runtime;
pub mod session;
pub mod task;
pub mod task_files;
pub mod transfers;
