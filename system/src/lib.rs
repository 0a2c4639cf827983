//! Integration of our programs with the operating system on which they are installed:
//!
//! ```text
//! atomic_file     writes files so that a crash leaves the old contents or the new ones
//! disk_wait       lets other tasks run while one waits for the disk
//! task_set        spawns, cancels and joins background tasks
//! backoff         delays between retries
//! clock           the wall clock, and the monotonic clock for leases
//! error_chain     formats an error with its causes, for the final message of a program
//! stdout          prints results, also into a pipe that its reader has closed
//! notify          reports readiness, status and liveness to systemd
//! stall           aborts a process if one of its components stops making progress
//! man             man pages, generated from the same definitions as the help texts
//! config_file     reads config files, and checks the annotated default files in tests
//! private_socket  a Unix socket for root and the program's own user
//! linger          closes a connection so that the client can read the last answer
//! size            parses amounts of bytes in options and config files
//! ```
#![forbid(unsafe_code)]

pub mod atomic_file;
pub mod backoff;
pub mod clock;
pub mod config_file;
pub mod disk_wait;
pub mod error_chain;
pub mod linger;
pub mod man;
pub mod notify;
pub mod private_socket;
pub mod size;
pub mod stall;
pub mod stdout;
pub mod task_set;

/// The text of `--version`, as in `0.2.0 (6d4cfd95)`.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("GOAT_ORIGIN"), ")");
