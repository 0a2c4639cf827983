//! Decisions about the data of volumes. They only read the state; its rows about volumes change in `state/volumes/`.

pub mod catalogue;
mod commands;
pub mod groups;
pub mod job_archives;
pub mod node_data;
pub mod pg_restore;
pub mod schedules;
mod stops;
pub mod targets;
pub mod transfers;
mod turns;
