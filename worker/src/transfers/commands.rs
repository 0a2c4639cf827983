//! Kills the dump or load command of a transfer that ends before it. Docker leaves a command running when its streams close, and a load
//! would replace the data after its cancellation.
//!
//! Docker and the agent forget their commands when they restart, so each command has a mark in its environment.

use goat_core::model::NodeId;
use tokio::sync::{Mutex, mpsc};
use tracing::warn;

use crate::runtime::{self, AttachedCommand, Runtime};

/// Returns the beginning of the marks of a node's commands. Several nodes may share a machine.
pub(super) fn mark_prefix(node: NodeId) -> String {
    format!("{}={node}-", runtime::TRANSFER_VARIABLE)
}

#[derive(Debug)]
pub(super) struct MarkedCommand {
    pub attached: AttachedCommand,
    /// A KEY=VALUE that no other command has.
    pub mark: String,
}

/// A command that is killed if this is dropped before its exit code was read.
#[derive(Debug)]
pub(super) struct TransferCommand {
    running: Option<MarkedCommand>,
    to_kill: mpsc::Sender<MarkedCommand>,
}

impl TransferCommand {
    pub const fn new(command: MarkedCommand, to_kill: mpsc::Sender<MarkedCommand>) -> Self {
        Self { running: Some(command), to_kill }
    }

    pub const fn streams(&mut self) -> &mut AttachedCommand {
        &mut self.running.as_mut().expect("only its end takes it").attached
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
    pub sender: mpsc::Sender<MarkedCommand>,
    receiver: Mutex<mpsc::Receiver<MarkedCommand>>,
}

impl KillQueue {
    pub fn new(capacity: usize) -> Self {
        let (sender, receiver) = mpsc::channel(capacity);
        Self { sender, receiver: Mutex::new(receiver) }
    }

    /// Kills each command that arrives. Returns only if the queue is closed and empty.
    pub async fn run(&self, runtime: &dyn Runtime) {
        let mut commands = self.receiver.lock().await;
        while let Some(mut command) = commands.recv().await {
            // A command may not have started yet, or may have replaced its environment.
            if !runtime.kill_marked(command.mark.clone()).await {
                command.attached.control.kill().await;
            }
        }
    }

    /// Kills the commands that are left. [`Self::run`] must have been dropped.
    pub async fn finish(&self, runtime: &dyn Runtime) {
        self.receiver.lock().await.close();
        self.run(runtime).await;
    }
}
