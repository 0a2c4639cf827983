//! Makes one directory tree equal to another, in passes that send only changed blocks. All functions block, and know no network.
//!
//! ```text
//! sender                                  receiver
//! scan ───────────── entries ───────────► prepare: removes and creates entries, and lists the files whose stamps have changed
//! send_range ◄────── known hashes ─────── ranges
//!      └──────────── other blocks ──────► write: reads each block back, and compares the hashes of each range
//!                                         finish: owners, modes, attributes and times; syncs; compares with the entries
//! ```
//! Neither side trusts its tree or its peer: a running container may replace a directory by a link at any time. No path is
//! resolved through a link, or out of the root.
#![forbid(unsafe_code)]

mod blocks;
mod receiver;
mod scan;
#[cfg(test)]
mod tests;
mod tree;

pub use blocks::{BLOCK_BYTES, send_range};
pub use receiver::{Pass, Receiver};
pub use scan::{LOCAL_ATTRIBUTES, MAX_ENTRIES, Writers, scan};
pub use tree::Tree;
