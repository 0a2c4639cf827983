//! Sends the output of a user's command at the pace of its reader.
//!
//! Two seconds after a command has ended, Docker drops the output that nobody has read, and still reports its exit code. So the
//! rest is read into memory as soon as the command may have ended. If the agent itself has stood still then, it can only say so.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::{ExecOutput, LogChunk};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use super::{DISCONNECTED, Outputs};
use crate::runtime::{CommandControl, LogStream};
use crate::session::logs::{Chunks, chunks};

/// The time between two checks for the end while the reader is behind, and the time limit of one check.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// More than the pipes and the socket between a command and the agent hold.
const IN_TRANSIT_BYTES: usize = 4 << 20;
/// A busy daemon can make a command seem to have ended several times.
const MAX_AHEAD_BYTES: usize = 4 * IN_TRANSIT_BYTES;
/// A time between two checks in which Docker may have dropped output.
const STALL: Duration = Duration::from_millis(1_500);
/// Docker drops output only if its own buffer of a mebibyte is full, and that part still arrives.
const FULL_BUFFER_BYTES: usize = 512 << 10;
const MAY_LACK_END_AFTER_STALL: &str =
    "the output may lack its end, since the node stood still when the command ended; repeat the command";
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
    let since_stall = BytesSinceStall::default();
    tokio::select! {
        biased;
        never = notice_stalls(control, &since_stall) => match never {},
        sent = send_chunks(output, outputs, control, &since_stall) => sent?,
    }
    let was_full = since_stall.into_inner().is_some_and(|bytes| bytes >= FULL_BUFFER_BYTES);
    if was_full { Err(MAY_LACK_END_AFTER_STALL.into()) } else { Ok(()) }
}

/// The output that was sent since the agent has stood still; `None` if it has not, or if the command was seen to run afterwards.
type BytesSinceStall = Mutex<Option<usize>>;

async fn notice_stalls(control: &dyn CommandControl, since_stall: &BytesSinceStall) -> Infallible {
    loop {
        let began = Instant::now();
        let is_in_doubt = since_stall.lock().is_some();
        if is_in_doubt && timeout(CHECK_INTERVAL, control.is_running()).await == Ok(true) {
            *since_stall.lock() = None;
        }
        tokio::time::sleep_until(began + CHECK_INTERVAL).await;
        if began.elapsed() >= STALL {
            since_stall.lock().get_or_insert(0);
        }
    }
}

async fn send_chunks(
    output: LogStream,
    outputs: &Outputs,
    control: &dyn CommandControl,
    since_stall: &BytesSinceStall,
) -> Result<(), String> {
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
        since_stall.lock().iter_mut().for_each(|bytes| *bytes += chunk.data.len());
        permit.send(ExecOutput { output: Some(Output::Chunk(chunk)) });
    }
    if source.is_in_doubt { Err(MAY_LACK_END.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::sync::mpsc;

    use super::*;
    use crate::runtime::{self, TerminalSize};

    struct Command {
        is_running: bool,
    }

    #[async_trait::async_trait]
    impl CommandControl for Command {
        async fn resize(&self, _: TerminalSize) {}

        async fn is_running(&self) -> bool {
            self.is_running
        }

        async fn exit_code(&mut self) -> Result<i32, runtime::Error> {
            Ok(0)
        }

        async fn kill(&mut self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn much_output_of_a_command_that_has_ended_during_a_stall_is_no_success() {
        for (stall, bytes, is_running, expected) in [
            (2 * STALL, 1 << 20, false, Err(MAY_LACK_END_AFTER_STALL.into())),
            (2 * STALL, 1 << 20, true, Ok(())),
            (2 * STALL, 100, false, Ok(())),
            (STALL / 2, 1 << 20, false, Ok(())),
        ] {
            let output = stream::once(async move {
                tokio::time::advance(stall).await;
                Ok(runtime::LogChunk { is_stderr: false, data: vec![0; bytes].into() })
            });
            let (outputs, _received) = mpsc::channel(1_000);
            let sent = send(output.boxed(), &outputs, &Command { is_running }).await;
            assert_eq!(sent, expected, "{stall:?} {bytes} {is_running}");
        }
    }
}
