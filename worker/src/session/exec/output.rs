//! Sends the output of a user's command at the pace of its reader.
//!
//! Two seconds after a command has ended, Docker drops the output that nobody has read, and still reports its exit code. So the
//! rest is read into memory as soon as the command may have ended.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::{ExecOutput, LogChunk};
use tokio::time::{MissedTickBehavior, timeout};

use super::{DISCONNECTED, Outputs};
use crate::runtime::{CommandControl, LogStream};
use crate::session::logs::{Chunks, chunks};

/// The time between two checks for the end while the reader is behind, and the time limit of one check.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// More than the pipes and the socket between a command and the agent hold.
const IN_TRANSIT_BYTES: usize = 4 << 20;
/// A busy daemon can make a command seem to have ended several times.
const MAX_AHEAD_BYTES: usize = 4 * IN_TRANSIT_BYTES;
const MAY_LACK_END: &str =
    "the output may lack its end, since it was read slowly and Docker was busy; repeat the command";

/// The output of a command, with the part that was read ahead.
struct Source {
    chunks: Chunks,
    ahead: VecDeque<LogChunk>,
    has_ended: bool,
    /// Whether the command may have ended while there was no room for its last output.
    is_in_doubt: bool,
}

impl Source {
    async fn next(&mut self) -> Result<Option<LogChunk>, String> {
        match self.ahead.pop_front() {
            None if !self.has_ended => self.chunks.next().await.transpose(),
            chunk => Ok(chunk),
        }
    }

    /// Reads the output that is in transit, unless the command still runs.
    async fn save_end(&mut self, control: &dyn CommandControl) -> Result<(), String> {
        // Docker 20.10 does not answer for a command that has ended, until its output is read or dropped.
        if timeout(CHECK_INTERVAL, control.is_running()).await == Ok(true) {
            self.is_in_doubt = false;
            return Ok(());
        }
        let held_bytes: usize = self.ahead.iter().map(|chunk| chunk.data.len()).sum();
        if held_bytes + IN_TRANSIT_BYTES > MAX_AHEAD_BYTES {
            self.is_in_doubt = true;
            return Ok(());
        }
        let mut read_bytes = 0;
        while read_bytes < IN_TRANSIT_BYTES && !self.has_ended {
            let Ok(next) = timeout(CHECK_INTERVAL, self.chunks.next()).await else { break };
            match next.transpose()? {
                Some(chunk) => {
                    read_bytes += chunk.data.len();
                    self.ahead.push_back(chunk);
                }
                None => self.has_ended = true,
            }
        }
        Ok(())
    }
}

/// Sends the output until its end.
pub(super) async fn send(output: LogStream, outputs: &Outputs, control: &dyn CommandControl) -> Result<(), String> {
    let mut source = Source { chunks: chunks(output), ahead: VecDeque::new(), has_ended: false, is_in_doubt: false };
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while let Some(chunk) = source.next().await? {
        let permit = loop {
            tokio::select! {
                biased;
                permit = outputs.reserve() => break permit.map_err(|_| DISCONNECTED)?,
                _ = checks.tick(), if !source.has_ended => source.save_end(control).await?,
            }
        };
        permit.send(ExecOutput { output: Some(Output::Chunk(chunk)) });
    }
    if source.is_in_doubt { Err(MAY_LACK_END.into()) } else { Ok(()) }
}
