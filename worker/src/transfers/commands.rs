//! Kills the dump or load command of a transfer that ends before it. Docker leaves a command running when its streams close, and a load
//! would replace the data after its cancellation.

use tokio::sync::{Mutex, mpsc};
use tracing::warn;

use crate::runtime::{self, AttachedCommand};

/// A command that is killed if this is dropped before its exit code was read.
#[derive(Debug)]
pub(super) struct TransferCommand {
    running: Option<AttachedCommand>,
    to_kill: mpsc::Sender<AttachedCommand>,
}

impl TransferCommand {
    pub const fn new(command: AttachedCommand, to_kill: mpsc::Sender<AttachedCommand>) -> Self {
        Self { running: Some(command), to_kill }
    }

    pub const fn streams(&mut self) -> &mut AttachedCommand {
        self.running.as_mut().expect("only its end takes it")
    }

    /// Waits for the command's end, after its output has ended.
    pub async fn exit_code(mut self) -> Result<i32, runtime::Error> {
        let code = self.streams().control.exit_code().await?;
        self.running = None;
        Ok(code)
    }
}

impl Drop for TransferCommand {
    fn drop(&mut self) {
        // Its input stays open until it is killed, since it would take that end for the end of the dump.
        if self.running.take().is_some_and(|command| self.to_kill.try_send(command).is_err()) {
            warn!("the command of an ended transfer cannot be killed");
        }
    }
}

/// The commands that wait to be killed. The queue outlives the jobs, which end first when the agent stops.
#[derive(Debug)]
pub(super) struct KillQueue {
    pub sender: mpsc::Sender<AttachedCommand>,
    receiver: Mutex<mpsc::Receiver<AttachedCommand>>,
}

impl KillQueue {
    pub fn new(capacity: usize) -> Self {
        let (sender, receiver) = mpsc::channel(capacity);
        Self { sender, receiver: Mutex::new(receiver) }
    }

    /// Kills each command that arrives. Returns only if the queue is closed and empty.
    pub async fn run(&self) {
        let mut commands = self.receiver.lock().await;
        while let Some(mut command) = commands.recv().await {
            command.control.kill().await;
        }
    }

    /// Kills the commands that are left. [`Self::run`] must have been dropped.
    pub async fn finish(&self) {
        self.receiver.lock().await.close();
        self.run().await;
    }
}
