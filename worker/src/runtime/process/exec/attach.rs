//! Commands of users next to process tasks, with their input and output.

use std::io;
use std::process::Stdio;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::process::Command;
use tokio_util::io::ReaderStream;

use super::ProcessGroup;
use crate::runtime::{AttachedCommand, CommandControl, Error, LogChunk, TerminalSize};

/// Starts a command in its own process group.
pub(super) fn spawn(mut command: Command) -> io::Result<AttachedCommand> {
    let mut process = ProcessGroup::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let child = &mut process.child;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let chunk = |is_stderr| {
        move |data: io::Result<Bytes>| data.map(|data| LogChunk { is_stderr, data }).map_err(Error::unreachable)
    };
    let stdout = ReaderStream::new(stdout.expect("it is piped")).map(chunk(false));
    let stderr = ReaderStream::new(stderr.expect("it is piped")).map(chunk(true));
    Ok(AttachedCommand {
        input: Box::pin(stdin.expect("it is piped")),
        output: stream::select(stdout, stderr).boxed(),
        control: Box::new(process),
    })
}

#[async_trait::async_trait]
impl CommandControl for ProcessGroup {
    async fn resize(&self, _: TerminalSize) {}

    async fn exit_code(&mut self) -> Result<i32, Error> {
        Ok(self.wait().await.map_err(Error::unreachable)?.unwrap_or(-1))
    }

    async fn kill(&mut self) {
        self.kill_group();
    }
}
