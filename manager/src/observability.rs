//! Reports about this manager and its cluster. No decision depends on them.
//!
//! ```text
//! events   the event log for users
//! metrics  collects the metrics of all parts
//! http     health and metrics pages
//! notify   status for systemd
//! debug    this manager's part of a debug bundle
//! ```

pub mod debug;
mod docker_attributes;
pub mod events;
pub mod http;
pub mod metrics;
pub mod notify;
