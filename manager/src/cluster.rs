//! Forming a cluster, and becoming a member of it.
//!
//! ```text
//! bootstrap   `init`: creates a cluster of one manager
//! join        `join`: the steps of a manager before it is a member
//! identity    the API that admits members: join tokens and certificates
//! ```

pub mod bootstrap;
pub mod identity;
pub mod join;
