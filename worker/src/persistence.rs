//! The state that outlives an agent or a session.
//!
//! ```text
//! identity   the data directory: node id, cluster id, addresses
//! journal    the state of each task on disk
//! durable    small files that survive a power loss
//! outbox     task reports that the leader has not acknowledged
//! ```

pub mod durable;
pub mod identity;
pub mod journal;
pub mod outbox;
