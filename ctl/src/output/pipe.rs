//! Output of long-running commands, written by a thread of its own. If the reader pauses (`| less`), only that thread
//! blocks. The connection stays alive: pings of the manager are answered, and its data wait in the connection's
//! flow-control window.

use std::io::Write;

use goat_proto::v1::LogChunk;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::exit::Failure;

/// Maximum number of queued pieces; the command then waits.
const QUEUE: usize = 8;

/// A piece of output.
#[derive(Debug)]
pub enum Piece {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
}

impl Piece {
    pub const fn new(is_stderr: bool, bytes: Vec<u8>) -> Self {
        if is_stderr { Self::Stderr(bytes) } else { Self::Stdout(bytes) }
    }
}

impl From<LogChunk> for Piece {
    fn from(chunk: LogChunk) -> Self {
        Self::new(chunk.stream == "stderr", chunk.data.into())
    }
}

/// A queue in front of standard output and standard error.
#[derive(Debug)]
pub struct Pipe {
    queue: mpsc::Sender<Piece>,
    /// `None` once its error has been returned.
    writer: Option<JoinHandle<std::io::Result<()>>>,
}

impl Pipe {
    pub fn new() -> Self {
        let (queue, mut pieces) = mpsc::channel(QUEUE);
        let writer = tokio::task::spawn_blocking(move || {
            while let Some(piece) = pieces.blocking_recv() {
                write(&piece)?;
            }
            Ok(())
        });
        Self { queue, writer: Some(writer) }
    }

    /// Queues a piece; waits while the queue is full.
    ///
    /// # Errors
    /// Returns the error of an earlier write, for example if the reader has closed the pipe.
    pub async fn write(&mut self, piece: Piece) -> Result<(), Failure> {
        if self.queue.send(piece).await.is_ok() {
            return Ok(());
        }
        // The thread only ends before the queue is closed if a write has failed.
        written(&mut self.writer).await
    }

    /// Waits until everything is written.
    pub async fn finish(mut self) -> Result<(), Failure> {
        drop(self.queue);
        written(&mut self.writer).await
    }
}

async fn written(writer: &mut Option<JoinHandle<std::io::Result<()>>>) -> Result<(), Failure> {
    let Some(thread) = writer else { return Ok(()) };
    let outcome = thread.await;
    *writer = None;
    Ok(outcome.map_err(std::io::Error::other)??)
}

fn write(piece: &Piece) -> std::io::Result<()> {
    match piece {
        Piece::Stdout(bytes) => {
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(bytes)?;
            stdout.flush()
        }
        Piece::Stderr(bytes) => std::io::stderr().lock().write_all(bytes),
    }
}
