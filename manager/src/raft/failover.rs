//! Shortens the time without a leader: after a planned stop, and after a failure.

pub(super) mod leader_process;
pub(crate) mod leader_transfer;
pub(super) mod open_connections;
