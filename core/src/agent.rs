//! The decisions of a worker's agent, which the agent and the simulator share.

pub mod outbox;
pub mod plan;
pub mod task_lease;
