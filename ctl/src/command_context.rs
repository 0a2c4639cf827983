//! The foundation of all commands that ask a manager. It must not use any command.

use goat_proto::v1::{ReadInfo, ReadOptions};

use crate::cli::ReadFlags;
use crate::client::Client;
use crate::exit::print_stderr;
use crate::output::{Output, format_duration};

/// The client and the output, which every command needs.
#[derive(Debug)]
pub struct CommandContext {
    pub client: Client,
    pub out: Output,
}

impl ReadFlags {
    pub fn options(&self) -> Option<ReadOptions> {
        Some(ReadOptions { stale: self.stale })
    }
}

impl CommandContext {
    /// Prints the source and age of a stale answer to standard error, so that it does not disturb scripts.
    pub fn note_staleness(&self, read: &ReadFlags, info: Option<ReadInfo>) {
        if read.stale {
            let age = format_duration(info.unwrap_or_default().age_ms);
            print_stderr(&format!("stale: data from {}, {age} old", self.client.answered_by()));
        }
    }
}
