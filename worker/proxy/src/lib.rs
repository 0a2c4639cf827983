//! The HTTP and HTTPS proxy of a node. It is a process of its own, which follows two files and knows no manager.
//!
//! ```text
//! agent ─► table.json, certificates.json ─► proxy ◄─ control socket ◄─┬─ agent: the status
//!                                             │                       └─ successor: copies of the listeners
//! client ─► connection ─► forward ─► backend ─┴─► task
//! ```
//! A successor takes the listeners, and then the name of the control socket. Its predecessor stops accepting, and serves its open
//! connections to their end, with the current files.
#![forbid(unsafe_code)]

mod access_log;
mod activity;
mod backend;
mod body;
mod certificates;
mod connection;
pub mod control;
mod exchange;
mod forward;
pub mod head_scanner;
mod headers;
mod listeners;
mod process;
mod router;
mod shared;
pub mod status;
pub mod table;

pub use process::run;
