//! The worker agent: keeps a session with the leader and reconciles the tasks on this machine with its assignments.
//!
//! The agent makes no decisions about the cluster. Losing all managers only affects tasks with a lease.
//! `docs/worker.md` describes the whole design.
//!
//! ```text
//! agent        the life of the agent: starts everything below
//! session      the session with the leader: register, receive assignments, send reports and heartbeats
//! reconciler   starts, supervises and stops tasks according to the assignments and the lease
//! runtime      runs tasks as Docker containers or as processes
//! health       health checks of tasks
//! task         a task's assignment and state
//! outbox       task reports that the leader has not acknowledged
//!
//! lease        the lease, and which tasks may run without a leader
//! fence        the watchdog, a process that kills leased tasks when the lease expires
//! peers        pings between workers, to tell an isolated worker from an outage of the managers
//!
//! identity     the data directory: node id, cluster id, addresses
//! credentials  the worker's certificate
//! journal      the state of each task on disk
//! durable      small files that survive a power loss
//!
//! inventory    resources, images and conditions reported to the managers
//! disk         detection of disk pressure
//! address      detection of a lost address
//! image_gc     removal of unused images
//! task_gc      removal of ended tasks' files under disk pressure
//!
//! config       options from file, environment and flags
//! metrics      metrics and their names
//! http         health and metrics endpoints
//! notify       status for systemd
//! man          sections of the man page that clap does not generate
//! taskset      spawns, cancels and joins background tasks
//! clock        clocks and random delays
//! ```
#![forbid(unsafe_code)]

pub mod agent;
pub mod config;
pub mod credentials;
pub mod fence;
pub mod health;
pub mod lease;
pub mod observability;
pub mod persistence;
pub mod reconciler;
pub mod resources;
pub mod runtime;
pub mod session;
pub mod task;
