//! Reports about this manager and its cluster. No decision depends on them.
//!
//! ```text
//! events           the event log for users
//! metrics          metrics and their names
//! http             health and metrics pages
//! notify           status for systemd
//! debug            this manager's part of a debug bundle
//! trace_links      links traced requests to the tasks that they led to
//! worker_problems  problems of workers that `goatctl status` shows
//! ```

pub mod debug;
pub mod events;
pub mod http;
pub mod metrics;
pub mod notify;
pub mod trace_links;
pub mod worker_problems;
