//! A thread for handshakes, with a lower priority than the threads that serve connections.

use std::future::Future;
use std::thread;

use rustix::process::nice;
use tokio::runtime::{Builder, Handle};
use tracing::warn;

/// Added to the niceness of the process. When both compete for a processor, this thread gets a quarter of the time and a
/// thread that serves connections the rest.
const ADDED_NICENESS: i32 = 5;

/// Runs a task that accepts connections on its own thread, or on the current runtime if no thread can be started.
pub(crate) fn run<F>(task: F)
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    let others = Handle::current();
    let task = Box::pin(task);
    let (give, take) = std::sync::mpsc::channel();
    let started = Builder::new_current_thread().enable_time().build().and_then(|runtime| {
        thread::Builder::new().name("handshakes".into()).spawn(move || {
            if let Err(error) = nice(ADDED_NICENESS) {
                warn!(error = %std::io::Error::from(error), "cannot lower the priority of the handshake thread");
            }
            if let Ok(task) = take.recv() {
                runtime.block_on(task);
            }
        })
    });
    match started {
        // The thread is waiting for the task.
        Ok(_) => drop(give.send(task)),
        Err(error) => {
            warn!(%error, "cannot start the handshake thread; handshakes use the main runtime");
            others.spawn(async move { drop(task.await) });
        }
    }
}
